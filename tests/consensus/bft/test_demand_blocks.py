"""The blocks that switch a chain to work on demand, or have a requested checkpoint, need the right signatures."""

from dataclasses import replace

import pytest
from bft_solo import FOUR, Solo
from idle_cores import NEVER_RESTING, RESTING, SECOND, IdleCores

from consensus.bft import chain
from consensus.bft.block import Block, SignedNumber, decode_block
from consensus.bft.messages import Needs, Vote
from consensus.bft.signing import checkpoint_request_statement, demand_consent_statement
from consensus.core import EntryKind


def signed(solo: Solo, statement, member: str, number: int, key_of: str = "") -> SignedNumber:
    return SignedNumber(member, number, solo.notary.keyring(key_of or member).sign(statement(solo.committee, number)))


def consent(solo: Solo, member: str, last_height: int = 9, key_of: str = "") -> SignedNumber:
    return signed(solo, demand_consent_statement, member, last_height, key_of)


def request(solo: Solo, member: str, index: int = 0, key_of: str = "") -> SignedNumber:
    return signed(solo, checkpoint_request_statement, member, index, key_of)


def child(solo: Solo, parent: Block, signatures=()) -> Block:
    round, committee = parent.round + 1, solo.committee
    author = chain.leader_of(parent, round, committee)
    return chain.extend(parent, solo.qc(parent).encode(), round, author, [], committee, solo.timing, signatures=(*signatures,))


def gets_vote(solo: Solo, block: Block) -> bool:
    solo.show(block)
    return any(vote.block == block.digest for vote in solo.said(Vote))


def switch(solo: Solo) -> Block:
    block = child(solo, solo.genesis, [consent(solo, member) for member in FOUR])
    assert gets_vote(solo, block)
    return block


def test_the_switch_survives_its_encoding():
    block = switch(Solo())

    assert decode_block(block.encoded) == block


@pytest.mark.parametrize(
    "last",
    [
        lambda solo: [],
        lambda solo: [consent(solo, "n3")],
        lambda solo: [consent(solo, "n4", key_of="n3")],
        lambda solo: [consent(solo, "n4", last_height=0)],
        lambda solo: [request(solo, "n4", 9)],
    ],
    ids=["missing", "another member's twice", "forged", "expired", "a request instead"],
)
def test_the_switch_needs_the_consent_of_the_last_member(last):
    solo = Solo()
    consents = [consent(solo, member) for member in FOUR[:3]] + last(solo)

    assert not gets_vote(solo, child(solo, solo.genesis, consents))


def test_the_requests_of_two_members_make_a_checkpoint():
    solo = Solo()

    block = child(solo, switch(solo), [request(solo, "n2"), request(solo, "n3")])

    assert block.mark == EntryKind.CHECKPOINT
    assert gets_vote(solo, block)


@pytest.mark.parametrize(
    "second",
    [lambda solo: [], lambda solo: [request(solo, "n2", 1)], lambda solo: [request(solo, "n3", key_of="n2")]],
    ids=["alone", "twice", "forged"],
)
def test_one_member_cannot_make_a_checkpoint(second):
    solo = Solo()

    assert not gets_vote(solo, child(solo, switch(solo), [request(solo, "n2"), *second(solo)]))


def test_a_request_cannot_be_used_for_a_second_checkpoint():
    solo = Solo()
    honest, of_liar = request(solo, "n2"), request(solo, "n4", 1 << 40)
    first = child(solo, switch(solo), [honest, of_liar])
    assert gets_vote(solo, first)

    assert not gets_vote(solo, child(solo, first, [honest, of_liar]))


def test_a_leader_cannot_take_the_switch_back():
    solo = Solo()

    assert not gets_vote(solo, child(solo, replace(switch(solo), on_demand=None)))


def test_a_new_cluster_switches_within_a_second():
    cores = IdleCores()

    cores.wait(SECOND)

    assert [core.observe().checkpoint_obstacle for core in cores.cores.values()] == [""] * 4


def test_the_consent_of_a_member_that_has_gone_back_to_an_older_release_is_not_used():
    late = replace(RESTING, on_demand_height=20)
    cores = IdleCores([RESTING, RESTING, RESTING, late])
    cores.wait(SECOND)

    cores.tamper = lambda sender, receiver, message: None if "n2" in (sender, receiver) and type(message) is Needs else message
    cores.wait(5 * SECOND)

    assert not cores.facts()["on_demand"]


def test_a_member_without_the_setting_sends_no_new_message():
    cores, senders = IdleCores([RESTING] * 3 + [NEVER_RESTING]), set()

    def note(sender, receiver, message):
        if type(message) is Needs:
            senders.add(sender)
        return message

    cores.tamper = note
    cores.wait(SECOND)

    assert senders == {"n1", "n2", "n3"}
