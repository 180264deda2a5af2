"""Builds a wheel that has the compiled modules and the model's machine code, so that its users need no compiler."""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from node.installation import COMPILED_FOLDER
from node.ranking.compiling import packaged
from sim.installation import IS_CHECKOUT, ROOT
from sim.native.build import CannotCompile, CompileError, make

_FILES: Final = ("pyproject.toml", "README.md", "LICENSE")
_FOLDERS: Final = ("consensus", "node", "ridethrough", "sim")
_SETUP: Final = """\
from setuptools import Distribution, setup

class Compiled(Distribution):
    def has_ext_modules(self):
        return True

setup(distclass=Compiled)
"""
"""Lets setuptools tag the wheel with this Python and platform, so that pip refuses it elsewhere."""


def make_wheel(target: Path) -> Path:
    """Build the wheel in the folder `target`, and return its path. Raises CannotCompile, CompileError, OSError."""
    if not IS_CHECKOUT:
        raise CannotCompile("a wheel is built from the sources; clone the repository, and run `make wheel` there")
    modules = make()
    with tempfile.TemporaryDirectory(prefix="ridethrough-wheel-") as name:
        # Built from a copy, because the clone itself must never get machine code that would hide later edits.
        sources, built = Path(name, "sources"), Path(name, "built")
        for folder in _FOLDERS:
            shutil.copytree(ROOT / folder, sources / folder, ignore=shutil.ignore_patterns("__pycache__"))
        for file in _FILES:
            shutil.copy(ROOT / file, sources)
        (sources / "setup.py").write_text(_SETUP, encoding="utf-8")

        compiled = sources / COMPILED_FOLDER.relative_to(ROOT)
        shutil.copytree(modules, compiled)
        print("compiling the ranking model for all processors with AVX2: about half a minute", file=sys.stderr, flush=True)
        packaged.write(compiled)

        pip = [sys.executable, "-m", "pip", "wheel", "--quiet", "--disable-pip-version-check", "--no-deps"]
        done = subprocess.run([*pip, "--wheel-dir", str(built), str(sources)], capture_output=True, text=True, check=False)
        if done.returncode:
            raise CompileError(f"pip cannot build the wheel:\n{done.stdout}{done.stderr}")
        (wheel,) = built.iterdir()
        target.mkdir(parents=True, exist_ok=True)
        return Path(shutil.copy(wheel, target))
