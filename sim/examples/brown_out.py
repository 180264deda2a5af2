"""An example of a fault: the voltage of a power domain drops. Meanwhile its nodes compute and sync more slowly, and their clocks
run slow. Some of the nodes restart when the voltage comes back."""

from random import Random

from ridethrough import TURN_US, UNTIL_THE_END, ActiveFault, Course, Kind, Params, Topology, World


def brown_out(world: World, running: ActiveFault) -> Course:
    """Parameters: `place`: the power domain. `cost`: microseconds that a node needs each time it handles the messages that have
    arrived. `times`: factor by which syncs take longer. `ppm`: microseconds that clocks lose per second. `restart`: probability
    that a node restarts at the end."""
    params = running.fault.params
    now = world.timeline.now
    nodes = [world.hosts[name] for name in world.power.below(params["place"])]
    drifts = [host.clock.drift for host in nodes]
    try:
        for host in nodes:
            host.turn_cost, host.slowness = params["cost"], params["times"]
            host.clock.set_drift(-params["ppm"], now)
            host.rearm()  # set its timer again, because its clock has changed
            if host.running:
                running.took_effect("nodes dimmed")
        yield UNTIL_THE_END
    finally:  # undo the fault, even if the run ends early
        for host, drift in zip(nodes, drifts, strict=True):
            host.turn_cost, host.slowness = TURN_US, 1
            host.clock.set_drift(drift, world.timeline.now)
            host.rearm()
            if host.running and running.rng.random() < params["restart"]:
                host.cut_power(running)
                host.boot()


def draw(rng: Random, topology: Topology) -> Params:
    return {
        "place": rng.choice(list(topology.places)[1:]),  # any place except the root, which supplies all nodes
        "cost": rng.choice((200, 2_000)),
        "times": rng.choice((3, 20)),
        "ppm": rng.randint(1_000, 50_000),
        "restart": rng.choice((0, 0.5, 1)),
    }


BROWN_OUT = Kind("brown-out", "the voltage of a power domain drops; some nodes restart when it comes back", brown_out, draw)
