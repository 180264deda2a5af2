"""A system that a script defines reaches the workers of a crash test, however the script imports what it uses."""

import runpy
import subprocess
import sys
from pathlib import Path

from sim.crash import pickling

SCRIPT = """
from typing import TYPE_CHECKING
lazy import wsgiref.util
lazy from fractions import Fraction
lazy import not_installed

if TYPE_CHECKING:
    from only_for_the_checker import Connection


class Mine:
    def read(self, connection: Connection, other: not_installed.Other = None) -> str:
        return f"{(lambda: Fraction(2, 4))()} {wsgiref.util.guess_scheme({})}"
"""
WORKER = "import pickle, sys; print(pickle.load(sys.stdin.buffer).read(None))"


def test_a_class_with_lazy_imports_and_names_for_a_type_checker_works_in_another_process(tmp_path: Path) -> None:
    (tmp_path / "script.py").write_text(SCRIPT)
    system = runpy.run_path(str(tmp_path / "script.py"))["Mine"]()

    done = subprocess.run([sys.executable, "-c", WORKER], input=pickling.dumps(system), capture_output=True, check=False)

    assert done.stdout == b"1/2 http\n", done.stderr
