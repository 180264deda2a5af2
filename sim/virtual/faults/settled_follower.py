"""Finds a moment at which a Raft follower's disk can be copied or replaced, for the faults that do so."""

from dataclasses import dataclass

from consensus.raft import RaftCore
from consensus.raft.records import Position
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.raft_quorums import can_work, voters_of


@dataclass(slots=True, frozen=True)
class SettledFollower:
    """A follower at a moment when all that it knows is on its disk, and its leader knows that."""

    leader: str
    term: int
    vote: str | None
    members: tuple[str, ...]
    position: Position

    def has_only_added_entries(self, earlier: SettledFollower) -> bool:
        return (self.term, self.vote, self.members) == (earlier.term, earlier.vote, earlier.members)


def idle_core(host: Host) -> RaftCore | None:
    """Returns the node's Raft core if it runs and has no unfinished writes."""
    replica = host.replica
    return replica.core if replica is not None and not replica.busy and isinstance(replica.core, RaftCore) else None


def leading_core(world: BaseWorld, name: str, term: int) -> RaftCore | None:
    core = world.core(name)
    return core if isinstance(core, RaftCore) and core.leading is not None and core.state.term == term else None


def settled(world: BaseWorld, host: Host) -> SettledFollower | None:
    """Returns the node as a settled follower, or None if it is none at present, or could not rejoin."""
    core = idle_core(host)
    if core is None or host.hears_only is not None or host.name in world.damage.harmed:
        return None
    view = core.observe()
    if view.leader is None or view.lost_up_to or view.rejoining:
        return None
    others = [name for name in world.names if name != host.name and not world.hosts[name].lost]
    if not can_work(voters_of(view.membership), others, world.plan):
        return None
    leader = leading_core(world, view.leader, view.term)
    if leader is None or leader is core or leader.observe().match_index.get(host.name) != view.last_index:
        return None
    if view.last_index < leader.state.log.base_index:
        return None  # the leader may not know the term of that entry
    return SettledFollower(view.leader, view.term, view.voted_for, tuple(view.membership), core.state.position)
