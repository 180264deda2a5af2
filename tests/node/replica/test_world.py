"""Tests complete replicas with power cuts, partitions, slow disks and retrying clients (`replica_world`). All guarantees must
hold after every run."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest
from replica_world import World

pytestmark = [pytest.mark.simulation, pytest.mark.medium]

SEEDS = 32
"""Number of runs. Each takes about 0.3 s. To run more: `python tests/support/replica_world.py FIRST LAST`."""


@pytest.fixture(scope="module")
def stories() -> Counter[str]:
    """Runs a cluster with random faults for each seed, and checks it. Returns counts of faults, answers and checks."""
    bites: Counter[str] = Counter()
    for seed in range(SEEDS):
        world = World(seed, size=3 if seed % 4 else 5)
        world.run_story()
        bites += world.bites
    return bites


def test_all_guarantees_hold_after_every_run_and_enough_was_checked(stories: Counter[str]) -> None:
    assert stories["stories"] == SEEDS
    assert stories["checked writes"] > 100 * SEEDS
    assert stories["answered: linearizable"] > 10 * SEEDS
    assert stories["answered: bounded"] > 10 * SEEDS
    assert stories["answered: any"] > 10 * SEEDS
    assert stories["digests"] > 50 * SEEDS


@pytest.mark.parametrize(
    ("bite", "least"),
    [
        ("cuts", 200),
        ("cuts with unsynced bytes", 50),
        ("torn tails", 5),
        ("names undone", 3),
        ("snapshot", 300),
        ("installed", 8),
        ("leader changes", 100),
        ("hang-ups", 100),
        ("retries answered from memory", 300),
        ("sessions expired", 5),
        ("refused: UNKNOWN_SESSION", 5),
        ("refused: FORGOTTEN", 3),
        ("refused: NOT_LEADER", 100),
        ("query refused: TOO_OLD", 50),
        ("query refused: NO_QUORUM", 50),
    ],
)
def test_the_faults_really_had_effects(stories: Counter[str], bite: str, least: int) -> None:
    assert stories[bite] >= least


@pytest.mark.process
def test_the_same_seed_gives_the_same_trace_in_another_process_and_another_seed_a_different_one() -> None:
    here = Path(__file__).resolve().parents[3]
    program = "from replica_world import World; w = World(3); w.run_story(900_000); print(w.trace, w.now)"
    traces = []
    for hash_seed in ("1", "2"):
        done = subprocess.run(
            [sys.executable, "-c", program],
            env={
                **os.environ,
                "PYTHONHASHSEED": hash_seed,
                "PYTHONPATH": os.pathsep.join([str(here), str(here / "tests/support")]),
            },
            capture_output=True,
            text=True,
            check=True,
            timeout=60,
        )
        traces.append(done.stdout)
    assert traces[0] == traces[1]
    other = World(4)
    other.run_story(900_000)
    assert other.trace not in traces[0]
