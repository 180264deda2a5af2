"""Tests of the report of a crash test, as people read it."""

from sim.crash.report.result import CrashCause, CrashFailure


def test_the_lines_of_source_stand_between_the_advice_and_its_evidence():
    cause = CrashCause(text="Unsynced.", remedy="Sync.", evidence="Passed.", cuts=(2,), example=2, source_lines=("at a.py:3",))
    example = CrashFailure(cut=2, kind="lost", text="lost", details=(), aim="here", loss="everything", command="again")

    assert list(cause.lines("Cause", example))[:4] == ["Cause: Unsynced.", "  Sync.", "    at a.py:3", "  Passed."]
