"""Tests of finality proofs: a valid proof is accepted, and a proof with any change is rejected."""

import dataclasses
import itertools
import json
from collections.abc import Sequence
from dataclasses import replace
from hashlib import blake2b

import pytest
from bft_chain import committee_of, seal
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus.bft.block import Block, batch_digest, decode_block, genesis, genesis_qc, make_block
from consensus.bft.certificates import QuorumCertificate
from consensus.bft.chain import extend
from consensus.bft.committee import Committee
from consensus.bft.signing import vote_statement
from consensus.bft.timing import Timing
from consensus.core import EntryKind
from node.replica.finality import MAX_BLOCKS, NoProof, Proof, ProofResult, first_index, from_json, prove, to_json, verify
from sim.faults.byzantine.keys import Notary

NAMES = ("n1", "n2", "n3", "n4")
COMMITTEE = Committee.usual("3f2a9c01", 1, NAMES)
TIMING = Timing(mark_heights=3)
FOUR = committee_of(4)
SIGNERS = FOUR.members[:3]


def signature(node: str, data: bytes) -> bytes:
    return blake2b(data, key=node.encode(), digest_size=64).digest()


class Keys:
    """Verifies the signatures of all members."""

    def sign(self, data: bytes) -> bytes:
        raise AssertionError("nothing is signed when a proof is checked")

    def verify(self, node: str, data: bytes, signed: bytes) -> bool:
        return node in NAMES and signature(node, data) == signed


def certify(block: Block, signers: tuple[str, ...] = NAMES[:3]) -> bytes:
    """Returns an encoded quorum certificate for a block."""
    statement = vote_statement(COMMITTEE, block.round, block.digest)
    votes = tuple((node, signature(node, statement)) for node in signers)
    return QuorumCertificate(block.round, block.digest, votes).encode()


BATCHES: dict[bytes, tuple[int, bytes]] = {}
"""Digest of a batch -> (kind of its entry, payload). `chain` adds the batches of its blocks."""


def chain(rounds: list[int], batches: int = 2) -> list[Block]:
    """Returns a chain with one block for each of these rounds. Each block has its own batches."""
    parent, justify = genesis(COMMITTEE), genesis_qc(COMMITTEE).encode()
    path = []
    for round in rounds:
        named = []
        for number in range(batches):
            payload = b"batch %d of round %d" % (number, round)
            digest = batch_digest(EntryKind.BLOCK, payload)
            BATCHES[digest] = (int(EntryKind.BLOCK), payload)
            named.append((digest, len(payload)))
        parent = extend(parent, justify, round, "n1", named, COMMITTEE, TIMING)
        justify = certify(parent)
        path.append(parent)
    return path


def proof_of(path: list[Block], index: int) -> Proof:
    return prove(COMMITTEE, path, certify(path[-1]), BATCHES.get, index)


PATH = chain([1, 2, 4, 5, 6])


def test_a_proof_of_any_committed_entry_shows_its_payload_and_its_block() -> None:
    last = PATH[3].index  # the block of round 5, which is committed by its child of round 6
    for index in range(1, last + 1):
        shown = verify(proof_of(PATH, index), COMMITTEE, Keys())
        block = next(block for block in PATH if first_index(block) <= index <= block.index)
        assert (shown.index, shown.round, shown.block) == (index, block.round, block.digest)
        place = index - first_index(block)
        if place < 2:
            assert shown.payload == b"batch %d of round %d" % (place, block.round)
        else:
            assert (shown.kind, shown.payload) == (block.mark, b"")
    assert any(block.mark for block in PATH[:4]), "one of the proven entries is a digest entry"


def test_a_block_without_a_child_in_the_next_round_is_proven_by_a_later_committed_block() -> None:
    shown = verify(proof_of(PATH, PATH[1].index), COMMITTEE, Keys())
    assert (shown.round, shown.committed_round) == (2, 4)


def test_an_entry_that_is_not_committed_has_no_proof() -> None:
    with pytest.raises(NoProof, match="not committed yet"):
        proof_of(PATH, PATH[4].index)
    with pytest.raises(NoProof, match="not committed yet"):
        proof_of(chain([1, 3, 5]), 1)
    with pytest.raises(NoProof, match="none of the given blocks"):
        proof_of(PATH, PATH[4].index + 1)


def test_a_proof_can_be_converted_to_json_and_back() -> None:
    proof = proof_of(PATH, 3)
    text = json.dumps({"unverified": True, **to_json(proof)})
    assert from_json(text) == proof


@pytest.mark.parametrize("text", ["", "[]", "{}", "null", '{"version": 1}', '{"version": 2}', "[" * 100_000])
def test_json_that_is_no_proof_is_refused(text: str) -> None:
    with pytest.raises(NoProof):
        from_json(text)


