"""Tests of checkpoints: a quorum with equal states certifies them, an older certificate never replaces a newer one, and a
Byzantine member can spoil only its own vote."""

from dataclasses import replace
from itertools import permutations

import pytest
from bft_chain import Growing, batch, checkpoint_at, checkpoint_vote, committee_of
from bft_checkpoints import FOUR, ONE, STATE, THREE, TWO, certificate_of, meta_of, vote_of
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus.bft.block import Block
from consensus.bft.certificates import CertificateError, Checkpoint, CheckpointCertificate, decode_checkpoint
from consensus.bft.messages import CheckpointVote
from consensus.bft.storage.checkpoints import MAX_EARLY, Checkpoints, StateTransfer, read_header
from consensus.bft.timing import Timing
from consensus.core import EntryKind
from sim.faults.byzantine.keys import Notary

TIMING = Timing(snapshot_bytes=100)


def marked_blocks(count: int) -> list[Block]:
    """Returns `count` consecutive blocks. Each of them ends with a CHECKPOINT entry."""
    chain = Growing(FOUR, TIMING)
    blocks = [chain.grow([batch(str(number + 1), 100)]) for number in range(count)]
    assert {block.mark for block in blocks} == {EntryKind.CHECKPOINT}
    return blocks


BLOCKS = marked_blocks(7)
"""The first two are equal to ONE and TWO."""


class Counting:
    """A keyring that counts verifications."""

    def __init__(self, node: str) -> None:
        self._ring = Notary(FOUR.members).keyring(node)
        self.verified = 0

    def sign(self, data: bytes) -> bytes:
        return self._ring.sign(data)

    def verify(self, node: str, data: bytes, signature: bytes) -> bool:
        self.verified += 1
        return self._ring.verify(node, data, signature)


def checkpoints(node: str = "a") -> tuple[Checkpoints, Counting]:
    ring = Counting(node)
    return Checkpoints(FOUR, ring, node), ring


def true_vote(name: str, block: Block = ONE, digest: bytes = STATE) -> CheckpointVote:
    return checkpoint_vote(FOUR, name, checkpoint_at(block, digest))


def certified(block: Block = ONE) -> CheckpointCertificate:
    held, _ = checkpoints()
    held.applied(block.index, STATE, block)
    made = [held.vote(name, true_vote(name, block)) for name in "bcd"][-1]
    assert made is not None
    return made


def test_a_quorum_of_equal_votes_is_a_certificate_that_verifies_from_outside() -> None:
    held, _ = checkpoints()
    held.applied(ONE.index, STATE, ONE)
    assert held.own_votes() == []
    assert held.taken(meta_of(ONE)) == true_vote("a")
    assert held.own_votes() == [true_vote("a")]
    assert held.vote("b", true_vote("b")) is None
    assert held.certificate() is None
    made = held.vote("c", true_vote("c"))
    assert made is not None
    assert made is held.certificate()
    assert decode_checkpoint(held.encoded()) == made
    made.verify(FOUR, Notary(FOUR.members).keyring("d"))
    assert read_header(made) == ONE
    assert made.checkpoint.meta(FOUR.members) == meta_of(ONE)
    assert held.index == ONE.index
    assert held.own_votes() == [], "a vote is not sent again once a certificate covers it"


@pytest.mark.parametrize("order", list(permutations(["applied", "b", "c", "d"])))
def test_in_whatever_order_votes_and_block_come_the_certificate_forms_once(order: tuple[str, ...]) -> None:
    held, _ = checkpoints()
    made = []
    for step in order:
        if step == "applied":
            held.applied(ONE.index, STATE, ONE)
        else:
            held.vote(step, true_vote(step))
        made.append(held.certificate() is not None)
    # The certificate needs three votes and the block. This node has not taken its own snapshot, so all four steps are needed.
    assert made == [False, False, False, True]


def test_this_nodes_own_vote_counts_only_when_its_snapshot_is_durable() -> None:
    held, _ = checkpoints()
    held.applied(ONE.index, STATE, ONE)
    for name in "bc":
        held.vote(name, true_vote(name))
    assert held.certificate() is None, "this node's own vote is missing"
    assert held.taken(meta_of(TWO)) is None, "this node has not applied that entry"
    held.taken(meta_of(ONE))
    assert held.certificate() is not None


