"""Tests of the steps from one set of members to the next, and of a leader that carries them out."""

from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from raft_solo import Solo

from consensus.core import EntryKind, Out, Refusal, RefusalCode, Role, encode_entry
from consensus.quorum import is_quorum
from consensus.raft import records
from consensus.raft.extensions.leadership_transfer import TimeoutNow
from consensus.raft.log import Log
from consensus.raft.member_change import FAREWELL, MemberChange
from consensus.raft.membership import MAX_MEMBER_CHARS, MAX_MEMBERS, Member, Membership, decode, of_names, read_member, read_texts
from consensus.raft.messages import AppendEntriesReply, PreVote
from consensus.raft.progress import REPLICATE, Progress, Window
from consensus.raft.timing import Timing

NAMES = [f"n{number}" for number in range(1, 7)]
sets = st.lists(st.sampled_from(NAMES), min_size=1, unique=True)


no_votes: dict[str, int] = {}
votes_of_some = st.dictionaries(st.sampled_from(NAMES), st.integers(1, 3))


def steps(old: list[str], new: list[str], votes: dict[str, int] = no_votes) -> list[Membership]:
    """Returns all memberships from `old` to `new`. `votes`: member -> number of its votes, if it has several."""
    before, after = (Membership([Member(name, votes=votes.get(name, 1)) for name in names]) for names in (old, new))
    found = [before, before.towards(after)]
    while (following := found[-1].following(NAMES)) is not None:
        found.append(following)
    return found


@pytest.mark.medium
@given(sets, sets, st.sets(st.sampled_from(NAMES)), votes_of_some)
@settings(max_examples=300)
def test_any_quorum_of_a_membership_meets_every_quorum_of_the_next_one(
    old: list[str], new: list[str], some: set[str], votes: dict[str, int]
) -> None:
    for one, next_one in pairwise(steps(old, new, votes)):
        others = set(NAMES) - some
        assert not (is_quorum(one.quorums, some) and is_quorum(next_one.quorums, others))


@given(sets, sets)
@settings(max_examples=100)
def test_a_change_ends_with_exactly_the_wanted_voters(old: list[str], new: list[str]) -> None:
    last = steps(old, new)[-1]
    assert sorted(last.names) == sorted(last.voters) == sorted(new)
    assert not last.changing


def test_members_keep_their_votes_in_every_step_of_a_change() -> None:
    votes = {"n1": 1, "n2": 2, "n3": 3}
    for membership in steps(["n1", "n2"], ["n1", "n3"], votes):
        for member in membership.members:
            assert member.votes == votes[member.name]


@given(sets, sets, votes_of_some)
@settings(max_examples=50)
def test_a_membership_survives_encoding(old: list[str], new: list[str], votes: dict[str, int]) -> None:
    for membership in steps(old, new, votes):
        assert decode(membership.encode()).members == membership.members


def test_a_change_waits_for_new_members_and_can_be_replaced_by_another_one_until_then() -> None:
    first = of_names(["n1", "n2", "n3"]).towards(of_names(["n1", "n2", "n4"]))
    assert first.texts == ("n1", "n2", "n4 new", "n3 old")
    assert first.following(["n1", "n2", "n3"]) is None
    assert first.towards(of_names(["n1", "n2", "n3"])).texts == ("n1", "n2", "n3")


def test_a_member_keeps_its_address_and_may_get_another_one() -> None:
    before = read_texts(["n1 voter 10.0.0.1:7101 A", "n2"])
    assert before.towards(read_texts(["n1", "n2 voter 10.0.0.9:7101 B"])).texts == (
        "n1 voter 10.0.0.1:7101 A",
        "n2 voter 10.0.0.9:7101 B",
    )


def test_a_member_keeps_its_votes_and_cannot_get_others() -> None:
    before = read_texts(["n1 voter*2", "n2"])
    assert before.towards(read_texts(["n1", "n2", "n3 voter*3"])).texts == ("n1 voter*2", "n2", "n3 new*3")
    with pytest.raises(ValueError, match="n1 has a fixed number of votes, 2"):
        before.towards(read_texts(["n1 voter*3", "n2"]))


