"""An oracle that reports normal behaviour as a violation, so that every run with a crash fails, and a kind of fault without
effect."""

from sim.virtual.context import ActiveFault, Course
from sim.virtual.faults.kind import UNTIL_THE_END, Kind
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.oracle import Oracle
from sim.virtual.world import World


class NobodyDies(Oracle):
    """Reports a violation whenever a node goes down."""

    name = "nobody dies"

    def went_down(self, host: Host) -> None:
        self.violated(f"{host.name} went down", host.name)


def _idle(world: World, running: ActiveFault) -> Course:
    yield UNTIL_THE_END


IDLE = Kind("idle", "nothing happens", _idle, lambda rng, topology: {"node": rng.randrange(len(topology.nodes))})
