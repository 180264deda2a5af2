"""Tests that Raft's five properties hold while the members of the cluster change, under all mixtures of faults (`core_world`)."""

import random
from collections import Counter

import pytest
from core_faults import harm
from core_world import CoreWorld

seen: Counter[str] = Counter()


def chaos(seed: int, duration: int = 6_000_000) -> None:
    """Three nodes form the cluster at first, and four more can join it."""
    world = CoreWorld(seed, 3, spares=4)
    rng = random.Random(seed * 6271)
    names = list(world.hosts)
    counter = 0
    end = world.now + duration
    while world.now < end:
        world.run(rng.randint(500, 60_000))
        for host in world.hosts.values():
            if host.core is None or host.core.leading is None:
                continue
            for _ in range(rng.randint(0, 2)):
                counter += 1
                world.propose(b"%d" % counter, host)
            if rng.random() < 0.08:  # also through a former leader, so that changes compete
                wanted = rng.sample(names, rng.choice((1, 2, 3, 3, 4, 5)))
                seen["refused" if world.change_members(wanted, host) else "begun"] += 1
        world.read(rng.choice(names), counter * 1000 + rng.randrange(1000))
        harm(world, rng, names)
        world.check_logs()
    world.heal()
    world.loss = world.hold = 0.0
    for host in world.hosts.values():
        host.stalled_until = host.paused_until = 0
        world.restart(host.name)
    world.run(3_000_000)
    wanted = sorted(rng.sample(names, 3))
    assert world.change_members(wanted) is None, (
        f"the cluster cannot change its members after everything has healed (seed {seed})"
    )
    world.run(2_000_000)
    assert sorted(host.name for host in world.members()) == wanted, f"the change did not end (seed {seed})"
    assert world.propose(b"last")
    world.run(500_000)
    world.check_logs()
    assert world.applied_everywhere(), f"not everybody caught up (seed {seed})"
    memberships = {host.core.state.log.membership.texts for host in world.hosts.values() if host.core}
    seen["removed and informed"] += len(memberships) == 1


@pytest.mark.simulation
@pytest.mark.parametrize("seed", range(20))
def test_the_members_change_under_faults_without_harm(seed: int) -> None:
    chaos(seed)


@pytest.mark.simulation  # it counts what the runs above have done
def test_changes_were_begun_and_refused() -> None:
    if not seen:
        chaos(1)
    assert seen["begun"] > 5, seen
    assert seen["refused"] > 0, seen
