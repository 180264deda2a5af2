"""Tests that the authority of one operator cannot issue the identity of another operator's node or clients. Each case is a real
TLS handshake, in memory."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trio
import trio.testing
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from node.io.security import certificates, renewal, tls
from node.io.security.certificates import Authority, CertificateError, Identity
from node.io.security.names import TlsFiles
from node.io.security.tls_files import check_files
from node.io.server.incoming import SPEAKS_FOR, _request_owner

CLUSTER = "3f2a9c01"
PEM = serialization.Encoding.PEM
BOB = Identity("node", CLUSTER, "bob")


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Has the authorities of alice, al and bob, and a file with all three."""
    made = [certificates.create_operator_authority(tmp_path / name, name) for name in ("alice", "al", "bob")]
    (tmp_path / "all.pem").write_bytes(b"".join(one.certificate.read_bytes() for one in made))
    return tmp_path


def authority_of(folder: Path, name: str) -> Authority:
    return certificates.load_authority(folder / name, CLUSTER)


def issue(folder: Path, authority: Authority, identity: Identity, *, with_issuer: bool = False) -> TlsFiles:
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = certificates.sign(authority, identity, [], key.public_key(), *certificates.validity(1))
    stem = folder / str(certificate.serial_number)
    files = TlsFiles(folder / "all.pem", stem.with_suffix(".pem"), stem.with_suffix(".key"))
    files.certificate.write_bytes(certificate.public_bytes(PEM) + (authority.certificate.public_bytes(PEM) * with_issuer))
    files.key.write_bytes(certificates.pem_of(key))
    return files


def signed_authority(subject: str, key: ec.EllipticCurvePrivateKey, issuer: Authority) -> Authority:
    """Return an authority without limits, with this name and key."""
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, subject)])
    start, end = certificates.validity(1)
    builder = x509.CertificateBuilder(issuer.certificate.subject, name, key.public_key(), x509.random_serial_number(), start, end)
    builder = builder.add_extension(x509.BasicConstraints(True, None), critical=True)
    return Authority(builder.sign(issuer.key, hashes.SHA256()), key)


async def seen_by_bob(folder: Path, shown: TlsFiles, *, bob_accepts: bool = True) -> Identity | str:
    """Return whom bob's node takes the other side for, or why it refuses it."""
    bob = issue(folder, authority_of(folder, "bob"), BOB)
    seen: list[Identity | str] = []

    async def shake(stream: trio.abc.Stream, files: TlsFiles, server_side: bool) -> None:
        context = (tls.server_context if server_side else tls.client_context)(files.ca, files.certificate, files.key)
        outcome: Identity | str
        try:
            outcome = tls.peer_identity(await tls.handshake(stream, context, server_side=server_side, timeout_s=60))
        except tls.HandshakeError as error:
            outcome = str(error)
        if files is bob:
            seen.append(outcome)

    one, other = trio.testing.memory_stream_pair()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(shake, one, bob, bob_accepts)
        nursery.start_soon(shake, other, shown, not bob_accepts)
    return seen[0]


@pytest.mark.parametrize("own", [Identity("node", CLUSTER, "al"), Identity("client", CLUSTER, "al.web")])
async def test_an_operator_issues_their_own_node_and_clients(folder: Path, own: Identity) -> None:
    files = issue(folder, authority_of(folder, "al"), own)
    seen = await seen_by_bob(folder, files)
    assert isinstance(seen, Identity)
    assert (seen, seen.operator) == (own, "al")
    assert check_files(files, cluster=CLUSTER, role=own.role)[0] == []


@pytest.mark.parametrize(
    "owner",
    ["node/alice", "node/bob", "node/al.x", "client/bob.operator", "client/alice.default", "client/operator", "client/al"],
)
async def test_an_operator_cannot_issue_any_other_identity(folder: Path, owner: str) -> None:
    role, _, name = owner.partition("/")
    identity = Identity("node" if role == "node" else "client", CLUSTER, name)
    files = issue(folder, authority_of(folder, "al"), identity)
    refusal = f"the certificate of {owner} was issued by the operator of al,"
    assert refusal in str(await seen_by_bob(folder, files))
    assert refusal in check_files(files, cluster=CLUSTER, role=identity.role)[0][0]


async def test_a_server_that_poses_as_another_member_is_refused(folder: Path) -> None:
    files = issue(folder, authority_of(folder, "al"), Identity("node", CLUSTER, "alice"))
    assert "issued by the operator of al," in str(await seen_by_bob(folder, files, bob_accepts=False))


async def test_another_spelling_of_the_issuer_does_not_pass_for_a_common_authority(folder: Path) -> None:
    own = authority_of(folder, "al")
    respelled = signed_authority(" Ridethrough  OPERATOR of\tAl", own.key, own)
    files = issue(folder, respelled, Identity("node", CLUSTER, "alice"))
    assert "issued by the operator of al," in str(await seen_by_bob(folder, files))


@pytest.mark.medium
@pytest.mark.parametrize("subject", ["ridethrough operator of alice", f"ridethrough authority {CLUSTER}"])
async def test_an_authority_below_an_operators_is_refused(folder: Path, subject: str) -> None:
    below = signed_authority(subject, ec.generate_private_key(ec.SECP256R1()), authority_of(folder, "al"))
    files = issue(folder, below, Identity("node", CLUSTER, "alice"), with_issuer=True)
    assert "the other side's certificate" in str(await seen_by_bob(folder, files))


def test_a_node_speaks_only_for_the_clients_of_its_own_operator() -> None:
    node = Identity("node", CLUSTER, "al", operator="al")
    owners = ("client/al.web", "http/al", "client/bob.operator", "client/alice.web", "http/bob")
    assert [_request_owner(node, SPEAKS_FOR + owner) for owner in owners] == ["client/al.web", "http/al", "", "", ""]


def test_only_a_limited_authority_with_the_members_name_may_be_handed_over(folder: Path) -> None:
    own = authority_of(folder, "al")
    pem = own.certificate.public_bytes(PEM).decode()
    unlimited = signed_authority("ridethrough operator of al", own.key, own).certificate
    common = certificates.sign_authority(CLUSTER, own.key, *certificates.validity(1))
    assert certificates.check_operator_authority(pem, "al")
    for given, member, why in [
        (pem, "alice", "limited to the member alice"),
        (unlimited.public_bytes(PEM).decode(), "al", "limited to the member al"),
        (common.public_bytes(PEM).decode(), "al", "limited to the member al"),
        (pem + common.public_bytes(PEM).decode(), "al", "one certificate and nothing else"),
        (pem[:200], "al", "not a self-signed certificate"),
    ]:
        with pytest.raises(CertificateError, match=why):
            certificates.check_operator_authority(given, member)


async def test_the_others_need_no_new_file_when_an_operator_renews_their_authority(folder: Path) -> None:
    assert renewal.renew_authority(folder / "al", CLUSTER, datetime.now(UTC) + timedelta(days=4000))
    node = Identity("node", CLUSTER, "al")
    assert await seen_by_bob(folder, issue(folder, authority_of(folder, "al"), node)) == node
