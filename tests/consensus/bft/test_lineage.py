"""Rosters, handovers, and the blocks that end an epoch."""

from dataclasses import replace

import msgpack
import pytest
from bft_solo import BLOCK, Solo
from handovers import handover_of, key_of, lineage_of, roster_of

from consensus.bft import chain
from consensus.bft.block import Block, BlockError, Ending, SignedConsent, batch_digest, decode_block, genesis, make_block
from consensus.bft.certificates import CertificateError
from consensus.bft.committee import CommitteeError
from consensus.bft.messages import Vote
from consensus.bft.roster import Roster, RosterMember, decode_roster
from consensus.bft.signing import change_statement
from consensus.bft.storage import records
from consensus.core import EntryKind

FIRST, SECOND = roster_of(1, "n1 n2 n3 n4"), roster_of(2, "n1 n2 n3 n5")

# ---------------------------------------------------------------------------------------------------------- rosters


def test_a_roster_survives_its_encoding() -> None:
    assert decode_roster(SECOND.encode()) == SECOND


@pytest.mark.parametrize(
    "value",
    [
        [],
        [2, [], 0, 0],
        [True, [["a", bytes(32), "", "", ""]], 0, 0],
        [2, [["a", bytes(32), "", "", ""]], 1, 1],
        [2, [["a", bytes(31), "", "", ""]], 0, 0],
        [2, [["", bytes(32), "", "", ""]], 0, 0],
        [2, [["a", bytes(32), 5, "", ""]], 0, 0],
        [2, [["a", bytes(32), "", "", ""], ["b", bytes(32), "", "", ""]], 0, 0],
        [2, [["a", bytes(32), "", "", "x" * 50_000]], 0, 0],
    ],
    ids=range(9),
)
def test_an_invalid_roster_is_refused(value) -> None:
    with pytest.raises(CommitteeError):
        decode_roster(msgpack.packb(value))


@pytest.mark.parametrize(
    ("member", "named"),
    [(RosterMember("n4", key_of("another").public), "n4"), (RosterMember("n6", key_of("n4").public), "n4")],
    ids=["an old name with a new key", "an old key with a new name"],
)
def test_a_name_and_a_key_belong_together_even_after_their_member_has_left(member, named) -> None:
    lineage = lineage_of("shop", "n1 n2 n3 n4", "n1 n2 n3 n5")

    with pytest.raises(CommitteeError, match=named):
        lineage.check_successor(Roster(3, (*SECOND.members, member), 1, 1))


# -------------------------------------------------------------------------------------------------------- handovers


def test_an_epoch_begins_after_the_last_entry_of_the_one_before() -> None:
    lineage = lineage_of("shop", "n1 n2 n3 n4", "n1 n2 n3 n5", "n5 n6 n7 n8")

    assert [genesis(lineage.committee(epoch)).index for epoch in (1, 2, 3)] == [0, 1, 2]
    assert [lineage.roster_at(index).epoch for index in (1, 2, 3, 4)] == [1, 2, 3, 3]


@pytest.mark.parametrize(
    "handover",
    [
        handover_of("shop", FIRST, SECOND, ["n1", "n2"]),
        handover_of("shop", FIRST, SECOND, ["n1", "n2", "n2"]),
        handover_of("shop", FIRST, SECOND, ["n1", "n2", "n5"]),
        handover_of("elsewhere", FIRST, SECOND),
        handover_of("shop", FIRST, None),
        handover_of("shop", FIRST, replace(SECOND, epoch=3)),
        handover_of("shop", SECOND, replace(SECOND, epoch=3)),
        b"junk",
    ],
    ids=["too few", "one twice", "a new member", "another cluster", "no end", "a skipped epoch", "a later epoch", "junk"],
)
def test_an_invalid_handover_is_refused(handover) -> None:
    lineage = lineage_of("shop", "n1 n2 n3 n4")

    with pytest.raises(CertificateError):
        lineage.extend(handover)

    assert lineage.newest == FIRST


