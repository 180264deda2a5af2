"""What the tests of the crash test need from the machine."""

import subprocess

import pytest

from sim.foreign.recorded_disk.device import Unsupported, mkfs
from sim.foreign.recorded_disk.file_systems import FILE_SYSTEMS


def require_real_disk(*file_systems: str) -> None:
    """Skip the test unless these file systems can be made and mounted here."""
    try:
        for name in file_systems:
            mkfs(FILE_SYSTEMS[name]())
    except Unsupported as reason:
        pytest.skip(str(reason))
    if subprocess.run(["unshare", "--mount", "--net", "true"], capture_output=True).returncode:
        pytest.skip("root may not make namespaces here")
