"""Tests of random mutants (copies of the source with one randomly chosen condition changed): a draw can be repeated, harmful
changes are caught, harmless ones are told apart, and a mutant that hangs ends soon."""

import ast
import json
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from sim.installation import ROOT
from sim.selfcheck.mutants.catalogue import PROTOCOLS, MutantError, focuses, mutate, pick, show
from sim.selfcheck.mutants.runner import failing_test
from sim.selfcheck.mutants.worker import Order, run_order
from tests.tools.random_mutants import conditions, equivalent, mutants, random_changes
from tests.tools.random_mutants.command import random_mutants
from tests.tools.random_mutants.conditions import Change, in_source
from tests.tools.random_mutants.mutants import random_change, random_mutant, save
from tests.tools.random_mutants.random_changes import Control, Draw, Fate, Results
from tests.tools.random_mutants.watching import run_watched

pytestmark = pytest.mark.process

SOURCE = """
from __future__ import annotations

LATE = 3 if __debug__ else 4

class Node:
    def vote(self, term: int) -> bool:
        if term < self.term or not self.ready:
            return False
        if term > self.term:
            sometimes("a later term")
        return self.log_is_current()
"""


@pytest.fixture(autouse=True)
def own_folder(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mutants, "FOLDER", tmp_path_factory.mktemp("mutants"))


def named(function: str, before: str, after: str) -> str:
    """Returns the name of the random mutant with this change."""
    drawn = conditions.draw(ROOT, "raft", 0)
    (number,) = [
        number
        for number, change in enumerate(drawn, 1)
        if (change.function, change.before, change.after) == (function, before, after)
    ]
    return f"random:raft:0:{number}"


# ------------------------------------------------------------------------------------------------- which changes exist


def test_conditions_are_negated_removed_or_shifted_and_only_in_functions() -> None:
    found = [(change.before, change.after, change.only_if) for change in in_source(SOURCE, "node.py")]
    whole = "term < self.term or not self.ready"
    assert found == [
        (whole, f"not ({whole})", None),
        (whole, "True", False),
        (whole, "False", True),
        ("term < self.term", "not (term < self.term)", None),
        ("term < self.term", "False", True),
        ("not self.ready", "not (not self.ready)", None),
        ("not self.ready", "False", True),
        ("term < self.term", "term <= self.term", None),
        ("False", "not (False)", None),
        ("self.log_is_current()", "not (self.log_is_current())", None),
    ]


@pytest.mark.parametrize(
    ("condition", "only_if"),
    [
        ("len(self.log) > 3", False),
        ("self.take_room(3)", None),
        ("(room := self.room)", None),
        ("any(map(self.tick, peers))", None),
    ],
)
def test_a_condition_whose_evaluation_may_do_more_matters_whatever_its_value_is(condition: str, only_if: bool | None) -> None:
    source = f"def add(self):\n    if {condition}:\n        return 1\n"
    (removed,) = [change for change in in_source(source, "node.py") if change.after == "True"]
    assert removed.only_if is only_if


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_a_random_mutant_changes_one_place_and_compiles(protocol: str) -> None:
    for mutant in pick([save(random_mutant(f"random:{protocol}:5:{number}")) for number in range(1, 31)], protocol):
        ((file, text),) = mutate([mutant]).items()
        assert ast.dump(ast.parse(text)) != ast.dump(ast.parse((ROOT / file).read_text()))
        assert show(mutant).count("\n@@") == 1


def test_a_draw_repeats_exactly_and_does_not_depend_on_line_numbers(tmp_path: Path) -> None:
    def names(draw: int) -> list[tuple[str, str]]:
        conditions.draw.cache_clear()
        return [(change.before, change.after) for change in conditions.draw(tmp_path, "raft", draw)]

    (tmp_path / "node").mkdir()
    (tmp_path / "node" / "vote.py").write_text(SOURCE)
    first = names(1)
    assert names(1) == first
    assert names(2) != first
    (tmp_path / "node" / "vote.py").write_text(SOURCE.replace("class Node", "# A comment.\n\nclass Node"))
    assert names(1) == first
    conditions.draw.cache_clear()


def test_the_name_of_a_random_mutant_must_be_complete() -> None:
    for name in ("random:7:1", "random:raft:7", "random:raft:x:1", "random:raft:7:0", "random:raft:7:999999"):
        with pytest.raises(MutantError, match=r"random mutants are named random:PROTOCOL:DRAW:NUMBER|there are the numbers 1 to"):
            random_mutant(name)


def test_a_saved_mutant_is_the_same_change_for_the_product_and_has_its_focus() -> None:
    mutant, focus = random_mutant("random:bft:1:1"), next(iter(focuses("bft")))

    (saved,) = pick([save(mutant, focus)], "bft")

    assert mutate([saved]) == mutate([mutant])
    assert saved.focus == focus


