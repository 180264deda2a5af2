"""Time-outs follow a cluster that is slow as a whole, and no liar stretches them."""

from collections import Counter
from collections.abc import Callable, Iterable
from random import Random
from typing import Any

import pytest
from bft_solo import NO_MARKS, Solo

from consensus import wire
from consensus.bft.block import decode_block
from consensus.bft.committee import Committee
from consensus.bft.core import BftCore
from consensus.bft.messages import Batch, Probe, ProbeReply, Proposal, ReadRequest, Timeout
from consensus.bft.pacemaker import Pacemaker
from consensus.bft.policy.waits import Waits
from consensus.bft.timing import Timing
from consensus.core import Core, EntryKind, Record
from sim.faults.byzantine.keys import Notary
from sim.virtual.cores import CoreHost, FaultlessDriver

NAMES = ("n1", "n2", "n3", "n4")
SECOND = 1_000_000
QUICK = 500
ROUND = Timing().round
LONG_BYTES = 60_000
NARROW = 80_000
"""Bytes a second. A long batch then takes 750 ms, which is more than a round and an idle leader's wait together."""

Lie = Callable[["Members", Any], int | None]
"""May change a message of n4. Returns how late it is, or None if it is withheld."""


class Members(FaultlessDriver):
    """Four members with a domain each. Times in microseconds."""

    def __init__(self, one_way: int = QUICK, sync: int = QUICK, **timing: int) -> None:
        self.one_way = one_way
        self.syncs = dict.fromkeys(NAMES, sync)
        self.dark: tuple[str, ...] = ()
        self.held_until = 0
        """No message arrives before this time."""
        self.rates: dict[str, int] = {}
        """Member -> how many bytes a second each link from it carries, if these are narrow."""
        self._clear_at: dict[tuple[str, str], int] = {}
        self.lie: Lie = lambda members, message: 0
        self.sent: Counter[type] = Counter()
        committee, notary = Committee.usual("waits", 1, NAMES, NAMES), Notary(NAMES)
        times = Timing(probation_from_start=1, **timing)
        self.cores = {name: BftCore(name, committee, notary.keyring(name), Random(name), times) for name in NAMES}
        for core in self.cores.values():
            core.recover([], None)
        self.answered: list[Any] = []
        super().__init__(self.cores, self._delay, sync)

    def _delay(self, source: str, dest: str, message: Any) -> int | None:
        self.sent[type(message)] += 1
        late = self.lie(self, message) if source == "n4" else 0
        if late is None or source in self.dark or dest in self.dark:
            return None
        if source in self.rates:
            begins_at = max(self.now, self._clear_at.get((source, dest), 0))
            self._clear_at[source, dest] = begins_at + len(wire.encode(message)) * SECOND // self.rates[source]
            late += self._clear_at[source, dest] - self.now
        return max(self.one_way + late, self.held_until - self.now)

    def write(self, host: CoreHost[Core], records: Iterable[Record], replaces: bool = False) -> None:
        self.timeline.after(self.syncs[host.name], self.finish_write, (host, host.write(records, replaces)))

    def serve(self, host: CoreHost[Core]) -> None:
        self.answered += [token for token, _ in host.out.reads]

    def wait(self, seconds: float) -> None:
        self.timeline.run(self.now + int(seconds * SECOND))

    def keep_writing(self, seconds: int) -> None:
        """Propose one batch a second at n1."""
        for _ in range(seconds):
            self.propose("n1", (int(EntryKind.BLOCK), b"%d" % self.now))
            self.wait(1)

    def write_seldom(self, author: str, batches: int) -> None:
        """Propose a long batch every few seconds. The odd pause lets them meet different leaders."""
        for _ in range(batches):
            self.propose(author, (int(EntryKind.BLOCK), (b"%d" % self.now).ljust(LONG_BYTES)))
            self.wait(3.7)

    def timeouts(self) -> set[int]:
        """Returns the time-outs of the members that are always honest."""
        return {self.cores[name].observe().timeout for name in NAMES[:3]}

    @property
    def failed_rounds(self) -> int:
        return self.cores["n1"].pacemaker.view_changes

    @property
    def committed(self) -> int:
        return self.cores["n1"].observe().commit_index