@pytest.mark.parametrize(
    "text", ["", " voter", "n1 voter*0", "n1 voter*10", "n1 voter*", "n1 boss", "n1 voter " + "x" * MAX_MEMBER_CHARS]
)
def test_an_invalid_member_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="is not a member"):
        read_member(text)


@pytest.mark.parametrize("payload", [b"", b"\x01", b"\x91\x01", b"\x92\xa2n1\xa2n1"])
def test_an_invalid_payload_is_refused(payload: bytes) -> None:
    with pytest.raises(ValueError, match=r"not a membership|named twice"):
        decode(payload)


def test_the_longest_possible_member_gets_through_all_stages() -> None:
    longest = "n4 voter " + "x" * (MAX_MEMBER_CHARS - 2)
    first = of_names(["n1"]).towards(read_texts(["n1", longest]))
    assert (second := first.following(["n1", "n4"])) is not None
    assert decode(second.encode()).texts == second.texts


def test_a_server_returns_to_the_previous_members_if_the_entry_with_the_latest_ones_is_cut_off() -> None:
    log = Log(of_names(["n1", "n2", "n3"]))
    for index, names in enumerate((["n1", "n2"], ["n1"], ["n2"]), 1):
        log.append(encode_entry(index, 1, EntryKind.MEMBERS, of_names(names).encode()), 1)
    seen = [(log.membership_index, log.membership.names)]
    for last in (1, 0):
        log.truncate(last)
        seen.append((log.membership_index, log.membership.names))
    assert seen == [(3, ("n2",)), (1, ("n1", "n2")), (0, ("n1", "n2", "n3"))]


def test_too_many_members_and_changes_without_sense_are_refused() -> None:
    with pytest.raises(ValueError, match="at most"):
        of_names([f"n{number}" for number in range(MAX_MEMBERS + 1)])
    for wanted, reason in (
        (["n1 learner"], "at least one voter"),
        (["n1", "n2 learner"], "cannot become a learner"),
        (["n1 old"], "voter or a learner"),
    ):
        with pytest.raises(ValueError, match=reason):
            of_names(["n1", "n2"]).towards(read_texts(wanted))


def test_a_leader_refuses_a_change_before_it_has_committed_an_entry_of_its_term_and_during_another_change() -> None:
    solo = Solo()
    solo.lead(commit=False)
    wanted = of_names(["n1", "n2", "n3", "n4"])
    refusal = solo.core.change_members(wanted, solo.clock, solo.out)
    assert refusal is not None
    assert refusal.code == RefusalCode.BUSY
    solo.sync()
    solo.ack("n2", 1)
    assert solo.core.change_members(wanted, solo.clock, solo.out) is None
    assert solo.core.change_members(wanted, solo.clock, solo.out) is not None


def test_a_leader_that_is_alone_can_remove_itself_only_in_favour_of_another_server() -> None:
    solo = Solo(["n1"])
    solo.later(400_000)
    solo.sync()
    solo.sync()
    assert solo.core.role == Role.LEADER
    with pytest.raises(ValueError, match="at least one voter"):
        solo.core.change_members(of_names([]), solo.clock, solo.out)
    assert solo.core.change_members(of_names(["n2"]), solo.clock, solo.out) is None
    solo.take()
    solo.sync()
    assert solo.core.observe().membership == ("n2 new", "n1 old")
    solo.ack("n2", 2)
    solo.later(60_000)
    solo.sync()
    solo.ack("n2", 3)  # the joint membership
    solo.sync()
    solo.ack("n2", 4)
    solo.later(1)
    assert solo.core.role == Role.FOLLOWER
    assert ("n2", TimeoutNow(solo.core.term, 4)) in solo.now


def test_a_change_after_which_too_few_members_would_be_up_waits_and_can_be_given_up() -> None:
    solo = Solo()
    solo.lead()

    def later_without_n3() -> None:
        for _ in range(10):
            solo.sync()
            solo.ack("n2", solo.core.observe().last_index)
            solo.later(60_000)

    later_without_n3()
    assert solo.core.change_members(of_names(["n1", "n3"]), solo.clock, solo.out) is None
    solo.take()
    later_without_n3()
    assert solo.core.observe().membership == ("n1", "n3", "n2 old")
    assert solo.core.change_members(of_names(["n1", "n2", "n3"]), solo.clock, solo.out) is None


