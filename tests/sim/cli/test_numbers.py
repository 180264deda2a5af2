"""Every number on a command line has limits, and a value past them ends in a sentence."""

import contextlib
import errno
import json
import resource
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import click
import pytest
from click.testing import CliRunner

from node.io.server import command as node_command
from sim.cli import command_line
from sim.cli.cluster import errors
from sim.cli.launch import ridethrough

HUGE: Final = "9" * 30
CHECKED_LATER: Final = {
    "cluster init": "--nodes --domains --witnesses --base-port --stop --lie",
    "cluster up": "--nodes --domains --base-port --stop --lie",
    "cluster recover": "--nodes --domains",
    "cluster deploy": "--stop --lie",
    "cluster committee": "--stop --lie",
    "crash-test": "--seconds --timeout --size --cut --cuts",
    "partition twins": "--stop --lie --twins --scenario",
    "partition byzzfuzz": "--stop --lie",
}
"""The function behind the command checks these, because Python programs call it too, or the limit depends on other options."""
OPEN_ENDED: Final = {
    "cluster cut": "--seed",
    "cluster logs": "-n",
    "model import": "--least --min-rating",
    "model evaluate": "--least --min-rating --questions",
    "drill explore": "--stop-after --budget",
    "partition explore": "--seeds --minutes --stop-after",
    "partition exhaust": "--seconds",
    "partition replay": "--around --at",
    "partition shrink": "--budget",
    "partition twins": "--scenarios --seed --first --minutes --stop-after",
    "partition byzzfuzz": "--seeds --seed --first --minutes --stop-after",
    "partition mutants": "--first --stop",
    "crash-test": "--seed",
    "check-history": "--budget",
    "bench reproduce": "--seed",
}
"""These only say when to stop or what to select. Nothing of their size is made."""


def numbers(command: click.Command = ridethrough, words: str = "") -> Iterator[tuple[str, click.Parameter, click.ParamType[Any]]]:
    """Yield the command, the option or argument, and the type of every number. An option may take several."""
    for option in command.params:
        kinds = option.type.types if isinstance(option.type, click.Tuple) else [option.type]
        for kind in kinds:
            if "integer" in kind.name or "float" in kind.name:
                yield words, option, kind
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            inner = command.get_command(context, name)
            assert inner is not None
            yield from numbers(inner, f"{words} {name}".strip())


def options_that_accept(text: str) -> set[str]:
    """Return the options that hand this number to their command. A `TimeLimit` hands on a smaller one."""
    found = set()
    for words, option, kind in (*numbers(), *numbers(node_command.main, "node")):
        with contextlib.suppress(click.BadParameter):
            if kind.convert(text, option, None) != command_line.TimeLimit.LONGEST_S:
                found.add(f"{words} {option.opts[0]}")
    return found


def listed(table: dict[str, str]) -> set[str]:
    return {f"{words} {flag}" for words, flags in table.items() for flag in flags.split()}


def test_every_option_has_bounds_or_a_reason_to_have_none() -> None:
    assert options_that_accept(HUGE) == listed(CHECKED_LATER) | listed(OPEN_ENDED)
    assert options_that_accept(f"-{HUGE}") - listed(CHECKED_LATER) == {"cluster cut --seed", "partition twins --seed"}


@pytest.mark.parametrize("text", ["nan", "inf", "-inf", "1e999"])
def test_no_option_accepts_a_number_that_is_not_finite(text: str) -> None:
    assert options_that_accept(text) == set()


def test_the_longest_wait_fits_a_sockets_timeout() -> None:
    waits = [kind.convert(HUGE, option, None) for _, option, kind in numbers() if option.name == "wait"]

    with socket.socket() as unconnected:
        unconnected.settimeout(max(waits))


