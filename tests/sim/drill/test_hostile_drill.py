"""Tests of a drill with a hostile client (fault `hostile`), and of its comparison with a harmless program that uses as much
CPU time (fault `busy`)."""

from pathlib import Path
from typing import Any

import pytest

from consensus import wire
from node.protocol import OpenSession, Outcome, Refused, SessionOpened, Submit
from node.requests.writes import WriteBatcher
from node.state.sessions import Sessions
from sim.check.history import Operation
from sim.check.run.under_attack import check_under_attack
from sim.check.verdict import FAILED, PASSED, exit_code
from sim.drill import run as drill
from sim.scenario import scenario
from sim.scenario.scenario import ScenarioError
from sim.workload import hostile
from sim.workload.hostile import WAYS, idle_ways

pytestmark = [pytest.mark.simulation, pytest.mark.usefixtures("without_trace")]

SMALL = """
[cluster]
nodes = 3
domains = 3

[workload]
machine = "kv"
per_s = 100

[[faults]]
at_s = 0.5
for_s = 3.5
kind = "hostile"

[[faults]]
at_s = 4.5
for_s = 3.5
kind = "busy"
"""


def small(folder: Path, text: str = SMALL) -> scenario.Scenario:
    path = folder / "small.toml"
    path.write_text(text, encoding="utf-8")
    return scenario.load(str(path))


def run(folder: Path) -> dict[str, Any]:
    (folder / "run").mkdir()
    return drill.run(small(folder), 1, folder / "run", world="virtual")


@pytest.mark.slow
def test_a_hostile_client_attacks_in_every_way_and_does_not_affect_other_clients(tmp_path: Path) -> None:
    verdict = run(tmp_path)
    assert exit_code(verdict) == PASSED, [check for check in verdict["checks"] if not check["passed"]]
    attack, busy = verdict["faults"]
    assert idle_ways(attack["counts"]) == []
    assert busy["elections"] == 0
    assert {check["name"] for check in verdict["checks"]} >= {"latency_under_attack", "leader_under_attack"}


def test_the_drill_fails_if_the_hostile_client_can_write_in_the_sessions_of_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    apply = Sessions.apply

    def apply_as_owner(self: Sessions, group: Any, *rest: Any) -> Any:
        return apply(self, group, *rest[:4], self.owner_of(group[1]) or "")

    monkeypatch.setattr(Sessions, "apply", apply_as_owner)
    monkeypatch.setattr(WriteBatcher, "_check_owner", lambda *rest: None)
    assert exit_code(run(tmp_path)) == FAILED


@pytest.mark.medium
def test_a_write_of_the_hostile_client_in_its_own_session_is_no_violation(tmp_path, monkeypatch):
    outcomes = []

    async def writing(attacker, stream, name):
        await stream.send([wire.encode(OpenSession(1))])
        while messages := await stream.receive():
            for message in messages:
                if type(message) is SessionOpened:
                    await stream.send([wire.encode(Submit(message.session, 0, [1], [attacker._command]))])
                elif type(message) in (Outcome, Refused):
                    outcomes.append(type(message))
                    return

    monkeypatch.setattr(hostile, "WAYS", (writing,))
    verdict = run(tmp_path)
    assert Outcome in outcomes
    assert [check["name"] for check in verdict["checks"] if not check["passed"]] == []


def operations(at: int, took: int) -> list[Operation]:
    return [Operation("write", "c", at + n, at + n + took, "ok") for n in range(100)]


@pytest.mark.parametrize(
    ("took", "elections", "more", "broken"),
    [
        (290, 0, 5, set()),
        (310, 0, 5, {"latency_under_attack"}),
        (100, 1, 5, {"leader_under_attack"}),
        (100, 0, 11, {"memory_under_attack"}),
    ],
)
def test_an_attack_fails_the_drill_if_it_costs_too_much_latency_a_leader_or_too_much_memory(
    took: int, elections: int, more: int, broken: set[str]
) -> None:
    memory = {"n1": {"more": 1, "budget": 10}, "n2": {"more": more, "budget": 10}}
    attack = {"kind": "hostile", "at_us": 0, "until_us": 1000, "elections": elections, "memory": memory}
    busy = {"kind": "busy", "at_us": 2000, "until_us": 3000, "elections": 0}
    checks = check_under_attack([*operations(0, took), *operations(2000, 100)], [attack, busy], 3)
    assert {check.name for check in checks if not check.passed} == broken


def test_a_way_of_attack_without_effect_is_named_and_the_fault_busy_needs_an_attack_before_it(tmp_path: Path) -> None:
    done = {way.__name__.replace("_", " "): 1 for way in WAYS}
    assert idle_ways(done) == []
    del done["guessing"]
    assert idle_ways(done) == ["guessing"]
    lone = SMALL.replace('kind = "hostile"', 'kind = "pause"\nnode = "any"')
    with pytest.raises(ScenarioError, match="busy must come after a fault of kind hostile"):
        small(tmp_path, lone)
