"""Faults of disks and memory."""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Final

from sim.faults.catalogue import FULL, ROTTING
from sim.faults.fault import Params, Topology
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import ActiveFault, Course
from sim.virtual.faults.kind import UNTIL_THE_END, built_in
from sim.virtual.faults.power import draw_node, victim
from sim.virtual.faults.rejoining import can_spare, must_rejoin, start_with_cuts
from sim.virtual.hosts.disk.faults import DiskFault, FullDisk, MisdirectedWrite, ReadError, SyncError, WriteError, overwrite
from sim.virtual.hosts.disk.memory_disk import UNLIMITED_SPACE
from sim.virtual.hosts.disk.rot import in_window, regions
from sim.virtual.hosts.host import Host

# -------------------------------------------------------------------------------------------------------- slow disks


def _stall(world: BaseWorld, running: ActiveFault) -> Course:
    """No sync returns until the fault ends. `journal`: only syncs of the journal are affected. If several faults of this kind
    overlap on a node, all of them end when the one that began last ends."""
    host = victim(world, running)
    try:
        host.stall = running
        host.stall_journal_only = running.fault.params.get("journal", False)
        yield UNTIL_THE_END
    finally:
        if host.stall is running:
            host.unstall()


def _draw_stall(rng: Random, topology: Topology) -> Params:
    return {"node": draw_node(rng, topology), "journal": rng.random() < 0.4}


def _slow(world: BaseWorld, running: ActiveFault) -> Course:
    """Every sync is slow until the fault ends. `times`: factor by which it takes longer than usual. If several faults of this
    kind overlap on a node, the factor of the one that began last applies, and all of them end when that one ends."""
    host = victim(world, running)
    host.slowed_by, host.slowness = running, running.fault.params["times"]
    running.took_effect("slowed")
    try:
        yield UNTIL_THE_END
    finally:
        if host.slowed_by is running:
            host.slowness = 1


def _draw_slow(rng: Random, topology: Topology) -> Params:
    return {"node": draw_node(rng, topology), "times": rng.choice((5, 40, 300))}


# ------------------------------------------------------------------------------------------------------------ errors

type MakeCondition = Callable[[ActiveFault, "Host"], DiskFault]


def _lay(make: MakeCondition) -> Callable[[BaseWorld, ActiveFault], Course]:
    """Returns the generator function of a fault. While the fault lasts, the `DiskFault` from `make` acts on one disk. After an
    error the node stops, and is restarted a little later. `restart`: the node loses power first, so that the errors occur while
    it starts. `reboot` (default: true): whether the machine reboots after an error. If not, the kernel keeps its cache."""

    def course(world: BaseWorld, running: ActiveFault) -> Course:
        host = victim(world, running)
        condition = make(running, host)
        try:
            host.disk.lay(condition)
            if not running.fault.params.get("reboot", True):
                host.no_reboot = running
            if running.fault.params.get("restart"):
                host.cut_power()
                yield 20_000
                host.boot()
            yield UNTIL_THE_END
        finally:
            host.disk.lift(condition)
            if host.no_reboot is running:
                host.no_reboot = None
            host.boot()

    return course


def _draw_error(rng: Random, topology: Topology) -> Params:
    rate = rng.choice((0.05, 0.3, 1.0))
    return {"node": draw_node(rng, topology), "rate": rate, "restart": rng.random() < 0.4}


def _draw_read_error(rng: Random, topology: Topology) -> Params:
    return {"node": draw_node(rng, topology), "rate": rng.choice((0.05, 0.3, 1.0)), "restart": True}


