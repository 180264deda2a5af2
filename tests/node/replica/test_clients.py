"""Tests of the messages that a replica sends to its clients, and to which of them."""

from dataclasses import replace
from typing import Any

import pytest
from replica_bench import Bench
from replica_requests import SESSION, ask, commit_proposed, leading, said, submit
from signers import Ring

from consensus.core import NEVER, EntryKind, Refusal, RefusalCode, encode_entry
from consensus.raft.membership import VOTER, Member, read_member
from node.kv import KvMachine, get, put
from node.protocol import (
    ChangeMembers,
    Code,
    Consistency,
    Leader,
    OpenSession,
    Outcome,
    Pong,
    Query,
    QueryRefused,
    Refused,
    SessionOpened,
    StatusRequest,
    Submit,
    UnreachableMembers,
)
from node.replica.clients import MAX_MISSED
from node.replica.replica import APPLY_BYTES_A_TURN, Settings
from node.requests.writes import BLOCK_BYTES, OPENINGS_A_CLIENT
from node.state.blocks import MAX_GROUPS, PLACES, WINDOW, commands_group, decode_block, expire_group, open_group
from node.state.signed_requests import RequestCheck

RING = Ring()
ANN = RING.signer("ann")


def with_two_copies_proposed() -> Bench:
    """Returns a leader that has proposed the commands 1 and 2 twice, each time for another connection."""
    bench = leading()
    ask(bench, submit(1, 2), "old connection")
    ask(bench, submit(1, 2), "alice")
    return bench


def commit_next(bench: Bench) -> list[tuple[Any, Any]]:
    """Commit the oldest proposal. Returns the replies."""
    _, payload = bench.core.proposed.pop(0)
    return list(bench.commit(*decode_block(payload)).clients)


def test_an_outcome_has_the_index_the_places_and_the_chain_of_its_entry() -> None:
    bench = with_two_copies_proposed()

    ((_, outcome),) = commit_next(bench)

    assert (outcome.index, outcome.places, outcome.chain) == (2, [0, 1], bench.state.chain)


def test_an_outcome_goes_to_the_connection_that_last_used_the_session() -> None:
    bench = with_two_copies_proposed()

    ((connection, _),) = commit_next(bench)

    assert connection == "alice"


def test_a_second_copy_gets_the_first_outcome_and_is_not_applied() -> None:
    bench = with_two_copies_proposed()
    ((_, first),) = commit_next(bench)

    again = [(reply.index, reply.seqs, reply.places, reply.chain) for _, reply in commit_next(bench)]

    assert again == [(2, [1], [0], first.chain), (2, [2], [1], first.chain)]
    assert bench.state.machine.query(get(b"k")).endswith(b"1;2;")


def test_long_commands_among_many_short_ones_are_spread_over_several_entries() -> None:
    bench = leading()
    # Parts with equal numbers of commands would put all the long ones into the first entry.
    commands = [put(b"k", bytes(60_000))] * 14 + [put(b"k", b"v")] * 4000

    ask(bench, Submit(LATER, 0, list(range(1, len(commands) + 1)), commands), "alice")

    assert len(bench.core.proposed) > 1
    assert max(len(payload) for _, payload in bench.core.proposed) <= BLOCK_BYTES


LATER = 100 * PLACES
"""A session that an entry which is not applied yet may open."""


def test_all_commands_of_a_turn_are_proposed_as_one_block() -> None:
    bench = leading()
    bench.replica.receive_client("alice", submit(1), bench.now)
    bench.replica.receive_client("bob", Submit(LATER, 0, [5], [put(b"x", b"y")]), bench.now)
    bench.turn()
    ((_, payload),) = bench.core.proposed
    assert [group[1] for group in decode_block(payload)] == [SESSION, LATER]


def test_many_large_commands_of_a_turn_are_divided_into_blocks_in_order() -> None:
    bench = leading()
    value = bytes(60_000)
    for seq in range(1, 31):
        bench.replica.receive_client("alice", submit(seq, commands=[put(b"k", value)]), bench.now)
    bench.turn()
    blocks = [decode_block(payload) for _, payload in bench.core.proposed]
    assert len(blocks) > 2
    assert [group[3] for groups in blocks for group in groups] == [[seq] for seq in range(1, 31)]
    assert all(len(payload) < BLOCK_BYTES + 65_000 for _, payload in bench.core.proposed)


