"""The fault that starts a Raft follower on an older copy of its own disk, as after a virtual machine's snapshot was restored.

Raft cannot survive that in general (docs/explanation/durability.md, "An older copy of a disk"). It can if these conditions hold,
so the fault makes sure of them, and no oracle has to excuse anything that follows:

1. The copy has the same term, vote and members as the disk that it replaces. Only entries are forgotten.
2. The leader has received the acknowledgements of all these entries. One that is still on its way would count without a reminder.
3. Until the leader's reminder is on its disk, the node takes no part in elections.

Other faults may end the leader, or delay the reminder, at any time. So until then the node hears only what can remind it, and its
log cannot change. If the reminder does not come, it gets its newest disk back. The effects are counted as `restored`, and then as
`reminded` or `undone`. A node that has not voted in this term votes when it is reminded, and the newest disk lacks that vote. So
the fault is never undone once a reminder is on the disk.

With `blackout`, only the first condition holds, and entries can really be lost. The nodes that the leader does not need lose
power first, so that a bare majority commits entries. Then all lose power, and the follower returns without those entries. The
nodes that still have them return `late` microseconds after the others. `sim.virtual.oracles.raft_evidence` judges what follows.

With `rejoin`, the node is a BFT member, and none of this applies: see `sim.virtual.faults.rejoining`.
"""

from __future__ import annotations

from collections.abc import Collection, Generator, Iterable
from dataclasses import dataclass
from random import Random
from typing import Any, Final

from consensus.raft import RaftCore
from consensus.raft.extensions.disk_rollback import Confirmed
from consensus.raft.messages import AppendEntries, InstallSnapshot
from consensus.raft.records import Position, last_promise
from node.storage.journal import Journal, JournalError
from sim.faults.fault import Params, Topology
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import ActiveFault, Course
from sim.virtual.faults.kind import built_in
from sim.virtual.faults.rejoining import must_rejoin, replace_disk
from sim.virtual.hosts.disk.memory_disk import Image, MemoryDisk
from sim.virtual.hosts.host import Host
from sim.virtual.hosts.recovery import RESERVE_BYTES
from sim.virtual.oracles.raft_evidence import entry_at_risk
from sim.virtual.oracles.raft_quorums import can_commit, is_quorum, voters_of

OLDER_DISK: Final = "older disk"
_POLL_US: Final = 3_000
"""Microseconds between two looks at the node and its leader."""
_COMMIT_WAIT_US: Final = 1_000_000
"""How long a bare majority gets to commit an entry, after `age`. Then the other nodes return, and the fault begins again."""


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
    if core is None or host.hears_only is not None or host.name in world.damage.harmed:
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
    if must_rejoin(world, running):
        return replace_disk(world, running, world.hosts[params["node"]], params["age"])
    if params.get("blackout"):
        return _after_a_blackout(world, running)
    return _under_a_leader(world, running)


def _bare_majority(world: BaseWorld, host: Host, follower: _Follower) -> list[str]:
    """Returns the follower, its leader, and as few other nodes as they need to commit."""
    voters = voters_of(follower.members)
    chosen = [host.name, follower.leader]
    for name in world.names:
        if name not in chosen and world.hosts[name].running and not can_commit(voters, chosen, world.plan):
            chosen.append(name)
    return chosen


def _committed_since(world: BaseWorld, then: _Follower, majority: list[str]) -> Position | None:
    """Returns the last committed entry, if the leader of `then` has committed it since, and no later leader can exist."""
    leader = _leading_core(world, then.leader, then.term)
    in_term = [name for name in majority if (view := world.hosts[name].view) is not None and view.term == then.term]
    if leader is None or not is_quorum(voters_of(then.members), in_term):
        return None
    index = leader.state.commit_index
    is_new = index > then.position[1] and leader.state.log.agrees(index, then.term)
    return (then.term, index) if is_new else None