@pytest.mark.parametrize(("one_way", "sync"), [(QUICK, SECOND), (SECOND // 2, QUICK), (SECOND // 2, SECOND)])
def test_a_slow_cluster_fails_no_round_repeats_nothing_and_blames_nobody(one_way: int, sync: int) -> None:
    members = Members(one_way, sync)
    members.keep_writing(10)
    failed, committed = members.failed_rounds, members.committed
    members.sent.clear()

    members.give(members.hosts["n2"], "read", 7)
    members.keep_writing(15)

    assert members.failed_rounds == failed
    assert members.committed >= committed + 10
    assert members.answered == [7]
    assert (members.sent[Batch], members.sent[ReadRequest], members.sent[Timeout]) == (3 * 15, 3, 0)
    for core in members.cores.values():
        assert core.absent_members(members.now) == []
        assert not core.observe().stands_aside
        assert not core.observe().storage_stalled


def test_a_disk_that_is_as_slow_as_all_others_is_not_stalled() -> None:
    members = Members(sync=2 * SECOND)
    members.wait(10)

    for _ in range(40):
        members.wait(0.1)
        assert not members.cores["n1"].observe().storage_stalled


def test_a_member_that_repeats_its_timeout_at_the_slow_rate_is_not_absent() -> None:
    members = Members(one_way=SECOND // 2)
    members.wait(5)
    members.dark = ("n3", "n4")
    members.wait(11)

    for _ in range(8):
        members.wait(0.5)
        assert members.cores["n1"].absent_members(members.now) == ["n3", "n4"]


def test_a_round_that_has_begun_gets_the_longer_time_out_too() -> None:
    members = Members(one_way=SECOND // 2, round=SECOND, idle=10 * SECOND)  # the first round begins before any probe

    members.wait(11.5)

    assert members.sent[Timeout] == 0


def test_a_member_tells_slow_disks_from_slow_links() -> None:
    members = Members(one_way=100_000, sync=SECOND)

    members.keep_writing(5)

    view = members.cores["n1"].observe()
    assert (view.sync_time, set(view.round_trips.values())) == (SECOND, {200_000})
    assert view.timeout == 3 * (SECOND + 200_000)


@pytest.mark.parametrize(("longest", "expected"), [(0, ROUND), (SECOND, SECOND)])
def test_time_outs_grow_no_further_than_their_limit(longest: int, expected: int) -> None:
    members = Members(one_way=SECOND // 2, longest=longest)

    members.wait(5)

    assert members.timeouts() == {expected}


def test_time_outs_are_back_within_ten_seconds_after_a_slow_period() -> None:
    members = Members(one_way=SECOND // 2, idle=2 * SECOND)  # few empty blocks make the test cheap
    members.wait(5)
    assert members.timeouts() == {3 * (SECOND + QUICK)}

    members.one_way = QUICK
    members.wait(10)

    assert members.timeouts() == {ROUND}


def test_a_round_that_has_begun_gets_the_shorter_time_out_too() -> None:
    waits = Waits(Timing())
    for _ in range(10):
        waits.measured(4 * SECOND, now=0)
    pacemaker = Pacemaker(waits)
    pacemaker.enter(2, busy=True, now=0)

    waits.measured(SECOND // 2, now=SECOND)
    pacemaker.follow_waits(SECOND)

    assert pacemaker.deadline == 3 * SECOND  # twice what a round needs now, instead of 12 s


def test_time_outs_do_not_shrink_while_the_replies_of_a_slow_quorum_are_held_up() -> None:
    members = Members(one_way=SECOND)
    members.keep_writing(10)
    before = members.timeouts()

    members.held_until = members.now + 15 * SECOND
    members.wait(14)

    assert members.timeouts() == before


def test_a_request_that_was_lost_during_a_trouble_is_repeated_soon_after_it() -> None:
    members = Members(one_way=3 * SECOND)
    members.keep_writing(20)
    members.dark = ("n2",)
    members.give(members.hosts["n2"], "read", 7)

    members.dark, members.one_way = (), QUICK
    members.keep_writing(11)

    assert members.answered == [7]


def test_repeated_trials_keep_the_time_outs_until_the_next_long_batch_is_due() -> None:
    members = Members(idle=2 * SECOND)  # few empty blocks make the test cheap
    members.rates = dict.fromkeys(NAMES, NARROW)
    members.wait(1)
    members.write_seldom("n1", 2)

    members.wait(14)

    assert min(members.timeouts()) > 2 * ROUND


def test_time_outs_shrink_within_ten_seconds_after_narrow_links_have_recovered() -> None:
    members = Members()
    members.rates = dict.fromkeys(NAMES, NARROW)
    members.write_seldom("n1", 3)
    assert min(members.timeouts()) > ROUND

    members.rates = {}
    members.write_seldom("n1", 3)

    assert max(members.timeouts()) <= 2 * ROUND


def test_messages_that_were_held_up_once_stretch_nothing() -> None:
    members = Members()
    members.wait(1)

    members.held_until = members.now + 2 * SECOND
    members.wait(3)

    assert members.timeouts() == {ROUND}


def test_a_slow_member_sets_the_time_outs_only_while_the_quorum_needs_it() -> None:
    members = Members()
    members.syncs["n3"] = SECOND // 2
    members.keep_writing(3)
    assert members.timeouts() == {ROUND}

    members.dark = ("n4",)
    members.keep_writing(12)
    failed, committed = members.failed_rounds, members.committed
    members.keep_writing(8)

    assert min(members.timeouts()) >= 3 * members.syncs["n3"]
    assert members.failed_rounds == failed
    assert members.committed > committed


def proposes_at_the_last_moment(members: Members, message: Any) -> int | None:
    return min(members.timeouts()) * 9 // 10 if type(message) is Proposal else 0


def replies_late(members: Members, message: Any) -> int | None:
    return SECOND if type(message) is ProbeReply else 0


def claims_a_slow_disk(members: Members, message: Any) -> int | None:
    if type(message) is ProbeReply:
        message.write_time = 60 * SECOND
    return 0


def fails_its_rounds(members: Members, message: Any) -> int | None:
    return None if type(message) is Proposal else 0


@pytest.mark.parametrize("lie", [proposes_at_the_last_moment, replies_late, claims_a_slow_disk, fails_its_rounds])
def test_a_liar_stretches_no_time_out(lie: Lie) -> None:
    members = Members(slow=0, exile=1)  # the liar keeps getting turns
    members.lie = lie

    members.keep_writing(5)

    assert members.timeouts() == {ROUND}
    assert members.cores["n1"].observe().sync_time <= QUICK
    assert members.committed >= 4


def test_a_liar_that_claims_to_be_quick_does_not_shorten_the_time_outs_of_a_slow_cluster() -> None:
    def claims_no_time(members: Members, message: Any) -> int | None:
        if type(message) is ProbeReply:
            message.write_time = -60 * SECOND
        return 0

    members = Members(sync=SECOND)
    members.lie = claims_no_time

    members.keep_writing(5)

    assert min(members.timeouts()) >= 3 * SECOND


def test_rare_long_batches_of_one_author_fail_no_round_on_narrow_links() -> None:
    members = Members()
    members.rates = dict.fromkeys(NAMES, NARROW)
    members.wait(1)
    members.write_seldom("n1", 1)
    failed = members.failed_rounds

    members.write_seldom("n1", 12)  # longer than a need is remembered

    assert members.failed_rounds == failed
    assert members.committed >= 13
    assert max(members.timeouts()) <= 3 * (LONG_BYTES + 1000) * SECOND // NARROW


@pytest.mark.parametrize(("narrow", "stands_aside"), [(NAMES, False), (("n1",), True)])
def test_a_busy_author_stands_aside_only_if_its_links_are_narrower_than_the_others(
    narrow: tuple[str, ...], stands_aside: bool
) -> None:
    members = Members()
    members.rates = dict.fromkeys(narrow, 10 * NARROW)  # too quick to endanger a round
    members.wait(1)

    for _ in range(40):
        members.propose("n1", (int(EntryKind.BLOCK), (b"%d" % members.now).ljust(LONG_BYTES)))
        members.wait(0.13)

    assert members.cores["n1"].observe().stands_aside == stands_aside


def test_a_liar_that_sends_long_batches_slowly_stretches_no_time_out() -> None:
    members = Members()
    members.rates = {"n4": NARROW}
    members.wait(1)

    members.write_seldom("n4", 2)

    assert members.committed >= 2
    assert members.timeouts() == {ROUND}


def test_a_long_batch_that_was_held_up_once_stretches_nothing() -> None:
    members = Members()
    members.wait(1)
    members.held_until = members.now + 2 * SECOND

    members.write_seldom("n1", 1)

    assert members.timeouts() == {ROUND}


def test_a_batch_is_not_resent_until_the_links_have_been_clear_for_a_while() -> None:
    members = Members()
    members.wait(1)
    members.held_until = members.now + 3 * SECOND

    members.keep_writing(1)
    members.wait(3)

    assert members.committed == 1
    assert members.sent[Batch] == 3


def test_a_batch_is_resent_in_the_end_to_members_that_answer_no_probes() -> None:
    solo = Solo(timing=Timing(longest=SECOND))
    solo.propose(b"x")

    solo.pass_time(2 * SECOND)

    assert solo.said(Probe, "now")
    assert len(solo.said(Batch, "now")) > 1


def test_a_batch_in_a_certified_block_is_not_resent() -> None:
    solo = Solo("n2")
    solo.propose(b"x")
    solo.sync()
    block = decode_block(solo.said(Proposal)[0].block)
    for voter in ("n1", "n3"):
        solo.give(voter, solo.vote(voter, block))

    solo.pass_time(4 * NO_MARKS.resend)

    assert len(solo.said(Batch, "now")) == 1


def test_each_copy_of_a_proposal_waits_twice_as_long_as_the_one_before() -> None:
    solo = Solo("n2")  # the leader of the first round
    solo.propose(b"x")
    solo.sync()

    copies = []
    for _ in range(8):
        solo.pass_time(NO_MARKS.resend)
        copies.append(len(solo.said(Proposal)) - 1)

    assert copies == [1, 1, 2, 2, 2, 2, 3, 3]
