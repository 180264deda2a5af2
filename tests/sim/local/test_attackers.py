"""Tests of the process with the hostile client."""

import subprocess
import sys
from pathlib import Path

import pytest

from sim.local.process import is_alive, wait_gone

pytestmark = pytest.mark.process

DRILL = """
import sys, trio
from pathlib import Path
from types import SimpleNamespace
from sim.local.attackers import Attackers

async def main():
    attackers = Attackers(SimpleNamespace(folder=Path(sys.argv[1])))
    await attackers.burn(1.0)
    print(attackers._process.pid, flush=True)
    await trio.sleep_forever()

trio.run(main)
"""


def test_the_process_ends_if_the_drill_that_has_started_it_is_killed(tmp_path: Path) -> None:
    with subprocess.Popen([sys.executable, "-c", DRILL, str(tmp_path)], stdout=subprocess.PIPE, text=True) as drill:
        assert drill.stdout is not None
        pid = int(drill.stdout.readline())
        assert is_alive(pid)
        drill.kill()
    assert wait_gone(pid, 20)
