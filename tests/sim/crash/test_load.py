"""The load of the crash test, and what follows from it, without a disk."""

import re
from random import Random

import pytest

from sim.crash.recording.recorded_run import RecordedRun, Write
from sim.crash.report import validity
from sim.crash.subjects import load
from sim.crash.subjects.allowed_values import compare, continued
from sim.crash.subjects.load import LoadSize, WriteSource


def written(size: LoadSize) -> list[tuple[str, str]]:
    source = WriteSource(1, size, Random(0))
    return [source.next(number / 500) for number in range(1, 501)]


def test_without_large_values_all_are_short_and_unique():
    values = [value for _, value in written(load.ONLY_SHORT)]
    assert len(set(values)) == len(values)
    assert all(re.fullmatch(r"[a-z0-9-]{1,80}", value) for value in values)


def test_large_values_reach_their_limits_and_overwrite_a_few_keys():
    large = [(key, value) for key, value in written(LoadSize(5000, 800_000)) if len(value) >= load.SHORT_BYTES]
    assert max(len(value) for _, value in large) == 5000
    assert sum(len(value) for _, value in large) == pytest.approx(800_000 / load.WRITERS, abs=5000)
    assert len({key for key, _ in large}) == 3


def test_a_recovery_is_followed_by_new_keys_and_overwrites_of_keys_from_before_the_cut():
    writes = [Write(f"old-{number}", "v", number) for number in range(10)]
    keys = {key for key, _ in load.after_recovery(writes, 5)}
    assert keys == {"old-0", "old-4", "old-5", "k5-1", "k5-2", "k5-3"}


@pytest.mark.parametrize(
    ("found", "kind"),
    [
        ({"a": "new", "b": "kept"}, None),
        ({"a": "old", "b": "kept"}, "lost"),
        ({"a": "unanswered", "b": "kept"}, "lost"),
        ({"a": "too-late", "b": "kept"}, "wrong"),
        ({"a": "new"}, "lost"),
    ],
)
def test_after_the_restart_both_old_and_new_writes_must_be_there(found, kind):
    before = [Write("a", "old", 0, 1), Write("b", "kept", 0, 1), Write("a", "unanswered", 2, 9), Write("a", "too-late", 9, 10)]
    finding = compare(continued(before, 5, [Write("a", "new", 5, 5)]), 5, found)
    assert (finding and finding.kind) == kind


def test_cuts_that_all_precede_the_first_acknowledgement_prove_nothing():
    run = RecordedRun(subject="s", writes=[Write("k", "v", 0, 10)])
    assert "no write was acknowledged before" in next(validity.void_reasons([(run, 0), (run, 9)], []))
    assert not list(validity.void_reasons([(run, 0), (run, 10)], []))