def _after_a_blackout(world: BaseWorld, running: ActiveFault) -> Course:
    params = running.fault.params
    host = world.hosts[params["node"]]
    dark: list[Host] = []

    def cut(names: Iterable[str]) -> None:
        for name in names:
            if world.hosts[name].running:
                world.hosts[name].cut_power(running)
                dark.append(world.hosts[name])

    def start(names: Collection[str]) -> None:
        for one in [one for one in dark if one.name in names]:
            dark.remove(one)
            one.boot()

    try:
        while True:
            yield _POLL_US
            then = _settled(world, host)
            if then is None or entry_at_risk(world) is not None:
                continue
            older, majority = host.disk.image(), _bare_majority(world, host, then)
            cut(name for name in world.names if name not in majority)
            yield params["age"]
            found = yield from _wait_for_commit(world, host, then, majority)
            if found is not None:
                break
            start(world.names)
        world.damage.at_risk, acknowledged = found
        cut(world.names)
        host.restore(older, (then.leader, then.term, acknowledged))
        running.took_effect("restored in a blackout")
        yield params["rest"]
        start([name for name in world.names if name == host.name or name not in majority])
        yield params.get("late", 0)
    finally:
        start(world.names)


def _wait_for_commit(
    world: BaseWorld, host: Host, then: _Follower, majority: list[str]
) -> Generator[int, None, tuple[Position, int] | None]:
    """Wait until an entry is committed that the node lacked `then`. Returns that entry, and the last index that the node has
    acknowledged. Returns None if the term ends first, or if it takes too long."""
    for _ in range(_COMMIT_WAIT_US // _POLL_US):
        if _leading_core(world, then.leader, then.term) is None:
            break
        now, entry = _settled(world, host), _committed_since(world, then, majority)
        if now is not None and entry is not None and now.has_only_added_entries(then):
            return entry, now.position[1]
        yield _POLL_US
    return None


def _under_a_leader(world: BaseWorld, running: ActiveFault) -> Course:
    params = running.fault.params
    host = world.hosts[params["node"]]
    older, then, now = yield from _copy_and_wait(world, host, params["age"])

    def can_only_remind(sender: str, message: Any) -> bool:
        if sender != now.leader or type(message) not in (AppendEntries, InstallSnapshot, Confirmed) or message.term != now.term:
            return False
        if type(message) is Confirmed and now.vote is None:
            # After a reminder of only some entries, neither disk would do: one would lack the other entries, and one the vote.
            return not then.position < (message.index_term, message.index) < now.position
        return type(message) is not AppendEntries or not message.entries or message.prev_index > then.position[1]

    host.kill()
    newest = host.disk.image()
    host.restore(older, (now.leader, now.term, now.position[1]))
    host.hears_only = can_only_remind
    running.took_effect("restored")
    try:
        yield params["rest"]  # another fault may start the node meanwhile
        host.boot()
        while not _is_reminded(host, now.position) and not host.lost and _leading_core(world, now.leader, now.term) is not None:
            yield _POLL_US
    finally:
        # The fault can end at any `yield`, so what it saw at its last look may no longer be true.
        host.hears_only = None
        if _is_reminded(host, now.position):
            running.took_effect("reminded")
        elif not host.lost:
            _undo_unless_reminded(running, host, newest, now.position)


def _is_reminded(host: Host, acknowledged: Position) -> bool:
    """Whether the node runs, knows that it has acknowledged this entry, and has finished writing that down."""
    core = _idle_core(host)
    return core is not None and core.state.position >= acknowledged


def _undo_unless_reminded(running: ActiveFault, host: Host, newest: Image, acknowledged: Position) -> None:
    """Restart the node on its newest disk, unless its journal has the reminder. It may have that although it is down or busy."""
    host.cut_power()  # so that a reminder that is being written is either durable or gone
    promised = _position_in_journal(host)
    if promised is None:
        pass  # another fault has destroyed the journal, so the node will refuse to start
    elif promised >= acknowledged:
        running.took_effect("reminded")
    else:
        host.restore(newest, None)
        running.took_effect("undone")
    host.boot()


def _position_in_journal(host: Host) -> Position | None:
    """Returns the last entry that the node has acknowledged according to its journal, or None if that cannot be read."""
    copy = MemoryDisk()  # opening a journal changes it, and other faults may make the node's own disk fail
    copy.restore(host.disk.image())
    try:
        _, found = Journal.open(copy, host.identity, archive=False, reserve=RESERVE_BYTES, heal=True)
        _term, _vote, position = last_promise(found.after_damage or found.records)
    except JournalError, ValueError:
        return None
    return position


def _draw(rng: Random, topology: Topology) -> Params:
    age, rest = rng.choice((10_000, 200_000, 900_000)), rng.choice((1_000, 100_000, 1_200_000))
    return {"node": rng.choice(topology.damageable), "age": age, "rest": rest}


KINDS: Final = (built_in(OLDER_DISK, _older_disk, _draw),)
