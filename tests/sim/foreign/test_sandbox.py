"""Foreign programs, their disks and their network, and what is left of them."""

import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import CliRunner

from sim.cli.launch import ridethrough
from sim.foreign import janitor, keeper, sandbox
from sim.foreign.cut_disk import CutDisk, cut_power, no_slow_disks
from sim.foreign.isolation import Isolation, in_isolation
from sim.foreign.sandbox import Program, give, run_to_end, scratch
from sim.local.network import namespaces
from sim.local.process import is_alive, is_stopped, stat_fields

pytestmark = pytest.mark.process
FAMILY = ["sh", "-c", "setsid sh -c 'echo up; exec sleep 600' & wait"]
"""A program with a child outside its process group."""


def until(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + 30
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def descendants(pid: int) -> list[int]:
    parents = {int(name): stat_fields(int(name))[1:2] for name in os.listdir("/proc") if name.isdigit()}
    found = [pid]
    for one in found:
        found += [child for child, parent in parents.items() if parent == [str(one)]]
    return found[1:]


def started(command: list[str], log: Path, cwd: Path | None = None, network: Path | None = None) -> Program:
    """Start a program, and wait for its first line."""
    program = Program(command, log, pipe=True, cwd=cwd, network=network)
    assert program.stdout is not None
    assert program.stdout.readline(), program.tail()
    return program


def become_ordinary() -> None:
    if os.geteuid() == 0:
        os.setgroups([])
        os.setgid(54321)
        os.setuid(54321)


@pytest.fixture
def log(tmp_path: Path) -> Path:
    return tmp_path / "log"


@pytest.fixture(scope="module")
def machine() -> Isolation:
    return in_isolation(lambda isolation: isolation)


@pytest.fixture
def disks(machine: Isolation) -> None:
    if reason := machine.no_disks or no_slow_disks():
        pytest.skip(reason)


# Programs


@pytest.mark.parametrize(("script", "code"), [("exit 3", 3), ("kill -SEGV $$", -signal.SIGSEGV), ("sleep 600", None)])
def test_the_end_of_a_program_and_only_its_own_output_are_reported(log: Path, script: str, code: int | None) -> None:
    log.write_text("of an earlier start\n")
    with started(["sh", "-c", f"echo a >/dev/stderr; echo; {script}"], log, cwd=Path("/")) as program:
        assert program.wait(0.01 if code is None else 30) == code
    assert program.tail() == ["a"]
    assert program.poll() == (code or -signal.SIGKILL)


def test_a_program_that_cannot_run_is_named(log: Path) -> None:
    with pytest.raises(FileNotFoundError, match="cannot run no-such-program: it is not on PATH"):
        Program(["no-such-program"], log)
    with pytest.raises(PermissionError, match=r"cannot run /etc/passwd: .* able to read and execute"):
        Program(["/etc/passwd"], log, cwd=Path("/"))


@pytest.mark.parametrize("namespaces_refused", [False, True])
def test_pause_and_kill_reach_a_child_that_left_the_process_group(
    log: Path, monkeypatch: pytest.MonkeyPatch, namespaces_refused: bool
) -> None:
    if namespaces_refused:
        *python, code = janitor.bare_python(keeper.__name__)
        code = code.replace("; main()", "; main.__globals__['_separate'] = lambda: False; main()")
        monkeypatch.setattr(janitor, "bare_python", lambda _: [*python, code])
    before = descendants(os.getpid())
    with started(FAMILY, log, cwd=Path("/")) as program:
        _, _, *family = everyone = [pid for pid in descendants(os.getpid()) if pid not in before]
        assert len(family) == 2
        program.pause()
        until(lambda: all(map(is_stopped, family)))
        program.resume()
        until(lambda: not any(map(is_stopped, family)))
        program.pause()
    assert not any(map(is_alive, everyone))


def test_a_program_outlives_the_thread_that_started_it(log: Path) -> None:
    programs: list[Program] = []
    thread = threading.Thread(target=lambda: programs.append(started(FAMILY, log, cwd=Path("/"))))
    thread.start()
    thread.join()
    with programs[0] as program:
        assert program.wait(0.2) is None


def test_the_log_of_a_program_that_prints_without_end_is_bounded(log: Path) -> None:
    script = f"echo first; yes | head -c {2 * keeper.MAX_LOG_BYTES}; echo last"
    assert run_to_end(["sh", "-c", script], log, 60, cwd=Path("/")) == (0, ["y", "y", "y", "y", "last"])
    assert log.stat().st_size < keeper.MAX_LOG_BYTES * 1.01
    assert log.read_bytes().startswith(b"first\n")
    log.unlink()


@pytest.mark.parametrize(("sudo", "expected"), [("1234", (1234, 1234)), ("0", (65534, 65534)), ("x", (65534, 65534))])
def test_root_runs_programs_as_the_caller_of_sudo_or_as_nobody(
    monkeypatch: pytest.MonkeyPatch, sudo: str, expected: tuple[int, int]
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(Path, "read_text", lambda *_: "0 0 4294967295\n")
    monkeypatch.setenv("SUDO_UID", sudo)
    monkeypatch.setenv("SUDO_GID", sudo)
    assert sandbox.user() == expected


@pytest.mark.slow
@pytest.mark.usefixtures("disks")
def test_below_a_closed_folder_a_program_reaches_what_it_needs_and_nothing_else(tmp_path: Path, log: Path) -> None:
    home = tmp_path / "home"
    for folder in ("tools", "data", "private"):
        (home / folder).mkdir(parents=True)
    home.chmod(0o700)
    script = home / "tools" / "run"
    script.write_text(f'#!/bin/sh\nid -u; grep NoNewPrivs /proc/self/status; touch "${{1#*=}}/made"; ls {home}\n')
    script.chmod(0o700)
    (tmp_path / "link").symlink_to(script)
    give(home / "data")
    outcome = run_to_end([tmp_path / "link", f"--data={home}/data"], log, 30)
    assert outcome == (0, [str(sandbox.user()[0]), "NoNewPrivs:\t1", "data", "tools"])
    assert sandbox.user()[0] != 0
    assert (home / "data" / "made").exists()
    assert (home.stat().st_mode & 0o777, script.stat().st_mode & 0o777) == (0o700, 0o700)


# Disks


@pytest.mark.slow
@pytest.mark.usefixtures("disks")
@pytest.mark.parametrize("slowable", [False, True])
def test_a_cut_takes_what_was_not_synced_and_spares_other_disks(log: Path, slowable: bool) -> None:
    def work(_: Isolation) -> list[list[str]]:
        write = ["sh", "-c", "echo 1 >synced; sync synced .; echo 2 >unsynced; echo; sleep 600"]
        with (
            scratch() as folder,
            CutDisk(folder / "a", slowable) as a,
            CutDisk(folder / "b", slowable) as b,
            started(write, log, b.folder),  # its mount namespace began with a copy of a's mount
            started(write, log, a.folder) as program,
        ):
            cut_power([program], [a])
            a.mount()
            return [sorted(file.read_text() for file in disk.folder.glob("*synced")) for disk in (a, b)]

    assert in_isolation(work) == [["1\n"], ["1\n", "2\n"]]


@pytest.mark.slow
@pytest.mark.usefixtures("disks")
def test_a_cut_is_refused_on_a_file_system_that_is_not_the_disks_own() -> None:
    def work(_: Isolation) -> None:
        with scratch() as folder, CutDisk(folder / "a") as a, CutDisk(folder / "b") as b, pytest.MonkeyPatch.context() as patch:
            patch.setattr(a, "_root", b._root)
            a.cut()

    with pytest.raises(OSError, match="is not on this run's disk"):
        in_isolation(work)


@pytest.mark.slow
@pytest.mark.usefixtures("disks")
def test_no_sync_returns_on_a_hung_disk_until_the_hang_ends_or_the_power_fails(log: Path) -> None:
    def work(_: Isolation) -> list[int | None]:
        codes = []
        with scratch() as folder, CutDisk(folder / "a", slowable=True) as disk:
            for cut in (False, True):
                disk.hang()
                with started(["sh", "-c", "echo 1 >>file; echo; sync file"], log, disk.folder) as program:
                    codes.append(program.wait(0.3))
                    cut_power([program], [disk]) if cut else disk.delay(0)
                    codes.append(program.wait(30))
        return codes

    assert in_isolation(work) == [None, 0, None, -signal.SIGKILL]


@pytest.mark.slow
@pytest.mark.usefixtures("disks")
def test_the_harness_can_start_a_process_while_a_disk_hangs(log: Path) -> None:
    """A partition runs `nft`, and so once waited for ever during a hang."""

    def work(_: Isolation) -> int | None:
        with scratch() as folder, CutDisk(folder / "a", slowable=True) as disk:
            disk.hang()
            with started(["sh", "-c", "echo 1 >>file; echo; sync file"], log, disk.folder) as program:
                rescue = threading.Timer(20, disk.delay, [0])
                rescue.start()
                program.wait(0.3)
                subprocess.run(["true"], check=True)
                rescue.cancel()
                code = program.wait(0.3)
                disk.delay(0)
                return code

    assert in_isolation(work) is None


# The network

PARTITION = """
import socket, sys
from sim.foreign.isolation import isolate
from sim.local.network.links import OUTSIDE
from sim.local.network.namespaces import NamespaceLinks, address, entered
from sim.foreign.sandbox import Program, scratch

if reason := isolate().no_network:
    sys.exit(f"skip: {reason}")
links = NamespaceLinks({"n1": "A"})
links.build()
server = "import socket, time; s = socket.create_server(('', 4000)); print(flush=True); time.sleep(600)"
with scratch() as folder, Program([sys.executable, "-c", server], folder / "log", pipe=True, network=links.path("n1")) as node:
    node.stdout.readline()
    with entered(links.path(OUTSIDE)):
        socket.create_connection((address(1), 4000), 30).close()
        links.silence("A")
        try:
            socket.create_connection((address(1), 4000), 0.2)
        except TimeoutError:
            print("cut off")
"""


@pytest.mark.slow
def test_an_ordinary_user_can_cut_a_node_off(log: Path) -> None:
    # As a `Program`, the user reaches our Python even if that is in root's home folder.
    with scratch() as folder:
        code, lines = run_to_end([sys.executable, "-c", PARTITION], log, 120, cwd=folder)
    if lines and lines[-1].startswith("skip: "):
        pytest.skip(lines[-1])
    assert (code, lines) == (0, ["cut off"])


# What is left

VICTIM = """
import contextlib, os, sys, time
from sim.foreign.cut_disk import CutDisk
from sim.foreign.isolation import isolate
from sim.foreign.sandbox import Program, scratch

with scratch() as folder, contextlib.ExitStack() as stack:
    if sys.argv[1] == "disk":
        isolate()
        disk = stack.enter_context(CutDisk(folder / "a", slowable=True))
        print(os.minor(disk.folder.stat().st_dev), end="")
        disk.hang()
    script = "setsid sleep 600 & echo 1 >a/file; echo; sync a/file; wait"
    program = Program(["sh", "-c", script], folder / "log", pipe=True, cwd=folder)
    program.stdout.readline()
    print(flush=True)
    time.sleep(600)
"""


@pytest.mark.parametrize("with_helpers", [False, True])
@pytest.mark.parametrize("kind", ["program", pytest.param("disk", marks=pytest.mark.slow)])
def test_nothing_is_left_of_a_killed_run(
    kind: str, with_helpers: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    if kind == "disk":
        request.getfixturevalue("disks")
    with scratch() as temporary:
        monkeypatch.setenv("TMPDIR", str(temporary))
        monkeypatch.setattr(tempfile, "tempdir", str(temporary))
        monkeypatch.setattr(namespaces, "FOLDER", tmp_path)
        (temporary / "ridethrough-of-the-user").mkdir()
        before = set(temporary.iterdir())
        with subprocess.Popen([sys.executable, "-c", VICTIM, kind], stdout=subprocess.PIPE, text=True) as run:
            try:
                assert run.stdout is not None
                loop = Path(f"/sys/block/loop{run.stdout.readline().strip()}/loop/backing_file")
                image = loop.read_text() if kind == "disk" else ""
                (folder,) = set(temporary.iterdir()) - before
                helpers = descendants(run.pid)
                assert CliRunner().invoke(ridethrough, ["clean"]).output == "nothing was left behind\n"
                if with_helpers:
                    for pid in [pid for pid in helpers if stat_fields(pid)[1:2] == [str(run.pid)]]:
                        os.kill(pid, signal.SIGKILL)
            finally:
                run.kill()
        until(lambda: not any(map(is_alive, helpers)))
        done = CliRunner().invoke(ridethrough, ["clean", "--json"])
        assert json.loads(done.output) == {"removed": [str(folder)] if with_helpers else []}
        assert set(temporary.iterdir()) == before

        def detached() -> bool:
            try:
                return loop.read_text() != image
            except OSError:
                return True

        until(detached)
