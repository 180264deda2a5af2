"""Tests of what the scripts have in common: help and interruption. Also tests `make clean`."""

import shutil
import subprocess
import sys
from pathlib import Path

import click
import pytest
import trio
from script_inside import run_inside

from sim import invocation
from sim.cli import command_line
from sim.local.folder import layout
from sim.local.process import is_alive
from sim.local.supervisor import control

ROOT = Path(__file__).parents[3]
STANDIN = [sys.executable, str(ROOT / "tests" / "sim" / "local" / "standin.py"), "{config}"]


@pytest.mark.parametrize("words", [["cluster.py", "start"], ["drill.py", "run"], ["bench.py", "wan"], ["check_history.py"]])
def test_scripts_and_their_subcommands_accept_the_short_option_for_help(words: list[str]) -> None:
    check_help(run_inside(*words, "-h"), words)


@pytest.mark.process
def test_partition_accepts_the_short_option_for_help() -> None:
    """Runs in a new process, because this script may use compiled modules."""
    words = ["partition.py", "explore"]
    command = [sys.executable, str(ROOT / "scripts" / words[0]), *words[1:], "-h"]
    check_help(subprocess.run(command, capture_output=True, text=True, timeout=60, check=False), words)


def check_help(done: subprocess.CompletedProcess[str], words: list[str]) -> None:
    assert (done.returncode, done.stderr) == (0, "")
    assert done.stdout.startswith(f"Usage: {' '.join(words)} ")
    assert "-h, --help" in done.stdout


def test_a_script_that_is_interrupted_in_a_trio_task_ends_with_a_message_of_one_line(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    @click.command()
    def measure() -> None:
        async def tasks() -> None:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(trio.sleep_forever)
                raise KeyboardInterrupt

        trio.run(tasks)

    monkeypatch.setattr(sys, "argv", ["bench.py"])
    with pytest.raises(SystemExit) as end:
        command_line.start(measure, "bench.py")
    assert end.value.code == 130
    assert capsys.readouterr().err == "bench.py: interrupted\n"


@pytest.mark.process
def test_make_clean_stops_a_running_cluster_before_it_removes_the_folder(tmp_path: Path) -> None:
    shutil.copy(ROOT / "Makefile", tmp_path)
    folder = tmp_path / "clusters" / "of two words"
    layout.create(folder, 1, 1, settings={"storage": {"reserve_bytes": 0}})
    supervisor = control.start(folder, node_command=STANDIN)
    node = control.Control(folder).call("status")["nodes"]["n1"]["pid"]
    done = subprocess.run(["make", "clean"], cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    assert "ending the cluster in clusters/of two words" in done.stdout
    assert not is_alive(node)
    assert not is_alive(supervisor)
    assert not folder.exists()


def test_commands_in_a_message_are_completed_so_that_they_can_be_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(ROOT)
    monkeypatch.setattr(sys, "argv", ["scripts/cluster.py", "kill", "n1"])
    monkeypatch.setattr(sys, "executable", str(ROOT / ".venv/bin/python"))
    monkeypatch.setenv("PATH", "")
    program = ".venv/bin/python scripts/cluster.py"
    for text, expected in (
        (
            "`start n1`, `ridethrough cluster up` or `x` and `-n`",
            f"`{program} start n1 --folder 'a b'`, `{program} up --folder 'a b'` or `x` and `-n`",
        ),
        ("`up --folder c`", f"`{program} up --folder c`"),
    ):
        assert invocation.runnable(text, ("start", "up"), ["--folder", "a b"]) == expected


def test_backquotes_in_a_users_text_are_not_completed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["ridethrough", "--folder=./my `up` folder/"])
    users = """/tmp/my `up` folder: the node's id 'a `up` b' or "it's `up`"; the user's fix:"""
    assert invocation.runnable(f"{users} `up`", ("up",)) == f"{users} `{invocation.command('cluster')} up`"
