"""Tests of how a node compares itself with the cluster: its state digests (`node.replica.digests`) and its limits
(`node.limits`)."""

from __future__ import annotations

import pytest

from consensus import marks
from node.limits import Limits
from node.protocol import DigestReport
from node.replica.digests import KEPT, ByzantineDigestWatch, DigestWatch, Finding

MEMBERS = ("a", "b", "c")


def report(index: int, digest: bytes = b"d") -> DigestReport:
    return DigestReport(index, digest * 32, b"c" * 32)


@pytest.mark.parametrize("kind", [DigestWatch, ByzantineDigestWatch])
def test_only_a_report_of_the_node_itself_becomes_its_own(kind: type[DigestWatch]) -> None:
    watch = kind("a", MEMBERS)
    watch.add("a", report(1))
    watch.add("b", report(2))
    assert watch.own == report(1)


def test_a_report_older_than_all_kept_marks_displaces_none_of_them() -> None:
    watch = DigestWatch("a", MEMBERS)
    for index in range(2, 2 + KEPT):
        watch.add("a", report(index))
    assert watch.add("b", report(1)) == []
    assert (watch.knows(1), watch.knows(2)) == (False, True)


def test_coverage_counts_a_differing_digest_only_if_one_differs() -> None:
    name = "a digest differs from the majority's"
    watch, before = DigestWatch("a", MEMBERS), marks.reached().get(name, 0)
    watch.add("a", report(1))
    watch.add("b", report(1))
    assert marks.reached().get(name, 0) == before
    watch.add("c", report(1, b"x"))
    assert marks.reached()[name] == before + 1


@pytest.mark.parametrize(("digest", "chain"), [(31, 32), (33, 32), (32, 31), (32, 33)])
def test_a_byzantine_report_is_not_stored_unless_both_hashes_have_32_bytes(digest: int, chain: int) -> None:
    watch = ByzantineDigestWatch("a", MEMBERS)
    assert watch.add("b", DigestReport(1, bytes(digest), bytes(chain))) == []
    assert not watch.knows(1)


def test_byzantine_reports_are_compared_only_when_the_node_has_its_own_digest_for_the_mark() -> None:
    watch = ByzantineDigestWatch("a", MEMBERS)
    assert watch.add("b", report(1)) == watch.add("c", report(1, b"x")) == []
    assert watch.add("a", report(1)) == [Finding("c", 1, False)]


@pytest.mark.parametrize("revision", [1, 2])
def test_the_limits_event_names_exactly_the_limits_that_differ(revision: int) -> None:
    log = Limits(2, sessions=9)
    advice = "the limits in the log apply; to replace them, also raise limits.revision"
    differs = f"max_sessions is 7 here and 9 in the log: {advice}"
    assert Limits(revision, sessions=7).compare_with_log(log) == {**log.named(), "differs": differs}


@pytest.mark.parametrize("configured", [Limits(1, sessions=9), Limits(2, sessions=9), Limits(3, sessions=7)])
def test_the_limits_event_has_no_advice_if_the_limits_are_equal_or_will_be_replaced(configured: Limits) -> None:
    log = Limits(2, sessions=9)
    assert configured.compare_with_log(log) == log.named()