def test_a_removed_server_asks_for_votes_until_its_removal_is_committed() -> None:
    """None of the others may have the entry that removes it. Then nobody else can be elected."""
    removal = (records.ENTRY, encode_entry(1, 1, EntryKind.MEMBERS, of_names(["n2", "n3"]).encode()))
    for committed, asks in ((0, True), (1, False)):
        solo = Solo(journal=[records.hard_state(1, None), removal, records.commit(committed)])
        solo.later(1_000_000)
        assert bool(solo.said(PreVote)) is asks


def test_a_follower_refuses_a_change_and_names_its_leader() -> None:
    solo = Solo()
    solo.follow(1)
    refusal = solo.core.change_members(of_names(["n1", "n2"]), solo.clock, solo.out)
    assert refusal is not None
    assert (refusal.code, refusal.leader) == (RefusalCode.NOT_LEADER, "n2")


def test_a_member_counts_as_removed_once_its_removal_is_committed() -> None:
    solo = Solo()
    solo.core.observe()
    assert not solo.core.is_removed
    solo.follow(1, [encode_entry(1, 1, EntryKind.MEMBERS, of_names(["n2", "n3"]).encode())])
    assert not solo.core.is_removed
    solo.append("n2", 1, 1, 1, commit=1)
    assert solo.core.is_removed


def test_a_new_server_that_its_log_does_not_name_yet_does_not_count_as_removed() -> None:
    solo = Solo(["n2", "n3"])
    solo.core.observe()
    assert not solo.core.is_removed


def test_a_removed_leader_steps_down_without_a_successor_if_no_member_would_take_over() -> None:
    solo = Solo(["n1", "n2"])
    solo.lead()
    assert solo.core.change_members(of_names(["n2"]), solo.clock, solo.out) is None
    solo.take()
    for index in (2, 3, 4):
        solo.sync()
        solo.give("n2", AppendEntriesReply(1, True, index, 0, 0, 0, priority=0))
    solo.later(1)
    assert solo.core.observe().membership == ("n2",)
    assert (solo.core.role, solo.said(TimeoutNow)) == (Role.FOLLOWER, [])


# ------------------------------------------------------------------ when each step is taken, and what the steps are

NOW = 1_000_000
TIMING = Timing()


class Leader:
    """Leader n1. Its log has one entry, with these members, and all peers have acknowledged it."""

    def __init__(self, *members: str, commit: int = 1) -> None:
        core = Solo().core
        self.state = core.state
        self.append(*members)
        self.state.commit_to(commit, Out())
        self.backoff = core.transfer.backoff
        self.change = MemberChange(self.state, core.timeouts, Window, core.transfer.awaits_successor)
        names = self.state.log.membership.names
        self.peers = {name: Progress(2, NOW, match_index=1, mode=REPLICATE, priority=1) for name in names if name != "n1"}
        core.transfer.begin_term(self.peers)

    def append(self, *members: str) -> None:
        self.state.append([(EntryKind.MEMBERS, read_texts(members).encode())], NOW, Out())

    def next_step(self, term_start: int = 1, now: int = NOW) -> tuple[str, ...] | None:
        step = self.change.next_step(self.peers, term_start, now)
        return None if step is None else step.texts


def test_no_change_begins_while_the_membership_is_joint_even_if_it_is_committed() -> None:
    refusal = Leader("n1", "n2", "n3 leaving").change.first_step(of_names(["n1"]), 1)
    assert isinstance(refusal, Refusal)
    assert refusal.code == RefusalCode.BUSY


@pytest.mark.parametrize(("commit", "term_start", "step"), [(0, 1, None), (1, 2, None), (1, 1, ("n1", "n2"))])
def test_the_next_step_waits_until_the_last_one_and_an_entry_of_this_leader_are_committed(
    commit: int, term_start: int, step: tuple[str, ...] | None
) -> None:
    assert Leader("n1", "n2", "n3 leaving", commit=commit).next_step(term_start) == step