@pytest.mark.parametrize(
    "line",
    [
        *(f"cluster init {flag} {value}" for flag in CHECKED_LATER["cluster init"].split() for value in (HUGE, -1)),
        *(f"cluster init --protocol bft {flag} {HUGE}" for flag in ("--nodes", "--stop", "--lie")),
        *(f"crash-test {flag} {HUGE}" for flag in CHECKED_LATER["crash-test"].split()),
        *(f"partition twins {flag} {HUGE}" for flag in CHECKED_LATER["partition twins"].split()),
        *(f"partition byzzfuzz {flag} {HUGE}" for flag in CHECKED_LATER["partition byzzfuzz"].split()),
        pytest.param(f"bench wan --regions {'us-east-1,' * 32}", id="bench wan with 32 members of Raft"),
        pytest.param(f"bench wan --protocol bft --regions {'us-east-1,' * 65}", id="bench wan with 65 members of BFT"),
        "partition replay 1 --machine kv --trace --at 1e308 --around 1",
    ],
)
def test_a_command_refuses_what_its_parser_cannot_know(line: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    # These would outlast the test.
    monkeypatch.setattr("sim.cli.command_line.interrupt_on_sigterm", lambda: None)
    monkeypatch.setattr("node.io.config.plugins.search_current_folder", lambda: None)

    result = CliRunner().invoke(ridethrough, line)

    # The launcher of `cluster` turns a ClusterError into its text and its code.
    assert getattr(result.exception, "code", None) == 2, result.exception
    assert not list(tmp_path.rglob("*.toml"))


def command_that_raises(error: Exception) -> click.Command:
    @click.command()
    @click.argument("size")
    @click.option("--json", is_flag=True)
    def main(**_options: object) -> None:
        raise error

    return main


@pytest.mark.parametrize("run", [command_line.run, errors.run])
@pytest.mark.parametrize(
    ("error", "digits", "named"),
    [
        (MemoryError(), 1, "memory"),
        (ExceptionGroup("from trio", [KeyError(), MemoryError()]), 1, "memory"),
        (OSError(errno.EMFILE, ""), 1, "ulimit -n"),
        (OverflowError(), 400, "size=999"),
        (ValueError(), 5000, "size=999"),
    ],
)
def test_a_limit_of_the_machine_or_of_python_is_named(
    run: Callable[[click.Command, str], None], error: Exception, digits: int, named: str,
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str],
) -> None:  # fmt: skip
    monkeypatch.setattr(sys, "argv", ["tool", f"size={'9' * digits}", "--json"])

    with pytest.raises(SystemExit) as end:
        run(command_that_raises(error), "tool")

    assert end.value.code == 2
    assert named in json.loads(capsys.readouterr().out)["error"]


def test_a_bug_keeps_its_traceback(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["tool", HUGE])

    with pytest.raises(OverflowError):
        command_line.run(command_that_raises(OverflowError()), "tool")


SHORT_RUNS: Final = {
    "bench wan": "--repeat 1 --seconds 0.5 --rate 2 --client us-east-1",
    "partition twins": "--jobs 1 --scenarios 1",
    "partition byzzfuzz": "--jobs 1 --seeds 1",
}
"""Commands that need no cluster, with the options that keep them short."""
COSTLY: Final = ("--jobs", "--repeat", "--seconds", "--rate", "--scenarios", "--seeds")
"""At their upper bounds, these take too much time or too many processes for a test."""


def limit_memory() -> None:
    resource.setrlimit(resource.RLIMIT_DATA, (4 << 30, 4 << 30))


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("words", SHORT_RUNS)
@pytest.mark.parametrize("bound", ["min", "max"])
def test_a_command_ends_without_a_traceback_at_the_bounds_of_each_option(words: str, bound: str, tmp_path: Path) -> None:
    short_run = [sys.executable, "-m", "ridethrough", *words.split(), *SHORT_RUNS[words].split(), "--json"]
    options = {option.opts[0]: getattr(kind, bound, None) for owner, option, kind in numbers() if owner == words}

    for flag, value in options.items():
        if bound == "max" and flag in COSTLY:
            continue
        line = [*short_run, flag, HUGE if value is None else str(value)]
        done = subprocess.run(line, cwd=tmp_path, capture_output=True, text=True, timeout=120, preexec_fn=limit_memory)

        assert "Traceback" not in done.stderr, line
        assert json.loads(done.stdout), line
