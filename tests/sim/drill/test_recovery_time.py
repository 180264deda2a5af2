"""Tests from which return of power a drill measures the time to recover."""

from pathlib import Path
from typing import Any

import pytest
from virtual_drills import made

from sim.check.history import Operation
from sim.drill.judge import RecordedRun, goodput_of

S = 1_000_000
PLAN = """
seconds = 10

[[cuts]]
at_s = 2
dark_s = 1
domain = "A"

[[cuts]]
at_s = 6
dark_s = {dark_s}
domain = "B"
"""


def cut(at_s: float, restored_s: float) -> dict[str, Any]:
    return {
        "domain": "", "at_us": int(at_s * S), "restored_at_us": int(restored_s * S), "leader_domain": False,
        "between_write_and_fsync": False, "unsynced_bytes_dropped": 0,
    }  # fmt: skip


@pytest.mark.parametrize(
    ("dark_s", "restored_s", "recovery_s"),
    [
        (3.9, 10.4, 1.6),  # it took longer than planned, as on real nodes
        (4, 10.5, 9),  # the load was to end during the cut, so only the first cut can show a recovery
    ],
)
def test_the_time_to_recover_begins_with_the_last_restore_unless_that_cut_was_to_last_until_the_end(
    tmp_path: Path, dark_s: float, restored_s: float, recovery_s: float
) -> None:
    asked = [
        Operation("query", "q", at * S, at * S + 1, "ok" if at in (0, 1, 12, 13) else "failed", tier="fresh") for at in range(14)
    ]
    facts = {"load_begin_us": 0, "load_end_us": 14 * S, "begin_us": 0, "cuts": [cut(2, 3), cut(6, restored_s)]}
    plan = made(tmp_path, PLAN.format(dark_s=dark_s))
    assert goodput_of(RecordedRun(facts, asked, {}, {}, {}), plan).fresh_again_s == recovery_s