def test_a_block_has_at_most_the_allowed_number_of_groups() -> None:
    bench = leading()
    for seq in range(1, MAX_GROUPS + 101):
        bench.replica.receive_client("alice", submit(seq), bench.now)
    bench.turn()
    groups = [decode_block(payload) for _, payload in bench.core.proposed]
    assert [len(group) for group in groups] == [MAX_GROUPS, 100]


def test_only_the_invalid_commands_of_a_message_are_refused() -> None:
    bench = leading()
    commands = [put(b"a", b"1"), b"garbage", put(b"b", b"2"), put(b"c", bytes(70_000))]
    heard = ask(bench, submit(1, 2, 3, 4, commands=commands))
    assert [(m.seqs, m.code) for m in heard] == [([2], Code.BAD_COMMAND), ([4], Code.BAD_COMMAND)]
    assert "65536" in heard[1].reason
    ((_, payload),) = bench.core.proposed
    assert decode_block(payload)[0][3] == [1, 3]


@pytest.mark.parametrize(
    ("message", "code"),
    [
        (Submit(SESSION, 0, [1, 2], [put(b"a", b"b")]), Code.BAD_COMMAND),
        (Submit(SESSION, 0, [0], [put(b"a", b"b")]), Code.FORGOTTEN),
        (Submit(SESSION, 7, [8 + WINDOW], [put(b"a", b"b")]), Code.FORGOTTEN),
        (Submit(SESSION, 0, [1] * (WINDOW + 1), [b""] * (WINDOW + 1)), Code.BAD_COMMAND),
    ],
)
def test_a_malformed_submit_is_refused_whole_and_proposes_nothing(message: Submit, code: Code) -> None:
    bench = leading()
    (refused,) = ask(bench, message)
    assert (refused.code, refused.seqs) == (code, message.seqs)
    assert not bench.core.proposed


def test_a_submit_without_commands_is_ignored() -> None:
    bench = leading()
    assert ask(bench, Submit(SESSION, 0, [], [])) == []
    assert not bench.core.proposed


def deposed() -> Bench:
    """Returns a node that has proposed command 1 as the leader, and now follows n2."""
    bench = leading()
    ask(bench, submit(1))
    bench.follow("n2")
    bench.core.refusal = Refusal(RefusalCode.NOT_LEADER, "n2 leads", "n2")
    return bench


def test_a_follower_refuses_commands_and_names_the_leader() -> None:
    (refused,) = ask(deposed(), submit(2))

    assert (refused.code, refused.leader, refused.seqs) == (Code.NOT_LEADER, "n2", [2])


@pytest.mark.parametrize("leads_again", [False, True])
def test_a_node_answers_what_it_has_proposed_although_it_has_since_refused_commands_as_a_follower(leads_again: bool) -> None:
    bench = deposed()
    ask(bench, submit(2))
    if leads_again:
        bench.lead()

    (outcome,) = commit_proposed(bench)

    assert (type(outcome), outcome.seqs) == (Outcome, [1])


def test_a_former_leader_does_not_report_commands_that_were_sent_to_its_successor() -> None:
    bench = deposed()
    commit_proposed(bench)

    effects = bench.commit(commands_group(SESSION, 1, [2], [put(b"a", b"b")]))

    assert effects.clients == []


@pytest.mark.parametrize("code", [RefusalCode.BUSY, RefusalCode.NO_SPACE, RefusalCode.NO_QUORUM])
def test_a_leader_that_refuses_a_command_still_reports_the_outcomes_of_earlier_ones(code: RefusalCode) -> None:
    bench = leading()
    ask(bench, submit(1))
    bench.core.refusal = Refusal(code, "not now", "n1")

    (refused,) = ask(bench, submit(2))

    assert (refused.code, refused.seqs) == (Code[code.name], [2])
    (outcome,) = commit_proposed(bench)
    assert (type(outcome), outcome.seqs) == (Outcome, [1])


def test_a_new_session_is_reported_to_the_connection_that_requested_it() -> None:
    bench = leading()
    ask(bench, OpenSession(7))
    ask(bench, OpenSession(3), "bob")
    first, second = [decode_block(payload)[0] for _, payload in bench.core.proposed]
    ((who, opened),) = bench.commit(second).clients
    assert (who, opened.request, opened.session) == ("bob", 3, opened.index * PLACES)
    assert opened.chain == bench.state.chain
    ((who, opened),) = bench.commit(first).clients
    assert (who, opened.request) == ("alice", 7)


