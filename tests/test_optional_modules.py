"""A Python that was built without some C libraries fails only at what needs one of them, and says what to do."""

import bz2
import lzma
import subprocess
import sys
from compression import zstd
from pathlib import Path

import pytest

PROGRAM = """
import sys

for name in "_bz2 _curses _dbm _gdbm _lzma _sqlite3 _tkinter _uuid _zstd readline".split():
    sys.modules[name] = None

from ridethrough import *
from click.testing import CliRunner
from sim.cli.groups import entries
from sim.cli.launch import ridethrough as main

def call(line, code, *words):
    result = CliRunner().invoke(main, line, catch_exceptions=False)
    assert result.exit_code == code and all(word in result.output for word in words), (line, result.output)

for tool in entries(main.sections):
    for command in ["", *entries(getattr(main.get_command(None, tool), "sections", {}))]:
        call(f"{tool} {command} --help", 0, "Usage")

call("model import clicks.csv --dry-run", 0)
for file, library in (("clicks.bz2", "libbz2-dev"), ("clicks.xz", "liblzma-dev"), ("clicks.zst", "libzstd-dev")):
    call(f"model import {file} --dry-run", 2, file, library)
    call(f"check-history {file} --model kv", 2, file, library)
call("crash-test --system sqlite", 2, "libsqlite3-dev")
"""


@pytest.mark.process
def test_only_what_needs_a_missing_module_fails(tmp_path: Path) -> None:
    table = b"user,item\n1,2\n3,4\n"
    (tmp_path / "clicks.csv").write_bytes(table)
    for ending, module in (("bz2", bz2), ("xz", lzma), ("zst", zstd)):
        (tmp_path / f"clicks.{ending}").write_bytes(module.compress(table))

    done = subprocess.run([sys.executable, "-c", PROGRAM], cwd=tmp_path, capture_output=True, text=True, timeout=600, check=False)

    assert done.returncode == 0, done.stderr
