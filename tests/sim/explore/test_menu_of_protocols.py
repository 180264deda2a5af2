"""Tests that a campaign requires only the marks (rarely taken branches of the code) that its protocol can reach, and only the
faults that can be drawn."""

from __future__ import annotations

import pytest

from sim.explore import coverage_marks
from sim.explore.menu import OWN_MARKS, OWN_PLACES, mark_places, menu
from sim.explore.request import Request
from sim.explore.summary import Summary
from sim.explore.swarm import Options, draw, drawable
from sim.virtual.faults.catalogue import KINDS


def test_marks_of_one_protocol_are_not_required_of_the_other() -> None:
    raft, bft = mark_places("raft"), mark_places("bft")
    assert not [place for place in raft.values() if place.startswith("consensus/bft")]
    assert not [place for place in bft.values() if place.startswith("consensus/raft")]
    assert set(raft) | set(bft) == set(coverage_marks.places())
    assert set(raft) & set(bft)


def test_marks_in_the_code_of_a_built_in_protocol_are_not_required_of_a_plugin_protocol() -> None:
    mine = mark_places("mine:Mine")
    assert not [place for place in mine.values() if place.startswith(("consensus/raft", "consensus/bft"))]
    assert "an idle session expires" in mine
    assert set(mine) < set(mark_places("raft"))


def test_a_mark_that_was_reached_unexpectedly_is_listed_with_its_place() -> None:
    summary = Summary(Request(Options("mine:Mine")))
    mark = "a refused vote tells of a later term"  # for example, of a protocol that reuses parts of Raft
    summary.marks[mark] += 1
    assert summary.places()[mark].startswith("consensus/raft/core.py:")
    assert mark not in summary.unreached()


def test_every_entry_of_own_marks_and_own_places_exists() -> None:
    places = coverage_marks.places()
    assert not [mark for names in OWN_MARKS.values() for mark in names if mark not in places]
    for prefixes in OWN_PLACES.values():
        for prefix in prefixes:
            assert any(place.startswith(prefix) for place in places.values()), prefix


def test_byzantine_faults_are_on_the_menu_only_if_the_committee_tolerates_byzantine_members() -> None:
    assert not [name for name in menu(Options()) if name.startswith("byzantine")]
    assert "byzantine equivocate" in menu(Options("bft", nodes=0))
    assert not [name for name in menu(Options("bft", nodes=3)) if name.startswith("byzantine")]


@pytest.mark.parametrize(
    "options",
    [
        Options(),
        Options(nodes=2),
        Options(without=("kill",)),
        Options(members=True),
        Options("bft", nodes=0),
        Options("bft", nodes=2),
        Options("bft", nodes=3),
        Options("bft", nodes=0, kinds=("members", "kill")),
    ],
    ids=str,
)
def test_the_menu_lists_exactly_the_kinds_of_faults_that_are_drawn(options: Options) -> None:
    drawn = {fault.kind for seed in range(400) for fault in draw(seed, options).schedule}
    assert drawn == set(drawable(options))
    assert {kind for kind in KINDS for label in menu(options) if label == kind or label.startswith(f"{kind} ")} == drawn
