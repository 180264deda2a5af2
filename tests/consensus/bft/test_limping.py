"""What a member that fails only partly costs one client, and whether the others name it. On virtual time."""

from collections.abc import Callable
from random import Random
from typing import Any

import pytest
from bft_solo import Solo

from consensus.bft.block import decode_block
from consensus.bft.chain import leader_of
from consensus.bft.committee import Committee
from consensus.bft.core import BftCore
from consensus.bft.messages import BlockRequest, Blocks, Certificates, Proposal, Vote
from consensus.bft.storage.withheld import PATIENCE_US
from consensus.bft.timing import Timing
from consensus.core import EntryKind, entry_payload
from sim.faults.byzantine.keys import Notary
from sim.scenario.regions import ROUND_TRIPS_MS
from sim.virtual.cores import FaultlessDriver

TIMING = Timing(linger=20_000, deferred_bytes=4096)
LIMPER = "m03"
Habit = Callable[["Run", str, Any], int | None]
"""Takes the receiver of a message of `LIMPER`, and the message. Returns how late it is, or None if it is withheld."""


class Run:
    """A new cluster with a domain for each member. One client writes at m00, one entry after the other."""

    def __init__(
        self, habit: Habit = lambda run, dest, message: 0, size: int = 4, delay: Callable[[str, str], int] = lambda *_: 1000
    ) -> None:
        self.names = [f"m{number:02}" for number in range(size)]
        self.committee = Committee.usual("limp", 1, self.names, self.names)
        self.next_leaders: dict[int, str] = {}
        """A round that `LIMPER` has led -> the leader of the next one."""
        self._habit, self._delay, self._committed = habit, delay, set[bytes]()
        notary = Notary(tuple(self.names))
        self.cores = {name: BftCore(name, self.committee, notary.keyring(name), Random(name), TIMING) for name in self.names}
        for core in self.cores.values():
            core.recover([], None)
        self.cluster = FaultlessDriver(self.cores, self._route, 0, self._on_commit)

    def _route(self, source: str, dest: str, message: Any) -> int | None:
        if source != LIMPER:
            return self._delay(source, dest)
        if type(message) is Proposal:
            block = decode_block(message.block)
            self.next_leaders[block.round] = leader_of(block, block.round + 1, self.committee)
        late = self._habit(self, dest, message)
        return None if late is None else self._delay(source, dest) + late

    def _on_commit(self, node: str, entry: bytes) -> None:
        if node == "m00":
            self._committed.add(entry_payload(entry))

    def write(self, seconds: float) -> int:
        """Write for so long. Returns the number of writes."""
        end, count = self.cluster.now + int(seconds * 1e6), 0
        while self.cluster.now < end:
            self._write_one(b"%d" % self.cluster.now)
            count += 1
        return count

    def _write_one(self, payload: bytes) -> None:
        self.cluster.propose("m00", (int(EntryKind.BLOCK), payload))
        assert self.cluster.timeline.run_until(self.cluster.now + 30_000_000, lambda: payload in self._committed)

    def slow(self) -> dict[str, list[str]]:
        """Returns member -> those that it finds slow."""
        return {name: core.slow_members(self.cluster.now) for name, core in self.cores.items()}


def dead(run: Run, dest: str, message: Any) -> int | None:
    return None


def every(period: int, late: int | None) -> Habit:
    """One of so many proposals is late, or is not sent."""
    return lambda run, dest, message: late if type(message) is Proposal and len(run.next_leaders) % period == 0 else 0


def withholds_from_the_next_leader(run: Run, dest: str, message: Any) -> int | None:
    if type(message) is Proposal:
        return None if run.next_leaders[decode_block(message.block).round] == dest else 0
    if type(message) is Vote:
        return None if run.next_leaders.get(message.round) == dest else 0
    return None if type(message) is Blocks else 0


def withholds_from_some(run: Run, dest: str, message: Any) -> int | None:
    return None if dest in run.names[: run.committee.stop] else 0


@pytest.mark.medium
@pytest.mark.parametrize(
    "habit", [every(2, None), every(5, None), withholds_from_the_next_leader, withholds_from_some], ids=["2", "5", "next", "some"]
)
def test_a_client_keeps_most_of_the_writes_that_it_has_beside_a_dead_member(habit: Habit) -> None:
    beside_dead, beside_limping = Run(dead), Run(habit)
    beside_dead.write(1)
    beside_limping.write(2)
    assert beside_limping.write(2) / 2 >= 0.7 * 2 * beside_dead.write(0.5)


@pytest.mark.parametrize("size", [4, 7])
def test_a_withheld_block_costs_nobody_a_turn(size: int) -> None:
    run = Run(withholds_from_the_next_leader, size)
    assert run.write(0.1) > 10
    assert len(run.next_leaders) > 2
    assert run.cores["m00"].pacemaker.view_changes == 0