def test_no_client_is_told_of_a_session_that_was_requested_at_another_node_or_before_a_restart() -> None:
    bench = leading()
    ask(bench, OpenSession(7))
    _, nonce, _ = decode_block(bench.core.proposed[0][1])[0][1:]
    assert nonce >> 32 == 1, "the upper half is the incarnation, so no nonce is used again after a restart"
    assert bench.commit(open_group("n2", nonce)).clients == []
    assert bench.commit(open_group("n1", nonce - (1 << 32))).clients == []
    assert len(bench.commit(open_group("n1", nonce)).clients) == 1


def test_a_refused_request_for_a_session_does_not_cancel_an_earlier_one() -> None:
    bench = leading()
    ask(bench, OpenSession(7))
    (_, payload) = bench.core.proposed.pop()
    bench.core.refusal = Refusal(RefusalCode.NO_QUORUM, "nobody there")
    (refused,) = ask(bench, OpenSession(8))
    assert (refused.request, refused.code) == (8, Code.NO_QUORUM)
    ((_, opened),) = bench.commit(*decode_block(payload)).clients
    assert (type(opened), opened.request) == (SessionOpened, 7)


def test_a_command_for_a_session_that_cannot_exist_is_refused_at_once() -> None:
    bench = leading()
    (refused,) = ask(bench, Submit(SESSION + 1, 0, [1], [put(b"a", b"b")]))
    assert (refused.code, refused.session, refused.seqs) == (Code.UNKNOWN_SESSION, SESSION + 1, [1])
    assert bench.core.proposed == []


def test_a_command_for_a_session_that_may_be_opened_later_is_refused_when_it_is_applied_and_creates_no_session() -> None:
    bench = leading()
    ask(bench, Submit(LATER, 0, [1], [put(b"a", b"b")]))
    (refused,) = commit_proposed(bench)
    assert (refused.code, refused.session, refused.seqs) == (Code.UNKNOWN_SESSION, LATER, [1])
    assert bench.state.machine.query(get(b"a")).endswith(b"\xc0")
    assert len(bench.state.sessions) == 1


def test_nothing_is_sent_to_a_client_after_it_has_disconnected() -> None:
    bench = leading()
    bench.replica.client_connected("alice")
    bench.turn()
    ask(bench, OpenSession(1))
    ask(bench, submit(1))
    linearizable = Query(2, Consistency.LINEARIZABLE, 0, 10_000_000, get(b"k"))
    bench.replica.receive_client("alice", linearizable, bench.now)
    bench.turn()
    # The connection ends in this turn, while answers, refusals and announcements for it have not been sent yet.
    any_ = Query(3, Consistency.ANY, 0, 1000, get(b"k"))
    bench.core.refusal = Refusal(RefusalCode.BUSY, "too much", "n1")
    for message in (any_, submit(2), StatusRequest(4), submit(3, commands=[b"garbage"])):
        bench.replica.receive_client("alice", message, bench.now)
    bench.core.then(lambda out: bench.core.become("follower", "n2", out))
    bench.replica.receive_peer("n2", "anything", bench.now)
    bench.replica.client_gone("alice")
    assert said(bench) == []
    assert commit_proposed(bench) == []
    bench.replica.queries.passed(bench.core.asked[0], 0)
    assert said(bench) == []
    bench.follow(None)
    assert said(bench) == []


def test_connected_clients_are_told_once_of_every_new_leader_and_term() -> None:
    bench = Bench()
    bench.replica.client_connected("alice")
    assert said(bench) == [Leader(None, 1)]
    assert [message for _, message in bench.follow("n3").clients] == [Leader("n3", 1)]
    assert bench.follow("n3").clients == []


def test_clients_are_told_names_and_addresses_of_members_and_not_how_many_votes_they_have() -> None:
    bench = Bench()
    bench.replica.client_connected("alice")
    said(bench)
    members = [Member("n1", VOTER, "localhost:7001 east", 2), Member("n2", VOTER, "[::1]:7002 west*3")]
    bench.core.view.membership = tuple(map(str, members))
    ((_, told),) = bench.follow("n2").clients
    assert [read_member(text) for text in told.members] == [replace(members[0], votes=1), members[1]]


