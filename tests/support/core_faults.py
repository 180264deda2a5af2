"""Random faults for the simulated cluster of Raft cores in `core_world`."""

import random

from core_world import CoreWorld


def harm(world: CoreWorld, rng: random.Random, names: list[str]) -> None:
    """Start or end a random fault."""
    what = rng.random()
    someone = rng.choice(names)
    mixed = rng.sample(names, len(names))
    leader = world.leader()
    victim = leader.name if leader is not None and rng.random() < 0.5 else someone
    if what < 0.06:
        world.crash(victim)
    elif what < 0.20:
        world.restart(someone)
    elif what < 0.24:
        world.partition(mixed[: len(names) // 2], mixed[len(names) // 2 :])
    elif what < 0.26:
        world.cut_links("random", lambda a, b: rng.random() > 0.3)
    elif what < 0.28:
        world.bridge(mixed)
    elif what < 0.30:
        world.ring(mixed)
    elif what < 0.33:
        world.one_way(victim, deaf=rng.random() < 0.5)
    elif what < 0.36:
        world.stall(victim, rng.choice([50_000, 200_000, 900_000]))
    elif what < 0.39:
        world.pause(victim, rng.choice([50_000, 200_000, 900_000]))
    elif what < 0.48:
        world.heal()
    elif what < 0.62:
        world.take_snapshot(someone)