def test_a_journal_with_another_handover_than_the_known_one_is_refused() -> None:
    lineage = lineage_of("shop", "n1 n2 n3 n4", "n1 n2 n3 n5")
    other = handover_of("shop", FIRST, roster_of(2, "n1 n2 n3 n6"))

    with pytest.raises(ValueError, match="epoch 1"):
        lineage.replay([(records.HANDOVER, other)])


def test_the_same_handover_may_have_other_signers_in_the_journal() -> None:
    lineage = lineage_of("shop", "n1 n2 n3 n4", "n1 n2 n3 n5")
    same = handover_of("shop", FIRST, SECOND, ["n2", "n3", "n4"])

    kept, unrecorded = lineage.replay([(records.COMMIT, b"old"), (records.HANDOVER, same), (records.COMMIT, b"new")])

    assert kept == [(records.COMMIT, b"new")]
    assert unrecorded == []


# ------------------------------------------------------------------------------------ the block that ends an epoch


def consent(solo: Solo, name: str, roster: Roster = SECOND, epoch: int = 1, index: int = 1, height: int = 1) -> SignedConsent:
    statement = change_statement(replace(solo.committee, epoch=epoch), roster.digest(), index, height)
    return SignedConsent(name, index, height, solo.notary.keyring(name).sign(statement))


def ending_block(solo: Solo, *consents: SignedConsent) -> Block:
    author, ending = chain.leader_of(solo.genesis, 1, solo.committee), Ending(SECOND, consents)
    return chain.extend(solo.genesis, solo.genesis_qc.encode(), 1, author, [], solo.committee, solo.timing, (), ending)


def test_a_member_votes_for_an_end_with_the_consents_of_a_quorum() -> None:
    solo = Solo("n1")
    block = ending_block(solo, *(consent(solo, name) for name in ("n2", "n3", "n4")))

    solo.show(block)

    assert (block.index, block.mark) == (1, EntryKind.CHECKPOINT)
    assert [vote.block for vote in solo.said(Vote)] == [block.digest]


@pytest.mark.parametrize(
    "third",
    [
        None,
        {"name": "n3"},
        {"name": "n4", "index": 0},
        {"name": "n4", "height": 0},
        {"name": "n4", "epoch": 2},
        {"name": "n4", "roster": replace(SECOND, lie=0)},
    ],
    ids=["missing", "repeated", "expired index", "expired height", "another epoch", "another roster"],
)
def test_nobody_votes_for_an_end_without_the_consents_of_a_quorum(third) -> None:
    solo = Solo("n1")
    consents = [consent(solo, "n2"), consent(solo, "n3"), *([] if third is None else [consent(solo, **third)])]

    solo.show(ending_block(solo, *consents))

    assert solo.said(Vote) == []


@pytest.mark.parametrize("keeps_ending", [False, True])
def test_no_entry_follows_the_end(keeps_ending) -> None:
    solo = Solo("n1")
    end = ending_block(solo, *(consent(solo, name) for name in ("n2", "n3", "n4")))
    empty = solo.block(end, 2)
    fields = {name: getattr(empty, name) for name in chain._FIELDS}
    fields |= {"payload": (batch_digest(BLOCK, b"late"),), "index": end.index + 1, "weight": 4}
    late = make_block(**fields | {"ending": empty.ending if keeps_ending else None})

    assert chain.why_invalid(empty, end, [], solo.committee, solo.timing) == ""
    assert chain.why_invalid(late, end, [4], solo.committee, solo.timing) != ""


def test_an_ending_block_survives_its_encoding() -> None:
    solo = Solo("n1")
    block = ending_block(solo, consent(solo, "n2"))

    assert decode_block(block.encoded) == block


@pytest.mark.parametrize(
    ("place", "value"), [(1, b"junk"), (1, "text"), (2, [["n2", -1, 1, b""]]), (2, [[1, 1, 1, b""]]), (3, 4)]
)
def test_a_malformed_ending_is_refused(place, value) -> None:
    items = msgpack.unpackb(ending_block(Solo("n1")).encoded)
    items[place] = value

    with pytest.raises(BlockError):
        decode_block(msgpack.packb(items))
