"""Tests of which members a BFT core reports as absent, on virtual time."""

from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Any

import pytest
from bft_world import BftWorld

from consensus.bft.core import BftCore
from consensus.bft.messages import Batch, Proposal, Timeout, Vote
from consensus.bft.signing import timeout_statement, vote_statement
from consensus.bft.timing import Timing
from consensus.core import EntryKind

TIMING = Timing(linger=20_000)
STEP_US = 50_000
OTHERS = ("n1", "n2", "n3")


class RewritingWorld(BftWorld):
    """`rewrite` turns each message that n4 sends into those that leave it."""

    def __init__(self, size: int = 4, timing: Timing = TIMING) -> None:
        self.rewrite: Callable[[Any], list[Any]] = lambda message: [message]
        super().__init__(size=size, timing=timing)
        self.run(4 * timing.idle)

    def send(self, sender: str, receiver: str, message: Any) -> None:
        for sent in self.rewrite(message) if sender == "n4" else [message]:
            super(BftWorld, self).send(sender, receiver, sent)  # without the check of what is signed

    def reports(self, seconds: float, nodes: tuple[str, ...], load: bool = False) -> set[str]:
        """Let time pass. Returns every list of absent members that one of `nodes` has reported meanwhile, as text."""
        found = set()
        for _ in range(int(seconds * 1e6) // STEP_US):
            if load:
                self.propose("n1", b"%d" % self.now)
            self.run(STEP_US)
            found |= {" ".join(self.hosts[node].up.absent_members(self.now)) for node in nodes}
        return found


@pytest.mark.parametrize("load", [False, True])
def test_nobody_is_absent_in_a_healthy_cluster(load: bool) -> None:
    world = RewritingWorld()
    assert world.reports(4, tuple(world.names), load) == {""}


def test_a_member_is_only_slow_although_it_is_too_far_away_for_any_certificate() -> None:
    world = RewritingWorld()
    deliver = world.deliver

    def delayed(sender: str, receiver: str, data: bytes) -> None:
        world.after(200_000 if sender == "n4" else 0, lambda: deliver(sender, receiver, data))

    world.deliver = delayed
    for _ in range(80):
        world.reports(STEP_US / 1e6, OTHERS, load=True)
        for core in (world.hosts[name].up for name in OTHERS):
            assert core.absent_members(world.now) == core.slow_members(world.now)
    assert "n4" not in dict(world.hosts["n1"].up.high_qc.votes)


def test_long_pauses_between_empty_blocks_make_nobody_absent() -> None:
    world = RewritingWorld(timing=replace(TIMING, idle=3_000_000))
    assert world.reports(15, OTHERS) == {""}


def test_a_node_does_not_judge_before_the_others_had_time_to_vote() -> None:
    world = RewritingWorld()
    world.crash("n4")
    world.crash("n1")
    world.boot("n1")
    assert world.hosts["n1"].up.absent_members(world.now) is None
    world.run(3_000_000)
    assert world.reports(1, OTHERS) == {"n4"}


@pytest.mark.parametrize("load", [False, True])
def test_a_crashed_member_is_absent_within_two_seconds_and_until_it_returns(load: bool) -> None:
    world = RewritingWorld()
    world.crash("n4")
    assert world.reports(2, OTHERS, load) == {"", "n4"}
    assert world.reports(2, OTHERS, load) == {"n4"}
    world.boot("n4")
    world.run(1_000_000)
    assert world.reports(1, tuple(world.names), load) == {""}


def test_failures_are_still_noticed_when_no_round_ends() -> None:
    world = RewritingWorld()
    world.crash("n3")
    world.crash("n4")
    world.run(2_000_000)
    assert world.reports(3, ("n1", "n2")) == {"n3 n4"}
    world.crash("n2")
    world.run(1_100_000)
    assert world.reports(1, ("n1",)) == {"n2 n3 n4"}
    world.boot("n2")
    world.boot("n3")
    assert all("n4" in report for report in world.reports(3, ("n1",)))
    assert world.reports(1, OTHERS) == {"n4"}


def test_dead_leaders_in_a_row_make_no_other_member_absent() -> None:
    world = RewritingWorld(size=10)
    for name in ("n6", "n7", "n8"):
        world.crash(name)
    assert world.reports(8, ("n1",)) == {"", "n6 n7 n8"}


def test_a_member_whose_disk_hangs_is_absent_also_in_its_own_view() -> None:
    world = RewritingWorld()
    world.hosts["n4"].stalled = True
    world.run(2_000_000)
    assert world.reports(1, tuple(world.names)) == {"n4"}


def signs_nothing(world: RewritingWorld, message: Any) -> list[Any]:
    return [] if type(message) in (Vote, Timeout, Proposal) else [message]


def signs_wrongly(world: RewritingWorld, message: Any) -> list[Any]:
    return [replace(message, signature=bytes(64))] if type(message) in (Vote, Timeout) else [message]


def only_times_out(world: RewritingWorld, message: Any) -> list[Any]:
    core = world.hosts["n4"].up
    signature = world.notary.keyring("n4").sign(timeout_statement(world.committee, core.round, core.high_qc.round))
    return [Timeout(world.committee.epoch, core.round, core.high_qc.encode(), b"", signature)]


def always_votes_in(round: int) -> Callable[[RewritingWorld, Any], list[Any]]:
    def rewrite(world: RewritingWorld, message: Any) -> list[Any]:
        signature = world.notary.keyring("n4").sign(vote_statement(world.committee, round, bytes(32)))
        return [Vote(world.committee.epoch, round, bytes(32), signature)]

    return rewrite


@pytest.mark.parametrize(
    "rewrite",
    [
        signs_nothing,
        signs_wrongly,
        only_times_out,
        pytest.param(always_votes_in(4), id="repeats an old vote"),
        pytest.param(always_votes_in(1 << 40), id="votes in the far future"),
    ],
)
def test_a_connected_member_without_valid_recent_votes_is_absent(rewrite: Callable[[RewritingWorld, Any], list[Any]]) -> None:
    world = RewritingWorld()
    world.rewrite = lambda message: rewrite(world, message)
    world.run(2_500_000)
    assert world.reports(3, OTHERS) == {"n4"}


def test_a_member_that_only_times_out_does_not_hide_a_crash_although_no_round_is_certified() -> None:
    world = RewritingWorld()
    world.rewrite = lambda message: [message] if type(message) is Timeout else []
    world.run(2_500_000)
    world.crash("n3")
    world.run(20_000_000)
    assert all("n3" in report for report in world.reports(10, ("n1", "n2")))


def test_a_byzantine_member_cannot_vote_for_a_crashed_one_even_with_its_key() -> None:
    world = RewritingWorld(size=7)
    world.crash("n3")

    def vouch(message: Any) -> list[Any]:
        if type(message) is not Vote:
            return [message]
        statement = vote_statement(world.committee, message.round, message.block)
        return [replace(message, signature=world.notary.keyring("n3").sign(statement)), message]

    world.rewrite = vouch
    world.run(2_500_000)
    assert all("n3" in report for report in world.reports(2, ("n1", "n2")))


def test_a_member_that_has_lost_its_disk_is_absent_until_it_has_rejoined() -> None:
    world = RewritingWorld()
    world.crash("n4")
    host = world.hosts["n4"]
    host.disk.clear()
    core = BftCore(
        "n4", world.committee, world.notary.keyring("n4"), Random(4), TIMING, nonces=lambda: (int(EntryKind.BLOCK), b"nonce")
    )
    core.recover([], None)
    core.forget()
    world.rewrite = lambda message: [] if type(message) is Batch else [message]  # its nonce is not ordered
    host.boot(core)
    world.give(host, "start")
    world.run(2_500_000)
    assert world.reports(2, tuple(world.names)) == {"n4"}
    assert core.rejoining
    world.rewrite = lambda message: [message]
    world.run(2_000_000)
    assert world.reports(1, tuple(world.names)) == {""}
