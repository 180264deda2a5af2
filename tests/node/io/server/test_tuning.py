"""A node asks for short time slices and keeps its priority. It keeps freed memory for the next log entry."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.process

SCRIPT = """
import ctypes, os, platform
from node.io.server import tuning
expected = os.nice(1)
accepted = tuning.ask_for_short_slices()
found = ctypes.create_string_buffer(tuning._ATTRIBUTES.size)
read = {"x86_64": 315}.get(platform.machine(), 275)
error = ctypes.CDLL(None).syscall(read, 0, found, len(found), 0)
_, policy, _, nice, _, slice_ns, _, _ = tuning._ATTRIBUTES.unpack(found.raw)
print(error, int(accepted), policy, nice - expected, slice_ns)
"""


def test_a_node_asks_for_short_slices_and_keeps_its_priority() -> None:
    run = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, text=True, timeout=30, check=True)
    error, accepted, policy, change, slice_ns = map(int, run.stdout.split())
    if error:
        pytest.skip("this system does not let processes read how they are scheduled")
    assert (accepted, policy, change) == (1, 0, 0)
    assert slice_ns in (100_000, 0), "kernels before Linux 6.12 report 0"


FAULTS = """
import resource, sys
from node.io.server import tuning
if sys.argv[1] == "keep" and not tuning.keep_free_memory():
    sys.exit()
before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
for _ in range(100):
    buffers = [b"x" * 200_000 for _ in range(8)]
    del buffers
print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""


def test_buffers_of_the_size_of_log_entries_are_not_fetched_from_the_kernel_again() -> None:
    usual, kept = (
        subprocess.run([sys.executable, "-c", FAULTS, mode], capture_output=True, text=True, timeout=30, check=True).stdout
        for mode in ("usual", "keep")
    )
    if not kept:
        pytest.skip("the allocator of this system has no such settings")
    assert int(kept) < int(usual) / 10
