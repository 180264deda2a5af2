"""The crash test: two runs of any program on a recorded disk, and then hundreds of power cuts of these runs.

Start with `run.py` and `steps.py`. Each step has a package: `record`, `choose`, `cut` and `explain`. They share the `recording`
and the `subjects`, and `report` has the verdict. A *position* is a moment of a run, given as the size that the disk's log had
then. The *subject* is what is tested: a `System`, or two shell commands.
"""

import sys

lazy from sim.crash.errors import CrashTestError
lazy from sim.crash.report.result import CrashResult
lazy from sim.crash.run import run_crash_test

__all__ = ["CrashResult", "CrashTestError", "run_crash_test"]

if sys.platform == "win32":
    from sim.linux import stand_in

    CrashResult = stand_in("CrashResult", CrashTestError)
    run_crash_test = stand_in("run_crash_test", CrashTestError)
