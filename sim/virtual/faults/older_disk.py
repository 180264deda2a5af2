"""The fault that starts a Raft follower on an older copy of its own disk, as after a virtual machine's snapshot was restored.

Raft cannot survive that in general (docs/explanation/durability.md, "An older copy of a disk"). It can if these conditions hold,
so the fault makes sure of them, and no oracle has to excuse anything that follows:

1. The copy has the same term, vote and members as the disk that it replaces. Only entries are forgotten.
2. The leader has received the acknowledgements of all these entries. One that is still on its way would count without a reminder.
3. Until the leader's reminder is on its disk, the node takes no part in elections.

Other faults may end the leader, or delay the reminder, at any time. So until then the node hears only what can remind it, and its
log cannot change. If the reminder does not come, it gets its newest disk back.
"""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass
from random import Random
from typing import Any, Final

from consensus.raft import RaftCore
from consensus.raft.messages import AppendEntries, Confirmed, InstallSnapshot
from consensus.raft.records import Position
from sim.faults.fault import Params, Topology
from sim.virtual.base_world import BaseWorld
from sim.virtual.disk.memory_disk import Image
from sim.virtual.environment import ActiveFault, Course
from sim.virtual.faults.kind import built_in
from sim.virtual.host import Host
from sim.virtual.oracles.raft_quorums import is_quorum, voters_of

OLDER_DISK: Final = "older disk"
_POLL_US: Final = 3_000
"""Microseconds between two looks at the node and its leader."""


@dataclass(slots=True, frozen=True)
class _Follower:
    """A follower at a moment when all that it knows is on its disk, and its leader knows that."""

    leader: str
    term: int
    vote: str | None
    members: tuple[str, ...]
    position: Position

    def has_only_added_entries(self, earlier: _Follower) -> bool:
        return (self.term, self.vote, self.members) == (earlier.term, earlier.vote, earlier.members)


def _idle_core(host: Host) -> RaftCore | None:
    """Returns the node's Raft core if it runs and has no unfinished writes."""
    replica = host.replica
    return replica.core if replica is not None and not replica.busy and isinstance(replica.core, RaftCore) else None


def _leading_core(world: BaseWorld, name: str, term: int) -> RaftCore | None:
    core = world.core(name)
    return core if isinstance(core, RaftCore) and core.leading is not None and core.state.term == term else None


def _settled(world: BaseWorld, host: Host) -> _Follower | None:
    core = _idle_core(host)
    if core is None or host.hears_only is not None or host.name in world.harmed:
        return None
    view = core.observe()
    if view.leader is None or view.lost_up_to or is_quorum(voters_of(view.membership), [host.name]):
        return None  # a node that is a quorum alone would not wait for a reminder
    leader = _leading_core(world, view.leader, view.term)
    if leader is None or leader is core or leader.observe().match_index.get(host.name) != view.last_index:
        return None
    if view.last_index < leader.state.log.base_index:
        return None  # the leader may not know the term of that entry
    return _Follower(view.leader, view.term, view.voted_for, tuple(view.membership), core.state.position)


def _copy_and_wait(world: BaseWorld, host: Host, age: int) -> Generator[int, None, tuple[Image, _Follower, _Follower]]:
    """Copy the disk, and wait at least `age` microseconds until the node has acknowledged more. Returns the copy, and the node
    then and now."""
    copy: tuple[Image, _Follower] | None = None
    while True:
        now = _settled(world, host)
        if now is None:
            yield _POLL_US
        elif copy is None or not now.has_only_added_entries(copy[1]):
            copy = host.disk.image(), now
            yield age
        elif now.position > copy[1].position:
            return *copy, now
        else:
            yield _POLL_US


def _older_disk(world: BaseWorld, running: ActiveFault) -> Course:
    """`age`: the least age of the copy. `rest`: how long the node is down. Both in microseconds."""
    params = running.fault.params
    host = world.hosts[params["node"]]
    older, then, now = yield from _copy_and_wait(world, host, params["age"])

    def can_only_remind(sender: str, message: Any) -> bool:
        if sender != now.leader or type(message) not in (AppendEntries, InstallSnapshot, Confirmed) or message.term != now.term:
            return False
        return type(message) is not AppendEntries or not message.entries or message.prev_index > then.position[1]

    host.kill()
    newest = host.disk.image()
    host.restore(older, (now.leader, now.term, now.position[1]))
    host.hears_only = can_only_remind
    running.took_effect("restored")
    reminded = False
    try:
        yield params["rest"]
        host.boot()
        while not reminded and not host.lost and _leading_core(world, now.leader, now.term) is not None:
            yield _POLL_US
            core = _idle_core(host)
            reminded = core is not None and core.state.position >= now.position
    finally:
        host.hears_only = None
        if reminded:
            running.took_effect("reminded")
        elif not host.lost:
            host.kill()
            host.restore(newest, None)
            host.boot()
            running.took_effect("undone")


def _draw(rng: Random, topology: Topology) -> Params:
    age, rest = rng.choice((10_000, 200_000, 900_000)), rng.choice((1_000, 100_000, 1_200_000))
    return {"node": rng.choice(topology.damageable), "age": age, "rest": rest}


KINDS: Final = (built_in(OLDER_DISK, _older_disk, _draw),)