def forged(**changes: object) -> Proof:
    return dataclasses.replace(proof_of(PATH, 3), **changes)  # type: ignore[arg-type]


def test_no_other_payload_index_kind_cluster_or_epoch_can_be_put_into_a_proof() -> None:
    for change in (
        {"payload": b"batch 1 of round 1"},
        {"payload": b""},
        {"index": 4},
        {"index": 1},
        {"index": 0},
        {"index": -1},
        {"kind": 0},
        {"kind": 2},
        {"kind": 300},
        {"cluster": "3f2a9c02"},
        {"epoch": 2},
    ):
        with pytest.raises(NoProof):
            verify(forged(**change), COMMITTEE, Keys())


def test_a_proof_cannot_show_a_digest_mark_with_a_payload_or_another_kind() -> None:
    block = next(block for block in PATH if block.mark)
    proof = proof_of(PATH, block.index)
    assert verify(proof, COMMITTEE, Keys()).payload == b""
    with pytest.raises(NoProof, match="mark"):
        verify(dataclasses.replace(proof, payload=b"x"), COMMITTEE, Keys())
    with pytest.raises(NoProof, match="mark"):
        verify(dataclasses.replace(proof, kind=1), COMMITTEE, Keys())


def test_certified_blocks_prove_nothing_if_their_rounds_are_not_consecutive() -> None:
    path = chain([1, 3])
    proof = Proof(
        cluster=COMMITTEE.cluster,
        epoch=1,
        index=1,
        kind=1,
        payload=BATCHES[path[0].payload[0]][1],
        blocks=tuple(b.encoded for b in path),
        certificate=certify(path[1]),
    )
    with pytest.raises(NoProof, match="not consecutive"):
        verify(proof, COMMITTEE, Keys())


def test_a_proof_in_which_a_block_is_missing_is_refused() -> None:
    proof = proof_of(PATH, PATH[1].index)
    assert [decode_block(block).round for block in proof.blocks] == [2, 4, 5]
    with pytest.raises(NoProof, match="not the parent"):
        verify(dataclasses.replace(proof, blocks=(proof.blocks[0], *proof.blocks[2:])), COMMITTEE, Keys())
    with pytest.raises(NoProof, match="2 to 1024 blocks, not 1"):
        verify(dataclasses.replace(proof, blocks=proof.blocks[:1]), COMMITTEE, Keys())


@pytest.mark.parametrize(
    "signers", [NAMES[:2], (), ("n1", "n1", "n2"), ("n1", "n2", "n9")], ids=["few", "none", "twice", "stranger"]
)
def test_a_certificate_without_a_quorum_of_distinct_members_proves_nothing(signers: tuple[str, ...]) -> None:
    last = decode_block(proof_of(PATH, 3).blocks[-1])
    with pytest.raises(NoProof):
        verify(forged(certificate=certify(last, signers)), COMMITTEE, Keys())


def test_the_certificate_of_the_lower_block_is_verified_too() -> None:
    """Two blocks of consecutive rounds commit the first only if both are certified. A Byzantine leader can put any certificate
    into its block."""
    first = chain([1])[0]
    weak = certify(first, NAMES[:1])
    child = extend(first, weak, 2, "n1", [], COMMITTEE, TIMING)
    proof = Proof(
        cluster=COMMITTEE.cluster,
        epoch=1,
        index=1,
        kind=1,
        payload=BATCHES[first.payload[0]][1],
        blocks=(first.encoded, child.encoded),
        certificate=certify(child),
    )
    with pytest.raises(NoProof, match="quorum"):
        verify(proof, COMMITTEE, Keys())


def test_a_proof_of_another_committee_is_refused() -> None:
    other = Committee("3f2a9c01", 1, ("n1", "n2", "n4", "n5"), 1, 1)
    with pytest.raises(NoProof, match="votes of n3, which is not a member"):
        verify(forged(), other, Keys())
    with pytest.raises(NoProof, match="invalid signature"):
        verify(forged(), COMMITTEE, OtherKeys())


class OtherKeys(Keys):
    def verify(self, node: str, data: bytes, signed: bytes) -> bool:
        return signature(node + "'", data) == signed


@pytest.mark.medium
@settings(max_examples=200, derandomize=True)
@given(st.data())
def test_no_byte_of_blocks_and_certificate_can_be_changed(data: st.DataObject) -> None:
    proof = proof_of(PATH, data.draw(st.integers(1, PATH[3].index)))
    parts = [*proof.blocks, proof.certificate]
    which = data.draw(st.integers(0, len(parts) - 1))
    at = data.draw(st.integers(0, len(parts[which]) - 1))
    changed = bytearray(parts[which])
    changed[at] ^= data.draw(st.integers(1, 255))
    parts[which] = bytes(changed)
    with pytest.raises(NoProof):
        verify(dataclasses.replace(proof, blocks=tuple(parts[:-1]), certificate=parts[-1]), COMMITTEE, Keys())


