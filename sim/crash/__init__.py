"""The crash test: two runs of any program on a recorded disk, and then hundreds of power cuts of these runs.

Start with `run.py` and `gathering.py`. `states.py` lists the disks that a cut can leave, `priority.py` orders them, and `causes/`
explains the failures. A *position* is a moment of a run, given as the size that the disk's log had then. The *subject* is what is
tested: a `System` (`system_subject.py`), or two shell commands (`shell_subject.py`).
"""

from typing import TYPE_CHECKING

from consensus.lazy_exports import export_lazily

if TYPE_CHECKING:
    from sim.crash.result import CrashResult
    from sim.crash.run import run_crash_test
    from sim.crash.subject import CrashTestError

__all__ = ["CrashResult", "CrashTestError", "run_crash_test"]

export_lazily(__name__)
