"""Tests of what a campaign should reach: the list of marks, those that each protocol can reach, and that a campaign is void if a
fault that many seeds had never had an effect."""

import ast
import sys
import types
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
from busy_plans import faulty_plan
from work import lines_executed

import sim
from consensus import marks
from sim.explore import coverage
from sim.explore.coverage import (
    OFTEN,
    OWN_MARKS,
    OWN_PLACES,
    SELDOM,
    MarkError,
    in_source,
    ineffective,
    mark_places,
    menu,
    places,
)
from sim.explore.request import Request
from sim.explore.summary import EXIT_OK, EXIT_VOID, Summary
from sim.explore.swarm import Options, draw, drawable
from sim.explore.worker import Batch
from sim.faults.fault import Fault
from sim.virtual.faults.catalogue import KINDS
from sim.virtual.plan import Plan
from sim.virtual.records.result import OK, RunResult
from sim.virtual.world import observed

# ------------------------------------------------------------------------------------------------------------------------ marks

ROOT = Path(sim.__path__[0]).parent


@pytest.fixture(autouse=True)
def nothing_reached() -> Iterator[None]:
    marks.clear()
    yield
    marks.clear()


@pytest.mark.medium
def test_every_mark_is_a_short_sentence_in_lower_case_at_the_listed_place() -> None:
    found = places()
    assert len(found) >= 80
    for name, place in found.items():
        file, line = place.split(":")
        assert name in (ROOT / file).read_text(encoding="utf-8").splitlines()[int(line) - 1]
        assert name == name.strip(" .")
        assert name[0].islower()
        assert 15 < len(name) < 80


@pytest.mark.medium
def test_every_part_with_safeguards_has_marks() -> None:
    files = {place.split(":")[0] for place in places().values()}
    raft = "core election follower leader persistent progress reads records"
    assert {f"consensus/raft/{name}.py" for name in raft.split()} <= files
    parts = {
        "replica": "replica digests",
        "requests": "writes queries",
        "state": "sessions state",
        "storage": "durability_gate journal segment snapshot compaction transfer",
    }
    assert {f"node/{package}/{name}.py" for package, names in parts.items() for name in names.split()} <= files


def test_a_name_that_is_not_a_literal_is_an_error() -> None:
    assert in_source("sometimes('b')\nmarks.sometimes('a')\n", "m.py") == [("b", "m.py:1"), ("a", "m.py:2")]
    for bad in ("sometimes(name)", "sometimes(f'{x}')", "sometimes('a', 'b')", "sometimes(name='a')", "sometimes(3)"):
        with pytest.raises(MarkError, match=r"m\.py:1"):
            in_source(bad, "m.py")


def test_two_branches_with_one_name_are_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    package = tmp_path / "twice"
    package.mkdir()
    (package / "__init__.py").write_text("sometimes('the same branch')\nsometimes('the same branch')\n")
    monkeypatch.syspath_prepend(tmp_path)
    module = types.ModuleType("twice")
    module.__path__ = [str(package)]
    monkeypatch.setattr("sim.explore.coverage.PACKAGES", (module,))
    with pytest.raises(MarkError, match=r"twice/__init__\.py:2: .* is already used at twice/__init__\.py:1"):
        places()


def test_marks_are_counted_until_they_are_cleared() -> None:
    marks.sometimes("one")
    marks.sometimes("two")
    marks.sometimes("one")
    assert marks.reached() == {"one": 2, "two": 1}
    marks.reached().clear()
    assert marks.reached() == {"one": 2, "two": 1}, "`reached` must return a copy"
    marks.clear()
    assert marks.reached() == {}


@pytest.mark.medium
@pytest.mark.simulation
def test_a_run_reaches_marks_and_is_the_same_without_them(monkeypatch: pytest.MonkeyPatch) -> None:
    marked = observed(faulty_plan(6)).run()
    assert marked.passed, marked
    reached = marks.reached()
    assert len(reached) > 30
    assert set(reached) <= set(places())
    # Every module has imported the function by name. Replace it everywhere by one that does nothing: only the counts may change.
    for module in [m for m in [*sys.modules.values()] if vars(m).get("sometimes") is marks.sometimes]:
        monkeypatch.setattr(module, "sometimes", lambda name: None)
    marks.clear()
    bare = observed(faulty_plan(6)).run()
    assert bare.passed, bare
    assert marks.reached() == {}
    assert bare.trace_hash == marked.trace_hash


def test_the_module_of_the_marks_imports_no_other_and_a_mark_executes_one_line() -> None:
    tree = ast.parse(Path(marks.__file__).read_text(encoding="utf-8"))
    imported = {alias.name for n in ast.walk(tree) if isinstance(n, ast.Import) for alias in n.names}
    imported |= {str(n.module) for n in ast.walk(tree) if isinstance(n, ast.ImportFrom)}
    assert imported == {"typing"}
    assert lines_executed(marks.sometimes, "a branch") == 1


# -------------------------------------------------------------------------------------------------------------------- protocols


@pytest.mark.medium
def test_marks_of_one_protocol_are_not_required_of_the_other() -> None:
    raft, bft = mark_places("raft"), mark_places("bft")
    assert not [place for place in raft.values() if place.startswith("consensus/bft")]
    assert not [place for place in bft.values() if place.startswith("consensus/raft")]
    assert set(raft) | set(bft) == set(coverage.places())
    assert set(raft) & set(bft)


