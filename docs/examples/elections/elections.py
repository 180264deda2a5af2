"""A check and a theme (a combination of faults) that study elections: how many terms does it take to get a new leader?"""

from random import Random

from ridethrough import CoreView, Host, Oracle, Theme, Topology, World

MAX_TERMS = 5


class ShortElections(Oracle):
    """A new leader is found within a few terms."""

    name = "short elections"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.last = 0  # term of the last leader

    def changed(self, host: Host, view: CoreView) -> None:
        if view.role == "leader":
            self.last = max(self.last, view.term)
        elif view.term > self.last + MAX_TERMS:
            self.violated(f"no leader since term {self.last}, and {host.name} is already in term {view.term}", host.name)


def lost_leaders(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """The leader is cut off from all others, and so is the next one."""
    theme = Theme(weather={"low": rng.choice((150, 1_000)), "loss": 0.0})
    for begin in begins:
        theme.add("partition", begin, 2_000_000, shape="leader", again=rng.randrange(400_000, 800_000))
    return theme