def test_this_node_votes_only_for_checkpoint_entries() -> None:
    held, _ = checkpoints()
    plain = Growing(FOUR, TIMING).grow([batch("x", 99)])
    held.applied(plain.index, STATE, plain)
    assert held.taken(meta_of(plain)) is None
    with pytest.raises(ValueError, match="not at entry 1"):
        held.applied(ONE.index - 1, STATE, ONE)


def test_the_same_vote_again_counts_once() -> None:
    held, _ = checkpoints()
    held.applied(ONE.index, STATE, ONE)
    for _ in range(5):
        assert held.vote("b", true_vote("b")) is None
        assert held.vote("c", true_vote("c")) is None
    held.taken(meta_of(ONE))
    held.taken(meta_of(ONE))
    certificate = held.certificate()
    assert certificate is not None
    assert [name for name, _ in certificate.signatures] == ["a", "b", "c"]


def test_votes_for_different_states_make_no_certificate_together() -> None:
    held, _ = checkpoints()
    held.applied(ONE.index, STATE, ONE)
    held.taken(meta_of(ONE))
    held.vote("b", true_vote("b"))
    assert held.vote("c", true_vote("c", digest=b"x" * 32)) is None
    assert held.vote("d", true_vote("d", digest=b"y" * 32)) is None
    assert held.certificate() is None


def test_a_forged_vote_is_found_out_when_it_is_needed_and_the_true_one_is_still_taken() -> None:
    held, ring = checkpoints()
    held.applied(ONE.index, STATE, ONE)
    held.taken(meta_of(ONE))
    held.vote("b", true_vote("b"))
    assert ring.verified == 0, "no signature is verified before there are enough votes"
    forged = replace(true_vote("c"), signature=true_vote("d").signature)
    assert held.vote("c", forged) is None
    assert ring.verified == 2
    assert held.vote("c", forged) is None
    assert ring.verified == 3, "only c's signature is verified again"
    assert held.vote("c", true_vote("c")) is not None


@pytest.mark.parametrize(
    ("sender", "changes", "text"),
    [
        ("x", {}, "not a member"),
        ("b", {"epoch": 2}, "epoch 2"),
        ("b", {"signature": b""}, "without a signature"),
        ("b", {"signature": "s" * 64}, "without a signature"),
        ("b", {"checkpoint": b"junk"}, "malformed checkpoint|a field"),
        ("b", {"checkpoint": "text"}, "without a checkpoint"),
    ],
)
def test_an_invalid_vote_is_refused_with_the_reason(sender: str, changes: dict[str, object], text: str) -> None:
    held, _ = checkpoints()
    vote = true_vote("b")
    for name, value in changes.items():
        setattr(vote, name, value)
    with pytest.raises(CertificateError, match=text):
        held.vote(sender, vote)


def test_a_vote_of_another_cluster_or_epoch_does_not_count() -> None:
    for other in (committee_of(4, cluster="other"), committee_of(4, epoch=2)):
        held, _ = checkpoints()
        held.applied(ONE.index, STATE, ONE)
        held.taken(meta_of(ONE))
        for name in "bcd":
            vote = replace(checkpoint_vote(other, name, checkpoint_at(ONE)), epoch=FOUR.epoch)
            assert held.vote(name, vote) is None


def test_two_states_signed_by_one_member_are_evidence_against_it_and_the_first_counts() -> None:
    held, _ = checkpoints()
    held.vote("d", true_vote("d"))
    held.vote("d", true_vote("d", digest=b"x" * 32))
    held.vote("d", true_vote("d", digest=b"y" * 32))
    [conflict] = held.conflicts
    assert (conflict.node, conflict.index) == ("d", ONE.index)
    assert (conflict.first, conflict.second) == (true_vote("d"), true_vote("d", digest=b"x" * 32))
    held.applied(ONE.index, STATE, ONE)
    held.vote("b", true_vote("b"))
    assert held.vote("c", true_vote("c")) is not None


