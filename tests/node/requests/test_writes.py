"""Tests of `WriteBatcher`: the limits of requests and blocks, and which connection gets an outcome."""

from typing import Any

import pytest

from consensus.core import EntryKind, encode_entry
from node.kv import KvMachine, append
from node.protocol import Code, OpenSession, Outcome, Refused, Submit
from node.requests.block_limit import SHORT_BYTES
from node.requests.writes import WriteBatcher
from node.state import blocks
from node.state.blocks import PLACES, decode_block, encode_block, expire_group, open_group
from node.state.state import OpenedSession, ReplicatedState

COMMAND = append(b"k", b"v")
SESSION = PLACES
"""The session that the first entry of the log opens."""
OUTCOME = Outcome(SESSION, 2, b"", [1], [0], [b""])


def new_batcher(*, witness: bool = False) -> tuple[WriteBatcher, ReplicatedState]:
    """Returns a batcher that accepts no longer command than `COMMAND`, and its empty state."""
    state = ReplicatedState(KvMachine(), witness=witness)
    return WriteBatcher("n1", state, len(COMMAND), 0), state


def apply(state: ReplicatedState, block: bytes) -> list[Any]:
    return state.apply(encode_entry(state.applied_index + 1, 1, EntryKind.BLOCK, block))


def open_elsewhere(state: ReplicatedState) -> None:
    """Open `SESSION` for ann without telling the batcher, as a snapshot does."""
    apply(state, encode_block([open_group("n2", 1, "ann")]))


def submit(batcher: WriteBatcher, seqs: list[int], low: int = 0) -> list[int]:
    """Submit commands of ann on the connection "a". Returns the codes of the refusals."""
    return [reply.code for _, reply in batcher.submit("a", Submit(SESSION, low, seqs, [COMMAND] * len(seqs)), "ann")]


def answered_openings(batcher: WriteBatcher, state: ReplicatedState) -> list[Any]:
    """Apply the unproposed openings. Returns the connections that get an answer."""
    opened: list[OpenedSession] = apply(state, *batcher.blocks())
    return [connection for item in opened for connection, _ in batcher.opened(item)]


def test_a_request_may_fill_the_window_exactly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blocks, "WINDOW", 4)
    batcher, _ = new_batcher()
    assert submit(batcher, [11, 12, 13, 14], low=10) == []
    assert submit(batcher, [10, 11, 12, 13, 14], low=10) == [Code.BAD_COMMAND]
    assert submit(batcher, [15], low=10) == [Code.FORGOTTEN]


def test_a_command_that_is_one_byte_too_long_is_refused_and_the_others_are_proposed() -> None:
    batcher, _ = new_batcher()
    other = append(b"k", b"w")
    replies = batcher.submit("a", Submit(SESSION, 0, [1, 2, 3], [COMMAND, append(b"k", b"vv"), other]), "ann")
    assert [(reply.seqs, reply.code) for _, reply in replies] == [([2], Code.BAD_COMMAND)]
    ((group,),) = map(decode_block, batcher.blocks())
    assert group[3:5] == [[1, 3], [COMMAND, other]]


@pytest.mark.parametrize(("witness", "codes"), [(False, [Code.UNKNOWN_SESSION]), (True, [])])
def test_only_a_node_that_applies_the_log_says_that_a_session_does_not_exist(witness: bool, codes: list[int]) -> None:
    batcher, state = new_batcher(witness=witness)
    apply(state, encode_block([]))
    assert submit(batcher, [1]) == codes


@pytest.mark.parametrize(("sizes", "groups"), [([], []), ([SHORT_BYTES + 1, 1], [1, 1]), ([SHORT_BYTES - 1, 1, 1], [2, 1])])
def test_blocks_are_filled_up_to_exactly_the_limit_and_are_never_empty(sizes: list[int], groups: list[int]) -> None:
    batcher, _ = new_batcher()
    for size in sizes:
        batcher.add_group(expire_group(SESSION, 1), size, "a", 0, 0, [])
    assert [len(decode_block(block)) for block in batcher.blocks()] == groups


@pytest.mark.parametrize(("code", "later"), [(Code.FULL, "a"), (Code.UNKNOWN_SESSION, None)])
def test_a_refusal_ends_the_outcomes_of_a_session_only_if_the_session_is_unknown(code: Code, later: str | None) -> None:
    batcher, state = new_batcher()
    open_elsewhere(state)
    submit(batcher, [1, 2])
    batcher.finish_proposal(None)
    assert batcher.reply_to(Refused(0, SESSION, [2], code, "", None)) == "a"
    assert batcher.reply_to(OUTCOME) == later


def test_each_proposed_command_of_an_unknown_session_is_refused() -> None:
    batcher, state = new_batcher()
    open_elsewhere(state)
    submit(batcher, [1])
    submit(batcher, [2])
    batcher.finish_proposal(None)

    told = [batcher.reply_to(Refused(0, SESSION, [seq], Code.UNKNOWN_SESSION, "", None)) for seq in (1, 2)]

    assert told == ["a", "a"]


def test_a_copy_of_an_early_command_does_not_cost_a_later_one_its_answer() -> None:
    batcher, state = new_batcher()
    open_elsewhere(state)
    submit(batcher, [1, 2])
    submit(batcher, [1])
    batcher.finish_proposal(None)

    assert batcher.reply_to(Outcome(SESSION, 2, b"", [2], [0], [b""])) == "a"


def test_a_client_that_has_guessed_a_session_gets_no_outcome_if_it_is_opened_before_the_proposal() -> None:
    batcher, state = new_batcher()
    batcher.submit("eve's", Submit(SESSION, 0, [1], [COMMAND]), "eve")
    open_elsewhere(state)

    batcher.finish_proposal(None)

    assert batcher.reply_to(OUTCOME) is None


def test_the_owner_gets_the_outcome_of_commands_that_came_before_the_snapshot_with_its_session() -> None:
    batcher, state = new_batcher()
    submit(batcher, [1])
    batcher.finish_proposal(None)
    open_elsewhere(state)
    assert batcher.reply_to(OUTCOME) == "a"


def test_a_closed_connection_does_not_cost_the_others_their_answers() -> None:
    batcher, state = new_batcher()
    open_elsewhere(state)
    submit(batcher, [1])
    batcher.finish_proposal(None)
    batcher.open("b", OpenSession(1), "bob")
    batcher.open("closed", OpenSession(1), "eve")
    batcher.forget("closed")
    assert batcher.reply_to(OUTCOME) == "a"
    assert answered_openings(batcher, state) == ["b"]


def test_an_opening_that_is_proposed_in_a_later_term_than_it_was_requested_in_is_answered() -> None:
    batcher, state = new_batcher()
    batcher.open("a", OpenSession(1), "ann")
    batcher.term = 1
    apply(state, encode_block([]))
    batcher.open("b", OpenSession(1), "bob")
    assert answered_openings(batcher, state) == ["a", "b"]