def test_a_node_votes_for_a_block_that_it_has_fetched_only_if_it_lacks_a_single_valid_vote() -> None:
    solo = Solo("n4")
    first, second = solo.block(solo.genesis, 1), solo.block(solo.block(solo.genesis, 1), 2)
    solo.show(first)
    solo.give("n3", solo.vote("n3", second))
    solo.give("n2", solo.vote("n1", second))
    solo.pass_time(PATIENCE_US)
    solo.give("n1", Blocks([second.encoded]))
    assert (solo.now, [vote.round for vote in solo.said(Vote)]) == ([], [1])
    solo.give("n1", solo.vote("n1", second))
    solo.pass_time(PATIENCE_US)
    assert [(dest, type(message)) for dest, message in solo.now] == [("n1", BlockRequest)], "n3 leads, and is not asked first"
    solo.give("n1", Blocks([second.encoded]))
    assert [vote.round for vote in solo.said(Vote)] == [1, 2]


def test_a_block_that_arrives_together_with_its_votes_is_not_requested() -> None:
    solo = Solo("n1")
    first = solo.block(solo.genesis, 1)
    for name in ("n3", "n4"):
        solo.give(name, solo.vote(name, first))
    solo.show(first)
    solo.pass_time(PATIENCE_US)
    assert solo.now == []


def test_a_leader_whose_block_does_not_come_is_shown_the_certificate_before_its_time_is_over() -> None:
    solo = Solo("n1")
    (first,) = solo.chain(1)
    solo.sync()
    for name in ("n2", "n4"):
        solo.give(name, solo.vote(name, first))
    solo.pass_time(solo.timing.resend)
    assert [(dest, type(message)) for dest, message in solo.now] == [("n3", Certificates)]


@pytest.mark.parametrize(
    ("habit", "seconds"),
    [
        (lambda run, dest, message: 50_000, 1),
        (every(1, 280_000), 4),
        pytest.param(every(3, 280_000), 4, marks=pytest.mark.medium),
        pytest.param(every(20, 280_000), 4, marks=pytest.mark.medium),
        (every(1, 15_000), 0.5),
    ],
    ids=["all messages", "just below the time-out", "every third turn", "every twentieth turn", "a little in every turn"],
)
def test_the_others_name_a_slow_member_which_keeps_its_turns_and_blames_nobody(habit: Habit, seconds: float) -> None:
    run = Run(habit)
    run.write(seconds)
    assert run.slow() == {"m00": [LIMPER], "m01": [LIMPER], "m02": [LIMPER], LIMPER: []}
    assert run.cores["m00"].absent_members(run.cluster.now) == [LIMPER]
    assert run.cores["m00"].observe().facts["schedule"] == run.names


@pytest.mark.medium
def test_a_member_that_is_fast_again_is_not_named_any_more() -> None:
    late = [50_000]
    run = Run(lambda run, dest, message: late[0])
    run.write(1)
    late[0] = 0
    run.write(0.4)
    run.cluster.timeline.run(run.cluster.now + 6_000_000)  # until the probes have cleared it
    assert not any(run.slow().values())


def on_a_line(*places_ms: int) -> Callable[[str, str], int]:
    return lambda source, dest: 500 + 1000 * abs(places_ms[int(source[1:])] - places_ms[int(dest[1:])])


def in_regions(*regions: str) -> Callable[[str, str], int]:
    return lambda source, dest: int(500 * ROUND_TRIPS_MS[regions[int(source[1:])]][regions[int(dest[1:])]])


def busy_machine() -> Callable[[str, str], int]:
    rng = Random(1)
    return lambda source, dest: rng.randrange(200, 8_000) + (rng.randrange(200_000) if rng.random() < 0.02 else 0)


@pytest.mark.medium
@pytest.mark.parametrize(
    "delay",
    [
        on_a_line(0, 0, 40, 40),
        on_a_line(0, 40, 0, 40),
        on_a_line(0, 30, 70, 130),
        in_regions("us-east-1", "eu-central-1", "ap-northeast-1", "eu-west-1"),
        busy_machine(),
    ],
    ids=["two sites", "two sites in turn", "four regions", "one region is far", "busy"],
)
def test_nobody_is_slow_on_a_wide_network_or_a_busy_machine(delay: Callable[[str, str], int]) -> None:
    run = Run(delay=delay)
    for _ in range(20):
        run.write(0.7)
        assert not any(run.slow().values())


def write_steadily(run: Run, seconds: int) -> None:
    """Write 250 times a second, without waiting for answers."""
    for number in range(250 * seconds):
        run.cluster.propose("m00", (int(EntryKind.BLOCK), b"%d" % number))
        run.cluster.timeline.run(run.cluster.now + 4_000)


@pytest.mark.medium
def test_a_pause_to_collect_batches_is_not_taken_for_slowness_and_hides_none() -> None:
    healthy, late = Run(delay=lambda *_: 2_000), Run(lambda run, dest, message: 50_000)
    write_steadily(healthy, 2)
    write_steadily(late, 2)
    assert not any(healthy.slow().values())
    assert late.slow()["m00"] == [LIMPER]


@pytest.mark.medium
def test_a_leader_is_not_slow_because_it_is_the_only_one_that_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    run = Run(delay=lambda *_: 2_000)
    for name in run.names[:3]:
        monkeypatch.setattr(run.cores[name]._pacing, "propose_at", lambda parent, now: now)
    write_steadily(run, 2)
    assert not any(run.slow().values())


def test_leaders_that_wait_for_work_are_not_slow() -> None:
    run = Run()
    for _ in range(30):
        run.write(0.001)
        run.cluster.timeline.run(run.cluster.now + 250_000)
    assert not any(run.slow().values())
