"""Leaves one node far behind, so that it needs a snapshot, or many entries at once.

A leader usually keeps some entries before its snapshot, and may send many messages without an answer. Random steps commit too
little to reach these limits, where the code for catching up begins.
"""

from random import Random
from typing import Final

from sim.virtual.determinism.streams import pick
from sim.virtual.step import PROPOSE, SNAPSHOT
from sim.virtual.walks.fair import FairRun
from sim.virtual.walks.walk import Letter, Walk, WalkHost

BACKLOGS: Final = (3, 20, 20, 140)
"""How many entries a straggler misses."""
LOST_MESSAGES: Final = (40, 300)
"""More than a leader usually leaves unanswered. For etcd, that is 256."""
WITH_SNAPSHOTS: Final = 0.8
PATIENCE_US: Final = 300_000
"""How long the leader gets to notice what the straggler lacks. That takes a few heartbeats."""


def leave_behind(walk: Walk, leader: WalkHost, straggler: WalkHost, rng: Random) -> list[Letter]:
    """Let the others commit entries, take snapshots, and perhaps commit some more. Returns the letters to the straggler."""
    others = [host for host in walk.hosts.values() if host is not straggler]
    run = FairRun(walk, others)

    def write(entries: int) -> None:
        walk.act(PROPOSE, leader, entries)
        run.take_steps(with_timers=False)

    write(pick(rng, BACKLOGS))
    write(1)  # followers learn of a commit with the next entry
    if rng.random() < WITH_SNAPSHOTS:
        for host in others:
            walk.act(SNAPSHOT, host)
        for _ in range(rng.randrange(3)):
            write(1)
    return run.held


def lose_many(walk: Walk, leader: WalkHost, rng: Random) -> None:
    """Let a leader send many entries one by one, none of which arrives."""
    for _ in range(pick(rng, LOST_MESSAGES)):
        walk.act(PROPOSE, leader, 1)
    FairRun(walk, [leader]).take_steps(with_timers=False)


def overtake_snapshot(walk: Walk, leader: WalkHost, straggler: WalkHost, delayed: list[Letter], rng: Random) -> list[str]:
    """Let the straggler confirm an entry after the snapshot that it is waiting for, so that the leader commits it. The straggler
    must not learn of that commit, or it would need no snapshot. Returns the nodes that have missed the entry."""
    others = [host for host in walk.hosts.values() if host not in (leader, straggler)]
    away = rng.sample(others, min(len(others), (len(walk.hosts) - 1) // 2))
    side = [host for host in walk.hosts.values() if host not in away]

    # Two entries leave the leader before either is committed. The others get the first one, and a snapshot covers it.
    first, second = _propose_alone(walk, leader), _propose_alone(walk, leader)
    run = FairRun(walk, [leader, *others], lambda letter: letter.receiver == leader.name)
    run.add(letter for letter in first if letter.receiver != straggler.name)
    run.take_steps(with_timers=False)
    walk.act(SNAPSHOT, leader)

    FairRun(walk, side, installs=False).take_steps(lambda: straggler.fetched is not None, until=walk.now + PATIENCE_US)

    hearing = {host.name for host in side if host is not straggler}
    run = FairRun(walk, side, lambda letter: letter.receiver in hearing, installs=False)
    run.add(letter for letter in (*delayed, *first, *second) if letter.receiver == straggler.name)
    run.take_steps(with_timers=False)
    return [host.name for host in away]


def _propose_alone(walk: Walk, leader: WalkHost) -> list[Letter]:
    """Returns the letters with which the leader sends a new entry."""
    walk.act(PROPOSE, leader, 1)
    run = FairRun(walk, [leader])
    run.take_steps(with_timers=False)
    return run.held
