"""Tests when a cluster recovers from an overload, with and without each protection."""

import dataclasses

import pytest

from node.settings import Settings
from sim.incidents.overload import crowd
from sim.incidents.overload.crowd import MILLION, Crowd, Trigger
from sim.incidents.overload.sweep import PATTERN, pattern, play, settings_of
from sim.workload.retries import UNLIMITED, Users

TRIGGER = Trigger(5 * MILLION, 10 * MILLION, dark=2)


def shares(settings: Settings, users: Users) -> tuple[float, float]:
    """Returns the share of requests answered in time while two of three nodes have no power, and 15 to 20 s after that."""
    seconds = Crowd(users=users, settings=settings, nodes=3, trigger=TRIGGER).run(36)

    def share(first: int, last: int) -> float:
        chosen = seconds[first:last]
        return sum(one.in_time for one in chosen) / sum(one.asked for one in chosen)

    return share(5, 15), share(30, 35)


@pytest.mark.medium
@pytest.mark.simulation
def test_without_protections_a_short_outage_never_ends_and_with_them_the_cluster_recovers() -> None:
    assert play(70, 5, protected=False).share < 0.5
    assert play(70, 5, protected=True).share == 1.0


def test_if_the_other_nodes_can_answer_the_load_the_cluster_recovers_without_protections() -> None:
    assert play(60, 10, protected=False).recovered


@pytest.mark.medium
@pytest.mark.simulation
def test_the_same_seed_gives_the_same_run() -> None:
    assert play(70, 2, protected=False, seed=3) == play(70, 2, protected=False, seed=3)


@pytest.mark.medium
def test_cheaper_answers_are_worth_most_while_nodes_are_dark() -> None:
    protected = settings_of(True)
    assert shares(protected, Users(250))[0] > 0.99
    assert shares(dataclasses.replace(protected, cheaper=False), Users(250))[0] < 0.6


@pytest.fixture
def no_cheaper_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(crowd._Model, "cheaper", lambda self, query: None)


@pytest.mark.simulation
def test_without_refusing_late_requests_a_cluster_does_not_recover(no_cheaper_answer: None) -> None:
    protected = settings_of(True)
    assert shares(protected, Users(250))[1] > 0.99
    assert shares(dataclasses.replace(protected, refuse_late=False), Users(250))[1] < 0.9


@pytest.mark.medium
def test_without_a_retry_budget_fewer_are_served_while_nodes_are_dark(no_cheaper_answer: None) -> None:
    protected = settings_of(True)
    assert shares(protected, Users(250))[0] > 2 * shares(protected, Users(250, retry_ratio=UNLIMITED))[0]


@pytest.mark.medium
@pytest.mark.simulation
def test_of_the_four_published_outages_only_the_second_never_ends_by_itself() -> None:
    ends = [line.rpartition(": ")[2] for line in pattern()]
    assert ends == ["recovers", "stays down", "recovers", "recovers"]
    load, length, loss = PATTERN[1]
    assert play(load, length, True, loss=loss).recovered, "with protections, it should recover from this outage, too"