def test_the_lines_that_a_mutant_replaces_are_unique_without_the_empty_line_before_them() -> None:
    source = "def vote(late):\n    late = late + 1\n\n    if late:\n        if late:\n            return 1\n"

    old, _ = conditions.edit(source, in_source(source, "node.py")[0])

    assert source.count(old.strip("\n")) == 1


# ------------------------------------------------------------------------------------------------- runs


def test_a_watched_condition_reports_its_values_and_the_run_stays_the_same() -> None:
    names = [f"random:raft:0:{number}" for number in range(1, 21)]
    order = Order(protocol="raft", runs={"": [1]}, budget=60)
    plain, watched = list(run_order(order)), list(run_watched(order, names))
    assert watched[0]["trace_hash"] == plain[0]["trace_hash"] != ""
    assert "values" not in plain[0]
    changed = {(change.file, change.span) for change in map(random_change, names)}
    reported = {(file, tuple(span)) for file, span, _ in watched[0]["values"]}
    assert reported
    assert reported <= changed


@pytest.mark.slow
def test_a_harmful_change_is_caught_and_the_result_says_how() -> None:
    enough = "quorum.is_quorum(self._state.log.membership.quorums, granted)"
    name = named("Election.has_majority", enough, f"not ({enough})")
    mutant = random_mutant(name)
    control = Control()
    for row in run_watched(Order(protocol="raft", runs={"": range(4)}, budget=60), [name]):
        control.take(row)
    fate = random_changes.run_mutant(mutant, Draw(protocol="raft", draw=0, count=1, seeds=4, scope_s=0), control)
    assert (fate.result, fate.by) == ("caught", "votes on disk")
    assert fate.replay.endswith(f"--mutant {save(mutant)}")
    assert fate.cpu_s > 0


def test_a_mutant_that_hangs_ends_after_its_processor_time() -> None:
    name = named("written_bytes", "end > 0 and data.endswith(zeros, 0, end)", "True")
    order = Order(protocol="raft", mutants=[save(random_mutant(name))], runs={"": range(9)}, budget=60, timeout_s=2)
    with closing(run_order(order)) as found:
        row = next(found)
    assert (row["outcome"], row["text"]) == ("hangs", "more than 2.0 s of CPU time")
    assert row["cpu_s"] < 4


# ------------------------------------------------------------------------------------------------- results

CHANGE = Change(file="node/a.py", line=3, function="vote", before="x", after="False", span=(10, 11), only_if=True)


def rows(values: dict[int, list[bool]]) -> Control:
    control = Control()
    for seed, had in values.items():
        found = [["node/a.py", [10, 11], value] for value in had]
        control.take({"focus": "", "seed": seed, "trace_hash": f"hash {seed}", "values": found, "cpu_s": 0.1, "outcome": "ok"})
    return control


def test_a_mutant_runs_only_the_seeds_in_which_its_change_can_have_an_effect() -> None:
    control = rows({0: [], 1: [False], 2: [True], 3: [False, True]})
    assert control.relevant(CHANGE) == ({"": [2, 3]}, 3)


@pytest.mark.parametrize(
    ("values", "outcome", "trace", "test", "result"),
    [
        ([], "ok", "", "", "never evaluated"),
        ([False], "ok", "", "", "same behaviour"),
        ([True], "ok", "hash 0", "", "same behaviour"),
        ([True], "ok", "another", "", "survived"),
        ([True], "ok", "another", None, "survived"),
        ([True], "ok", "another", "tests/test_a.py::test_a", "only by a test"),
        ([], "ok", "", "tests/test_a.py::test_a", "only by a test"),
        ([True], "crash", "another", "", "caught"),
        ([True], "liveness", "another", "", "caught"),
    ],
)
def test_survivors_are_told_apart(
    monkeypatch: pytest.MonkeyPatch, values: list[bool], outcome: str, trace: str, test: str | None, result: str
) -> None:
    def run(order: Order) -> Iterator[dict[str, Any]]:
        for seed in order.runs[""]:
            yield {"focus": "", "seed": seed, "outcome": outcome, "oracle": "", "text": "", "trace_hash": trace, "cpu_s": 0.1}

    monkeypatch.setattr(random_changes, "run_order", run)
    monkeypatch.setattr(random_changes, "random_change", lambda _name: CHANGE)
    monkeypatch.setattr(random_changes, "failing_test", lambda *_: test)
    draw = Draw(protocol="raft", draw=1, count=1, seeds=1, scope_s=0)
    fate = random_changes.run_mutant(random_mutant("random:raft:1:1"), draw, rows({0: values}))
    assert fate.result == result
    assert fate.truncated is (test is None)
    assert Results(draw, rows({0: values}), [fate]).green is (result != "survived")


