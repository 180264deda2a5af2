"""Tests of the general checker: it searches for an order of the operations that explains all answers."""

import time
from dataclasses import replace
from itertools import count, pairwise
from random import Random
from types import SimpleNamespace

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from wing_gong import by_permutations, by_wing_gong, hard, histories, upto

from sim.check.general import APPEND, CAS, READ, WRITE, Budget, Op, Outcome, check_cell, check_history, verify
from sim.check.general import check as check_module
from sim.check.general import search as search_module
from sim.check.general.simulate import KV, Shape, mutate, simulate
from sim.report.linearizability import bars

SLOW = settings(max_examples=250, derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])


@pytest.fixture
def virtual_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each look at the clock takes 1/32 s. The search looks once in 4,000 configurations."""
    looks = count()
    clock = SimpleNamespace(monotonic=lambda: next(looks) / 32)
    monkeypatch.setattr(check_module, "time", clock)
    monkeypatch.setattr(search_module, "time", clock)


def judged(ops: list[Op], **options: bool) -> Outcome:
    return check_history(ops, 20.0, **options).outcome


def write(value: object, invoke: int, returned: int | None, process: int = 0) -> Op:
    return Op(WRITE, "x", process, invoke, returned, value)


def read(value: object, invoke: int, returned: int | None, process: int = 1) -> Op:
    return Op(READ, "x", process, invoke, returned, value)


@pytest.mark.medium
@SLOW
@given(histories(texts=False, most=6) | histories(texts=True, most=6))
def test_a_short_history_gets_the_same_verdict_as_from_trying_every_order(ops: list[Op]) -> None:
    expected = Outcome.LINEARIZABLE if by_permutations(ops) else Outcome.NOT
    assert judged(ops, polynomial=False) is expected
    assert judged(ops) is expected


@pytest.mark.medium
@pytest.mark.simulation
@SLOW
@given(histories(texts=False, most=14) | histories(texts=True, most=14))
def test_a_history_gets_the_same_verdict_as_from_a_simple_search(ops: list[Op]) -> None:
    expected = Outcome.LINEARIZABLE if by_wing_gong(ops) else Outcome.NOT
    assert judged(ops, polynomial=False) is expected


MIXES = [None, {READ: 1, WRITE: 1}, {READ: 1, APPEND: 1}, {READ: 2, WRITE: 1, APPEND: 2, CAS: 1}]


@pytest.mark.medium
@settings(max_examples=150, derandomize=True, deadline=None)
@given(st.integers(0, 10**6), st.sampled_from(MIXES), st.integers(2, 6), st.sampled_from([0, 2, 4]), st.booleans())
def test_the_reported_operation_is_the_first_to_return_that_no_order_explains(
    seed: int, mix: dict[str, int] | None, clients: int, values: int, changed: bool
) -> None:
    shape = Shape(clients, 22, values=values, timeouts=0.2, mix=mix)
    ops = simulate(shape, seed)
    ops = mutate(ops, seed) if changed else ops
    Random(seed).shuffle(ops)
    verdict = check_history(ops, 20.0)
    searched = check_history(ops, 20.0, polynomial=False)
    if by_wing_gong(ops):
        for each in (verdict, searched):
            assert each.outcome is Outcome.LINEARIZABLE
            assert each.cells[0].linearization is not None
            assert verify(ops, each.cells[0].linearization) is None
        return
    for each in (verdict, searched):
        failed = each.cells[0].failed
        assert each.outcome is Outcome.NOT
        assert failed is not None
        assert each.failure.failed == each.cells[0].failed
        assert not by_wing_gong(upto(ops, failed))
        assert by_wing_gong(upto(ops, failed, including=False))
        for partial in each.cells[0].partials:
            assert failed not in partial
            assert verify([ops[number] for number in partial], range(len(partial))) is None
    assert verdict.cells[0].failed == searched.cells[0].failed


def test_a_simulated_history_is_linearizable_whatever_the_mix_of_operations() -> None:
    for seed in range(8):
        for mix in MIXES:
            ops = simulate(Shape(6, 300, keys=3, timeouts=0.05, mix=mix), seed)
            assert judged(ops) is Outcome.LINEARIZABLE, (seed, mix)


def test_a_read_of_an_overwritten_value_is_not_linearizable() -> None:
    ops = [write(1, 0, 1), write(2, 2, 3), read(1, 4, 5)]
    verdict = check_history(ops)
    assert verdict.outcome is Outcome.NOT
    assert verdict.cells[0].failed == 2
    assert verdict.cells[0].values == [2]
    assert verdict.cells[0].partials == [[0, 1]]


def test_operations_overlap_if_one_begins_at_the_time_at_which_the_other_ends() -> None:
    assert judged([write(1, 0, 5), read(None, 5, 6)]) is Outcome.LINEARIZABLE
    assert judged([write(1, 0, 5), read(None, 6, 7)]) is Outcome.NOT


def test_a_write_without_an_answer_may_take_effect_at_any_later_time_and_only_once() -> None:
    lost = write(7, 0, None)
    assert judged([lost, read(None, 10, 11), read(7, 1000, 1001)]) is Outcome.LINEARIZABLE
    assert judged([lost, read(7, 10, 11), write(1, 12, 13), read(7, 14, 15)]) is Outcome.NOT
    assert judged([lost, read(7, 10, 11), read(None, 12, 13)]) is Outcome.NOT


def test_a_read_without_an_answer_is_ignored() -> None:
    assert judged([write(1, 0, 1), read(99, 2, None)]) is Outcome.LINEARIZABLE


def test_a_failed_cas_must_have_found_another_value_than_the_expected_one() -> None:
    miss = Op(CAS, "x", 1, 2, 3, 5, 1, ok=False)
    assert judged([write(1, 0, 1), miss]) is Outcome.NOT
    assert judged([write(2, 0, 1), miss]) is Outcome.LINEARIZABLE


def test_values_of_different_types_are_different_values() -> None:
    assert judged([write(1, 0, 1), read(True, 2, 3)]) is Outcome.NOT
    assert judged([write(1, 0, 1), read(1.0, 2, 3)]) is Outcome.NOT


def test_values_within_lists_keep_their_types_and_not_a_number_is_one_value() -> None:
    nan = float("nan")
    for polynomial in (True, False):
        assert judged([write((1,), 0, 1), read((True,), 2, 3)], polynomial=polynomial) is Outcome.NOT
        assert judged([write((1, (2,)), 0, 1), read((1, (2.0,)), 2, 3)], polynomial=polynomial) is Outcome.NOT
        same = [write((nan, nan), 0, 1), read((float("nan"), nan), 2, 3), write(nan, 4, 5), read(-nan, 6, 7)]
        assert judged(same, polynomial=polynomial) is Outcome.LINEARIZABLE
        assert judged([write(nan, 0, 1), read(1.0, 2, 3)], polynomial=polynomial) is Outcome.NOT


def test_keys_of_different_types_are_different_keys() -> None:
    ops = [Op(WRITE, 1, 0, 0, 1, 5), Op(READ, True, 0, 2, 3, None), Op(READ, 1.0, 0, 4, 5, None)]
    assert judged(ops) is Outcome.LINEARIZABLE
    assert [cell.operations for cell in check_history(ops).cells] == [1, 1, 1]
    verdict = check_history([*ops, Op(READ, True, 0, 6, 7, 5)])
    assert verdict.failure is not None
    assert verdict.failure.key is True
    assert len(bars([*ops, Op(READ, True, 0, 6, 7, 5)], verdict.failure, 9)) == 2


def test_keys_are_checked_separately_and_the_earliest_failure_is_reported() -> None:
    fine = [replace(op, key="fine") for op in (write(1, 0, 1), read(1, 2, 3))]
    late = [replace(op, key="late") for op in (write(1, 0, 1), read(9, 40, 50))]
    early = [replace(op, key="early") for op in (write(1, 0, 1), read(9, 4, 5))]
    verdict = check_history([*fine, *late, *early])
    assert verdict.outcome is Outcome.NOT
    assert verdict.failure is not None
    assert verdict.failure.key == "early"
    assert {cell.key: cell.outcome for cell in verdict.cells}["fine"] is Outcome.LINEARIZABLE


def test_verify_finds_what_is_wrong_with_an_order() -> None:
    ops = [write(1, 0, 1), read(1, 2, 3)]
    assert verify(ops, [0, 1]) is None
    assert "missing" in str(verify(ops, [0]))
    assert "twice" in str(verify(ops, [0, 1, 1]))
    assert "not legal" in str(verify([ops[0], read(2, 2, 3)], [0, 1]))
    assert "returned before" in str(verify([write(1, 5, 6), read(None, 0, 1)], [0, 1]))


def test_impossible_histories_are_refused_with_the_reason() -> None:
    with pytest.raises(ValueError, match="before its invocation"):
        check_history([write(1, 5, 4), Op(CAS, "x", 2, 0, 1, 2, 1)])
    with pytest.raises(ValueError, match="appended str values also holds 3"):
        check_history([Op(APPEND, "x", 0, 0, 1, "a"), write(3, 2, 3)])


@pytest.mark.medium
@pytest.mark.usefixtures("virtual_clock")
def test_a_history_that_takes_too_long_is_undecided_soon_after_the_time_limit() -> None:
    verdict = check_history(hard(), 0.5)
    assert verdict.outcome is Outcome.UNDECIDED
    assert "time" in verdict.cells[0].reason
    assert 0.5 < verdict.seconds < 0.75
    assert verdict.cells[0].configurations < 100_000


def test_the_time_limit_also_holds_while_only_reads_return() -> None:
    ops = [write(1, 0, 1), *(read(1, 2 * time, 2 * time + 1) for time in range(1, 3_000))]
    verdict = check_cell(ops, Budget(time.monotonic() - 1), polynomial=False)
    assert (verdict.outcome, verdict.reason) == (Outcome.UNDECIDED, "the time limit is exceeded")


def test_a_history_that_takes_too_much_memory_is_undecided() -> None:
    if not search_module.resident_bytes():
        pytest.skip("this system does not report the memory of a process")
    verdict = check_cell(hard(), Budget(time.monotonic() + 30, memory=1_000_000))
    assert verdict.outcome is Outcome.UNDECIDED
    assert "memory" in verdict.reason


@pytest.mark.medium
@pytest.mark.usefixtures("virtual_clock")
def test_a_hard_key_leaves_time_for_the_others() -> None:
    easy = [replace(op, key="easy") for op in (write(1, 0, 1), read(2, 2, 3))]
    verdict = check_history([*hard(), *easy], 0.5)
    assert verdict.outcome is Outcome.NOT
    assert verdict.failure is not None
    assert verdict.failure.key == "easy"


def test_a_search_of_limited_width_may_be_undecided_but_is_never_wrong(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search_module, "WIDTHS", (1, 3, 5))
    undecided = 0
    for seed in range(120):
        ops = simulate(Shape(6, 18, values=3, timeouts=0.2), seed)
        ops = mutate(ops, seed) if seed % 2 else ops
        outcome = judged(ops, polynomial=False)
        undecided += outcome is Outcome.UNDECIDED
        if outcome is not Outcome.UNDECIDED:
            assert (outcome is Outcome.LINEARIZABLE) == by_wing_gong(ops), seed
    assert undecided < 60


def test_a_verdict_without_remembered_paths_is_the_same(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search_module, "PATHS", 3)
    ops = simulate(Shape(5, 60, timeouts=0.1), 4)
    verdict = check_history(ops, polynomial=False)
    assert verdict.outcome is Outcome.LINEARIZABLE
    assert verdict.cells[0].linearization is None


PUBLISHED = {
    "a register under five clients with many timeouts": Shape(5, 170, timeouts=0.15),
    "a register under ten clients": Shape(10, 300, timeouts=0.03),
    "one client on ten keys": Shape(1, 60, keys=10, timeouts=0, mix=KV),
    "ten clients on ten keys": Shape(10, 400, keys=10, timeouts=0, mix=KV),
    "fifty clients on ten keys": Shape(50, 2000, keys=10, timeouts=0, mix=KV),
    "fifty clients on one key": Shape(50, 800, keys=1, timeouts=0.01, mix=KV),
}


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.usefixtures("virtual_clock")
@pytest.mark.parametrize("shape", PUBLISHED.values(), ids=PUBLISHED.keys())
def test_histories_of_the_sizes_that_others_have_published_are_decided_quickly(shape: Shape) -> None:
    """The 20 s that `judged` allows are about 2.5 million configurations on this clock."""
    for seed in range(2):
        ops = simulate(shape, seed)
        assert judged(ops) is Outcome.LINEARIZABLE
        if APPEND in (shape.mix or {}):
            # Add a read late in the history whose value no order of the appends explains.
            reads = [op for op in ops if op.kind == READ and type(op.value) is str and op.value.count(">") > 1]
            wrong = reads[-1]
            pieces = wrong.value.split(">")[:-1]
            wrong.value = ">".join([*reversed(pieces), ""])
            verdict = check_history(ops)
            assert verdict.outcome is Outcome.NOT
            assert verdict.failure is not None
            assert verdict.failure.key == wrong.key


def test_a_check_of_two_hundred_operations_visits_few_configurations() -> None:
    for seed in range(10):
        ops = simulate(Shape(8, 200, keys=5, timeouts=0.05, mix={READ: 5, WRITE: 2, APPEND: 4, CAS: 2}), seed)
        verdict = check_history(ops)
        assert verdict.outcome is Outcome.LINEARIZABLE
        assert sum(cell.configurations for cell in verdict.cells) < 1000


def test_many_writes_that_never_return_do_not_slow_down_the_search() -> None:
    lost = [write(number % 5, 2 * number, None, number) for number in range(200)]
    seen = [read(number % 5, 1000 + 2 * number, 1001 + 2 * number) for number in range(200)]
    assert judged([*lost, *seen], polynomial=False) is Outcome.LINEARIZABLE
    assert judged([*lost, *seen, read(9, 2000, 2001)], polynomial=False) is Outcome.NOT
    # Each value was written 40 times. So it can be read in at most 40 separate runs.
    runs = [read(number % 5, 1000 + 2 * number, 1001 + 2 * number) for number in range(201)]
    assert judged([*lost, *runs], polynomial=False) is Outcome.NOT
    assert all(one.invoke < other.invoke for one, other in pairwise(runs))


def test_a_reused_slot_contains_nothing_of_the_operation_before() -> None:
    """A bug found by comparison with a simple search: a slot for operations in progress was reused before it was cleared."""
    rows = [
        (APPEND, "d", 44, 49),
        (READ, "ac", 5, 11),
        (APPEND, "c", 10, 11),
        (WRITE, "e", 23, None),
        (APPEND, "c", 15, 30),
        (READ, "ac", 4, 16),
        (WRITE, "e", 38, 51),
        (APPEND, "c", 17, None),
        (CAS, "a", 0, 3),
        (READ, "ec", 31, 39),
        (APPEND, "a", 11, None),
        (APPEND, "c", 0, 10),
    ]
    ops = [Op(kind, "x", number, invoke, end, value) for number, (kind, value, invoke, end) in enumerate(rows)]
    assert judged(ops, polynomial=False) is Outcome.LINEARIZABLE


def test_of_two_cas_that_expect_the_same_value_only_one_can_have_succeeded() -> None:
    twice = [Op(CAS, "x", 1, 2, 20, 3, 1), Op(CAS, "x", 2, 2, 20, 4, 1)]
    around = [write(1, 0, 1), write(5, 2, 10, 3), read(5, 11, 12), read(5, 21, 22)]
    assert judged([*around, twice[0]]) is Outcome.LINEARIZABLE
    assert judged([*around, *twice]) is Outcome.NOT
