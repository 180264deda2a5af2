"""Tests of the command `ridethrough`: its tools, completion, how hints name it, and what it takes from the current folder."""

import json
import os
import re
import shlex
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from node.version import VERSION
from sim import invocation
from sim.cli.launch import TOOLS
from sim.native import kind_of_nodes

ROOT = Path(__file__).parents[3]
BIN = Path(sys.executable).parent
PROGRAM = str(BIN / "ridethrough")


def run(*words: str, cwd: Path = ROOT, code: int = 0, **variables: str) -> subprocess.CompletedProcess[str]:
    done = subprocess.run(words, cwd=cwd, env={**os.environ, **variables}, capture_output=True, text=True, timeout=120)
    assert done.returncode == code, done.stdout + done.stderr
    return done


def test_the_help_lists_every_tool_and_each_script_launches_its_own() -> None:
    listed = re.findall(r"^  ([a-z][a-z-]+)  ", run(PROGRAM, "-h").stdout, re.M)
    assert listed == [*TOOLS, "clean", "completion"]
    assert set(invocation.TOOLS) == set(TOOLS)
    for tool, script in invocation.SCRIPTS.items():
        assert f'launch("{tool}")' in (ROOT / "scripts" / script).read_text()


def test_the_version_is_that_of_the_project() -> None:
    assert run(PROGRAM, "--version").stdout == f"ridethrough {VERSION} ({kind_of_nodes()})\n"
    built = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]["dynamic"]["version"]
    assert built == {"attr": "node.version.VERSION"}
    assert f"\n## {VERSION}" in (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")


def test_a_misspelt_tool_is_refused_with_a_suggestion() -> None:
    assert "'drill'" in run(PROGRAM, "dril", code=2).stderr


def test_every_file_in_the_packages_is_installed() -> None:
    patterns = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]["package-data"]["*"]
    files = [path for package in ("consensus", "node", "sim") for path in (ROOT / package).rglob("*") if path.is_file()]
    data = [path for path in files if path.suffix != ".py" and "__pycache__" not in path.parts]
    assert len(data) > 70
    assert [path for path in data if not any(map(path.match, patterns))] == []


@pytest.mark.process
@pytest.mark.parametrize(
    ("typed", "offered"),
    [("clu", "cluster"), ("cluster rest", "restore"), ("drill run --wo", "--world"), ("partition list or", "oracles")],
)
def test_bash_completes_tools_commands_options_and_choices(typed: str, offered: str) -> None:
    script = f"""eval "$(ridethrough completion bash)"
        COMP_WORDS=(ridethrough {typed}); COMP_CWORD={len(typed.split())}
        _ridethrough_completion ridethrough; echo "${{COMPREPLY[@]}}" """
    assert run("bash", "-c", script, PATH=f"{BIN}:{os.environ['PATH']}").stdout.split() == [offered]


@pytest.mark.process
@pytest.mark.parametrize(
    "called", ["ridethrough cluster", "bin/ridethrough cluster", "python -m ridethrough cluster", "python scripts/cluster.py"]
)
def test_a_hint_names_the_command_as_it_was_called(called: str, tmp_path: Path) -> None:
    (tmp_path / "scripts").symlink_to(ROOT / "scripts")
    (tmp_path / "bin").symlink_to(BIN)
    done = run("sh", "-c", f"{called} status", cwd=tmp_path, code=2, PATH=f"{BIN}:{os.environ['PATH']}")
    assert f"`{called} init`" in done.stderr


@pytest.mark.process
def test_the_replay_line_of_a_mutant_repeats_its_run(tmp_path: Path) -> None:
    words = ["partition", "replay", "1", "--mutant", "votes-twice", "--nodes", "3", "--fault", "partition", "--json"]
    first = json.loads(subprocess.run([PROGRAM, *words], cwd=tmp_path, capture_output=True, timeout=120).stdout)
    line = shlex.split(first["replay"])
    assert (Path(line[0]).name, *line[1:3], *line[-2:]) == ("ridethrough", "partition", "replay", "--mutant", "votes-twice")
    again = json.loads(subprocess.run([*line, "--json"], cwd=tmp_path, capture_output=True, timeout=120).stdout)
    assert again["trace_hash"] == first["trace_hash"]


def test_a_users_own_script_is_not_taken_for_a_launcher(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "bench.py").touch()
    monkeypatch.setattr(sys, "argv", [str(tmp_path / "bench.py")])
    assert invocation.command("drill") == "ridethrough drill"


@pytest.mark.process
def test_of_the_files_in_the_current_folder_only_a_named_plugin_is_imported(tmp_path: Path) -> None:
    for name in ("node", "sim", "consensus", "random", "trio"):
        (tmp_path / f"{name}.py").write_text(f"open({str(tmp_path / 'imported')!r}, 'a').write({name!r})\n")
    (tmp_path / "mine.py").write_text((ROOT / "sim/examples/bank.py").read_text() + "\nimport sim.installation\n")
    try:
        started = run(PROGRAM, "cluster", "up", "--nodes", "1", "--machine", "mine:Bank", "--json", cwd=tmp_path)
        assert json.loads(started.stdout)["ended"] == {}
    finally:
        subprocess.run([PROGRAM, "cluster", "down"], cwd=tmp_path, capture_output=True, timeout=60)
    assert not (tmp_path / "imported").exists()
