"""Runs a script in the test's own process. A new process would need a second or more to import everything again."""

import contextlib
import io
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


def run_inside(
    script: str, *arguments: str, text: str = "", folder: Path = ROOT, together: bool = False
) -> subprocess.CompletedProcess[str]:
    """Run `scripts/SCRIPT` in a checkout, with `text` as standard input. `together`: standard error goes to standard output."""
    out, code = io.StringIO(), 0
    err = out if together else io.StringIO()
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        patch.setattr(sys, "argv", [f"scripts/{script}", *arguments])
        patch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
        with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
            try:
                runpy.run_path(f"scripts/{script}", run_name="__main__")
            except SystemExit as end:
                code = int(end.code or 0)
    return subprocess.CompletedProcess([script, *arguments], code, out.getvalue(), "" if together else err.getvalue())