def test_a_draw_in_which_no_change_was_tested_is_void(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(random_changes, "run_order", lambda _order: (row for row in ()))
    monkeypatch.setattr(random_changes, "random_change", lambda _name: CHANGE)
    monkeypatch.setattr(random_changes, "failing_test", lambda *_: "")
    monkeypatch.setattr(random_changes, "show", lambda _mutant: "")
    draw = Draw(protocol="raft", draw=1, count=2, seeds=1, scope_s=0)
    mutant = random_mutant("random:raft:1:1")
    fates = [random_changes.run_mutant(mutant, draw, rows({0: values})) for values in ([], [True])]
    assert [fate.result for fate in fates] == ["never evaluated", "not tested"]
    assert Results(draw, rows({0: []}), fates).text()[-1].startswith("No run has tested")


def test_a_run_that_fails_without_a_mutant_catches_none() -> None:
    control = rows({0: [True]})
    failed = {"focus": "", "seed": 1, "trace_hash": "", "cpu_s": 0.1, "outcome": "crash", "oracle": "", "text": ""}
    control.take({**failed, "values": [["node/a.py", [10, 11], True]]})
    assert control.relevant(CHANGE) == ({"": [0]}, 1)


def test_a_campaign_whose_control_took_too_long_is_not_green() -> None:
    draw = Draw(protocol="raft", draw=1, count=1, seeds=4)
    slow = {"focus": "", "seed": 3, "outcome": "hangs"}
    for ended, green in ((4, True), (3, True), (1, False), (0, False)):
        control = rows({seed: [] for seed in range(ended)})
        control.take(slow)
        results = Results(draw, control)
        assert (results.missing, results.green) == (4 - ended, green)
        assert any(f"{4 - ended} runs took too long" in line for line in results.text()) is (ended < 4)


def test_every_scope_is_searched_even_if_the_seeds_have_used_up_their_time(monkeypatch: pytest.MonkeyPatch) -> None:
    def run(order: Order) -> Iterator[dict[str, Any]]:
        """Each row takes a second."""
        found: list[tuple[int | str, str]] = [(seed, "ok") for seeds in order.runs.values() for seed in seeds]
        found += [("elections", "ok"), ("figure-8", "violation")] if order.scope_s else []
        for seed, outcome in found[: int(order.budget)]:
            row = {"focus": "", "seed": seed, "outcome": outcome, "oracle": "", "text": ""}
            yield {**row, "trace_hash": f"hash {seed}", "cpu_s": 1.0}

    enough = "quorum.is_quorum(self._state.log.membership.quorums, granted)"
    mutant = random_mutant(named("Election.has_majority", enough, f"not ({enough})"))
    monkeypatch.setattr(random_changes, "run_order", run)
    monkeypatch.setattr(random_changes, "random_change", lambda _name: CHANGE)
    monkeypatch.setattr(random_changes, "failing_test", lambda *_: "")
    fate = random_changes.run_mutant(
        mutant, Draw(protocol="raft", draw=0, count=1, budget=3), rows({0: [True], 1: [True], 2: [True]})
    )
    assert fate.replay == f"ridethrough partition exhaust figure-8 --mutant {save(mutant)}"


@pytest.mark.slow
def test_a_unit_test_that_fails_because_of_a_mutant_is_found() -> None:
    tests = ["tests/consensus/test_quorum.py"]
    enough = "votes >= majority(members)"
    found = failing_test(save(random_mutant(named("has_majority", enough, f"not ({enough})"))), 60, tests)
    assert found is not None
    assert found.startswith(f"{tests[0]}::test_")
    assert failing_test("", 60, tests) == ""
    assert failing_test("", 0.01, tests) is None


@pytest.mark.slow
def test_the_command_lists_each_mutant_with_its_change(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(random_changes, "failing_test", lambda *_: "")
    done = CliRunner().invoke(random_mutants, ["2", "--draw", "3", "--seeds", "1", "--exhaust", "0", "--jobs", "1", "--json"])
    found = json.loads(done.stdout)
    assert [row["name"] for row in found["mutants"]] == ["random:raft:3:1", "random:raft:3:2"]
    assert all(row["change"].startswith("--- a/") for row in found["mutants"])
    assert sum(found["counts"].values()) == 2
    assert done.exit_code == (1 if found["counts"]["survived"] else 4 if found["void"] else 0)


# ------------------------------------------------------------------------------------------------- equivalent changes


def test_every_equivalent_change_is_still_possible() -> None:
    possible = defaultdict(list)
    for protocol in PROTOCOLS:
        for change in conditions.changes(ROOT, protocol):
            possible[change.file].append(change)
    for item in equivalent.load():
        covered = {" ".join(change.after.split()) for change in possible[item.file] if item.covers(change)}
        assert covered == set(item.after), f"{item.file}: {item.before}"


def test_an_equivalent_change_is_reported_with_its_argument(monkeypatch: pytest.MonkeyPatch) -> None:
    (item, *_) = equivalent.load()
    change = next(change for change in conditions.in_source((ROOT / item.file).read_text(), item.file) if item.covers(change))
    assert equivalent.reason(change) == item.reason
    assert Fate(mutant=random_mutant("random:raft:1:1")).as_json()["result"] == "never evaluated"
