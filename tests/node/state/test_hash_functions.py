"""Tests that a log may contain entries of both hash functions, and that a cluster accepts BLAKE3 only if it is set up for it."""

from hashlib import sha256

import pytest
from blake3 import blake3
from signers import Ring, Signer

from consensus.bft.block import batch_digest
from consensus.core import EntryKind, encode_entry
from consensus.hashing import BLAKE3, BLOCK_KINDS, SHA256
from node.kv import KvMachine, put
from node.state.blocks import PLACES, Group, commands_group, encode_block, open_group, signed_commands_group
from node.state.signed_requests import FORGED, SUFFIXES, RequestCheck, submit_statement
from node.state.state import ReplicatedState

COMMAND = put(b"key", b"value")


def bundle(signer: Signer, hashed_with: str, claimed: str) -> Group:
    signature = signer.sign(submit_statement("bench", PLACES, 0, [1], [COMMAND], hashed_with)) + SUFFIXES[claimed]
    return signed_commands_group(PLACES, 0, [1], [bytes(COMMAND)], signer.key, signature)


def test_each_entry_is_applied_and_extends_the_chain_with_the_function_of_its_kind() -> None:
    state = ReplicatedState(KvMachine())
    first = encode_entry(1, 1, EntryKind.BLOCK, encode_block([open_group("n1", 1)]))
    second = encode_entry(2, 1, EntryKind.BLAKE3_BLOCK, encode_block([commands_group(PLACES, 0, [1], [COMMAND])]))
    third = encode_entry(3, 1, EntryKind.NOOP, b"")
    for entry in (first, second, third):
        state.apply(entry)
    assert state.commands_applied == 1
    assert state.chain == sha256(blake3(sha256(bytes(32) + first).digest() + second).digest() + third).digest()


def test_the_digest_of_a_batch_is_made_with_the_function_of_its_kind() -> None:
    assert batch_digest(EntryKind.BLOCK, b"x") == sha256(b"ridethrough/bft/1/batch\x01x").digest()
    assert batch_digest(EntryKind.BLAKE3_BLOCK, b"x") == blake3(b"ridethrough/bft/1/batch\x05x").digest()


@pytest.mark.parametrize("of_cluster", BLOCK_KINDS)
@pytest.mark.parametrize("of_batch", BLOCK_KINDS)
@pytest.mark.parametrize("of_bundle", BLOCK_KINDS)
def test_a_cluster_accepts_sha256_and_its_own_function(of_cluster: str, of_batch: str, of_bundle: str) -> None:
    """Otherwise a client could make upgraded nodes accept what the others regard as invalid."""
    ring = Ring()
    check = RequestCheck("bench", ring.verify, KvMachine().check, 4096, of_cluster)
    problem = check.check(BLOCK_KINDS[of_batch], encode_block([bundle(ring.signer("ann"), of_bundle, of_bundle)]))
    assert (problem is None) == ({of_batch, of_bundle} <= {SHA256, of_cluster})


def test_a_signature_is_valid_only_with_the_function_that_its_signer_has_used() -> None:
    ring = Ring()
    ann, check = ring.signer("ann"), RequestCheck("bench", ring.verify, KvMachine().check, 4096, BLAKE3)
    assert check.check_group(bundle(ann, BLAKE3, SHA256)) == check.check_group(bundle(ann, SHA256, BLAKE3)) == FORGED
    *rest, signature = bundle(ann, BLAKE3, BLAKE3)
    for wrong in (signature + b"\x03", signature[:-1] + b"\x04", 3):
        assert check.check_group((*rest, wrong)) == "a signature that is not 64 bytes long"
    *rest, signature = ann.open_group(1)
    assert check.check_group((*rest, signature + SUFFIXES[BLAKE3])) == "a signature that is not 64 bytes long"
