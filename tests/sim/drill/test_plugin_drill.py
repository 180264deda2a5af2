"""Drills with a protocol and a state machine that are not part of this project, on virtual time."""

from dataclasses import asdict
from pathlib import Path
from typing import Any

import pytest
from virtual_drills import explained, failed, made, run

from consensus.core import Out
from node.io.config.plugins import ProtocolDescription
from sim.check.verdict import PASSED, Cut, exit_code
from sim.drill.judge import RecordedRun, stopping_cuts
from sim.examples.fixed_leader import FixedLeader
from sim.scenario.scenario import ScenarioError, with_machine
from sim.scenario.targets import stopped_by_partition

pytestmark = pytest.mark.simulation

SCENARIO = """
[cluster]
nodes = 3
domains = 3
protocol = "sim.examples.fixed_leader:FixedLeader"

[workload]
machine = "sim.examples.bank:Bank"

[[faults]]
at_s = 0.5
for_s = 3.5
kind = "partition"
shape = "leader"

[[cuts]]
at_s = 6
dark_s = 1.5
domain = "leader"
trap = true

[[cuts]]
at_s = 9
dark_s = 1.5
domain = "untouched"
trap = true

[require]
min_cuts = 2
min_writes_per_s = 1
"""


@pytest.mark.medium
def test_outages_are_excused_only_while_the_protocol_lacks_a_node_that_it_needs(tmp_path: Path, without_trace: None) -> None:
    verdict = run(made(tmp_path, SCENARIO), tmp_path / "run")
    assert exit_code(verdict) == PASSED, explained(verdict)
    assert verdict["acked_updates"] > 100
    checks = {check["name"]: check for check in verdict["checks"]}
    assert "cut 1 may stop writes, because the protocol needs n1" in checks["write_outages"]["detail"]
    assert "cut 2 may" not in checks["write_outages"]["detail"]
    assert "(partition leader) may stop writes, because the protocol needs 2 nodes" in checks["progress_during_faults"]["detail"]
    assert checks["folders_agree"]["counted"] > 100
    assert checks["digests_equal"]["counted"] == 3
    first, second = verdict["write_outage_ms"]
    assert first > 1500 > second


def test_a_drill_fails_if_the_protocol_acknowledges_entries_that_are_not_durable(
    tmp_path: Path, without_trace: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """At the power cut, the leader loses entries that were not synced, although they had been acknowledged to clients."""
    plain = FixedLeader.propose

    def hasty(self: FixedLeader, payloads: list[tuple[int, bytes]], now: int, out: Out) -> object:
        refusal = plain(self, payloads, now, out)
        self.commit_index = self.durable_index = len(self.log)
        self._deliver(out)
        return refusal

    monkeypatch.setattr(FixedLeader, "propose", hasty)
    verdict = run(made(tmp_path, SCENARIO), tmp_path / "run")
    assert "oracles_silent" in failed(verdict)


def test_a_scenario_can_be_changed_to_another_machine_if_the_machine_has_a_workload(tmp_path: Path) -> None:
    plan = made(tmp_path, '[[cuts]]\nat_s = 1\ndark_s = 1\ndomain = "A"')
    changed = with_machine(plan, "sim.examples.bank:Bank")
    assert changed.workload.machine == "sim.examples.bank:Bank"
    assert 0 < changed.require.min_writes_per_s <= 1
    with pytest.raises(ScenarioError, match="choose a scenario with a ranking model"):
        with_machine(changed, "ranking")
    with pytest.raises(ScenarioError, match="it must be 'ranking' or 'kv' or 'module:Class'"):
        with_machine(plan, "bank")
    with pytest.raises(ScenarioError, match="a machine needs `workload"):
        with_machine(plan, "node.kv:KvMachine")


def test_a_cut_is_excused_by_the_nodes_or_links_that_the_protocol_lacked_before_the_next_cut() -> None:
    def cut(at_us: int, restored_at_us: int, *nodes: str) -> dict[str, Any]:
        return asdict(
            Cut(
                domain="A",
                at_us=at_us,
                leader_domain=False,
                between_write_and_fsync=False,
                unsynced_bytes_dropped=0,
                torn=0,
                restored_at_us=restored_at_us,
                nodes=list(nodes),
            )
        )

    def excused(cuts: list[dict[str, Any]], *faults: dict[str, Any], nodes: int = 3) -> dict[int, str]:
        facts = {"nodes": {f"n{number + 1}": {} for number in range(nodes)}, "cuts": cuts, "faults": faults}
        return stopping_cuts(RecordedRun(facts, [], {}, {}, {}), ProtocolDescription("fixed", FixedLeader, vital=1))

    assert excused([]) == {}
    assert excused([cut(10, 20, "n1"), cut(30, 40, "n2")]) == {1: "the protocol needs n1"}
    both = "the protocol needs 2 of 3 nodes, and 1 are left"
    assert excused([cut(10, 30, "n2"), cut(20, 40, "n3")]) == {1: both, 2: both}
    one_at_a_time = [cut(10, 50, "n2"), cut(15, 20, "n3"), cut(30, 40, "n3")]
    assert excused(one_at_a_time) == {1: both, 2: both, 3: both}
    assert excused([cut(10, 50, "n2"), cut(15, 20, "n3"), cut(30, 40, "n4")], nodes=5) == {}, "never three at a time"
    fault = {"at_us": 45, "until_us": 50, "stops": "links"}
    assert excused([cut(10, 20, "n2"), cut(30, 40, "n3")], fault) == {2: "links"}


def test_a_partition_stops_a_protocol_that_lacks_its_vital_nodes_or_a_quorum() -> None:
    nodes = ["n1", "n2", "n3", "n4", "n5"]
    fixed = ProtocolDescription("fixed", FixedLeader, vital=1)
    chain = ProtocolDescription("chain", FixedLeader, quorum=lambda nodes: nodes)
    apart = [("n4", "n1"), ("n5", "n1")]
    assert stopped_by_partition(fixed, nodes, apart) == ""
    assert stopped_by_partition(fixed, nodes, [*apart, ("n1", "n3")]).endswith("among them n1, that hear each other, and 2 do")
    assert stopped_by_partition(chain, nodes, apart[:1]) == "the protocol needs 5 nodes that hear each other, and 4 do"
    pair = ProtocolDescription("pair", FixedLeader, vital=2)
    assert stopped_by_partition(pair, nodes, [("n2", "n1")]) == "the protocol needs n1 and n2, which cannot hear each other"
