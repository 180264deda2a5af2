"""Tests of the report of a crash test, as people read it."""

from sim.crash.report.result import CrashCause, CrashFailure


def test_each_of_several_damages_of_one_cut_stands_with_its_own_remedy():
    parts = (("a was not synced.", "Sync a."), ("b was written in place.", "Replace b atomically."))
    cause = CrashCause(text="both", remedy="both", evidence="", cuts=(2,), example=2, parts=parts)
    example = CrashFailure(cut=2, kind="lost", text="lost", details=(), aim="here", loss="everything", command="again")
    assert list(cause.lines("Cause", example))[:5] == [
        "Cause: This cut failed for 2 reasons, which may also appear as causes of their own.",
        "  1. a was not synced.",
        "     Sync a.",
        "  2. b was written in place.",
        "     Replace b atomically.",
    ]