def test_a_forged_vote_is_no_evidence_and_does_not_prevent_a_certificate() -> None:
    held, _ = checkpoints()
    wrong = true_vote("d", digest=b"x" * 32)
    held.vote("d", replace(wrong, signature=b"f" * 64))
    held.vote("d", true_vote("d"))
    held.vote("d", replace(wrong, signature=b"f" * 64))
    assert held.conflicts == []
    held.applied(ONE.index, STATE, ONE)
    held.vote("b", true_vote("b"))
    assert held.vote("c", true_vote("c")) is not None


def test_the_true_signature_takes_the_place_of_a_damaged_one() -> None:
    held, _ = checkpoints()
    held.vote("d", replace(true_vote("d"), signature=b"f" * 64))
    held.vote("d", true_vote("d"))
    held.vote("b", true_vote("b"))
    held.vote("c", true_vote("c"))
    held.applied(ONE.index, STATE, ONE)
    assert held.index == ONE.index


@given(st.lists(st.tuples(st.integers(0, 1 << 40), st.binary(min_size=32, max_size=32)), max_size=60))
@settings(max_examples=30, derandomize=True, deadline=None)
def test_a_flood_of_forged_votes_causes_little_verification_and_prevents_no_certificate(floods: list[tuple[int, bytes]]) -> None:
    held, ring = checkpoints()
    for index, digest in floods:
        checkpoint = replace(checkpoint_at(ONE, digest), index=ONE.index + 1 + index)
        held.vote("d", CheckpointVote(1, checkpoint.body(), b"f" * 64))
    # Signatures are verified only if the member seems to have signed two states for one index.
    assert ring.verified <= 2 * len(floods)
    if len({index for index, _ in floods}) == len(floods):
        assert ring.verified == 0
    held.applied(ONE.index, STATE, ONE)
    held.taken(meta_of(ONE))
    held.vote("b", true_vote("b"))
    made = held.vote("c", true_vote("c"))
    assert made is not None
    assert [name for name, _ in made.signatures] == ["a", "b", "c"]


def test_votes_that_arrive_early_are_kept_for_the_newest_few_checkpoints() -> None:
    held, _ = checkpoints()
    for block in BLOCKS:
        held.vote("b", true_vote("b", block))
        held.vote("c", true_vote("c", block))
    for block in BLOCKS:
        held.applied(block.index, STATE, block)
        held.taken(meta_of(block))
        kept = block in BLOCKS[-MAX_EARLY:]
        assert held.index == (block.index if kept else 0)


def test_a_checkpoint_can_be_certified_however_many_follow_before_its_snapshots_are_durable() -> None:
    held, _ = checkpoints()
    for block in BLOCKS:
        held.applied(block.index, STATE, block)
        held.vote("b", true_vote("b", block))  # b's disk is fast
    assert held.taken(meta_of(ONE)) == true_vote("a")
    assert held.vote("c", true_vote("c")) is not None


def test_the_newest_certificate_never_goes_back() -> None:
    held, ring = checkpoints()
    newer, older = certified(TWO), certified(ONE)
    assert held.offer(newer.encode()) == newer
    verified = ring.verified
    assert held.offer(older.encode()) is None
    assert held.offer(newer.encode()) is None
    assert ring.verified == verified, "a certificate that is not newer is not verified"
    held.applied(ONE.index, STATE, ONE)
    assert held.taken(meta_of(ONE)) is None
    for digest in (STATE, b"x" * 32):
        assert held.vote("b", true_vote("b", digest=digest)) is None
    assert held.conflicts == [], "votes up to the certified checkpoint are ignored"
    assert held.certificate() == newer
    assert held.encoded() == newer.encode()


def remade(certificate: CheckpointCertificate, **changes: object) -> bytes:
    checkpoint: Checkpoint = replace(certificate.checkpoint, **changes)  # type: ignore[arg-type]
    return replace(certificate, checkpoint=checkpoint).encode()