def test_a_client_that_invents_members_does_not_displace_a_report_of_an_unreachable_member() -> None:
    bench = Bench()
    bench.core.view.heard = {"n2": bench.now}
    ask(bench, UnreachableMembers(["n2"]))
    for number in range(MAX_MISSED + 1):
        ask(bench, UnreachableMembers([f"invented{number}"]), "mallory")
    assert bench.replica.status(bench.now)["missed"] == ["n2"]
    assert list(bench.replica.missed) == ["n2"], "invented names use no memory"


def test_a_node_that_is_about_to_stop_refuses_all_requests_and_requests_no_more_barriers() -> None:
    bench = leading()
    ask(bench, submit(1))
    bench.replica.receive_client("alice", submit(2), bench.now)
    bench.replica.receive_client("alice", Query(5, Consistency.LINEARIZABLE, 0, 10_000_000, get(b"k")), bench.now)
    bench.replica.leave(bench.now)
    assert ("resign",) in bench.core.heard
    heard = said(bench)
    assert [(type(m), m.code) for m in heard] == [(Refused, Code.STOPPING), (QueryRefused, Code.STOPPING)]
    for message in (submit(3), OpenSession(6), Query(7, Consistency.ANY, 0, 0, get(b"k"))):
        (refused,) = ask(bench, message)
        assert refused.code == Code.STOPPING
    assert not bench.core.asked
    bench.now += 10_000_000
    assert bench.replica.deadline == NEVER, "no deadline is left that would wake the node again and again"


def test_commands_that_were_proposed_before_the_node_began_to_stop_are_still_answered() -> None:
    bench = leading()
    ask(bench, submit(1))
    bench.replica.leave(bench.now)
    bench.turn()
    (outcome,) = commit_proposed(bench)
    assert outcome.seqs == [1]


