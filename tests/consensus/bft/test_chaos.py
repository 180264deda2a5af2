"""Tests BFT cores in a simulated cluster with many faults. `bft_world` checks every message and every committed entry."""

from dataclasses import replace

import pytest
from bft_world import QUICK, BftWorld

from consensus.bft.committee import Committee


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.parametrize("seed", range(12))
def test_despite_random_faults_logs_agree_no_node_votes_twice_and_the_log_grows(seed: int) -> None:
    world = BftWorld(seed)
    world.storm(90)
    world.settle()
    assert world.stats["crashes"]


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(2))
def test_the_same_with_six_members_of_which_two_may_fail_one_of_them_byzantine(seed: int) -> None:
    names = tuple(f"n{number}" for number in range(1, 7))
    world = BftWorld(seed, 6, committee=Committee("world", 1, names, 2, 1))
    world.storm(60)
    world.settle()
    world.settle(without=("n2", "n5"))


@pytest.mark.medium
@pytest.mark.parametrize(("size", "stop"), [(3, 1), (5, 2)])
@pytest.mark.parametrize("seed", range(3))
def test_without_byzantine_members_a_majority_suffices_and_unreachable_leaders_are_replaced(
    seed: int, size: int, stop: int
) -> None:
    """If the schedule contained only as many leaders as may fail at the same time, it could get stuck when all of them are
    down."""
    names = tuple(f"n{number}" for number in range(1, size + 1))
    world = BftWorld(seed, size, committee=Committee("world", 1, names, stop, 0))
    for number in range(6):
        dark = tuple(names[(seed + number * stop + away) % size] for away in range(stop))
        world.settle(without=dark)
        for count in range(12):
            world.propose(next(name for name in names if name not in dark), b"%d/%d" % (number, count))
            world.run(20_000)
        assert len(world.hosts[names[0]].up.tree.committed.block.schedule) > stop
    world.settle()


@pytest.mark.parametrize(("size", "dark"), [(1, ()), (2, ()), (3, ()), (4, ("n3",)), (7, ("n1", "n6"))])
def test_the_log_grows_while_as_many_members_are_down_as_may_fail(size: int, dark: tuple[str, ...]) -> None:
    world = BftWorld(0, size)
    for name in dark:
        world.crash(name)
    world.settle(without=dark)
    world.settle(without=dark)


def test_without_a_quorum_nothing_is_committed_until_a_quorum_is_back() -> None:
    world = BftWorld(1)
    world.settle()
    before = len(world.committed)
    world.crash("n1")
    world.crash("n2")
    world.propose("n3", b"alone")
    world.run(3_000_000)
    assert len(world.committed) == before
    assert b"alone" not in world.payloads()
    world.boot("n1")
    world.settle(without=("n2",))
    assert b"alone" in world.payloads()


def test_messages_slower_than_a_round_do_not_stop_the_log_for_ever() -> None:
    """With fixed timeouts, no round would ever complete here."""
    world = BftWorld(2)
    world.delay_us = (QUICK.round, 2 * QUICK.round)
    world.propose("n1", b"slow")
    assert world.run(20_000_000, lambda: b"slow" in world.payloads())


@pytest.mark.medium
def test_a_crashed_leader_costs_only_a_few_rounds_until_it_loses_its_turn() -> None:
    world = BftWorld(3)
    world.settle()
    world.crash("n4")

    def load(number: int) -> int:
        names = [name for name in world.names if name != "n4"]
        before = world.hosts["n1"].up.pacemaker.view_changes
        for count in range(number):
            world.propose(names[count % 3], b"%d/%d" % (world.now, count))
            world.run(15_000)
        return world.hosts["n1"].up.pacemaker.view_changes - before

    load(30)
    assert "n4" not in world.hosts["n1"].up.observe().facts["schedule"]
    # n4 gets another turn only after `exile` heights, and never two in a row.
    assert load(100) <= 1
    world.settle()
    load(60)
    assert "n4" in world.hosts["n1"].up.observe().facts["schedule"]


def test_a_node_that_was_down_for_long_fetches_a_snapshot_and_takes_part_again() -> None:
    world = BftWorld(4)
    world.settle()
    world.crash("n2")
    for number in range(60):
        world.propose("n1", b"%d/" % number + bytes(200))
        world.run(30_000)
    world.settle()
    assert world.stats["installed"]
    assert world.hosts["n2"].up.tree.root.block.index > 0
    # n2 takes part in votes again.
    world.crash("n3")
    world.settle(without=("n3",))


@pytest.mark.parametrize("seed", [0, 2, 4])
def test_a_node_that_has_missed_one_checkpoint_fetches_blocks_but_no_snapshot(seed: int) -> None:
    world = BftWorld(seed, timing=replace(QUICK, snapshot_bytes=7_000))
    world.settle()
    world.crash("n2")
    for number in range(12):
        world.propose("n1", b"%d" % number)
        world.run(10_000)
    assert world.run(200_000, lambda: bool(world.hosts["n1"].up.observe().certified_snapshot))
    world.settle()
    assert not world.stats["installed"]


@pytest.mark.medium
@pytest.mark.simulation
def test_memory_and_journal_stay_small_in_a_long_run() -> None:
    world = BftWorld(6)
    sizes = []
    for number in range(400):
        world.propose(world.names[number % 4], b"%d/" % number + bytes(100))
        world.run(12_000)
        if number % 100 == 99:
            host = world.hosts["n1"]
            sizes.append((len(host.up.tree), len(host.disk), sum(1 for _ in host.up.ledger.payloads.stored())))
    for early, late in zip(sizes[1], sizes[3], strict=True):
        assert late < 2 * early + 20, sizes


def test_the_index_of_a_read_covers_all_entries_committed_before_the_request() -> None:
    """`BftWorld` checks for every answer that it is not too old."""
    world = BftWorld(7)
    world.settle()
    for number in range(60):
        world.propose(world.names[number % 4], b"%d" % number)
        for name in world.names:
            world.read(name, number)
        world.run(world.rng.randrange(20_000))
    assert world.run(5_000_000, lambda: not any(host.reads for host in world.hosts.values()))
    assert world.stats["reads"] > 200
    assert not world.stats["refused_reads"]


def test_a_node_that_is_cut_off_from_the_others_refuses_a_read() -> None:
    world = BftWorld(8)
    world.settle()
    world.arrives = lambda source, dest, message: "n1" not in (source, dest)
    world.read("n1", 1)
    assert world.run(3_000_000, lambda: not any(host.reads for host in world.hosts.values()))
    assert world.stats["refused_reads"] == 1
