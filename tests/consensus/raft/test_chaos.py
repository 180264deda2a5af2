"""Tests that Raft's five properties hold under all mixtures of faults, and that it makes progress afterwards (`core_world`)."""

import random
from collections import Counter

import pytest
from core_faults import harm
from core_world import CoreWorld

from consensus.raft import Timing

seen: Counter[str] = Counter()
"""How often each fault had an effect, in all simulated clusters of this file."""


def chaos(seed: int, size: int, duration: int = 5_000_000) -> CoreWorld:
    world = CoreWorld(seed, size)
    rng = random.Random(seed * 7919)
    names = list(world.hosts)
    counter = 0
    end = world.now + duration
    while world.now < end:
        world.run(rng.randint(500, 60_000))
        for host in world.hosts.values():  # also former leaders, whose new entries conflict with the log of the current one
            if host.core is not None and host.core.leading is not None:
                for _ in range(rng.randint(0, 3)):
                    counter += 1
                    world.propose(b"%d" % counter, host)
        world.read(rng.choice(names), world.now)  # no token may be used twice
        harm(world, rng, names)
        world.check_logs()
    seen.update(world.stats)
    seen["committed"] += len(world.committed)
    world.heal()
    world.loss = world.hold = 0.0
    for host in world.hosts.values():
        host.stalled_until = host.paused_until = 0
        world.restart(host.name)
    world.run(2_500_000)
    assert world.propose(b"last"), f"no leader after everything has healed (seed {seed})"
    world.run(500_000)
    world.check_logs()
    assert world.applied_everywhere(), f"not everybody caught up (seed {seed})"
    return world


@pytest.mark.simulation
@pytest.mark.parametrize("seed", range(20))
def test_three_nodes_stay_safe_and_recover(seed: int) -> None:
    chaos(seed, 3)


@pytest.mark.simulation
@pytest.mark.parametrize("seed", range(100, 120))
def test_five_nodes_stay_safe_and_recover(seed: int) -> None:
    chaos(seed, 5)


@pytest.mark.parametrize("seed", range(200, 204))
def test_an_even_number_of_nodes_stays_safe_and_recovers(seed: int) -> None:
    chaos(seed, 4)


@pytest.mark.simulation  # it counts what the runs above have done
def test_every_fault_had_an_effect() -> None:
    """Uses the counts of the tests above. If this test runs alone, it first runs some simulations."""
    if not seen:
        for seed in range(100, 112):
            chaos(seed, 5)
    faults = "lost partition random bridge ring deaf mute crashes lost_batches stalled_writes pauses"
    consequences = "elections overwritten installs late_by_a_life late_by_a_term refused_reads"
    for what in f"{faults} {consequences}".split():
        assert seen[what] > 0, f"{what} never happened: {seen}"
    assert seen["reads"] > 300
    assert seen["committed"] > 1000


@pytest.mark.parametrize("fsync", [70_000, 150_000])
def test_slow_disks_make_elections_slow_not_impossible(fsync: int) -> None:
    """A vote needs two disk writes in sequence: the candidate's and the voter's."""
    world = CoreWorld(1, 5, loss=0.0)
    world.hold = 0.0
    world.fsync_us = (fsync, fsync)
    world.run(3_000_000)
    assert world.leader() is not None
    assert max(host.core.term for host in world.hosts.values() if host.core) <= 3


def test_delayed_votes_may_elect_a_leader_for_an_old_term_without_harm() -> None:
    chaos(1086, 3)


def test_a_snapshot_replaces_the_uncommitted_entries_of_a_former_leader() -> None:
    world = CoreWorld(7, 3, Timing(retain_bytes=0), loss=0.0)
    world.run(1_000_000)
    old = world.leader()
    assert old is not None
    others = [name for name in world.hosts if name != old.name]
    world.partition([old.name], others)
    for number in range(40):
        assert world.propose(b"tail %d" % number, old)
    world.run(1_500_000)
    for number in range(10):
        assert world.propose(b"committed %d" % number)
    world.run(500_000)
    for name in others:
        world.take_snapshot(name)
    world.heal()
    world.run(1_500_000)
    assert world.stats["conflicting_installs"] == 1
    assert world.applied_everywhere()
    assert world.propose(b"more")
    world.run(500_000)
    assert world.applied_everywhere()
    world.check_logs()
