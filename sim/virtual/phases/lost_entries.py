"""The end of a run in which an older disk after a blackout has put committed entries at risk.

Either a leader with the entries commits them again, and the run goes on like any other. Or one is elected without them
(`sim.virtual.oracles.raft_evidence` decides whether that is excused). Then there are two histories, and what remains to check is
that the nodes with the lost one notice it and keep it.
"""

from typing import Final

from consensus.raft import RaftCore
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.oracle import Violation
from sim.virtual.oracles.raft_evidence import entry_at_risk
from sim.virtual.phases.healing import Healing
from sim.virtual.records.caveats import NOTICED_LOSS, UNNOTICED_LOSS

CHECK: Final = "kept evidence"
WATCH_US: Final = 1_500_000
"""How long the others go on writing, before and after the restart of the nodes that keep lost entries."""


def wait_for_fate_of_entries(world: BaseWorld) -> None:
    """Repair everything, and run until the entries at risk are safe or lost. If neither happens, the later checks say why."""
    healing = Healing(world)
    healing.heal()
    healing.wait(lambda: world.damage.loss_excused or entry_at_risk(world) is None)


def check_evidence_is_kept(world: BaseWorld) -> None:
    """Check that each node whose committed entries contradict the leader's raises the alarm, and that neither a restart nor
    further writes take its alarm, its log or its files. Raises Violation."""
    healing = Healing(world)
    healing.heal()
    world.enter_phase("lost", "committed entries are lost; the nodes that have them must keep them")
    world.timeline.run(world.timeline.now + WATCH_US)
    if not healing.wait(lambda: not _unaware(world)):
        names = _unaware(world)
        raise Violation(CHECK, f"{', '.join(names)}: no alarm, although the leader contradicts committed entries", names)
    keepers = [host for host in world.hosts.values() if host.view is not None and host.view.conflict_index]
    world.count(NOTICED_LOSS if keepers else UNNOTICED_LOSS)
    healing.wait(lambda: not any(host.replica is not None and host.replica.busy for host in keepers))
    before = {host.name: _evidence(host) for host in keepers if host.running}
    for host in keepers:
        host.cut_power()
        host.boot()
        if host.view is not None and not host.view.conflict_index:
            raise Violation(CHECK, f"{host.name} has forgotten the conflict of logs at a restart", [host.name])
        host.set_battery(True)  # any other node would now take a snapshot
    world.timeline.run(world.timeline.now + WATCH_US)
    healing.finish_operations()
    for host in keepers:
        if host.running and host.name in before and _evidence(host) != before[host.name]:
            text = f"{host.name} had {before[host.name]} when it raised the alarm, and now has {_evidence(host)}"
            raise Violation(CHECK, text, [host.name])


def _unaware(world: BaseWorld) -> list[str]:
    """Returns the nodes without an alarm whose last committed entry the leader has committed differently, and still has."""
    states = {name: core.state for name in world.names if isinstance(core := world.core(name), RaftCore)}
    leader = states.get(world.leader() or "")
    if leader is None:
        return []
    found = []
    for name, state in states.items():
        index = state.commit_index
        comparable = leader.log.base_index <= index <= leader.commit_index
        if comparable and not state.conflict_index and leader.log.term_at(index) != state.log.term_at(index):
            found.append(name)
    return found


def _evidence(host: Host) -> str:
    """Returns what must not change on a running node after a conflict of logs, in words."""
    assert host.replica is not None
    view = host.replica.core.observe()
    files = sorted(host.disk.listing())
    segments = [name for name in files if name.startswith("journal-")]
    snapshots = [name for name in files if name.startswith("snapshot-")]
    return f"entries up to {view.last_index}, committed up to {view.commit_index}, and {', '.join(segments + snapshots[-1:])}"