def test_each_turn_applies_a_limited_number_of_bytes_but_at_least_one_entry() -> None:
    bench = leading()
    half = bytes(APPLY_BYTES_A_TURN // 2)  # two of them with their headers exceed the limit
    huge = bytes(3 * APPLY_BYTES_A_TURN)
    entries = [bench.entry(commands_group(9, 0, [1], [data])) for data in (half, half, half, huge, half)]
    bench.core_says(lambda out: out.committed.extend(entries))
    reached = [bench.state.applied_index]
    while bench.effects.again:
        bench.turn()
        reached.append(bench.state.applied_index)
    assert reached == [3, 5, 6]


def test_only_a_leader_proposes_to_expire_sessions_and_only_those_unused_for_their_time_to_live() -> None:
    bench = Bench(Settings(barrier=NEVER, digest=NEVER, session_ttl=1000))
    bench.commit(open_group("elsewhere", 1))
    bench.commit(open_group("elsewhere", 2))
    bench.now += 5000
    bench.turn()
    assert not bench.core.proposed, "a follower proposes nothing"
    bench.lead()
    used = 2 * PLACES
    for seq in range(1, 5):  # after 4 steps of 250, the other session has been unused for its time to live
        bench.commit(commands_group(used, 0, [seq], [put(b"a", b"b")]))
        assert not bench.core.proposed
        bench.now += 250
        bench.turn()
    groups = [group for _, payload in bench.core.proposed for group in decode_block(payload)]
    assert groups == [list(expire_group(PLACES, 1))]
    assert bench.replica.deadline == bench.now + 500, "sessions are checked again after half of the time to live"


def test_a_session_that_was_used_after_its_expiry_was_proposed_is_kept() -> None:
    bench = leading()
    bench.commit(commands_group(SESSION, 0, [1], [put(b"a", b"b")]))
    bench.commit(expire_group(SESSION, 1))
    assert len(bench.state.sessions) == 1
    bench.commit(expire_group(SESSION, 2))
    assert len(bench.state.sessions) == 0


def test_the_status_is_reported_and_asking_for_it_changes_nothing() -> None:
    bench = leading()
    (first,) = ask(bench, StatusRequest(1))
    (second,) = ask(bench, StatusRequest(2))
    assert first.status == second.status
    assert first.status["role"] == "leader"
    assert first.status["applied_index"] == 1
    assert first.status["chain"] == bench.state.chain.hex()
    assert first.status["quarantined"] is None


def test_each_client_has_its_own_limit_of_requests_for_sessions_in_progress() -> None:
    bench = leading()

    def opens(request: int, owner: str) -> list[Any]:
        bench.replica.receive_client("c", OpenSession(request), bench.now, owner)
        return said(bench, "c")

    for request in range(OPENINGS_A_CLIENT):
        assert opens(request, "client/greedy") == []
    (refused,) = opens(1000, "client/greedy")
    assert (refused.request, refused.code) == (1000, Code.BUSY)
    assert opens(1001, "client/modest") == []


def test_requests_for_sessions_whose_entries_were_overwritten_do_not_count_towards_the_limit() -> None:
    bench = leading()
    for request in range(OPENINGS_A_CLIENT):
        bench.replica.receive_client("c", OpenSession(request), bench.now, "client/ann")
    assert said(bench, "c") == []
    bench.core.view.term = 2
    bench.follow("n2")
    bench.core_says(lambda out: out.committed.append(encode_entry(len(bench.log) + 1, 2, EntryKind.NOOP, b"")))
    bench.core.view.term = 3
    bench.lead()
    said(bench, "c")
    bench.replica.receive_client("c", OpenSession(1000), bench.now, "client/ann")
    assert said(bench, "c") == []


class Slow(KvMachine):
    """A machine that needs much time for few bytes, so its blocks must be small."""

    block_bytes = 1_000


def test_slow_commands_of_one_message_are_divided_into_many_entries_in_order() -> None:
    bench = Bench(machine=Slow())
    bench.commit(open_group("elsewhere", 1))
    bench.lead()
    seqs = range(1, 201)
    ask(bench, submit(*seqs, commands=[put(b"k", b"%d" % seq) for seq in seqs]))
    groups = [group for _, payload in bench.core.proposed for group in decode_block(payload)]
    assert [seq for group in groups for seq in group[3]] == list(seqs)
    assert all(len(payload) <= 1_100 for _, payload in bench.core.proposed)
    assert len(bench.core.proposed) > 3


def test_a_closed_connection_does_not_take_away_the_refusal_for_another_one() -> None:
    bench = leading()
    bench.core.refusal = Refusal(RefusalCode.NO_QUORUM, "no quorum")
    for who in ("alice", "bob"):
        bench.replica.receive_client(who, OpenSession(1), bench.now)
    bench.replica.client_gone("bob")
    assert [(who, type(message)) for who, message in bench.turn().clients] == [("alice", Refused)]


@pytest.mark.parametrize("operator", [False, True])
def test_a_request_to_change_the_members_needs_the_certificate_of_the_operator(operator: bool) -> None:
    bench = leading()
    owner = bench.replica.settings.operator if operator else "client/eve"
    bench.replica.receive_client("alice", ChangeMembers(7, [], []), bench.now, owner)
    (answer,) = said(bench)
    assert answer.request == 7
    assert ("only the operator" in answer.reason) is not operator


def new_check() -> RequestCheck:
    return RequestCheck("bench", RING.verify, KvMachine().check)


def test_a_closed_connection_loses_its_unsent_replies_and_the_others_keep_theirs() -> None:
    bench = Bench()
    bench.replica.client_connected("a")
    bench.replica.client_connected("b")
    bench.replica.client_gone("a")
    assert [connection for connection, _ in bench.turn().clients] == ["b"]


def test_a_refusal_names_the_leader_only_if_that_is_another_node() -> None:
    bench = Bench()
    bench.follow("n2")
    assert [reply.leader for reply in ask(bench, ANN.open(1))] == ["n2"]
    bench.lead()
    assert [reply.leader for reply in ask(bench, ANN.open(1))] == [None]


def test_a_cluster_without_signed_requests_says_so_when_it_refuses_one() -> None:
    assert [reply.reason for reply in ask(Bench(), ANN.open(1))] == ["this cluster takes no signed requests"]


def test_a_message_that_is_no_request_is_ignored() -> None:
    assert ask(Bench(requests=new_check()), Pong(1)) == []


def test_blocks_are_long_only_while_the_cluster_commits_much() -> None:
    bench = leading()
    commands = [put(b"k", bytes(50_000))] * 8
    entries = []
    for request in range(12):
        ask(bench, submit(*range(8 * request + 1, 8 * request + 9), commands=commands))
        entries.append(len(bench.core.proposed))
        commit_proposed(bench)
        # Only the last request comes after a pause.
        bench.now += 30_000 if request < 10 else 5_000_000
        bench.turn()
    assert entries[0] == 8
    assert entries[10] == 1
    assert entries[11] == 8
