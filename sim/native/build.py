"""Compiles a copy of the sources with mypyc and the C compiler, in separate processes.

The result is moved to its final place with a single rename, so no process finds an incomplete build.
"""

import importlib.util
import os
import shlex
import shutil
import signal
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO, Final

from node.installation import COMPILED_FOLDER
from sim.installation import IS_CHECKOUT, ROOT
from sim.native.constructors import write_constructors
from sim.native.modules import MODULES, home, key, source

PACKAGES: Final = ("consensus", "node", "sim")
TICK_S: Final = 0.5
"""Seconds between two reports of the progress."""
LINES: Final = 40
"""How many lines of the compiler's output are reported, counted from the end."""


class CannotCompile(Exception):
    """This machine lacks something that compiling needs. The text says what, and what to do."""


class CompileError(Exception):
    """The compiler rejected the sources. The text is its output."""


def missing() -> str:
    """Returns what this machine lacks for compiling, or an empty string."""
    if os.name == "nt":
        return "the modules cannot be compiled on Windows"
    for name in ("mypyc", "setuptools"):
        if importlib.util.find_spec(name) is None:
            return f"no {name}; `{'make native' if IS_CHECKOUT else 'pip install mypy setuptools'}` installs it"
    command = os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc"
    compiler = shlex.split(str(command))[0]
    if shutil.which(compiler) is None:
        return f"no C compiler {compiler!r}; on Debian: apt-get install gcc"
    header = Path(sysconfig.get_path("include")) / "Python.h"
    if not header.is_file():
        return f"no C headers of this Python ({header}); on Debian: apt-get install python3-dev"
    return ""


def build(root: Path = ROOT, watch: Callable[[int, int], None] = lambda done, all_: None) -> Path:
    """Compile the current sources, and remove older builds. Does nothing if the sources are compiled already. Returns the folder
    with the build. `watch` is called regularly with (C files compiled, C files in total). Raises CannotCompile, CompileError,
    OSError."""
    builds = home(root)
    if (ready := builds / key(root)).is_dir():
        return ready
    lack = missing()
    if lack:
        raise CannotCompile(lack)
    builds.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="building-", dir=builds, ignore_cleanup_errors=True) as name:
        staging = Path(name)
        sources, made = staging / "sources", staging / "made"
        # The copy cannot be edited during the build, and does not contain the project's own build settings.
        for package in PACKAGES:
            ignored = shutil.ignore_patterns("__pycache__", COMPILED_FOLDER.name)
            shutil.copytree(root / package, sources / package, ignore=ignored)
        folder = builds / key(sources)
        for module in MODULES:
            write_constructors(sources / source(module))
        command = [sys.executable, "-m", "sim.native.recipe", str(made), *MODULES]
        env = {**os.environ, "PYTHONPATH": str(sources)}
        log = staging / "compiler.log"
        with log.open("wb") as output:
            code = _run(command, sources, env, output, lambda: watch(*_progress(sources)))
        if code:
            lines = log.read_text(encoding="utf-8", errors="replace").splitlines()
            # The C compiler's errors are followed by a long traceback of setuptools.
            errors = [line for line in lines if ": error: " in line][:LINES]
            raise CompileError("\n".join(["the sources cannot be compiled:", *(errors or lines[-LINES:])]))
        if not folder.is_dir():
            made.rename(folder)
    for old in builds.iterdir():
        # Another process may be compiling in a folder with this prefix.
        if old != folder and not old.name.startswith("building-"):
            shutil.rmtree(old, ignore_errors=True)
    return folder


def _run(command: list[str], folder: Path, env: dict[str, str], output: BinaryIO, tick: Callable[[], None]) -> int:
    """Run a program and return its exit code. If this is interrupted, the program and its child processes are killed. `tick` is
    called every `TICK_S` seconds."""
    process = subprocess.Popen(command, cwd=folder, env=env, stdout=output, stderr=output, start_new_session=True)
    try:
        while True:
            try:
                return process.wait(TICK_S)
            except subprocess.TimeoutExpired:
                tick()
    finally:
        if process.returncode is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()


def _progress(sources: Path) -> tuple[int, int]:
    """Returns how many C files are compiled, and how many there are."""
    return len(list((sources / "objects").rglob("*.o"))), len(list((sources / "c").rglob("*.c")))


# ---------------------------------------------------------------------------------------------------------------- with progress

QUIET_S = 30.0
"""Seconds between two progress lines if standard error is not a terminal."""


def make(advice: str = "") -> Path:
    """Compile the modules, unless this was done before for the current sources. Returns the folder with the compiled modules.
    `advice`: a hint to print for users who do not want to wait; empty: none. Raises CannotCompile, CompileError, OSError."""
    began = time.perf_counter()
    last_report = 0.0
    terminal = sys.stderr.isatty()

    def say(text: str, end: str = "\n") -> None:
        print(text, file=sys.stderr, end=end, flush=True)

    def watch(done: int, files: int) -> None:
        nonlocal last_report
        seconds = time.perf_counter() - began
        if not terminal and seconds < last_report + QUIET_S:
            return
        last_report = seconds
        message = f"{done} of {files} C files compiled" if done else "translating to C"
        if terminal:
            say(f"\r  {seconds:4.0f} s  {message}  ", "")
        else:
            say(f"  {seconds:4.0f} s  {message}", "\n")

    say(
        f"compiling {len(MODULES)} modules of the simulator, once for these sources: 3 to 7 minutes on two cores"
        + (f" ({advice})" if advice else "")
    )
    try:
        folder = build(watch=watch)
    finally:
        if terminal:
            say("")
    say(f"compiled in {time.perf_counter() - began:.0f} s")
    return folder