def test_marks_in_the_code_of_a_built_in_protocol_are_not_required_of_a_plugin_protocol() -> None:
    mine = mark_places("mine:Mine")
    assert not [place for place in mine.values() if place.startswith(("consensus/raft", "consensus/bft"))]
    assert "an idle session expires" in mine
    assert set(mine) < set(mark_places("raft"))


def test_a_mark_that_was_reached_unexpectedly_is_listed_with_its_place() -> None:
    summary = Summary(request=Request(Options(protocol="mine:Mine")))
    mark = "a refused vote tells of a later term"  # for example, of a protocol that reuses parts of Raft
    summary.marks[mark] += 1
    assert summary.places()[mark].startswith("consensus/raft/core.py:")
    assert mark not in summary.unreached()


@pytest.mark.medium
def test_every_entry_of_own_marks_and_own_places_exists() -> None:
    places = coverage.places()
    assert not [mark for names in OWN_MARKS.values() for mark in names if mark not in places]
    for prefixes in OWN_PLACES.values():
        for prefix in prefixes:
            assert any(place.startswith(prefix) for place in places.values()), prefix


def test_byzantine_faults_are_on_the_menu_only_if_the_committee_tolerates_byzantine_members() -> None:
    assert not [name for name in menu(Options()) if name.startswith("byzantine")]
    assert "byzantine equivocate" in menu(Options(protocol="bft", nodes=0))
    assert not [name for name in menu(Options(protocol="bft", nodes=3)) if name.startswith("byzantine")]


@pytest.mark.medium
@pytest.mark.parametrize(
    "options",
    [
        Options(),
        Options(nodes=2),
        Options(without=("kill",)),
        Options(members=True),
        Options(protocol="bft", nodes=0),
        Options(protocol="bft", nodes=2),
        Options(protocol="bft", nodes=3),
        Options(protocol="bft", nodes=0, kinds=("members", "kill")),
    ],
    ids=str,
)
def test_the_menu_lists_exactly_the_kinds_of_faults_that_are_drawn(options: Options) -> None:
    drawn = {fault.kind for seed in range(400) for fault in draw(seed, options).schedule}
    assert drawn == set(drawable(options))
    assert {kind for kind in KINDS for label in menu(options) if label == kind or label.startswith(f"{kind} ")} == drawn


# -------------------------------------------------------------------------------------------------------- faults without effect


def campaign(seeds: int, bites: dict[str, int], options: Options, faults: Sequence[Fault]) -> Summary:
    """Returns the summary of a passing campaign in which every seed had these faults and these effects."""
    results = []
    for seed in range(seeds):
        result = RunResult(Plan(seed, schedule=tuple(faults)), OK, acknowledged=1, bites=dict(bites))
        result.notes = {"leaders": 1}
        results.append(result)
    summary = Summary(request=Request(options))
    summary.take(Batch(results, 1.0))
    return summary


KILL, JAM = Fault(0, "kill", 0, 1), Fault(1, "jam", 0, 1)


@pytest.mark.parametrize("options", [Options(), Options(protocol="bft", nodes=0)], ids=["raft", "bft"])
def test_a_fault_that_never_has_an_effect_makes_a_short_campaign_void(options: Options) -> None:
    summary = campaign(20, {"kill": 3, "jam": 0}, options, [KILL, JAM])
    assert summary.void() == [
        "fault 'jam' never had an effect, though 20 seeds had it; it usually has one in at least 50% of them"
    ]
    assert summary.exit_code() == EXIT_VOID
    assert summary.as_json({}, {})["fault_seeds"] == {"jam": [20, 0], "kill": [20, 20]}


def test_a_campaign_is_not_void_after_a_few_seeds_or_with_options_for_which_the_usual_shares_do_not_apply() -> None:
    assert campaign(5, {"kill": 3}, Options(), [KILL, JAM]).exit_code() == EXIT_OK
    for options in (Options(nodes=3), Options(machine="mine:Mine"), Options(protocol="sim.examples.fixed_leader:FixedLeader")):
        assert campaign(50, {"kill": 3}, options, [KILL, JAM]).exit_code() == EXIT_OK


def test_a_variant_without_effect_is_named_and_if_no_variant_had_an_effect_the_kind_is_named() -> None:
    had = {"partition one": 30, "partition leader": 30}
    assert [words.split("'")[1] for words in ineffective(had, {"partition one": 9})] == ["partition leader"]
    assert [words.split("'")[1] for words in ineffective(had, {})] == ["partition"]


def test_few_seeds_of_many_variants_add_up() -> None:
    few: dict[str, Any] = {f"partition {shape}": 3 for shape in ("one", "leader", "halves", "follower")}
    assert len(ineffective(few, {})) == 1
    assert ineffective(few, {"partition one": 1}) == []


def test_faults_that_seldom_have_an_effect_need_more_seeds() -> None:
    assert SELDOM
    for label, share in SELDOM.items():
        assert 0 < share < OFTEN
        assert ineffective({label: 10}, {}) == []
        assert len(ineffective({label: 2000}, {})) == 1


def test_every_fault_in_the_table_seldom_exists() -> None:
    assert set(SELDOM) <= {*menu(Options()), *menu(Options(protocol="bft", nodes=0))}
