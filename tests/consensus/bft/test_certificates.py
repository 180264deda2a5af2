"""Tests of certificates: valid only with signatures of enough distinct members for exactly the certified statement."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import msgpack
import pytest
from bft_chain import Growing, checkpoint_at, checkpoint_vote, committee_of, seal
from bft_solo import Counting, Solo
from hypothesis import given, settings
from hypothesis import strategies as st

from consensus.bft import signing
from consensus.bft.block import genesis, genesis_qc
from consensus.bft.certificates import (
    MAX_CERTIFICATES,
    MAX_ENCODED_BYTES,
    CertificateError,
    CertificateVerifier,
    Checkpoint,
    CheckpointCertificate,
    QuorumCertificate,
    TimeoutCertificate,
    decode_checkpoint,
    decode_qc,
    decode_tc,
    read_checkpoint,
)
from consensus.bft.committee import MAX_MEMBERS, Committee
from consensus.bft.signing import MAX_SIGNATURES, CachingKeyring
from consensus.bft.timing import Timing
from sim.faults.byzantine.keys import Notary

FOUR = committee_of(4)
OTHERS = [committee_of(4, cluster="other"), committee_of(4, epoch=2), committee_of(4, cluster="d"), committee_of(4, cluster="")]
RING = Notary(FOUR.members).keyring("a")
CHAIN = Growing(FOUR, Timing())
CHAIN.grow()
TOP = CHAIN.grow()
GENESIS = genesis(FOUR).digest


def sign(name: str, statement: bytes) -> bytes:
    return Notary(("a", "b", "c", "d", "x")).signer(name).sign(statement)


def qc(signers: str = "abc", committee: Committee = FOUR) -> QuorumCertificate:
    return seal(committee, TOP, list(signers))


def tc(highs: dict[str, int] | None = None, round: int = 5, committee: Committee = FOUR) -> TimeoutCertificate:
    highs = {"a": 2, "b": 1, "c": 0} if highs is None else highs
    rows = tuple((name, high, sign(name, signing.timeout_statement(committee, round, high))) for name, high in highs.items())
    return TimeoutCertificate(round, rows, qc(committee=committee).encode())


def checkpoint(signers: str = "abc", committee: Committee = FOUR) -> CheckpointCertificate:
    state = checkpoint_at(TOP)
    votes = tuple((name, checkpoint_vote(committee, name, state).signature) for name in signers)
    return CheckpointCertificate(state, TOP.encoded, votes)


def refused(certificate: QuorumCertificate | TimeoutCertificate | CheckpointCertificate) -> str:
    """Returns the reason why a certificate is invalid. Fails if it is valid."""
    arguments = () if isinstance(certificate, CheckpointCertificate) else (GENESIS,)
    with pytest.raises(CertificateError) as caught:
        certificate.verify(FOUR, RING, *arguments)
    return str(caught.value)


def test_certificates_of_a_quorum_are_valid_and_can_be_encoded_and_decoded() -> None:
    for signers in ("abc", "bcd", "dcba"):
        qc(signers).verify(FOUR, RING, GENESIS)
        assert decode_qc(qc(signers).encode()) == qc(signers)
        checkpoint(signers).verify(FOUR, RING)
        assert decode_checkpoint(checkpoint(signers).encode()) == checkpoint(signers)
    tc().verify(FOUR, RING, GENESIS)
    assert decode_tc(tc().encode()) == tc()
    assert tc().high_round == 2
    assert read_checkpoint(checkpoint_at(TOP).body()) == checkpoint_at(TOP)


@pytest.mark.parametrize("signers", ["", "a", "ab", "cd"])
def test_a_certificate_with_fewer_signers_than_a_quorum_is_refused(signers: str) -> None:
    count = len(signers)
    assert refused(qc(signers)) == f"{count} votes; a quorum is 3"
    assert refused(tc(dict.fromkeys(signers, 2))) == f"{count} timeouts; a quorum is 3"
    assert refused(checkpoint(signers)) == f"{count} checkpoints; a quorum is 3"


@pytest.mark.parametrize("signers", ["aab", "aabc", "abca"])
def test_a_certificate_that_counts_a_member_twice_is_refused_even_with_a_quorum(signers: str) -> None:
    assert "counted twice" in refused(qc(signers))
    assert "counted twice" in refused(checkpoint(signers))
    rows = tuple(row for name in signers for row in tc().timeouts if row[0] == name)
    assert "counted twice" in refused(replace(tc(), timeouts=rows))


def test_a_certificate_with_a_signer_that_is_no_member_is_refused_even_with_a_quorum() -> None:
    vote = signing.vote_statement(FOUR, TOP.round, TOP.digest)
    for signers in ("ab", "abc"):
        votes = (*qc(signers).votes, ("x", sign("x", vote)))
        assert "x, which is not a member" in refused(replace(qc(signers), votes=votes))
    row = ("x", 1, sign("x", signing.timeout_statement(FOUR, 5, 1)))
    assert "x, which is not a member" in refused(replace(tc(), timeouts=(*tc().timeouts[:2], row)))
    state = checkpoint()
    other = ("x", state.signatures[0][1])
    assert "x, which is not a member" in refused(replace(state, signatures=(*state.signatures[:2], other)))


def test_one_invalid_signature_makes_a_certificate_invalid() -> None:
    for broken in range(3):
        votes = [(name, b"f" * 64 if place == broken else seal) for place, (name, seal) in enumerate(qc().votes)]
        assert "invalid signature" in refused(replace(qc(), votes=tuple(votes)))
    swapped = tuple(zip("bca", [seal for _, seal in qc().votes], strict=True))
    assert "invalid signature" in refused(replace(qc(), votes=swapped))
    rows = (*tc().timeouts[:2], ("c", 0, b"f" * 64))
    assert "c's timeout of round 5 has an invalid signature" in refused(replace(tc(), timeouts=rows))
    seals = (*checkpoint().signatures[:2], ("c", b"f" * 64))
    assert "c's checkpoint" in refused(replace(checkpoint(), signatures=seals))


@pytest.mark.parametrize("other", OTHERS, ids=["cluster", "epoch", "cluster name of the same length", "empty cluster name"])
def test_certificates_of_another_cluster_or_epoch_are_refused(other: Committee) -> None:
    qc(committee=other).verify(other, RING, GENESIS)
    assert "invalid signature" in refused(qc(committee=other))
    assert "invalid signature" in refused(tc(committee=other))
    assert "invalid signature" in refused(checkpoint(committee=other))
    inner = replace(tc(), high_qc=qc(committee=other).encode())
    assert "invalid signature" in refused(inner)


def test_votes_do_not_certify_another_round_or_another_block() -> None:
    assert "invalid signature" in refused(replace(qc(), round=qc().round + 1))
    assert "invalid signature" in refused(replace(qc(), block=b"x" * 32))


def test_signed_bytes_differ_between_kinds_of_statements_clusters_and_epochs() -> None:
    # The field after the statement's kind is the same for all kinds where that is possible.
    seen: dict[bytes, str] = {}
    digest = (7).to_bytes(8, "big") + b"\0" * 24
    for committee in (FOUR, *OTHERS, committee_of(4, cluster="c" * 2, epoch=1)):
        statements = {
            "proposal": signing.proposal_statement(committee, 7, digest),
            "vote": signing.vote_statement(committee, 7, digest),
            "timeout": signing.timeout_statement(committee, 7, 7),
            "checkpoint": signing.checkpoint_statement(committee, digest),
        }
        for kind, statement in statements.items():
            name = f"{kind} of {committee.cluster}, epoch {committee.epoch}"
            assert statement not in seen, f"{name} and {seen.get(statement)}"
            seen[statement] = name
            assert not any(statement != other and statement.startswith(other) for other in seen), name


def test_the_signature_of_a_proposal_does_not_count_as_a_vote() -> None:
    statement = signing.proposal_statement(FOUR, TOP.round, TOP.digest)
    votes = tuple((name, sign(name, statement)) for name in "abc")
    assert "invalid signature" in refused(QuorumCertificate(TOP.round, TOP.digest, votes))


def test_round_0_has_only_the_certificate_of_the_genesis_block_which_has_no_votes() -> None:
    genesis_qc(FOUR).verify(FOUR, RING, GENESIS)
    assert "round 0" in refused(QuorumCertificate(0, b"x" * 32, ()))
    assert "round 0" in refused(QuorumCertificate(0, GENESIS, qc().votes))
    for other in OTHERS:
        with pytest.raises(CertificateError):
            genesis_qc(other).verify(FOUR, RING, GENESIS)


def test_a_timeout_certificate_must_contain_the_highest_quorum_certificate_of_its_signers() -> None:
    assert "contains one of round 2" in refused(tc({"a": 3, "b": 1, "c": 0}))
    assert "contains one of round 2" in refused(tc({"a": 1, "b": 1, "c": 0}))
    assert "malformed quorum certificate" in refused(replace(tc(), high_qc=b"\xc1"))
    assert "a quorum is 3" in refused(replace(tc(), high_qc=qc("ab").encode()))


def test_a_timeout_that_names_a_quorum_certificate_of_its_own_or_a_later_round_is_refused() -> None:
    assert "with a certificate of round 2" in refused(tc({"a": 2, "b": 1, "c": 0}, round=2))
    assert "with a certificate of round 2" in refused(tc({"a": 2, "b": 1, "c": 0}, round=1))
    tc({"a": 2, "b": 1, "c": 0}, round=3).verify(FOUR, RING, GENESIS)


def test_the_committee_determines_how_many_signers_a_certificate_needs() -> None:
    six = Committee("c", 1, tuple("abcdef"), 2, 1)
    ring = Notary(six.members).keyring("a")
    start = genesis(six).digest
    seal(six, TOP, list("abcd")).verify(six, ring, start)
    with pytest.raises(CertificateError, match="3 votes; a quorum is 4"):
        seal(six, TOP, list("abc")).verify(six, ring, start)
    three = Committee("c", 1, tuple("abc"), 1, 0)
    seal(three, TOP, list("ab")).verify(three, ring, genesis(three).digest)


DECODERS: list[tuple[Callable[[bytes], Any], bytes]] = [
    (decode_qc, qc().encode()),
    (decode_tc, tc().encode()),
    (decode_checkpoint, checkpoint().encode()),
    (read_checkpoint, checkpoint_at(TOP).body()),
]
values = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(1 << 63), (1 << 64) - 1)
    | st.floats()
    | st.binary(max_size=70)
    | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=8) | st.dictionaries(st.text(max_size=3), inner, max_size=3),
    max_leaves=12,
)


def tampered(value: Any, data: st.DataObject) -> Any:
    """Returns the value with one part, at any depth, replaced by a random value."""
    if type(value) is list and value and data.draw(st.integers(0, 3)):
        place = data.draw(st.integers(0, len(value) - 1))
        return [*value[:place], tampered(value[place], data), *value[place + 1 :]]
    return data.draw(values)


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.parametrize(("decode", "good"), DECODERS, ids=["qc", "tc", "checkpoint", "body"])
@given(st.data())
@settings(max_examples=150, derandomize=True, deadline=None)
def test_malformed_certificates_raise_only_certificate_error(
    decode: Callable[[bytes], Any], good: bytes, data: st.DataObject
) -> None:
    decode(good)
    kind = data.draw(st.sampled_from(["bytes", "cut", "flip", "values"]))
    if kind == "bytes":
        bad = data.draw(st.binary(max_size=200))
    elif kind == "cut":
        bad = good[: data.draw(st.integers(0, len(good) - 1))] + data.draw(st.binary(max_size=3))
    elif kind == "flip":
        place = data.draw(st.integers(0, len(good) - 1))
        bad = good[:place] + bytes([data.draw(st.integers(0, 255))]) + good[place + 1 :]
    else:
        bad = msgpack.packb(tampered(msgpack.unpackb(good), data))
    try:
        found = decode(bad)
    except CertificateError:
        return
    # A certificate that can be decoded is encoded to the same value again, and verifying it raises nothing but CertificateError.
    again = found.body() if decode is read_checkpoint else found.encode()
    assert decode(again) == found
    if decode is not read_checkpoint:
        arguments = (FOUR, RING) if decode is decode_checkpoint else (FOUR, RING, GENESIS)
        try:
            found.verify(*arguments)
        except CertificateError:
            return
        # A change can stay undetected only in parts that no signature covers: a header, or the form of the encoding.
        assert replace(found, header=TOP.encoded) == checkpoint() if decode is decode_checkpoint else found == decode(good)


def test_fields_of_a_wrong_type_length_or_range_are_refused() -> None:
    votes = [list(vote) for vote in qc().votes]
    for bad in (
        [True, TOP.digest, votes],
        [-1, TOP.digest, votes],
        [1 << 63, TOP.digest, votes],
        [1.0, TOP.digest, votes],
        [1, TOP.digest[:31], votes],
        [1, TOP.digest.hex(), votes],
        [1, TOP.digest, {}],
        [1, TOP.digest, [["a", b"s" * 63]]],
        [1, TOP.digest, [["", b"s" * 64]]],
        [1, TOP.digest, [["a" * 256, b"s" * 64]]],
        [1, TOP.digest, [[b"a", b"s" * 64]]],
        [1, TOP.digest, [["a", b"s" * 64]] * (MAX_MEMBERS + 1)],
        [1, TOP.digest],
        [1, TOP.digest, votes, 0],
    ):
        with pytest.raises(CertificateError):
            decode_qc(msgpack.packb(bad))
    with pytest.raises(CertificateError):
        decode_qc(qc().encode() + b"\0")


# --------------------------------------------------------------------------- limits and field types of the decoders

DIGEST = bytes(32)
SIGNATURE = bytes(64)
CHECKPOINT = Checkpoint(1, 1, DIGEST, 1, DIGEST, DIGEST, DIGEST, 1)


def checkpoint_of_size(size: int) -> bytes:
    overhead = len(CheckpointCertificate(CHECKPOINT, bytes(size), ()).encode()) - size
    encoded = CheckpointCertificate(CHECKPOINT, bytes(size - overhead), ()).encode()
    assert len(encoded) == size
    return encoded


def test_a_certificate_may_have_the_maximum_length_but_no_byte_more() -> None:
    assert decode_checkpoint(checkpoint_of_size(MAX_ENCODED_BYTES)).checkpoint == CHECKPOINT
    with pytest.raises(CertificateError, match=f"at most {MAX_ENCODED_BYTES} are allowed"):
        decode_checkpoint(checkpoint_of_size(MAX_ENCODED_BYTES + 1))


def test_the_highest_round_and_the_longest_name_are_accepted() -> None:
    qc = QuorumCertificate(2**63 - 1, DIGEST, (("n" * 255, SIGNATURE),))
    assert decode_qc(qc.encode()) == qc


def test_all_members_of_the_largest_committee_may_sign_a_certificate() -> None:
    names = [f"n{number}" for number in range(MAX_MEMBERS)]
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
        (decode_qc, [1, DIGEST, [0] * (MAX_MEMBERS + 1)], f"not a list of at most {MAX_MEMBERS}"),
        (decode_tc, [1, [0] * (MAX_MEMBERS + 1), b""], f"not a list of at most {MAX_MEMBERS}"),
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


# ----------------------------------------------------------------------------------------------------------- caches


def test_a_valid_signature_is_not_verified_again_until_the_cache_overflows() -> None:
    notary = Notary(("n1", "n2", "n3", "n4"))
    inner = Counting(notary.keyring("n1"))
    keys = CachingKeyring(inner, "n1")
    signature = notary.keyring("n2").sign(b"first")
    assert keys.verify("n2", b"first", signature)
    for number in range(MAX_SIGNATURES - 1):
        keys.sign(b"%d" % number)
    assert keys.verify("n2", b"first", signature)
    assert inner.verified == 1
    keys.sign(b"one too many")
    assert keys.verify("n2", b"first", signature)
    assert inner.verified == 2


@pytest.mark.parametrize("kind", ["qc", "tc"])
def test_a_valid_certificate_is_not_verified_again_until_the_cache_overflows(kind: str) -> None:
    solo = Solo()
    verifier = CertificateVerifier(solo.committee, solo.keys, solo.genesis.digest)
    verify, cache = getattr(verifier, kind), getattr(verifier, f"cache_{kind}")
    first = solo.qc(solo.block(solo.genesis, 1)) if kind == "qc" else solo.tc(1, solo.genesis_qc)
    assert verify(first.encode()) == first
    for number in range(MAX_CERTIFICATES - 1):
        cache(b"%d" % number, first)
    assert verify(first.encode()) == first
    assert solo.keys.verified == solo.committee.quorum
    cache(b"one too many", first)
    assert verify(first.encode()) == first
    assert solo.keys.verified == 2 * solo.committee.quorum


@pytest.mark.parametrize(("kind", "certificate"), [("qc", qc("ab")), ("tc", tc({"a": 2, "b": 1}))])
def test_an_invalid_certificate_is_refused_each_time_that_it_comes(
    kind: str, certificate: QuorumCertificate | TimeoutCertificate
) -> None:
    verify = getattr(CertificateVerifier(FOUR, RING, GENESIS), kind)

    for _ in range(2):
        with pytest.raises(CertificateError, match="quorum"):
            verify(certificate.encode())
