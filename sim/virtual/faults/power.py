"""Faults of power supplies and processes.

The power supply is a tree of *places*, such as sites and racks (`sim.virtual.power`). Nodes are attached to its leaves. When a
place loses power, so does everything below it.
"""

import dataclasses
from collections.abc import Sequence
from random import Random
from typing import Final

from sim.faults.catalogue import AMID_THE_START, TRAPS
from sim.faults.fault import Params, Topology
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import ActiveFault, Course
from sim.virtual.faults.blackout import strike_before_blackout
from sim.virtual.faults.kind import UNTIL_THE_END, built_in
from sim.virtual.faults.rejoining import must_rejoin, replace_disk
from sim.virtual.hosts.disk.faults import Halt
from sim.virtual.hosts.host import Host


def _cut(world: BaseWorld, place: str, running: ActiveFault) -> None:
    """Cut the power of a place. `running`: the fault that counts the effects."""
    for name in world.power.cut(place):
        world.hosts[name].cut_power(running)
        running.took_effect("nodes dark")


def _restore(world: BaseWorld, place: str) -> None:
    """Restore the power of a place, and start its nodes."""
    _boot(world, world.power.restore(place))


def _boot(world: BaseWorld, names: Sequence[str], stagger: int = 0) -> None:
    """Start nodes one after the other, with `stagger` microseconds between them."""
    for turn, name in enumerate(names):
        world.timeline.after(stagger * turn, lambda host: host.boot(), world.hosts[name])


def _place(world: BaseWorld, running: ActiveFault) -> str:
    """Returns the place named by the parameter `place`: a path, a node, or `leader` for the place of the current leader."""
    place: str = running.fault.params["place"]
    if place == "leader":
        return world.power.paths[world.leader() or running.rng.choice(world.names)]
    return place