@pytest.mark.parametrize(("stored_index", "step"), [(0, None), (1, ("n1", "n2", "n3 leaving"))])
def test_a_change_relies_on_a_member_only_when_that_has_stored_the_first_step(
    stored_index: int, step: tuple[str, ...] | None
) -> None:
    leader = Leader("n1", "n2", "n3 old")
    leader.peers["n2"].match_index = stored_index  # it was heard a moment ago, and lacks at most this one entry

    assert leader.next_step() == step


def test_a_leader_that_will_be_removed_goes_on_with_the_change_only_while_it_cannot_hand_over() -> None:
    leader = Leader("n1 old", "n2", "n3")
    leader.backoff.attempt("n2", 0)  # which has failed
    until = leader.backoff.until
    for progress in leader.peers.values():
        progress.heard = until
    assert leader.next_step(now=until - 1) == ("n1 leaving", "n2", "n3")
    assert leader.next_step(now=until) is None


def test_a_change_adds_new_peers_and_keeps_what_is_known_about_the_others() -> None:
    leader = Leader("n1", "n2")
    leader.append("n1", "n2", "n3 new")
    leader.change.update_peers(leader.peers, NOW)
    assert {name: peer.match_index for name, peer in leader.peers.items()} == {"n2": 1, "n3": 0}


def test_a_removed_member_gets_the_log_for_a_fixed_time_from_its_removal() -> None:
    leader = Leader("n1", "n2", "n3 leaving")
    leader.change.update_peers(leader.peers, NOW)
    leader.append("n1", "n2")
    removed_at = NOW + TIMING.election
    end = removed_at + FAREWELL * TIMING.election
    for now, peers in [(removed_at, ["n2", "n3"]), (end, ["n2", "n3"]), (end + 1, ["n2"])]:
        leader.change.update_peers(leader.peers, now)
        assert list(leader.peers) == peers


@pytest.mark.parametrize(
    ("members", "commit", "over"),
    [(["n2", "n3"], 1, True), (["n2", "n3"], 0, False), (["n2", "n3 new"], 1, False), (["n1", "n2"], 1, False)],
)
def test_a_leader_is_removed_only_by_a_finished_and_committed_change_without_it(
    members: list[str], commit: int, over: bool
) -> None:
    assert Leader(*members, commit=commit).change.is_over_for("n1") == over


def test_a_membership_may_have_exactly_the_maximum_number_of_members() -> None:
    names = [f"n{number}" for number in range(MAX_MEMBERS + 1)]
    assert len(of_names(names[1:]).voters) == MAX_MEMBERS
    with pytest.raises(ValueError, match=f"at most {MAX_MEMBERS}"):
        of_names(names)


def test_a_joint_membership_needs_a_majority_of_the_old_voters_and_one_of_the_new_voters() -> None:
    quorums = read_texts(["n1", "n2", "n3 leaving", "n4 joining"]).quorums
    assert is_quorum(quorums, ["n1", "n3", "n4"])
    assert not is_quorum(quorums, ["n1", "n3"])
    assert not is_quorum(quorums, ["n1", "n4"])


@pytest.mark.parametrize(
    ("before", "wanted", "first"),
    [
        (["n1"], "n2 learner", "n2 learner"),
        (["n1", "n2 learner"], "n2 learner", "n2 learner"),
        (["n1", "n2 learner"], "n2", "n2 new"),
        (["n1", "n2 learner"], "n2 voter*2", "n2 new*2"),
        (["n1", "n2 new*3"], "n2", "n2 new"),
    ],
)
def test_a_member_that_does_not_vote_yet_may_become_a_learner_or_a_new_member_with_any_votes(
    before: list[str], wanted: str, first: str
) -> None:
    assert read_texts(before).towards(read_texts(["n1", wanted])).texts == ("n1", first)


def test_a_learner_is_still_a_learner_after_a_change_of_the_voters() -> None:
    last = read_texts(["n1", "n2 joining", "n3 learner"]).following([])
    assert last is not None
    assert last.texts == ("n1", "n2", "n3 learner")


def test_a_change_does_not_wait_for_a_learner_or_for_a_minority_of_the_voters() -> None:
    joint = read_texts(["n1", "n2", "n3 new", "n4 learner"]).following(["n1", "n3"])
    assert joint is not None
    assert joint.texts == ("n1", "n2", "n3 joining", "n4 learner")
