"""Tests of the polynomial checks (`sim.check.general.unique`). They apply if each read shows which writes it saw."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from work import lines_executed

from sim.check.general import APPEND, CAS, READ, WRITE, Op, Outcome, check_history
from sim.check.general.simulate import Shape, mutate, simulate
from sim.check.general.unique import decide

REGISTER = {READ: 1, WRITE: 1}
APPENDS = {READ: 1, APPEND: 1}


@settings(max_examples=200, derandomize=True, deadline=None)
@given(st.integers(0, 10**6), st.booleans(), st.booleans(), st.integers(1, 8), st.sampled_from([0.0, 0.1, 0.4]))
def test_both_polynomial_checks_find_the_same_verdict_and_the_same_failed_operation_as_the_search(
    seed: int, texts: bool, changed: bool, clients: int, timeouts: float
) -> None:
    ops = simulate(Shape(clients, 40, values=0, timeouts=timeouts, mix=APPENDS if texts else REGISTER), seed)
    ops = mutate(ops, seed) if changed else ops
    decided = decide(ops)
    assert decided is not None
    assert decided.method == ("append order" if texts and any(op.kind == APPEND for op in ops) else "zones")
    searched = check_history(ops, 20.0, polynomial=False).cells[0]
    assert (decided.linearization is not None) == (searched.outcome is Outcome.LINEARIZABLE)
    assert decided.failed == searched.failed


def test_the_polynomial_checks_apply_only_if_each_read_shows_which_writes_it_saw() -> None:
    first = Op(WRITE, "x", 0, 0, 1, 1)
    assert decide([first, Op(WRITE, "x", 0, 2, 3, 1)]) is None
    assert decide([first, Op(WRITE, "x", 0, 2, 3, None)]) is None
    assert decide([first, Op(CAS, "x", 0, 2, 3, 2, 1)]) is None
    one, two = Op(APPEND, "x", 0, 0, 1, "a"), Op(APPEND, "x", 0, 2, 3, "aa")
    read = Op(READ, "x", 0, 4, 5, "aaa")
    assert decide([one, two, read]) is None, "aaa may be a + aa or aa + a"
    assert check_history([one, two, read]).outcome is Outcome.LINEARIZABLE
    assert decide([one, Op(APPEND, "x", 0, 2, 3, "a")]) is None


def test_the_lengths_that_appends_returned_must_match_the_order_that_reads_show() -> None:
    one, two = Op(APPEND, "x", 0, 0, 9, "a", length=1), Op(APPEND, "x", 1, 0, 9, "b", length=2)
    assert check_history([one, two, Op(READ, "x", 2, 10, 11, "ab")]).outcome is Outcome.LINEARIZABLE
    verdict = check_history([one, two, Op(READ, "x", 2, 10, 11, "ba")])
    assert verdict.outcome is Outcome.NOT
    assert check_history([one, Op(APPEND, "x", 1, 0, 9, "b", length=1)]).outcome is Outcome.NOT


@pytest.mark.medium
@pytest.mark.simulation
def test_the_work_for_a_history_with_high_concurrency_is_proportional_to_its_length() -> None:
    ops = simulate(Shape(100, 50_000, values=0, mix=REGISTER), 5)
    verdict = check_history(ops)
    assert (verdict.outcome, verdict.cells[0].method) == (Outcome.LINEARIZABLE, "zones")
    for length in (500, 5_000):
        assert lines_executed(check_history, simulate(Shape(100, length, values=0, mix=REGISTER), 5)) < 150 * length
