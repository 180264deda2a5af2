"""Lets a leader that reaches only a few nodes try to make these a quorum, by changing the members.

Nearly every mistake in such changes ends with two quorums that have no node in common. A correct protocol refuses the changes, or
commits nothing with them.
"""

from random import Random
from typing import Final

from sim.virtual.determinism.streams import pick
from sim.virtual.step import MEMBERS, PROPOSE
from sim.virtual.walks.fair import FairRun
from sim.virtual.walks.walk import Letter, Walk, WalkHost

AT_ONCE: Final = 0.2
"""The share of the secessions that ask for all changes in one request, and not for one voter after the other."""


def secede(walk: Walk, leader: WalkHost, side: list[str], rng: Random) -> list[Letter]:
    """Change the members towards `side`, and propose a write. Only these nodes take steps. Returns the letters to the others."""
    run = FairRun(walk, [walk.hosts[name] for name in side])
    for _ in range(pick(rng, (1, 1, 2, 3))):
        members = leader.view.members
        different = [name for name in walk.names if (name in members) != (name in side)]
        if not different:
            break
        changed = different if rng.random() < AT_ONCE else [pick(rng, different)]
        walk.act(MEMBERS, leader, voters=tuple(name for name in walk.names if (name in members) != (name in changed)))
        run.take_steps(with_timers=False)

    walk.act(PROPOSE, leader, 1)
    run.take_steps(with_timers=False)
    return run.held