def test_an_offered_certificate_that_does_not_hold_is_refused_and_changes_nothing() -> None:
    held, _ = checkpoints()
    good = certified(TWO)
    shorter = replace(good, signatures=good.signatures[:2])
    doubled = replace(good, signatures=(good.signatures[0], *good.signatures[:2]))
    cases = [
        (b"junk", "malformed checkpoint certificate|a field"),
        (shorter.encode(), "2 checkpoints; a quorum is 3"),
        (doubled.encode(), "counted twice"),
        (replace(good, header=ONE.encoded).encode(), "does not match the block"),
        (replace(good, header=b"junk").encode(), "header of a checkpoint is not a block"),
        (remade(good, digest=b"x" * 32), "invalid signature"),
        (remade(good, root=b"x" * 32), "invalid signature"),
        (remade(good, size=1), "invalid signature"),
        (remade(good, chain=b"x" * 32), "invalid signature"),
        (remade(good, index=TWO.index + 1), "does not match the block"),
        (remade(good, height=9), "does not match the block"),
        (remade(good, round=9), "does not match the block"),
    ]
    for encoded, text in cases:
        with pytest.raises(CertificateError, match=text):
            held.offer(encoded)
    assert held.offer(b"") is None, "a peer without a certificate sends an empty one"
    assert held.certificate() is None
    assert held.offer(good.encode()) == good


def test_a_quorum_certifies_another_state_than_this_nodes() -> None:
    held, _ = checkpoints()
    held.applied(ONE.index, b"x" * 32, ONE)
    held.taken(meta_of(ONE))
    for name in "bcd":
        held.vote(name, true_vote(name))
    assert held.index == ONE.index


def test_own_votes_come_back_from_the_journal_and_still_make_a_certificate() -> None:
    # All nodes lost power before any of them had a quorum of votes. Entries that were already applied are not applied again, so
    # no new votes are created.
    restarted = [checkpoints(name)[0] for name in "abc"]
    for name, held in zip("abc", restarted, strict=True):
        held.resume(true_vote(name), ONE)
        assert held.own_votes() == [true_vote(name)]
    said = [(name, vote) for name, held in zip("abc", restarted, strict=True) for vote in held.own_votes()]
    for held in restarted:
        for name, vote in said:
            held.vote(name, vote)
        assert held.index == ONE.index


def test_a_vote_from_the_journal_is_for_the_block_that_it_names() -> None:
    held, _ = checkpoints()
    with pytest.raises(CertificateError, match="does not match the block"):
        held.resume(true_vote("a", TWO), ONE)
    plain = Growing(FOUR, TIMING).grow([batch("x", 99)])
    with pytest.raises(CertificateError, match="does not match the block"):
        held.resume(true_vote("a", plain), plain)
    held.offer(certified(TWO).encode())
    held.resume(true_vote("a", ONE), ONE)
    assert held.own_votes() == [], "a newer checkpoint is certified"


def test_a_vote_once_signed_is_not_signed_differently_after_a_restart() -> None:
    held, _ = checkpoints()
    held.resume(true_vote("a"), ONE)
    held.applied(ONE.index, b"x" * 32, ONE)
    held.taken(meta_of(ONE))
    assert held.own_votes() == [true_vote("a")]


def test_a_state_of_another_block_than_the_committed_one_is_not_certified_here() -> None:
    held, _ = checkpoints()
    held.applied(ONE.index, STATE, ONE)
    for name in "bcd":
        other = replace(checkpoint_at(ONE), block=b"x" * 32)
        assert held.vote(name, checkpoint_vote(FOUR, name, other)) is None
    assert held.certificate() is None


def test_a_node_whose_snapshots_are_always_behind_the_certified_ones_deletes_blocks_up_to_its_own() -> None:
    transfer = StateTransfer("a", FOUR, Counting("a"), 1)
    for block in (ONE, TWO):
        transfer.delivered(block)
        transfer.applied(block.index, STATE)
    transfer.checkpoints.offer(certified(TWO).encode())
    assert transfer.covered_block() == b""
    transfer.taken(meta_of(ONE), 0)
    assert transfer.covered_block() == ONE.digest


