"""Tests of how many more members, and which power domains, a cluster may lose."""

from typing import Any

import pytest

from consensus.core import CoreView
from node.replica.status import SILENT_US
from node.replica.tolerance import of_committee, with_leader

NOW = 10 * SILENT_US


def placed(layout: str) -> dict[str, str]:
    """`layout` has the domain of n1, n2, and so on."""
    return {f"n{number}": domain for number, domain in enumerate(layout, 1)}


def view(layout: str, **fields: Any) -> CoreView:
    return CoreView("n1", "replica", 1, None, "n1", 0, 0, 1, 0, tuple(placed(layout)), fields.pop("match", {}), False, **fields)


@pytest.mark.parametrize(
    ("layout", "quorum", "absent", "spare", "critical", "newly_critical"),
    [
        ("ABCD", 3, [], 1, "", ""),
        ("ABCD", 3, ["n4"], 0, "ABC", "ABC"),
        ("ABCD", 3, ["n3", "n4"], -1, "ABCD", "ABCD"),
        ("ABCA", 3, [], 1, "A", ""),
        ("ABCA", 3, ["n2"], 0, "AC", "C"),
        ("ABCDEFG", 5, ["n6", "n7"], 0, "ABCDE", "ABCDE"),  # a majority would have one to spare
        ("AABBCCD", 5, ["n1"], 1, "BC", "BC"),
    ],
)
def test_a_committee_counts_with_its_quorum(layout, quorum, absent, spare, critical, newly_critical) -> None:
    found = of_committee(view(layout), absent, quorum, placed(layout))
    assert (found.spare, found.critical_domains, found.newly_critical_domains) == (spare, [*critical], [*newly_critical])


def test_a_member_that_signs_nothing_counts_itself_as_failed_but_not_as_silent() -> None:
    found = of_committee(view("ABCD"), ["n1"], 3, placed("ABCD"))
    assert (found.failed, found.silent, found.spare) == (["n1"], [], 0)


def test_nothing_is_claimed_about_what_is_not_known() -> None:
    assert of_committee(view("ABCD"), None, 3, placed("ABCD")).spare is None
    assert of_committee(view("ABCD"), [], 3, {}).critical_domains is None


@pytest.mark.parametrize(
    ("silent", "commit_domains", "critical"), [([], 1, ""), (["n5"], 1, "AB"), (["n2"], 1, "B"), ([], 2, ""), ([], 3, "ABC")]
)
def test_a_raft_leader_counts_with_a_majority_and_the_domains_that_a_commit_needs(silent, commit_domains, critical) -> None:
    heard = {peer: 0 if peer in silent else NOW for peer in ("n2", "n3", "n4", "n5")}
    seen = view("AABBC", match=dict.fromkeys(heard, 0), heard=heard, domains=placed("AABBC"), commit_domains=commit_domains)
    assert with_leader(seen, NOW, {}).critical_domains == [*critical]


def test_a_silent_member_has_failed_and_is_not_behind_and_leaves_no_doubt() -> None:
    heard = {"n2": NOW, "n3": NOW, "n4": 0, "n5": 0}
    seen = view("ABCDE", match=dict.fromkeys(heard, 0), heard=heard)

    found = with_leader(seen, NOW, {"n2": False, "n3": True, "n4": True, "n5": None})

    assert found.failed == ["n4", "n5"]
    assert found.behind == ["n3"]
    assert found.spare == -1


def test_a_member_is_silent_only_after_the_present_time_out() -> None:
    heard = {"n2": NOW - 3 * SILENT_US, "n3": NOW - 5 * SILENT_US}

    assert with_leader(view("ABC", heard=heard, timeout=4 * SILENT_US), NOW, {}).silent == ["n3"]


@pytest.mark.parametrize(
    ("layout", "commit_domains", "spare"), [("AABBC", 1, 2), ("AABBC", 3, 0), ("AAAAB", 2, 0), ("AABBCC", 3, 1)]
)
def test_a_member_is_not_spare_if_a_commit_needs_its_domain(layout, commit_domains, spare) -> None:
    peers = dict.fromkeys(list(placed(layout))[1:], NOW)
    leader = view(layout, match=peers, heard=peers, domains=placed(layout), commit_domains=commit_domains)

    assert with_leader(leader, NOW, {}).spare == spare


@pytest.mark.parametrize(("quiet_us", "silent"), [(430_000, []), (450_000, ["n3"])])
def test_a_member_may_be_quiet_for_longer_while_the_time_outs_have_grown(quiet_us, silent) -> None:
    heard = {"n2": NOW, "n3": NOW - quiet_us}
    leader = view("ABC", match=dict.fromkeys(heard, 0), heard=heard, timeout=240_000)

    assert with_leader(leader, NOW, {}, election_us=120_000).silent == silent
