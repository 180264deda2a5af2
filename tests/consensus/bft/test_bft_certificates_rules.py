"""Tests the limits and field types that the decoders of certificates enforce."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgpack
import pytest

from consensus.bft.certificates import (
    MOST_ENCODED,
    CertificateError,
    Checkpoint,
    CheckpointCertificate,
    QuorumCertificate,
    TimeoutCertificate,
    decode_checkpoint,
    decode_qc,
    decode_tc,
)
from consensus.bft.committee import MOST_MEMBERS

DIGEST = bytes(32)
SIGNATURE = bytes(64)
CHECKPOINT = Checkpoint(1, 1, DIGEST, 1, DIGEST, DIGEST, DIGEST, 1)


def checkpoint_of_size(size: int) -> bytes:
    overhead = len(CheckpointCertificate(CHECKPOINT, bytes(size), ()).encode()) - size
    encoded = CheckpointCertificate(CHECKPOINT, bytes(size - overhead), ()).encode()
    assert len(encoded) == size
    return encoded


def test_a_certificate_may_have_the_maximum_length_but_no_byte_more() -> None:
    assert decode_checkpoint(checkpoint_of_size(MOST_ENCODED)).checkpoint == CHECKPOINT
    with pytest.raises(CertificateError, match=f"at most {MOST_ENCODED} are allowed"):
        decode_checkpoint(checkpoint_of_size(MOST_ENCODED + 1))


def test_the_highest_round_and_the_longest_name_are_accepted() -> None:
    qc = QuorumCertificate(2**63 - 1, DIGEST, (("n" * 255, SIGNATURE),))
    assert decode_qc(qc.encode()) == qc


def test_all_members_of_the_largest_committee_may_sign_a_certificate() -> None:
    names = [f"n{number}" for number in range(MOST_MEMBERS)]
    qc = QuorumCertificate(1, DIGEST, tuple((name, SIGNATURE) for name in names))
    tc = TimeoutCertificate(2, tuple((name, 1, SIGNATURE) for name in names), qc.encode())
    assert decode_qc(qc.encode()) == qc
    assert decode_tc(tc.encode()) == tc


@pytest.mark.parametrize(
    ("decode", "fields", "reason"),
    [
        (decode_qc, [2**63, DIGEST, []], "out of range"),
        (decode_qc, [1, "x" * 32, []], "not 32 bytes long"),
        (decode_qc, [1, DIGEST, [["n" * 256, SIGNATURE]]], "name has the wrong type or length"),
        (decode_qc, [1, DIGEST, [0] * (MOST_MEMBERS + 1)], f"not a list of at most {MOST_MEMBERS}"),
        (decode_tc, [1, [0] * (MOST_MEMBERS + 1), b""], f"not a list of at most {MOST_MEMBERS}"),
        (decode_tc, [1, b"", b""], "timeouts are not a list"),
        (decode_tc, [1, [], "text"], "quorum certificate is not of type bytes"),
        (decode_checkpoint, [CHECKPOINT.body(), "text", []], "header is not of type bytes"),
    ],
)
def test_a_field_of_the_wrong_type_or_size_is_refused_with_the_reason(
    decode: Callable[[bytes], object], fields: list[Any], reason: str
) -> None:
    with pytest.raises(CertificateError, match=reason):
        decode(msgpack.packb(fields))
