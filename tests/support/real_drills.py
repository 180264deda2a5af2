"""What a test may expect of a drill on real processes, which shares its machine with other tests."""

from collections.abc import Mapping
from typing import Any

from sim.check.reasons import STALLED


def assert_passed_or_machine_busy(verdict: Mapping[str, Any]) -> None:
    """No check may have failed, and the safety checks must have seen writes. The run may be void only if it measured stalls."""
    assert [check for check in verdict["checks"] if not check["passed"]] == []
    assert verdict["acked_updates"] > 0
    assert verdict["acked_updates_lost"] == 0
    kept = "writes_kept" if "system" in verdict else "writes_in_log"
    assert [check["counted"] > 0 for check in verdict["checks"] if check["name"] == kept] == [True]
    reasons = verdict["void_causes"]
    assert verdict["passed"] or any(reason["code"] in STALLED for reason in reasons), reasons
