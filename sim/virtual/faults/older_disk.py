"""The fault that starts a Raft follower on an older copy of its own disk, as after a virtual machine's snapshot was restored.

Raft cannot survive that in general (docs/explanation/durability.md, "An older copy of a disk"). It can if these conditions hold,
so the fault makes sure of them, and no oracle has to excuse anything that follows:

1. The copy has the same term, vote and members as the disk that it replaces. Only entries are forgotten.
2. The leader has received the acknowledgements of all these entries. One that is still on its way would count without a reminder.
3. Until the node has noticed, and has that on its disk, it takes no part in elections.

Other faults may end the leader, or delay the evidence, at any time. So until then the node hears only what can make it notice,
and its log cannot change. If no evidence comes, it gets its newest disk back. The effects are counted as `restored`, and then as
`reminded` or `undone`.

For `blackout`, see `sim.virtual.faults.blackout`. With `rejoin`, the node is a BFT member: see `sim.virtual.faults.rejoining`.
"""

from collections.abc import Generator
from random import Random
from typing import Any, Final

from consensus.raft.extensions.disk_rollback import Confirmed
from consensus.raft.extensions.probes import Pulse
from consensus.raft.messages import AppendEntries
from consensus.raft.records import last_history
from node.storage.journal import Journal, JournalError
from sim.faults.fault import Params, Topology
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import ActiveFault, Course
from sim.virtual.faults.blackout import strike_before_blackout
from sim.virtual.faults.kind import built_in
from sim.virtual.faults.rejoining import must_rejoin, replace_disk
from sim.virtual.faults.settled_follower import SettledFollower, idle_core, leading_core, settled
from sim.virtual.hosts.disk.memory_disk import Image, MemoryDisk
from sim.virtual.hosts.host import Host
from sim.virtual.hosts.recovery import RESERVE_BYTES

OLDER_DISK: Final = "older disk"
_POLL_US: Final = 3_000
"""Microseconds between two looks at the node and its leader."""


def _copy_and_wait(
    world: BaseWorld, host: Host, age: int
) -> Generator[int, None, tuple[Image, SettledFollower, SettledFollower]]:
    """Copy the disk, and wait at least `age` microseconds until the node has acknowledged more. Returns the copy, and the node
    then and now."""
    copy: tuple[Image, SettledFollower] | None = None
    while True:
        now = settled(world, host)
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
        return strike_before_blackout(world, running, is_fresh=False)
    return _under_a_leader(world, running)


def _under_a_leader(world: BaseWorld, running: ActiveFault) -> Course:
    params = running.fault.params
    host = world.hosts[params["node"]]
    older, then, now = yield from _copy_and_wait(world, host, params["age"])

    def can_only_remind(sender: str, message: Any) -> bool:
        if type(message) is Pulse:
            return any(stamp.member == host.name and stamp.index > then.position[1] for stamp in message.stamps)
        if sender != now.leader or type(message) not in (AppendEntries, Confirmed) or message.term != now.term:
            return False
        return type(message) is not AppendEntries or not message.entries or message.prev_index > then.position[1]

    host.kill()
    newest = host.disk.image()
    host.restore(older, (now.leader, now.term, now.position[1]))
    world.damage.restored[host.name] = None
    host.hears_only = can_only_remind
    running.took_effect("restored")
    try:
        yield params["rest"]  # another fault may start the node meanwhile
        host.boot()
        while not _has_noticed(host) and not host.lost and leading_core(world, now.leader, now.term) is not None:
            yield _POLL_US
    finally:
        # The fault can end at any `yield`, so what it saw at its last look may no longer be true.
        host.hears_only = None
        if _has_noticed(host):
            running.took_effect("reminded")
        elif not host.lost:
            _undo_unless_noticed(running, host, newest)


def _has_noticed(host: Host) -> bool:
    """Whether the node runs, knows that it has forgotten, and has finished writing that down."""
    core = idle_core(host)
    return core is not None and core.state.forgot


def _undo_unless_noticed(running: ActiveFault, host: Host, newest: Image) -> None:
    """Restart the node on its newest disk, unless its journal says that it has forgotten. It may do so although the node is down
    or busy."""
    host.cut_power()  # so that a record that is being written is either durable or gone
    forgot = _forgot_in_journal(host)
    if forgot is None:
        pass  # another fault has destroyed the journal, so the node will refuse to start
    elif forgot:
        running.took_effect("reminded")
    else:
        host.restore(newest, None)
        running.took_effect("undone")
    host.boot()


def _forgot_in_journal(host: Host) -> bool | None:
    """Returns whether the node has forgotten according to its journal, or None if that cannot be read."""
    copy = MemoryDisk()  # opening a journal changes it, and other faults may make the node's own disk fail
    copy.restore(host.disk.image())
    try:
        _, found = Journal.open(copy, host.identity, archive=False, reserve=RESERVE_BYTES, heal=True)
    except JournalError:
        return None
    *_, forgot = last_history([*found.records, *found.after_damage])
    return forgot


def _draw(rng: Random, topology: Topology) -> Params:
    age, rest = rng.choice((10_000, 200_000, 900_000)), rng.choice((1_000, 100_000, 1_200_000))
    return {"node": rng.choice(topology.damageable), "age": age, "rest": rest}


KINDS: Final = (built_in(OLDER_DISK, _older_disk, _draw),)