def _full(world: BaseWorld, running: ActiveFault) -> Course:
    """Another program fills disks and leaves `room` bytes. No node may stop because of that.

    `node`: the first affected node. `disks`: how many nodes are affected (`FULL`). `greedy`: the program also takes what the
    nodes free. `restart`: the nodes lose power meanwhile and must start with full disks. `rest`: the disks are full for this many
    microseconds, then not full for as many, and so on. `stays`: the disks stay full until the run ends, even in its last part,
    when the other faults are over and the cluster must make progress."""
    params = running.fault.params
    first = world.names.index(victim(world, running).name)
    count = {"one": 1, "majority": len(world.names) // 2 + 1, "all": len(world.names)}[params.get("disks", "one")]
    hosts = [world.hosts[world.names[(first + step) % len(world.names)]] for step in range(count)]
    laid: list[tuple[Host, FullDisk]] = []
    try:
        while True:
            for host in hosts:
                full = FullDisk(running.rng, 0, by=running.took_effect, greedy=params.get("greedy", False))
                full.capacity = full.used(host.disk) + params["room"]
                full.stays = params.get("stays", False)
                if full.stays and host.disk.free() < UNLIMITED_SPACE:
                    continue  # another fault keeps it full
                host.disk.lay(full)
                laid.append((host, full))
            if params.get("restart"):
                yield 100_000
                for host in hosts:
                    host.cut_power()
                yield 20_000
                for host in hosts:
                    host.boot()
            yield params.get("rest", UNTIL_THE_END)
            _lift(laid)
            yield params.get("rest", UNTIL_THE_END)
    finally:
        _lift(laid)
        for host in hosts:
            host.boot()


def _lift(laid: list[tuple[Host, FullDisk]]) -> None:
    for host, full in laid:
        if not full.stays:
            host.disk.lift(full)
    laid.clear()


def _draw_full(rng: Random, topology: Topology) -> Params:
    params: Params = {
        "node": draw_node(rng, topology),
        "room": rng.choice((0, 300, 30_000)),
        "disks": rng.choice(FULL),
        "greedy": rng.random() < 0.5,
        "restart": rng.random() < 0.3,
    }
    if rng.random() < 0.3:
        params["rest"] = rng.randrange(200_000, 900_000)
    return params


# ------------------------------------------------------------------------------------------------------------ damage


def _rot(world: BaseWorld, running: ActiveFault) -> Course:
    """A bit flips in synced data, in the part of the files named by `variant` (`sim.virtual.hosts.disk.rot.PARTS`). The node is
    restarted and must detect the damage. A Raft node can often get the damaged data from its peers again, and a BFT member
    rejoins; otherwise it must not start. Damage that a single node cannot distinguish from a torn write
    (docs/explanation/durability.md) is avoided. For `rejoin`, see `sim.virtual.faults.rejoining`."""
    host = victim(world, running)
    rejoins = must_rejoin(world, running)
    yield 0
    # Look more often for an older segment: it only exists for a short time, until the next one is complete.
    pace = 2_000 if running.fault.params["variant"] == "older segment" else 50_000
    for _ in range(2_000_000 // pace):  # wait until such a part exists
        found = [
            region
            for region in regions(host.disk, [running.fault.params["variant"]])
            if not in_window(host.disk, region.name, region.start, region.stop)
        ]
        if rejoins and not can_spare(world, host):
            found = []
        if found or host.lost:
            break
        yield pace
    if not found:
        return
    host.cut_power()
    region = running.rng.choice(found)
    if region.name not in host.disk.listing() or region.stop > host.disk.file(region.name).promised:
        host.boot()
        return
    at = running.rng.randrange(region.start, region.stop)
    data = bytes([host.disk.file(region.name).data[at] ^ 1 << running.rng.randrange(8)])
    if in_window(host.disk, region.name, at, at + 1):
        host.boot()
        return
    world.damage.excused[host.name] = f"rot in {region.name}"
    overwrite(host.disk, region.name, at, data, f"rot ({region.part})")
    running.took_effect(f"rotten {region.part}")
    if rejoins:
        host.forgot = True  # from now on, although it may stay without power for long before it finds the damage
        yield from start_with_cuts(running, host)
        return
    yield 20_000
    host.boot()
    if host.lost:
        running.took_effect("refused to start")
    elif host.started_with_damage:
        running.took_effect("healed")


def _draw_rot(rng: Random, topology: Topology) -> Params:
    return {"node": rng.choice(topology.damageable), "variant": rng.choice(ROTTING)}


def _errors(kind: type[WriteError | SyncError | ReadError]) -> Callable[[BaseWorld, ActiveFault], Course]:
    return _lay(lambda running, host: kind(running.rng, running.fault.params["rate"], by=running.took_effect))


def _misdirected(running: ActiveFault, host: Host) -> DiskFault:
    """Parts of snapshots are written to wrong places. As with `_rot`, damage that looks like a torn write is avoided."""
    running.world.damage.excused[host.name] = "misdirected writes"
    fault = MisdirectedWrite(running.rng, running.fault.params["rate"], ("snapshot",), running.took_effect)
    fault.spares = partial(in_window, before_cut=True)
    return fault


def _draw_misdirected(rng: Random, topology: Topology) -> Params:
    return {"node": rng.choice(topology.damageable), "rate": 0.5}


def _memory(world: BaseWorld, running: ActiveFault) -> Course:
    """A node's memory or CPU is faulty: commands that are not in the log change its state. The nodes regularly compare hashes of
    their states. The next comparison must reveal the error, and the node must stop serving. From the first error on, the
    simulated clients ignore its replies, because no replicated log can guarantee that they are correct. `rest`: microseconds
    between two such commands. `leader`: also change the state while the node leads."""
    host = victim(world, running)
    rogue = world.machine.workload(f"rogue{running.fault.number}", running.rng)
    yield 0
    for number in range(1, 30):
        replica = host.replica
        leads = replica is not None and replica.view.role == "leader"
        spared = (leads and not running.fault.params.get("leader")) or host.name in world.witnesses
        if replica is not None and not replica.quarantined and not spared:
            machine = replica.state.machine
            before = machine.digest()
            machine.apply([rogue.command(0, number)])
            if machine.digest() == before:
                yield 1_000  # the command changed nothing, for example a compare-and-set that failed
                continue
            world.damage.note_divergence(host.name, replica.state.applied_index, "its memory was at fault")
            running.took_effect("rogue commands")
            yield running.fault.params["rest"]
        else:
            yield 20_000
        if replica is not None and replica.quarantined:
            running.took_effect("quarantined")
            return


def _draw_memory(rng: Random, topology: Topology) -> Params:
    rest = rng.randrange(200_000, 900_000)
    return {"node": rng.choice(topology.damageable), "rest": rest, "leader": rng.random() < 0.3}


KINDS: Final = (
    built_in("disk stall", _stall, _draw_stall),
    built_in("disk slow", _slow, _draw_slow),
    built_in("write error", _errors(WriteError), _draw_error),
    built_in("sync error", _errors(SyncError), _draw_error),
    built_in("read error", _errors(ReadError), _draw_read_error),
    built_in("full disk", _full, _draw_full),
    built_in("rot", _rot, _draw_rot),
    built_in("memory", _memory, _draw_memory),
    built_in("misdirected write", _lay(_misdirected), _draw_misdirected),
)
