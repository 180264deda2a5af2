"""Tests of the check that alarms come before users are affected."""

from typing import Any

from sim.check.history import Operation
from sim.check.run.alarms import as_json, warnings

SECOND = 1_000_000


def alarm(at_s: float, name: str = "OnBattery") -> dict[str, Any]:
    return {"t": int(at_s * SECOND), "event": "alarm", "node": "n1", "alarm": name, "raised": True}


def asked(at_s: float, took_s: float | None) -> Operation:
    begin = int(at_s * SECOND)
    returned = None if took_s is None else begin + int(took_s * SECOND)
    return Operation("query", "c", begin, returned, "ok" if returned else "failed", query=b"q")


def test_the_warning_time_is_from_the_first_alarm_to_the_first_request_without_an_answer_in_time() -> None:
    rows = [alarm(3, "NodeUnreachable"), alarm(2)]
    operations = [asked(1, 0.1), asked(2.5, None), asked(4, 0.9)]
    found = warnings(
        sorted(rows, key=lambda row: row["t"]), operations, [("cut of A", 2 * SECOND, 5 * SECOND)], 300_000, 0, 9 * SECOND
    )
    assert found.lead_us == 800_000
    assert as_json(found) == {
        "raised": 2, "first": "OnBattery (n1)",
        "first_us": 2_000_000, "affected_us": 2_800_000, "lead_ms": 800, "users_affected": True, "missed": [], "false": [],
    }  # fmt: skip


def test_a_power_cut_without_an_alarm_is_missed_and_an_alarm_without_a_cause_is_false() -> None:
    cuts = [("cut of A", 20 * SECOND, 21 * SECOND), ("cut of B", 40 * SECOND, 41 * SECOND)]
    found = warnings([alarm(5), alarm(20.2)], [], cuts, 300_000, 0, 60 * SECOND)
    assert found.missed == ["cut of B"]
    assert [one.at for one in found.false] == [5 * SECOND]
    assert found.lead_us is None


def test_the_time_of_a_false_alarm_counts_from_the_beginning_of_the_load() -> None:
    found = warnings([alarm(40_005)], [], [], 300_000, 40_000 * SECOND, 40_060 * SECOND)
    assert as_json(found)["false"] == ["OnBattery (n1) after 5.0 s of load"]