def _wait_for_unsynced_bytes(world: BaseWorld, place: str, limit: int) -> Course:
    """Wait until a running node below `place` has unsynced bytes, but at most `limit` microseconds."""
    for _ in range(limit // 100):
        if any(world.hosts[name].disk.unsynced_bytes for name in world.power.below(place) if world.hosts[name].running):
            return
        yield 100


def _outage(world: BaseWorld, running: ActiveFault) -> Course:
    """A place loses power until the fault ends. `wait`: maximum microseconds to wait until a disk has unsynced bytes, before the
    power is cut. `stagger`: microseconds between the restarts of two nodes. `reverse`: they restart in reverse order."""
    params = running.fault.params
    place = _place(world, running)
    yield from _wait_for_unsynced_bytes(world, place, params.get("wait", 0))
    _cut(world, place, running)
    try:
        yield UNTIL_THE_END
    finally:
        names = world.power.restore(place)
        if params.get("reverse"):
            names.reverse()
        _boot(world, names, params.get("stagger", 0))


def _draw_outage(rng: Random, topology: Topology) -> Params:
    place = rng.choice([*topology.places, "leader", "leader"])
    stagger = rng.choice((0, 0, 20_000, 200_000))
    return {"place": place, "wait": rng.choice((0, 20_000)), "stagger": stagger, "reverse": rng.random() < 0.3}


def _flap(world: BaseWorld, running: ActiveFault) -> Course:
    """A place has no power for `off` microseconds, then power for `on` microseconds, and so on."""
    params = running.fault.params
    place = _place(world, running)
    is_cut = False
    try:
        while True:
            _cut(world, place, running)
            is_cut = True
            yield params["off"]
            _restore(world, place)
            is_cut = False
            yield params["on"]
    finally:
        if is_cut:
            _restore(world, place)


def _draw_flap(rng: Random, topology: Topology) -> Params:
    place = rng.choice(list(topology.places)[1:] or list(topology.places))
    return {"place": place, "off": rng.randrange(20_000, 250_000), "on": rng.randrange(30_000, 400_000)}


def _rolling(world: BaseWorld, running: ActiveFault) -> Course:
    """The places of one level of the power tree lose power one after the other. `level`: 0 is the root. `dark`: microseconds
    without power. `gap`: microseconds until the next cut."""
    params = running.fault.params
    places = [place for place in world.power.places() if place.count("/") == params["level"]] or list(world.names)
    running.rng.shuffle(places)
    current = ""
    try:
        for place in places:
            _cut(world, place, running)
            current = place
            yield params["dark"]
            _restore(world, place)
            current = ""
            yield params["gap"]
        yield UNTIL_THE_END
    finally:
        if current:
            _restore(world, current)


def _draw_rolling(rng: Random, topology: Topology) -> Params:
    return {"level": rng.choice((1, 2)), "dark": rng.randrange(100_000, 500_000), "gap": rng.randrange(20_000, 300_000)}


def _blackout(world: BaseWorld, running: ActiveFault) -> Course:
    """All nodes lose power at the same time, if possible when a disk has unsynced bytes, and restart in random order. `stagger`:
    microseconds between the restarts of two nodes."""
    root = world.power.places()[0]
    yield from _wait_for_unsynced_bytes(world, root, 20_000)
    _cut(world, root, running)
    try:
        yield UNTIL_THE_END
    finally:
        names = world.power.restore(root)
        running.rng.shuffle(names)
        _boot(world, names, running.fault.params["stagger"])


def victim(world: BaseWorld, running: ActiveFault) -> Host:
    """Returns the node named by the parameter `node`: `leader`, a number, or a name."""
    node = running.fault.params["node"]
    if node == "leader":
        return world.hosts[world.leader() or running.rng.choice(world.names)]
    return world.hosts[node if node in world.hosts else world.names[node % len(world.names)]]


def draw_node(rng: Random, topology: Topology) -> int | str:
    """Draw a value for the parameter `node`: `leader` or a number."""
    return rng.choice(("leader", rng.randrange(len(topology.nodes))))


def _kill(world: BaseWorld, running: ActiveFault) -> Course:
    """A process is repeatedly killed and restarted. `times`: how often. `rest`: microseconds from each kill to the restart, and
    from there to the next kill."""
    params = running.fault.params
    host = victim(world, running)
    try:
        for _ in range(params["times"]):
            host.kill(running)
            yield params["rest"]
            host.boot()
            yield params["rest"]
        yield UNTIL_THE_END
    finally:
        host.boot()


def _draw_kill(rng: Random, topology: Topology) -> Params:
    return {"node": draw_node(rng, topology), "times": rng.randint(1, 4), "rest": rng.randrange(5_000, 400_000)}


def _trap(world: BaseWorld, running: ActiveFault) -> Course:
    """A process ends exactly at one of the moments in `TRAPS`, such as before a sync. `variant`: the moment. `how`: `power` or
    `kill`. `rest`: microseconds until the process is restarted. `again`: repeat this until the fault ends."""
    params = running.fault.params
    host = victim(world, running)
    moment: str = params["variant"]
    if moment == AMID_THE_START:
        yield from _amid_the_start(world, running, host)
        return
    try:
        while True:
            if host.running:
                host.trap = (moment, running, params["how"])
            for _ in range(200):
                yield 2_000
                if host.trap is None or not host.running:
                    break
            yield params["rest"]
            host.boot()
            if not params["again"]:
                yield UNTIL_THE_END
            yield params["rest"]
    finally:
        host.trap = None
        host.boot()


def _amid_the_start(world: BaseWorld, running: ActiveFault, host: Host) -> Course:
    """The machine stops while the node starts, that is, while it reads and repairs its disk. With `again` this is repeated, each
    time one disk operation later."""
    halt = None
    try:
        for count in range(1, 9):
            host.cut_power(running)
            yield running.fault.params["rest"]
            halt = Halt(running.rng, count)
            host.disk.lay(halt)
            host.boot()
            host.disk.lift(halt)
            if halt.halted:
                running.took_effect(f"died {AMID_THE_START}")
            host.boot()
            if not running.fault.params["again"]:
                yield UNTIL_THE_END
            yield running.fault.params["rest"] + 40_000
        yield UNTIL_THE_END
    finally:
        if halt is not None:
            host.disk.lift(halt)
        host.boot()


def _draw_trap(rng: Random, topology: Topology) -> Params:
    return {
        "node": draw_node(rng, topology),
        "variant": rng.choice(TRAPS),
        "how": rng.choice(("power", "power", "kill")),
        "rest": rng.randrange(5_000, 300_000),
        "again": rng.random() < 0.5,
    }


def _leave(world: BaseWorld, running: ActiveFault) -> Course:
    """A node is shut down in an orderly way: it hands over leadership, finishes its writes and ends. `linger`: microseconds
    between two checks whether it has finished. `rest`: microseconds until it is restarted."""
    params = running.fault.params
    host = victim(world, running)
    leaving = host.running
    try:
        if leaving:
            host.leave()
            running.took_effect("left")
            for _ in range(50):
                yield params["linger"]
                if host.replica is None or not host.replica.busy:
                    break
            host.kill()
            leaving = False
        yield params["rest"]
        host.boot()
        yield UNTIL_THE_END
    finally:
        if leaving:
            host.kill()  # a node in shutdown would never lead or serve again
        host.boot()


def _draw_leave(rng: Random, topology: Topology) -> Params:
    rest = rng.randrange(5_000, 400_000)
    return {"node": draw_node(rng, topology), "linger": rng.choice((2_000, 20_000)), "rest": rest}


def _pause(world: BaseWorld, running: ActiveFault) -> Course:
    """A process repeatedly pauses for `on` microseconds (SIGSTOP, garbage collection, live migration) and then runs for `off`."""
    params = running.fault.params
    host = victim(world, running)
    try:
        while True:
            if host.running:
                host.pause(world.timeline.now + params["on"])
                running.took_effect("paused")
            yield params["on"] + params["off"]
    finally:
        host.resume()


def _draw_pause(rng: Random, topology: Topology) -> Params:
    on = rng.choice((60_000, 200_000, 700_000))
    return {"node": draw_node(rng, topology), "on": on, "off": rng.randrange(20_000, 500_000)}


def _slow(world: BaseWorld, running: ActiveFault) -> Course:
    """The CPU is slow: a node needs `cost` microseconds for each turn."""
    host = victim(world, running)
    host.turn_cost = world.overrides.begin(("turn cost", host.name), running, running.fault.params["cost"], host.turn_cost)
    running.took_effect("slowed")
    try:
        yield UNTIL_THE_END
    finally:
        host.turn_cost = world.overrides.end(("turn cost", host.name), running)


def _draw_slow(rng: Random, topology: Topology) -> Params:
    return {"node": draw_node(rng, topology), "cost": rng.choice((1_000, 6_000, 30_000))}


def _battery(world: BaseWorld, running: ActiveFault) -> Course:
    """A node repeatedly runs on battery power for `on` microseconds, and then on mains power for `off`. A leader on battery power
    hands over leadership."""
    params = running.fault.params
    host = victim(world, running)
    try:
        while True:
            host.set_battery(True)
            running.took_effect("on battery")
            yield params["on"]
            host.set_battery(False)
            yield params["off"]
    finally:
        host.set_battery(False)


def _draw_battery(rng: Random, topology: Topology) -> Params:
    on = rng.choice((100_000, 400_000, 1_000_000))
    return {"node": draw_node(rng, topology), "on": on, "off": rng.randrange(20_000, 500_000)}


def _wipe(world: BaseWorld, running: ActiveFault) -> Course:
    """A node loses power, and its disk is erased. When power returns, it must refuse to start, and counts as lost. For
    `rejoin`, see `sim.virtual.faults.rejoining`, and for `blackout`, `sim.virtual.faults.blackout`."""
    host = world.hosts[running.fault.params["node"]]
    if running.fault.params.get("blackout"):
        yield from strike_before_blackout(world, running, is_fresh=True)
        return
    if must_rejoin(world, running):
        yield from replace_disk(world, running, host)
        return
    yield 0
    host.cut_power(running)
    world.damage.excused[host.name] = "wiped"
    host.wipe()
    running.took_effect("wiped")
    yield 50_000
    host.boot()
    if host.lost:
        running.took_effect("refused to start")


def _draw_wipe(rng: Random, topology: Topology) -> Params:
    return {"node": rng.choice(topology.damageable)}


def _gone(world: BaseWorld, running: ActiveFault) -> Course:
    """A node loses power and never returns."""
    host = world.hosts[running.fault.params["node"]]
    yield 0
    host.cut_power(running)
    world.power.cut(host.name)
    world.damage.excused[host.name] = "gone for good"
    host.lost = "gone for good"
    running.took_effect("gone")


def _other_limits(world: BaseWorld, running: ActiveFault) -> Course:
    """A node is restarted with a configuration that has other limits for the replicated state. The node must ignore these limits:
    all nodes must refuse the same commands, so the limits that apply are part of the replicated state. `sessions`: maximum number
    of client sessions. `bytes`: maximum size of the results that all sessions together remember."""
    params = running.fault.params
    host = victim(world, running)
    changed = dataclasses.replace(host.settings, max_sessions=params["sessions"], max_result_bytes=params["bytes"])
    host.settings = world.overrides.begin(("settings", host.name), running, changed, host.settings)
    try:
        host.kill()
        yield 20_000
        host.boot()
        running.took_effect("started with other limits")
        yield UNTIL_THE_END
    finally:
        host.settings = world.overrides.end(("settings", host.name), running)
        host.kill()
        host.boot()


def _draw_limits(rng: Random, topology: Topology) -> Params:
    return {"node": rng.randrange(len(topology.nodes)), "sessions": rng.choice((1, 3)), "bytes": 5_000}


KINDS: Final = (
    built_in("outage", _outage, _draw_outage),
    built_in("flap", _flap, _draw_flap),
    built_in("rolling", _rolling, _draw_rolling),
    built_in("blackout", _blackout, lambda rng, topology: {"stagger": rng.choice((0, 30_000, 250_000))}),
    built_in("kill", _kill, _draw_kill),
    built_in("trap", _trap, _draw_trap),
    built_in("leave", _leave, _draw_leave),
    built_in("pause", _pause, _draw_pause),
    built_in("battery", _battery, _draw_battery),
    built_in("slow", _slow, _draw_slow),
    built_in("wipe", _wipe, _draw_wipe),
    built_in("gone", _gone, _draw_wipe),
    built_in("other limits", _other_limits, _draw_limits),
)