@settings(max_examples=50, derandomize=True)
@given(st.lists(st.binary(max_size=60), max_size=4), st.binary(max_size=60))
def test_random_bytes_raise_no_proof_and_no_other_exception(blocks: list[bytes], certificate: bytes) -> None:
    with pytest.raises(NoProof):
        verify(forged(blocks=tuple(blocks), certificate=certificate), COMMITTEE, Keys())


def test_the_first_entry_of_a_block_follows_the_last_of_its_parent() -> None:
    for parent, child in itertools.pairwise(PATH):
        assert first_index(child) == parent.index + 1


def test_a_complete_proof_in_another_format_version_is_refused_with_both_versions() -> None:
    with pytest.raises(NoProof, match="format version 3; this program reads versions up to 2"):
        from_json(json.dumps({**to_json(forged()), "version": 3}))


@pytest.mark.parametrize("change", [{"epoch": "1"}, {"index": 3.0}, {"kind": True}, {"cluster": 7}])
def test_a_proof_with_a_field_of_a_wrong_type_is_refused(change: dict[str, object]) -> None:
    with pytest.raises(NoProof, match="not a proof"):
        from_json(json.dumps({**to_json(forged()), **change}))


def test_an_entry_whose_payload_is_no_longer_stored_has_no_proof() -> None:
    with pytest.raises(NoProof, match="payload of entry 1 is no longer stored"):
        prove(COMMITTEE, PATH, certify(PATH[-1]), lambda digest: None, 1)


def test_no_proof_is_made_that_has_more_blocks_than_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.replica.finality.MAX_BLOCKS", 2)
    assert len(proof_of(PATH, 1).blocks) == 2
    with pytest.raises(NoProof, match="only 3 blocks later; a proof holds 2"):
        proof_of(PATH, PATH[1].index)


def block(parent: QuorumCertificate, round: int, kind: int = 1, epoch: int = FOUR.epoch) -> Block:
    """Returns a block with one batch and no mark. The batch is entry number `round`."""
    start, payload = genesis(FOUR), (batch_digest(kind, b"batch"),)
    return make_block(epoch, round, round, "a", parent.encode(), payload, round, 0, 0, (0, 0), start.standing, start.schedule)


def child(parent: Block, round: int, epoch: int = FOUR.epoch) -> Block:
    return block(seal(FOUR, parent, SIGNERS), round, epoch=epoch)


def check(path: Sequence[Block], index: int = 1, kind: int = 1, payload: bytes = b"batch") -> ProofResult:
    certificate = seal(FOUR, path[-1], SIGNERS).encode()
    proof = Proof(
        cluster=FOUR.cluster,
        epoch=FOUR.epoch,
        index=index,
        kind=kind,
        payload=payload,
        blocks=tuple(one.encoded for one in path),
        certificate=certificate,
    )
    return verify(proof, FOUR, Notary(FOUR.members).keyring("a"))


FIRST = block(genesis_qc(FOUR), 1)


def test_the_entry_after_a_block_without_a_mark_cannot_be_passed_off_as_its_mark() -> None:
    with pytest.raises(NoProof, match="entry 2 is not in the block of round 1"):
        check([FIRST, child(FIRST, 2)], index=2, kind=0, payload=b"")


def test_a_proof_may_have_exactly_the_maximum_number_of_blocks() -> None:
    path = [FIRST]
    while len(path) < MAX_BLOCKS - 1:  # only the last two certificates need votes
        path.append(block(QuorumCertificate(path[-1].round, path[-1].digest, ()), len(path) + 1))
    path.append(child(path[-1], MAX_BLOCKS))
    assert check(path).committed_round == MAX_BLOCKS - 1
    with pytest.raises(NoProof, match=f"not {MAX_BLOCKS + 1}"):
        check([*path, child(path[-1], MAX_BLOCKS + 1)])


def test_a_certificate_that_names_the_parent_with_another_round_does_not_link_two_blocks() -> None:
    with pytest.raises(NoProof, match="round 1 is not the parent"):
        check([FIRST, child(replace(FIRST, round=7), 2)])


def test_a_block_of_another_epoch_makes_a_proof_invalid() -> None:
    with pytest.raises(NoProof, match="another epoch"):
        check([FIRST, child(FIRST, 2, epoch=FOUR.epoch + 1)])


@pytest.mark.parametrize(("kind", "beyond"), [(0, -1), (255, 256)])
def test_the_kind_of_a_proven_batch_is_any_value_of_one_byte(kind: int, beyond: int) -> None:
    first = block(genesis_qc(FOUR), 1, kind)
    path = [first, child(first, 2)]
    assert check(path, kind=kind).kind == kind
    with pytest.raises(NoProof, match="another payload or kind"):
        check(path, kind=beyond)