# ------------------------------------------------------------------------ what a certificate ends, and second votes

OTHER_STATE = b"x" * 32


@pytest.fixture
def held() -> Checkpoints:
    """The checkpoints of member a."""
    return Checkpoints(FOUR, Notary(FOUR.members).keyring("a"), "a")


def test_a_checkpoint_that_was_certified_before_it_is_applied_is_not_signed(held: Checkpoints) -> None:
    held.offer(certificate_of(ONE))
    held.applied(ONE.index, STATE, ONE)
    assert held.taken(meta_of(ONE)) is None
    assert held.own_votes() == []


def test_of_the_applied_checkpoints_only_those_after_the_certified_one_are_signed(held: Checkpoints) -> None:
    for block in (ONE, TWO, THREE):
        held.applied(block.index, STATE, block)
    held.offer(certificate_of(TWO))
    assert [held.taken(meta_of(block)) for block in (ONE, TWO, THREE)] == [None, None, vote_of("a", THREE)]
    assert held.own_votes() == [vote_of("a", THREE)]


def test_only_votes_after_the_certified_checkpoint_are_restored_from_the_journal(held: Checkpoints) -> None:
    held.offer(certificate_of(TWO))
    for block in (ONE, TWO, THREE):
        held.resume(vote_of("a", block), block)
    assert held.own_votes() == [vote_of("a", THREE)]


def test_another_certificate_of_the_same_checkpoint_does_not_replace_the_first(held: Checkpoints) -> None:
    assert held.offer(certificate_of(ONE, "bcd")) is not None
    assert held.offer(certificate_of(ONE, "abc")) is None
    assert held.encoded() == certificate_of(ONE, "bcd")


def test_votes_are_kept_and_compared_only_for_checkpoints_after_the_certified_one(held: Checkpoints) -> None:
    held.offer(certificate_of(TWO))
    for block in (ONE, TWO, THREE):
        held.vote("b", vote_of("b", block))
        held.vote("b", vote_of("b", block, OTHER_STATE))
    assert [conflict.index for conflict in held.conflicts] == [THREE.index]


def test_a_vote_that_is_sent_again_is_no_evidence_against_its_sender(held: Checkpoints) -> None:
    held.vote("b", vote_of("b", ONE))
    held.vote("b", vote_of("b", ONE))
    assert held.conflicts == []


def test_a_repeated_vote_cannot_replace_a_signature_that_was_verified(held: Checkpoints) -> None:
    held.applied(ONE.index, STATE, ONE)
    held.vote("b", vote_of("b", ONE))
    held.vote("c", vote_of("c", ONE))
    # Three votes agree, so all are verified. Those of b and c are valid.
    assert held.vote("d", replace(vote_of("d", ONE), signature=bytes(64))) is None
    held.vote("b", replace(vote_of("b", ONE), signature=bytes(64)))
    held.vote("d", vote_of("d", ONE))
    assert held.encoded() == certificate_of(ONE)


def test_votes_of_a_quorum_for_different_snapshots_are_reported_until_a_checkpoint_is_certified(held: Checkpoints) -> None:
    held.applied(ONE.index, STATE, ONE)
    held.taken(meta_of(ONE))
    held.vote("b", vote_of("b", ONE))
    assert held.why_snapshots_differ() == ""

    held.vote("c", checkpoint_vote(FOUR, "c", replace(checkpoint_at(ONE), root=b"x" * 32)))
    assert "`snapshot`" in held.why_snapshots_differ()
    assert "a, b | c" in held.why_snapshots_differ()

    held.vote("d", vote_of("d", ONE))
    assert held.why_snapshots_differ() == ""


def test_an_own_snapshot_that_is_not_the_certified_one_is_reported_until_the_next_one_is(held: Checkpoints) -> None:
    held.offer(certificate_of(ONE))
    held.taken(replace(meta_of(ONE), root=b"x" * 32))
    assert f"entry {ONE.index}" in held.why_snapshots_differ()

    held.offer(certificate_of(TWO))
    held.taken(meta_of(TWO))
    assert held.why_snapshots_differ() == ""
