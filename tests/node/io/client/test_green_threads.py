"""Tests of the blocking client in a process that gevent has patched."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.process

PATCH = "from gevent import monkey; monkey.patch_all()"
IMPORT = "from ridethrough import SyncClient"


@pytest.mark.parametrize("lines", [(PATCH, IMPORT), (IMPORT, PATCH)], ids=["patched first", "imported first"])
def test_a_blocking_client_names_gevent_as_the_cause(lines: tuple[str, str]) -> None:
    pytest.importorskip("gevent")
    program = "\n".join([*lines, "SyncClient([], None, cluster='c')"])
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=Path(__file__).parents[4], capture_output=True, text=True, timeout=60, check=False
    )
    assert "ClientError: SyncFeed and SyncClient cannot run in this process, because gevent" in done.stderr.splitlines()[-1]
