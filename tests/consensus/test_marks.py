"""Tests of coverage marks, which count how often rare branches are taken."""

from consensus import marks


def test_marks_are_counted_until_they_are_cleared_and_a_returned_count_stays() -> None:
    marks.clear()
    for name in ("one", "other", "one"):
        marks.sometimes(name)
    counts = marks.reached()
    marks.clear()
    assert (counts, marks.reached()) == ({"one": 2, "other": 1}, {})
