"""Tests of the pause in which a BFT leader collects batches."""

import random
from dataclasses import replace

import pytest
from bft_load import NODE, LoadedCores
from bft_solo import BLOCK, NO_MARKS, Solo

from consensus.bft.block import decode_block
from consensus.bft.messages import Batch, Proposal
from consensus.bft.tuning.pauses import ENOUGH_OVERLAP, RESTS, Pauses

EAGER = replace(NODE, pause=0)
GAP = 4348
"""Microseconds between two of 230 writes a second."""


def settled(cores: LoadedCores, duration: int = 500_000) -> tuple[int, int, float]:
    """Returns `LoadedCores.run` of a time after the members have learned what the load is."""
    cores.run(duration)
    return cores.run(duration)


def test_a_steady_stream_of_writes_shares_blocks() -> None:
    blocks, writes, latency = settled(LoadedCores().stream(lambda: GAP), 200_000)
    assert writes >= 42
    assert blocks <= 28, "without pauses, each write takes two blocks"
    assert latency <= 15_000, "without pauses, a write takes 5 ms"


@pytest.mark.medium
@pytest.mark.parametrize(("nodes", "at_random", "delay"), [(4, False, 1000), (4, True, 1000), (1, True, 2000)])
def test_pauses_halve_the_blocks_for_at_most_three_times_the_latency(nodes: int, at_random: bool, delay: int) -> None:
    def measure(cores: LoadedCores) -> tuple[int, int, float]:
        rng = random.Random(1)
        return settled(cores.stream(lambda: int(rng.expovariate(1 / GAP)) if at_random else GAP, nodes))

    eager, paced = measure(LoadedCores([EAGER] * 4, delay)), measure(LoadedCores(delay=delay))
    assert paced[0] <= eager[0] / 2
    assert paced[1] >= eager[1] - 8
    assert paced[2] <= 3 * eager[2]


@pytest.mark.medium
def test_a_single_client_never_waits_for_a_pause() -> None:
    eager, paced = LoadedCores([EAGER] * 4).clients(1), LoadedCores().clients(1)
    assert eager.run(500_000) == paced.run(500_000)
    assert eager.latencies == paced.latencies


@pytest.mark.medium
@pytest.mark.parametrize("clients", [2, 4, 16])
def test_leaders_stop_pausing_for_clients_that_wait_for_their_answers(clients: int) -> None:
    eager, paced = settled(LoadedCores([EAGER] * 4).clients(clients)), settled(LoadedCores().clients(clients))
    assert paced[1] >= 0.9 * eager[1]
    assert paced[2] <= eager[2]


@pytest.mark.medium
def test_members_that_never_pause_work_with_those_that_do() -> None:
    cores = LoadedCores([NODE, EAGER, EAGER, NODE]).stream(lambda: GAP, nodes=4)
    _, writes, latency = settled(cores)
    assert writes >= 110
    assert latency <= 20_000
    assert not any(core.pacemaker.view_changes for core in cores.cores.values())


@pytest.mark.medium
@pytest.mark.parametrize(("delay", "size", "round"), [(10_000, 0, 300_000), (1000, 32 << 10, 300_000), (1000, 0, 30_000)])
def test_nobody_pauses_with_a_slow_network_long_writes_or_a_short_time_out(delay: int, size: int, round: int) -> None:
    eager, paced = (
        LoadedCores([replace(timing, round=round)] * 4, delay).stream(lambda: GAP, size=size).run(300_000)
        for timing in (EAGER, NODE)
    )
    assert eager == paced


@pytest.mark.parametrize(("age", "ordered"), [(0, 0), (8000, 1)])
def test_after_a_pause_the_next_leader_orders_only_what_its_predecessor_has_left_out(age: int, ordered: int) -> None:
    solo = Solo("n8", [f"n{number}" for number in range(1, 10)], replace(NO_MARKS, pause=40_000))
    solo.core._pacing._commit_time = 2000
    solo.core._pacing._pauses.saw_writes(ENOUGH_OVERLAP)
    parent = solo.chain(1, 2, 3, 4, 5)[-1]
    for name in solo.committee.members[:7]:
        solo.give(name, solo.vote(name, parent))
    solo.pass_time(8000 - age)
    solo.give("n1", Batch("n1", BLOCK, b"left out"))
    solo.pass_time(age)
    collected = solo.block(parent, 6, [b"one", b"two"])
    solo.show(collected, payloads=[b"one", b"two"])
    for name in solo.committee.members[:7]:
        solo.give(name, solo.vote(name, collected))
    solo.sync()
    (proposal,) = solo.said(Proposal)
    assert len(decode_block(proposal.block).payload) == ordered


def test_useless_pauses_become_rare_and_a_useful_one_brings_them_back() -> None:
    pauses = Pauses()
    assert not pauses.take_chance()
    pauses.saw_writes(ENOUGH_OVERLAP)

    def passed_up(useful: bool) -> int:
        pauses.ended(useful)
        return next(number for number in range(1000) if pauses.take_chance())

    assert [passed_up(False) for _ in range(3)] == [RESTS[-2], RESTS[-1], RESTS[-1]]
    assert [passed_up(useful) for useful in (True, True, False, False)] == [0, 0, 0, 0]
