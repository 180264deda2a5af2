"""Decides whether the cuts and faults of a drill of our own cluster could have done harm.

The handler of a fault only knows that it was carried out. That it hit a node which took no part, a leader that was gone already,
or a cluster that nobody wrote to, shows in the record of the whole run.

Each kind of fault also has a condition of its own (`sim.drill.judge`), without which it had no effect:

- A power cut needs a member in its domain, and a write must have been acknowledged before at least one cut of the run.
- A fault of links must have dropped or held back data in a direction that the fault names.
- A fault of a process or a disk needs a node that ran. Under Raft, the corruption of a `damage` must also be found in the node's
  archive.
- `members` must have changed the set of members, and the change must have been committed in time.
- With `hostile`, every kind of attack must have reached a node. `busy` always counts, because it is only there for comparison.
- The interactions of a `poison` must have been acknowledged, and must have lowered NDCG@10.
- A Byzantine node must have sent or withheld something where an honest node would not have.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from node.io.config.abilities import abilities_of
from sim.check.history import Operation
from sim.check.reasons import Reason, because
from sim.check.records import TOOK_EFFECT, CutRecord, FaultRecord, RunRecord, nodes_of
from sim.check.run.availability import acknowledgements, describe_fault
from sim.check.verdict import Void
from sim.drill.quorum import Members
from sim.faults.catalogue import IN_SCENARIOS, cuts_links
from sim.faults.entry import InScenarios
from sim.scenario.scenario import MEMBERS, Scenario

RECENT_US: Final = 1_000_000
"""A write that was under way this long before a cut or fault is still exposed to it. Without this margin, a short fault would be
void by chance."""


def void_fault(code: str, fault: FaultRecord, why: Reason) -> Void:
    """Return the result for a fault that has tested nothing."""
    times = {f"during {fault['label']}": (fault["at_us"], fault["until_us"])}
    return Void(because(code, fault=describe_fault(fault), why=why), times)


class Exposure:
    """What was at stake during each cut and fault of a finished run."""

    def __init__(self, facts: RunRecord, operations: Sequence[Operation], scenario: Scenario) -> None:
        self._facts = facts
        self._plans = scenario.faults
        self._leads_in_turn = scenario.cluster.committee is not None
        self._members = Members(facts, scenario)
        load = scenario.writes if scenario.workload.machine == "ranking" else scenario.workload
        deadline_us = int(load.deadline_s * 1e6)
        self._writes = [(o.invoke, o.returned or o.invoke + deadline_us) for o in operations if o.op == "write"]
        """When each write was sent, and when it was answered or given up."""
        self._acks = acknowledgements(operations)

    def correct_records(self) -> list[Void]:
        """Take back `bit` of each fault that could do no harm, and `leader_domain` of each cut that hit only a former leader.
        Returns why the run proves nothing; an empty list if everything could have done harm."""
        facts = self._facts
        if facts["load_end_us"] == facts["load_begin_us"]:  # an oracle has ended the run, so its record is incomplete
            return []
        # Decide first: the decisions about later faults depend on `bit` of earlier ones.
        harmless = [
            (fault, why) for fault in facts["faults"] if fault[TOOK_EFFECT] and (why := self._why_fault_is_harmless(fault))
        ]
        reasons = [void_fault("harmless_fault", fault, why) for fault, why in harmless]
        for number, cut in enumerate(facts["cuts"], 1):
            if why := self._why_cut_is_harmless(cut):
                reasons.append(Void(because("harmless_cut", cut=number, domain=cut["domain"], why=why)))
            if all(self._is_down(node, cut["at_us"]) for node in cut["nodes"]):
                cut["leader_domain"] = False
        for fault, _ in harmless:
            fault[TOOK_EFFECT] = False
        return [*reasons, *self._nothing_to_lose()]

    def _why_fault_is_harmless(self, fault: FaultRecord) -> Reason | None:
        plan, nodes, leader = self._plans[fault["number"] - 1], nodes_of(fault), fault["leader"]
        begin_us, end_us = fault["at_us"], fault["until_us"]
        if begin_us >= self._facts["load_end_us"]:
            return because("load_ended")
        if plan.kind == MEMBERS and self._members.after(fault) == self._members.at(begin_us):
            return because("same_members")
        if nodes and not any(self._takes_part(node, begin_us, math.inf if plan.entry.lasts else end_us) for node in nodes):
            return because("no_member", nodes=nodes)
        # Under BFT the nodes lead in turn, also those that are down.
        aims_at_leader = plan.aims_at == "leader" and not self._leads_in_turn
        if aims_at_leader and leader is not None and self._is_down(leader, begin_us):
            return because("leader_down", leader=leader)
        if plan.entry.holds_up_syncs and not self._was_written(begin_us, end_us):
            return because("no_sync_waited")
        if plan.entry.holds_up_syncs and nodes and all(self._is_cut_off(node, begin_us, end_us) for node in nodes):
            return because("no_write_arrived", nodes=nodes)
        if not self._was_written(begin_us - RECENT_US, end_us):
            return because("no_write_under_way")
        return None

    def _why_cut_is_harmless(self, cut: CutRecord) -> Reason | None:
        begin_us, end_us = cut["at_us"], cut.get("restored_at_us") or math.inf
        if not any(self._takes_part(node, begin_us, end_us) for node in cut["nodes"]):
            return because("no_member_in_domain")
        if begin_us >= self._facts["load_end_us"]:
            return because("load_ended")
        if not self._was_written(begin_us - RECENT_US, end_us):
            return because("no_write_under_way")
        return None

    def _nothing_to_lose(self) -> Iterator[Void]:
        cuts = self._facts["cuts"]
        if cuts and self._acks and self._acks[0] > max(cut["at_us"] for cut in cuts):
            yield Void(because("nothing_to_lose"))

    def _was_written(self, begin_us: int, end_us: float) -> bool:
        """Return whether a write was under way in this time."""
        return any(sent_us <= end_us and done_us >= begin_us for sent_us, done_us in self._writes)

    def _faults_on(self, node: str, is_wanted: Callable[[InScenarios], bool]) -> list[FaultRecord]:
        on_node = [fault for fault in self._facts["faults"] if fault[TOOK_EFFECT] and node in nodes_of(fault)]
        return [fault for fault in on_node if is_wanted(IN_SCENARIOS[fault["kind"]])]

    def _was_erased(self, node: str, before_us: int) -> bool:
        if abilities_of(self._facts["protocol"]).rejoins:
            return False  # the member rejoins
        return any(fault["at_us"] < before_us for fault in self._faults_on(node, lambda kind: kind.destroys == "all data"))

    def _is_down(self, node: str, at_us: int) -> bool:
        """Return whether a cut or fault that began earlier has taken the node away at this time."""
        spans = [(cut["at_us"], cut.get("restored_at_us") or math.inf) for cut in self._facts["cuts"] if node in cut["nodes"]]
        spans += [(fault["at_us"], fault["until_us"]) for fault in self._faults_on(node, lambda kind: kind.harm == "stops")]
        return self._was_erased(node, at_us) or any(begin_us < at_us < end_us for begin_us, end_us in spans)

    def _is_cut_off(self, node: str, begin_us: int, end_us: int) -> bool:
        """Return whether a node could get no new entry in all this time: its network had no power, or it heard no other member
        and did not lead."""
        for cut in self._facts["cuts"]:
            if node in cut["nodes"] and cut["at_us"] <= begin_us and end_us <= (cut.get("restored_at_us") or math.inf):
                return True
        senders = self._members.at(begin_us) - {node}
        for fault in self._facts["faults"]:
            covers = cuts_links(fault["kind"]) and fault["at_us"] <= begin_us and end_us <= fault["until_us"]
            if covers and fault["leader"] != node and all(f"{sender}>{node}" in fault["pairs"] for sender in senders):
                return True
        return False

    def _takes_part(self, node: str, begin_us: int, end_us: float) -> bool:
        """Return whether a node has its files at `begin_us`, and is or becomes a member at some time until `end_us`."""
        if self._was_erased(node, begin_us):
            return False
        changes = [change for change in self._members.changes if change["at_us"] <= end_us and begin_us <= change["until_us"]]
        return node in self._members.at(begin_us) or any(node in self._members.after(change) for change in changes)
