"""The crash test's write-back, file systems and Ctrl-C, on a real disk."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from sim.crash import CrashTestError, run_crash_test
from sim.crash.recording import recorded_run
from tests.support.real_disk import require_real_disk

pytestmark = pytest.mark.slow
CHECK = "while read n; do grep -qsax $n log || exit 10; done"


@pytest.fixture(autouse=True)
def real_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    require_real_disk("ext4", "xfs")
    monkeypatch.chdir(tmp_path)


def test_a_name_is_committed_before_its_data_after_the_program_has_ended():
    commands = {
        "run": "echo x > marker; sync -f .; echo ready; echo content > new; echo done",
        "check": "test -s marker && { test ! -e new || test -s new; }",
    }
    result = run_crash_test(**commands, cuts="all", losses=["everything"], write_back=False, file_system="xfs")
    (failure,) = [failure for failure in result.failures if failure.aim == "some seconds after the run had ended"]
    assert "tried on xfs" in str(result)
    assert failure.differences[0].startswith("new: it is empty instead of having 8 bytes")

    with pytest.raises(CrashTestError, match="the recording is of xfs"):
        run_crash_test(**commands, recording=result.folder, file_system="ext4")
    # No disk of this recording can be mounted as ext4.
    run = result.folder / recorded_run.RUN
    run.write_text(json.dumps({**json.loads(run.read_text()), "file_system": "ext4"}))
    refused = run_crash_test(**commands, recording=result.folder, cuts=3)
    assert (refused.exit_code, refused.cuts, refused.unmountable_cuts) == (2, 0, 3)


def test_ctrl_c_keeps_the_failures_and_both_runs_of_which_only_one_has_write_back():
    def interrupt(message: str) -> None:
        if message.startswith("3 of 4 "):
            raise KeyboardInterrupt

    run = "for n in $(seq 20); do echo $n >> log; echo $n; sleep 0.02; done"
    with pytest.raises(KeyboardInterrupt) as caught:
        run_crash_test(run=run, check=CHECK, cuts=4, out="out", progress=interrupt)
    result = caught.value.result
    assert (result.exit_code, result.cuts, result.cuts_with_write_back, result.failures[0].cut) == (130, 3, 1, 1)
    assert json.loads(Path("out/result.json").read_text())["failures"]
    quiet, provoked = (recorded_run.load(Path(folder))[0].kernel for folder in ("out", "out/write-back"))
    assert (quiet.write_backs, quiet.commits) == ([], [])
    assert provoked.commits


def test_a_mount_option_that_the_kernel_refuses_is_named():
    with pytest.raises(CrashTestError, match="ext4 refuses --mount-options noatime,nonesuch"):
        run_crash_test(run="echo 1", check=CHECK, mount_options="noatime,nonesuch")


IN_A_CONTAINER = """
from sim import system_calls as calls
REMOUNT_WITHOUT_DEVICES = 32 | 4096 | 4
open("image", "wb").truncate(1 << 20)
calls.private_mounts()
calls.cover("/dev", ["loop-control"], 0o755)
with calls.loop_device("image") as loop:
    print(loop.path)
calls.mount("none", "/dev", "", REMOUNT_WITHOUT_DEVICES)
with calls.loop_device("image"):
    pass
"""


def test_a_missing_loop_node_is_made_and_a_forbidden_one_is_explained():
    done = subprocess.run([sys.executable, "-c", IN_A_CONTAINER], capture_output=True, text=True)
    assert done.stdout.startswith("/dev/loop"), done.stderr
    assert "start a container with --privileged" in done.stderr.splitlines()[-1]
