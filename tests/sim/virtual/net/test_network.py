"""Tests of simulated links: delays, losses and cuts. Every link has normal delays and losses (its weather), and faults add
more."""

from itertools import pairwise
from typing import Any

import pytest

from consensus.raft.messages import RequestVoteReply
from sim.faults.fault import Fault
from sim.virtual.context import ActiveFault
from sim.virtual.determinism.streams import Streams
from sim.virtual.net.network import MAX_COPIES, OUTSIDE, Condition, Link
from sim.virtual.plan import LinkProperties, Plan
from sim.virtual.world import World, observed


def world_of(**weather: Any) -> World:
    """Returns a simulated cluster of three nodes that are never started, so that only the test sends messages."""
    return observed(Plan(3, nodes=3, clients=1, weather=LinkProperties(**weather)))


def sent(world: World, link: Link, count: int = 200, gap: int = 100) -> list[tuple[int, int]]:
    """Send messages with the terms 0, 1, and so on, `gap` microseconds apart. Returns (time, term) of each message that
    arrives."""
    seen: list[tuple[int, int]] = []
    link.host = None
    link.deliver = lambda message: seen.append((world.timeline.now, message.term))
    for number in range(count):
        link.send(RequestVoteReply(number, True))
        world.timeline.run(world.timeline.now + gap)
    world.timeline.run(world.timeline.now + 3_000_000)
    return seen


def laid(world: World, link: Link, kind: str, **more: Any) -> ActiveFault:
    """Put a fault on a link. Returns the fault, which counts its effects."""
    by = ActiveFault(world, Fault(9, "loss", 0, 0))
    link.lay(Condition(kind, by, Streams(1).fresh("x"), **more))
    return by


def test_an_ordered_link_keeps_the_order_and_an_unordered_one_does_not() -> None:
    for ordered in (True, False):
        world = world_of(low=100, spread=5_000, ordered=ordered)
        order = [term for _, term in sent(world, world.network.links["n1", "n2"])]
        assert sorted(order) == list(range(200))
        assert (order == sorted(order)) is ordered


def test_a_cut_link_drops_new_messages_and_those_on_their_way_and_the_other_direction_still_works() -> None:
    world = world_of(low=1_000, spread=1)
    there, back = world.network.links["n1", "n2"], world.network.links["n2", "n1"]
    there.send(RequestVoteReply(99, True))
    by = ActiveFault(world, Fault(9, "loss", 0, 0))

    there.cut(by)

    assert sent(world, there, 10) == []
    assert len(sent(world, back, 10)) == 10
    assert by.effects["dropped"] == 10 + 1  # one was already on its way


def test_a_fault_makes_only_so_many_copies_that_they_cannot_multiply_without_end() -> None:
    world = world_of()
    link = world.network.links["n1", "n2"]
    laid(world, link, "duplicate", low=0, high=1_000)

    assert len(sent(world, link, 2 * MAX_COPIES)) == 3 * MAX_COPIES


def test_a_link_that_was_cut_twice_must_be_mended_twice() -> None:
    world = world_of(low=1_000, spread=1)
    link = world.network.links["n1", "n2"]
    by = ActiveFault(world, Fault(9, "loss", 0, 0))
    link.cut(by)
    link.cut(by)

    link.mend(by)
    assert sent(world, link, 5) == []

    link.mend(by)
    assert len(sent(world, link, 5)) == 5


def test_messages_on_a_clogged_link_arrive_when_the_fault_ends() -> None:
    world = world_of()
    link = world.network.links["n1", "n2"]
    by = laid(world, link, "clog")
    assert sent(world, link, 20) == []
    assert by.effects["held"] == 20
    link.lift(by)
    assert [term for _, term in sent(world, link, 1)] == [*range(20), 0]
    assert link.plain


@pytest.mark.parametrize(("kind", "bite"), [("loss", "lost"), ("corrupt", "corrupted")])
def test_the_requested_share_of_messages_is_lost_or_corrupted_and_does_not_arrive(kind: str, bite: str) -> None:
    world = world_of()
    link = world.network.links["n1", "n2"]
    by = laid(world, link, kind, rate=0.3)
    arrived = sent(world, link, 400)
    assert len(arrived) == 400 - by.effects[bite]
    assert 80 <= by.effects[bite] <= 160
    assert world.dropped == by.effects[bite]


def test_delayed_and_reordered_and_repeated_messages_all_arrive() -> None:
    for kind, bite in (("delay", "delayed"), ("reorder", "reordered"), ("duplicate", "duplicated")):
        world = world_of(low=100, spread=100, tail=0.0)
        link = world.network.links["n1", "n2"]
        by = laid(world, link, kind, rate=0.5, low=0, high=20_000)
        arrived = [term for _, term in sent(world, link)]
        assert set(arrived) == set(range(200))
        assert len(arrived) == 200 + (by.effects[bite] if kind == "duplicate" else 0)
        assert 60 <= by.effects[bite] <= 140
        assert (arrived == sorted(arrived)) is (kind == "delay")


def test_a_link_of_small_capacity_delays_messages_and_drops_what_does_not_fit_into_its_queue() -> None:
    world = world_of(low=100, spread=1, tail=0.0)
    link = world.network.links["n1", "n2"]
    by = laid(world, link, "capacity", low=1_000, high=5_000)
    arrived = sent(world, link, 100, gap=100)
    times = [when for when, _ in arrived]
    assert all(later - earlier >= 999 for earlier, later in pairwise(times))
    assert by.effects["overflowed"] == 100 - len(arrived)
    assert by.effects["overflowed"] > 50
    assert by.effects["queued"] > 0


def test_weather_loses_messages_without_any_fault_until_clear_is_called() -> None:
    world = world_of(loss=0.2)
    link = world.network.links["n1", "n2"]
    assert 20 <= 200 - len(sent(world, link)) <= 65
    world.network.clear()
    assert len(sent(world, link)) == 200


def test_the_traffic_on_one_link_does_not_change_the_random_delays_of_another() -> None:
    quiet, busy = world_of(spread=5_000), world_of(spread=5_000)
    sent(busy, busy.network.links["n2", "n1"])
    start = busy.timeline.now
    first = sent(quiet, quiet.network.links["n1", "n2"])
    second = sent(busy, busy.network.links["n1", "n2"])
    assert first == [(when - start, term) for when, term in second]


def test_clients_are_outside_and_every_link_has_its_own_number() -> None:
    world = world_of()
    links = world.network.between(OUTSIDE, "n2")
    assert [(link.source, link.dest) for link in links] == [("c1", "n2")]
    assert len(world.network.peer_links()) == 6
    numbers = [link.number for link in world.network.links.values()]
    assert sorted(set(numbers)) == sorted(numbers)
