"""Rules that hold for every command of `ridethrough`: help by task, explained options, old spellings, and errors as JSON."""

import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import click
import pytest

from sim import invocation
from sim.cli import model_commands
from sim.cli.command_line import HELP
from sim.cli.groups import TaskGroup, entries
from sim.cli.launch import TOOLS, main, ridethrough

ROOT: Final = Path(__file__).parents[3]
COLUMNS: Final = 80
STYLE: Final = re.compile(r"[A-Z].*\.(  \[default: .+\])?", re.S)
"""Begins with a capital and ends with a full stop. A default that click cannot show follows in click's form."""


def walk(command: click.Command, words: str = "") -> Iterator[tuple[str, click.Command]]:
    yield words, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            inner = command.get_command(context, name)
            assert inner is not None
            yield from walk(inner, f"{words} {name}".strip())


TREE: Final = dict(walk(ridethrough))
GROUPS: Final = {words: group for words, group in TREE.items() if isinstance(group, TaskGroup)}


def help_of(words: str) -> str:
    command = TREE[words]
    # click leaves two columns of a terminal free.
    return command.get_help(click.Context(command, info_name=words, terminal_width=COLUMNS - 2, **HELP))


@pytest.fixture
def call(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path) -> Any:
    """Runs a command line in this process and in an empty folder. Returns its exit code and its standard output."""
    monkeypatch.chdir(tmp_path)
    # The choice of compiled modules, the handler of SIGTERM and the search path would outlast the test.
    monkeypatch.setattr(sys.modules[main.__module__], "_load", lambda tool, _words: sys.modules[TOOLS[tool].module])
    monkeypatch.setattr("sim.cli.command_line.interrupt_on_sigterm", lambda: None)
    monkeypatch.setattr(sys, "path", list(sys.path))

    def run(line: str) -> tuple[object, str]:
        monkeypatch.setattr(sys, "argv", ["ridethrough", *line.split()])
        with pytest.raises(SystemExit) as end:
            main()
        return end.value.code, capsys.readouterr().out

    return run


def test_every_long_list_of_commands_has_sections() -> None:
    assert set(GROUPS) == {"", "cluster", "model", "drill", "partition", "bench"}
    assert [words for words, one in TREE.items() if isinstance(one, click.Group) and words not in GROUPS] == [
        "cluster certificates"
    ]


@pytest.mark.parametrize("words", GROUPS)
def test_a_group_shows_each_summary_whole_on_one_line(words: str) -> None:
    sections = GROUPS[words].sections
    shown = help_of(words)
    assert max(map(len, shown.splitlines())) <= COLUMNS
    for title, section in sections.items():
        rows = "".join(rf"\n  {entry.name} +{re.escape(entry.summary)}" for entry in section)
        assert re.search(f"{title}:{rows}", shown), shown
        assert all(STYLE.fullmatch(entry.summary) for entry in section)


def test_no_summary_of_a_small_group_is_cut_off() -> None:
    assert "..." not in help_of("cluster certificates").partition("Commands:")[2]


def test_every_command_option_and_argument_is_explained_in_one_style() -> None:
    assert [words for words, command in TREE.items() if not command.help] == []
    texts = {(words, one.name): getattr(one, "help", None) or "" for words, command in TREE.items() for one in command.params}
    assert len(texts) > 500
    assert {where: text for where, text in texts.items() if not STYLE.fullmatch(text) or "(default" in text} == {}


def test_no_help_shows_a_missing_bound() -> None:
    assert [words for words in TREE if "=None" in help_of(words)] == []


def test_every_command_is_in_one_place_and_is_listed_there() -> None:
    commands = [command for command in TREE.values() if not isinstance(command, click.Group)]
    assert len(set(commands)) == len(commands)
    for words, group in GROUPS.items():
        assert [name for name in group.list_commands(click.Context(group)) if f"\n  {name} " not in help_of(words)] == []


def test_no_message_or_page_uses_an_old_spelling() -> None:
    old = re.compile(
        rf"(ridethrough |`)cluster ({'|'.join(entries(model_commands.SECTIONS))})\b|partition disk .*--(system|run)\b"
    )
    files = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("sim/**/*.py"), *ROOT.glob("node/**/*.py")]
    assert [path for path in files if old.search(path.read_text(encoding="utf-8"))] == []


@pytest.mark.parametrize("words", ["crash-test", "cluster partition", "model rollback", "bench protocols"])
def test_the_first_help_names_the_command_for_a_common_task(words: str) -> None:
    assert words in TREE
    assert f"ridethrough {words}" in help_of("")


def test_with_json_every_command_reports_a_wrong_option_with_its_exit_code(call: Any) -> None:
    with_json = [words for words, command in TREE.items() if any("--json" in one.opts for one in command.params)]
    assert len(with_json) > 80
    for words in with_json:
        code, printed = call(f"{words} --json --no-such-option")
        answer = json.loads(printed)
        assert "--no-such-option" in answer.pop("error"), words
        assert (code, answer) == (2, {"exit_code": 2}), words


@pytest.mark.parametrize(
    "line",
    [
        "cluster heal",
        "model rollback v1",
        "drill run nothing",
        "partition replay nothing.json",
        "bench compare a.json b.json",
        "check-history nothing --model cas-register",
        "crash-test",
    ],
)
def test_with_json_each_tool_reports_its_own_errors_and_ctrl_c(call: Any, monkeypatch: pytest.MonkeyPatch, line: str) -> None:
    code, printed = call(f"{line} --json")
    assert code == json.loads(printed)["exit_code"] != 0
    assert json.loads(printed)["error"]

    def interrupt(**_options: object) -> None:
        raise KeyboardInterrupt

    words = " ".join(line.split()[:2])
    monkeypatch.setattr(TREE.get(words) or TREE[line.split()[0]], "callback", interrupt)
    code, printed = call(f"{line} --json")
    assert (code, json.loads(printed)["exit_code"], json.loads(printed)["error"]) == (130, 130, "interrupted")


@pytest.mark.parametrize(
    ("program", "begins"), [("ridethrough", "`ridethrough"), (ROOT / "scripts/cluster.py", "-m ridethrough")]
)
def test_a_hint_names_a_command_of_the_model_with_its_tool(monkeypatch: pytest.MonkeyPatch, program: object, begins: str) -> None:
    monkeypatch.setattr(sys, "argv", [str(program)])
    monkeypatch.setattr(invocation, "_program", lambda path: path.name)
    for written in ("`configure`", "`ridethrough model configure`"):
        hint = invocation.runnable(written, ("up",), ("--folder", "x"), model_commands=("configure",))
        assert hint.endswith(f"{begins} model configure --folder x`")
