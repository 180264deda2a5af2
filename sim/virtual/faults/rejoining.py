"""What the faults `wipe`, `rot` and `older disk` do with the parameter `rejoin`: a BFT member forgets what it has signed, and
must rejoin (`consensus.bft.storage.rejoining`).

A member counts as failed until it votes again, and it needs a quorum of the others to get there. So these faults wait until the
cluster can spare one more member. In this way, all members of a run may lose their disks, one after the other.

They do not wait for a Byzantine member, even where the two together exceed what the cluster tolerates. Safety is promised also
then, and progress is only demanded after the lies have ended.
"""

from typing import Final

from sim.faults.catalogue import IN_PLANS
from sim.faults.fault import FaultError
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import ActiveFault, Course
from sim.virtual.hosts.disk.faults import Halt
from sim.virtual.hosts.host import Host

_POLL_US: Final = 10_000
"""Microseconds between two checks whether the cluster can spare a member."""
_DOWN_US: Final = 20_000
"""Microseconds from a power cut to the next start."""
_START_OPERATIONS: Final = 12
"""About as many disk operations as a start needs to set the old files aside and begin a new journal."""
_UP_US: Final = (1_000, 10_000, 60_000, 300_000)
"""Limits for how long a member runs before the next power cut, in microseconds. Rejoining takes from ten milliseconds to
seconds."""


def must_rejoin(world: BaseWorld, running: ActiveFault) -> bool:
    """Whether a fault has the parameter `rejoin`. Raises FaultError if the nodes of the protocol cannot rejoin."""
    if not running.fault.params.get("rejoin"):
        return False
    if not world.protocol.rejoins:
        raise FaultError(f"{running.fault}: nodes of the protocol {world.protocol.name} cannot rejoin; leave out `rejoin`")
    return True


def can_spare(world: BaseWorld, host: Host) -> bool:
    """Whether a quorum remains without this member, whenever the other faults of the run do their damage."""
    if host.lost:
        return False
    failed = {host.name, *world.lost(), *world.forgetful()}
    for other in world.running:
        entry, params = IN_PLANS.get(other.fault.kind), other.fault.params
        if entry is not None and entry.damages and not params.get("rejoin"):
            failed.add(params["node"])
    if world.lineage is not None:
        failed.update(other.name for other in world.hosts.values() if other.forgot)
        return all(len(failed.intersection(roster.names)) <= roster.stop for roster in world.lineage.needed())
    return len(failed) <= world.budget or world.plan.over_budget


def replace_disk(world: BaseWorld, running: ActiveFault, host: Host, age_us: int | None = None) -> Course:
    """Give a member an empty disk, or a copy of its own that is at least `age_us` old. Its operator declares that."""
    copy = None
    if age_us is not None:
        copy = host.disk.image()
    yield age_us or 0
    while not can_spare(world, host):
        yield _POLL_US
    host.cut_power(running)
    if copy is None:
        host.wipe()
    else:
        host.restore(copy, None)
    host.declare_lost()
    running.took_effect("declared lost" if copy is None else "declared restored")
    yield from start_with_cuts(running, host)


def start_with_cuts(running: ActiveFault, host: Host) -> Course:
    """Start a member that has to rejoin, and cut its power `cuts` times: while it starts, or soon after that."""
    rng = running.rng
    try:
        for _ in range(running.fault.params.get("cuts", 0)):
            yield _DOWN_US
            if rng.random() < 0.4:
                _start_and_halt(running, host)
            else:
                host.boot()
                yield rng.randrange(rng.choice(_UP_US))
            if host.forgot:
                running.took_effect("power cuts while it rejoins")
            host.cut_power(running)
        yield running.fault.params.get("rest", _DOWN_US)
    finally:
        host.boot()


def _start_and_halt(running: ActiveFault, host: Host) -> None:
    halt = Halt(running.rng, running.rng.randint(1, _START_OPERATIONS))
    host.disk.lay(halt)
    host.boot()
    host.disk.lift(halt)
