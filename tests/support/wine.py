"""A real Python for Windows, run by Wine, with the project installed from a wheel.

Debian 12's Wine is too old, so that of Debian 13 runs in a container. It and the Python with the project's dependencies are kept
in `.cache/wine`, which can be deleted at any time.
"""

import contextlib
import fcntl
import hashlib
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from host_image import run
from installing import PROJECT, ROOT, copy_sources
from packaging.requirements import Requirement

PROGRAMS = ("micromamba", "mmdebstrap", "systemd-nspawn")
CACHE = ROOT / ".cache" / "wine"
CONSTRAINTS = ROOT / "constraints.txt"
PYTHON = PROJECT["requires-python"].removeprefix(">=")
DEBIAN = ("--variant=apt", "--include=wine,wine64", "--dpkgopt=force-unsafe-io", "trixie")
"""The options of mmdebstrap."""
ONLY_ON_WINDOWS = ("cffi", "colorama")
"""pip decides by the system on which it runs whether a dependency is needed, so it would leave these out."""
VARIABLES = {
    "WINEPREFIX": "/wine/prefix",
    "WINEPATH": r"Z:\wine\python\Library\bin",
    "WINEDEBUG": "-all",
    # numpy needs functions that Wine's own C library lacks. Without the other two, Wine offers to download .NET and a browser.
    "WINEDLLOVERRIDES": "ucrtbase=n,b;mscoree,mshtml=",
    "LANG": "C.UTF-8",
    "XDG_RUNTIME_DIR": "/tmp",
}
ENCODING = "cp1252"
"""What Python writes to a pipe or a file by default, on a Windows in English."""


class Ended(NamedTuple):
    """The exit code of a program, and its standard output and standard error with Linux's line ends."""

    code: int
    output: str
    errors: str


def missing() -> str:
    """Return why this machine cannot run Wine, or an empty text."""
    if programs := [program for program in PROGRAMS if shutil.which(program) is None]:
        return f"needs {', '.join(programs)}"
    return "" if os.geteuid() == 0 else "needs root"


class Windows:
    """A virtual environment in `folder`, into which pip for Windows has installed a wheel of this checkout."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._scripts = folder / "environment" / "Scripts"
        with _alone():
            _make_cache()
        run(sys.executable, "-m", "pip", "wheel", "--no-deps", "--wheel-dir", folder, copy_sources(folder / "sources"))
        shutil.rmtree(folder / "sources")
        (wheel,) = folder.glob("ridethrough-*.whl")

        make = ("/wine/python/python.exe", "-m", "venv", "--system-site-packages", "--without-pip", "environment")
        install = ("python", "-m", "pip", "install", "--no-index", "--no-deps", "--no-compile", wheel.name)
        for words in (make, install):
            self.run(folder, *words)

    def attempt(self, folder: Path, program: str, *arguments: object, stdin: str = "") -> Ended:
        """Run a program of the environment, such as `python` or `ridethrough`, in `folder`. It sees no other folder of this
        machine, and no network."""
        executable = program if os.path.isabs(program) else self._scripts / f"{program}.exe"
        container = [
            *("systemd-nspawn", "--quiet", "--register=no", "--keep-unit", "--console=pipe", "--as-pid2", "--private-network"),
            *(f"--directory={CACHE / 'debian'}", "--read-only", f"--chdir={folder}"),
            *(f"--bind={place}" for place in dict.fromkeys([f"{CACHE}:/wine", self._folder, folder])),
            *(f"--setenv={name}={value}" for name, value in VARIABLES.items()),
        ]
        # Wine's server writes the registry when it is told to end. The end of the container would merely kill it.
        then_end_server = ("sh", "-c", 'wine "$@"; code=$?; wineserver --kill; wineserver --wait; exit $code', "sh")
        with _alone():
            line = [*container, *then_end_server, str(executable), *map(str, arguments)]
            done = subprocess.run(line, input=stdin, capture_output=True, encoding=ENCODING, errors="replace", timeout=1200)
        return Ended(done.returncode, done.stdout, done.stderr)

    def run(self, folder: Path, program: str, *arguments: object, stdin: str = "") -> str:
        """Like `attempt`, for a program that must succeed. Returns its standard output."""
        ended = self.attempt(folder, program, *arguments, stdin=stdin)
        assert ended.code == 0, f"{program} {arguments}\n{ended.output}{ended.errors}"
        return ended.output

    def script(self, folder: Path, text: str) -> str:
        """Run the text of a Python script, which must succeed. Returns its standard output."""
        (folder / "script.py").write_text(text, encoding="utf-8")
        return self.run(folder, "python", "script.py")


@contextlib.contextmanager
def _alone() -> Iterator[None]:
    """Each container has a Wine server of its own, and two of them must not share the registry."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _make_cache() -> None:
    _make_once(CACHE / "debian", DEBIAN, _make_debian)

    # Without their markers, which pip would apply to this machine's Python.
    wanted = [f"{one.name}{one.specifier}" for one in map(Requirement, PROJECT["dependencies"])]
    wanted += [*ONLY_ON_WINDOWS, "hypothesis", "pip", "pytest"]
    _make_once(CACHE / "python", (PYTHON, wanted, CONSTRAINTS.read_bytes()), lambda folder: _make_python(folder, wanted))


def _make_debian(folder: Path) -> None:
    run("mmdebstrap", *DEBIAN, folder)
    (folder / "wine").mkdir()


def _make_python(python: Path, wanted: list[str]) -> None:
    run("micromamba", "create", "-y", "-p", python, "--platform", "win-64", "-c", "conda-forge", f"python={PYTHON}")
    packages = python / "Lib" / "site-packages"
    for_windows = ("--platform=win_amd64", f"--python-version={PYTHON}", "--only-binary=:all:", "--no-compile")
    run(sys.executable, "-m", "pip", "install", *for_windows, "--upgrade", "--target", packages, "-c", CONSTRAINTS, *wanted)
    _let_trio_start(packages)


def _make_once(folder: Path, recipe: object, make: Callable[[Path], None]) -> None:
    """Make a folder anew, unless it was completely made by this recipe."""
    stamp, digest = folder.with_suffix(".recipe"), hashlib.sha256(repr(recipe).encode()).digest()
    if folder.exists() and stamp.exists() and stamp.read_bytes() == digest:
        return
    stamp.unlink(missing_ok=True)
    shutil.rmtree(folder, ignore_errors=True)
    make(folder)
    stamp.write_bytes(digest)


def _let_trio_start(packages: Path) -> None:
    """trio begins by asking in two ways for the handle behind a socket, to detect network filters. Wine 10 knows only one way."""
    file = packages / "trio" / "_core" / "_windows_cffi.py"
    text, count = re.subn(r"(SIO_BSP_HANDLE_SELECT =) 0x\w+", r"\1 SIO_BASE_HANDLE", file.read_text(encoding="utf-8"))
    assert count == 1
    file.write_text(text, encoding="utf-8")
