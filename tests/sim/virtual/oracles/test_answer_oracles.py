"""Tests of the oracles for the time from a commit to its answer."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from node.protocol import Code, Outcome, Refused, Submit
from sim.check.history import Operation
from sim.virtual.determinism.timeline import Timeline
from sim.virtual.hosts.host import TURN_US
from sim.virtual.oracles.answers import LOOK_US, AcceptedWrites, PromptAnswers, answer_limit_us
from sim.virtual.oracles.oracle import Violation
from sim.virtual.plan import LinkProperties, Plan
from sim.virtual.records.damage import DamageRecord

SESSION = 7
REQUEST = Submit(SESSION, 0, [1], [b"command"])
REFUSAL = Refused(0, SESSION, [1], Code.NOT_LEADER, "", None)
OUTCOME = Outcome(SESSION, 5, b"", [1], [0], [b""])
PLAN = Plan(1, project_client=True)
LIMIT_US = answer_limit_us(PLAN)


class Scene:
    """The parts of a simulated run that these oracles use: the leader n1, and a client with a connection to it."""

    def __init__(self) -> None:
        replica = SimpleNamespace(quarantined="", holds_bulk_load=False, stopping=False)
        self.host: Any = SimpleNamespace(
            name="n1", life=1, lied=False, running=True, replica=replica, view=SimpleNamespace(term=1), applied=OUTCOME.index,
            paused_until=0, turn_cost=TURN_US,
        )  # fmt: skip
        self.connection: Any = SimpleNamespace(client="c1", closed=False, life=1)
        client = SimpleNamespace(name="c1", connection_to=lambda node: self.connection)
        self.world: Any = SimpleNamespace(
            plan=PLAN, timeline=Timeline(), damage=DamageRecord(), names=["n1"], hosts={"n1": self.host}, running=[],
            unplanned_faults={}, protocol=SimpleNamespace(byzantine=False), leader=lambda: "n1", any_clients=lambda: [client],
            count=lambda what: None,
        )  # fmt: skip

    def wait(self, time_us: int) -> None:
        self.world.timeline.run(self.world.timeline.now + time_us)


@pytest.fixture
def scene() -> Scene:
    return Scene()


def apply_after(scene: Scene, messages: list[Any], *, answers: bool = False) -> None:
    """Show `AcceptedWrites` these requests and refusals, and then the turn in which the command is applied."""
    oracle = AcceptedWrites(scene.world)
    for message in messages:
        oracle.submitted(scene.host, scene.connection, message)
    oracle.executed(scene.host, OUTCOME)
    if answers:
        oracle.replied(scene.host, OUTCOME)
    oracle.turned(scene.host, 0, False)


@pytest.mark.parametrize("messages", [[REQUEST], [REQUEST, REQUEST, REFUSAL]], ids=["one copy", "the second copy is refused"])
def test_an_accepted_command_must_be_answered_when_it_is_applied(scene: Scene, messages: list[Any]) -> None:
    apply_after(scene, messages, answers=True)

    with pytest.raises(Violation, match="7:1"):
        apply_after(scene, messages)


def test_a_refused_command_needs_no_answer(scene: Scene) -> None:
    apply_after(scene, [REQUEST, REFUSAL])


def test_a_client_that_has_disconnected_needs_no_answer(scene: Scene) -> None:
    scene.connection.closed = True

    apply_after(scene, [REQUEST])


def committed(scene: Scene) -> PromptAnswers:
    """Returns the oracle after it has seen the commit of a write."""
    oracle = PromptAnswers(scene.world)
    oracle.submitted(scene.host, scene.connection, REQUEST)
    oracle.executed(scene.host, OUTCOME)
    return oracle


def test_a_committed_write_without_an_outcome_is_reported_after_the_limit(scene: Scene) -> None:
    committed(scene)
    scene.wait(LIMIT_US)

    with pytest.raises(Violation, match="c1"):
        scene.wait(LOOK_US)


def test_a_write_that_is_answered_within_the_limit_is_not_reported(scene: Scene) -> None:
    oracle = committed(scene)
    scene.wait(LIMIT_US)

    oracle.returned(Operation("write", "c1", 0, LIMIT_US, "ok", session=SESSION, seq=1))

    scene.wait(10 * LIMIT_US)


def test_the_time_for_an_answer_begins_only_when_the_client_is_connected(scene: Scene) -> None:
    committed(scene)
    connection, scene.connection = scene.connection, None
    scene.wait(10 * LIMIT_US)

    scene.connection = connection
    scene.wait(LIMIT_US)

    with pytest.raises(Violation):
        scene.wait(2 * LOOK_US)


def test_the_limit_follows_the_links_of_the_plan_and_not_the_time_outs_of_the_nodes() -> None:
    assert answer_limit_us(replace(PLAN, weather=LinkProperties(low=10_000))) > LIMIT_US
    assert answer_limit_us(replace(PLAN, timing={"election": 5_000_000})) == LIMIT_US
