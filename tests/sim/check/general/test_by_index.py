"""Compares the general checker, which searches for an order of the operations, with the one that uses the log indexes in the
answers. The two share no code."""

from dataclasses import replace
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from sim.check.formats import convert
from sim.check.general import Outcome, check_history
from tests.tools.benchmarks import check as bench
from tests.tools.benchmarks.check import Made, check_by_index, make_history


@pytest.fixture(autouse=True)
def short(monkeypatch: pytest.MonkeyPatch) -> None:
    """Use less overlap between operations than the benchmark does, so that stale answers are detected."""
    monkeypatch.setattr(bench, "SPREAD_US", 300)


def passes(made: Made) -> bool:
    return all(finding.passed for finding in check_by_index(made))


@pytest.mark.medium
@settings(max_examples=25, derandomize=True, deadline=None)
@given(st.integers(0, 10**6))
def test_both_checkers_accept_a_correct_history(seed: int) -> None:
    made = make_history(200, seed, sessions=6, keys=8)
    assert passes(made)
    assert check_history(convert(made.operations)).outcome is Outcome.LINEARIZABLE


@pytest.mark.medium
@settings(max_examples=60, derandomize=True, deadline=None)
@given(st.integers(0, 10**6))
def test_a_history_that_the_general_checker_refuses_is_also_refused_by_index(seed: int) -> None:
    """The reverse need not be true: replies with a wrong index may still be explained by some order."""
    random = Random(seed)
    made = make_history(150, seed, sessions=6, keys=4)
    number = random.randrange(len(made.operations))
    operation = made.operations[number]
    twins = [other for other in made.operations if other.op == operation.op and other.outcome == operation.outcome == "ok"]
    if not twins:
        return
    made.operations[number] = replace(operation, result=random.choice(twins).result)
    refused = check_history(convert(made.operations), 20.0).outcome is Outcome.NOT
    if operation.result != made.operations[number].result:
        assert not passes(made)
    else:
        assert passes(made)
    if refused:
        assert not passes(made)


@pytest.mark.medium
def test_the_general_checker_refuses_most_histories_with_a_changed_answer() -> None:
    refused = 0
    for seed in range(40):
        random = Random(seed)
        made = make_history(150, seed, sessions=6, keys=4)
        answered = [n for n, o in enumerate(made.operations) if o.op == "query"]
        number = random.choice(answered)
        others = [made.operations[n].result for n in answered if made.operations[n].result != made.operations[number].result]
        made.operations[number] = replace(made.operations[number], result=random.choice(others))
        refused += check_history(convert(made.operations), 20.0).outcome is Outcome.NOT
    assert refused >= 30


@pytest.mark.slow
@pytest.mark.simulation
@pytest.mark.parametrize("corrupt", bench.CORRUPTIONS)
def test_the_check_by_index_finds_every_corruption_of_the_benchmark(corrupt: bench.Corruption) -> None:
    for seed in range(5):
        made = make_history(8_000, seed, sessions=16, keys=200)
        for number, operation in corrupt(made, Random(seed)).items():
            made.operations[number] = operation
        assert not passes(made), seed
