"""Creates and reads the certificates of a cluster: its own certificate authority, its nodes and its clients.

The identity of a node or client is a URI in the subject alternative name of its certificate: `ridethrough://CLUSTER/node/NAME` or
`ridethrough://CLUSTER/client/NAME`. The authority has `ridethrough://CLUSTER/authority`. The extended key usage lets OpenSSL
enforce the same distinction: a node's certificate can accept and open connections, a client's can only open them.

A client's certificate may limit its `Rights` with a second URI, `ridethrough://rights/monitoring` or
`ridethrough://rights/application`. Without one, it is an operator's.

A BFT cluster of several operators has no such authority, because it could pose as every member. Each operator has an authority of
their own instead, `ridethrough://operator/MEMBER`. Its certificates count only for the node MEMBER, and for clients whose names
begin with `MEMBER.` (`check_issuer`).

Keys are EC P-256. A mutual TLS 1.3 handshake then costs less than with Ed25519, because OpenSSL 3 signs and verifies with P-256
about twice as fast (`openssl speed ecdsap256 ed25519`).
"""

import ipaddress
import re
import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, Literal

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from node.io.durable_file import NEW, exclusive, move, prepare, remove, replace, sync_folder, sync_path
from node.io.file_lookup import exists, with_advice
from node.io.security.names import CLUSTER_FORM, NAME_FORM, is_cluster_id, is_name
from node.protocol import CERTIFICATE_REFUSED, Rights

Role = Literal["node", "client"]

# File names. A folder has the files of an authority, or those of a node or client.
AUTHORITY: Final = "ca.pem"
AUTHORITY_KEY: Final = "ca-key.pem"
CERTIFICATE: Final = "cert.pem"
KEY: Final = "key.pem"
AUTHORITIES: Final = "authorities.pem"
"""In a cluster of several operators: the certificates of all their authorities."""

AUTHORITY_DAYS: Final = 3650.0
LONGEST_DAYS: Final = 825.0
SHORTEST_DAYS: Final = 725.0
"""The certificates of nodes and clients are valid for SHORTEST_DAYS to LONGEST_DAYS, so that they expire at different times; see
`days_of`."""
BACKDATED: Final = timedelta(hours=1)
"""The validity of a new certificate begins this far in the past, so that machines whose clock is slightly behind accept it at
once."""
_EARLIEST: Final = datetime(2026, 1, 1, tzinfo=UTC)
"""This program is newer than this date, so a clock that shows an earlier date is certainly wrong."""

_URI: Final = re.compile(r"ridethrough://([0-9a-f]{6,64})/(?:(node|client)/([A-Za-z0-9][A-Za-z0-9._-]{0,62})|authority)")
_RIGHTS_URI: Final = "ridethrough://rights/"
_LIMITED: Final = {_RIGHTS_URI + rights.name.lower(): rights for rights in (Rights.MONITORING, Rights.APPLICATION)}
_OPERATOR_URI: Final = "ridethrough://operator/"
_OPERATOR_SUBJECT: Final = "ridethrough operator of "
"""The URI and the common name of an operator's authority begin like this, and end with the name of the member."""


class CertificateError(Exception):
    """A certificate or key cannot be created, read or used. The text says which one, why, and what to do."""


@dataclass(frozen=True, slots=True)
class Identity:
    """The node or client that a certificate belongs to."""

    role: Role
    cluster: str
    name: str
    operator: str = field(default="", compare=False)
    """The member whose operator has issued the certificate. Empty if the cluster has one authority for all."""
    rights: Rights = field(default=Rights.OPERATOR, compare=False)

    @property
    def owner(self) -> str:
        """`role/name`."""
        return f"{self.role}/{self.name}"

    def belongs_to(self, member: str) -> bool:
        """Whether this is that member, or a client of its operator."""
        if self.role == "node":
            return self.name == member
        return self.name.startswith(client_of(member, ""))


@dataclass(frozen=True, slots=True)
class IssuedCertificate:
    """Paths of a new certificate and its key."""

    certificate: Path
    key: Path


@dataclass(frozen=True, slots=True)
class Authority:
    """The certificate and key that sign a cluster's certificates."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey


@dataclass(frozen=True, slots=True, kw_only=True)
class CertificateInfo:
    """The contents of a certificate file."""

    path: Path
    kind: Literal["authority", "node", "client"]
    cluster: str
    """Empty for an operator's authority, which is made before the cluster."""
    name: str
    """Name of the node or client. For an operator's authority, that of the member; empty for a cluster's authority."""
    hosts: tuple[str, ...]
    not_before: datetime
    not_after: datetime
    rights: Rights = Rights.OPERATOR

    def problem_at(self, now: datetime) -> str | None:
        """Returns None if the certificate is valid at `now`, else a sentence that says what is wrong."""
        if now < self.not_before:
            return (
                f"{self.path}: not valid before {self.not_before:%Y-%m-%d %H:%M:%S} UTC, and this machine's clock"
                f" says {now:%Y-%m-%d %H:%M:%S}; set the clock"
            )
        if now > self.not_after:
            return (
                f"{self.path}: expired at {self.not_after:%Y-%m-%d %H:%M:%S} UTC; renew it with "
                "`ridethrough cluster certificates renew`"
            )
        return None


def new_cluster_id() -> str:
    """Returns a new random cluster id, 16 hexadecimal digits."""
    return secrets.token_hex(8)


def identity_from_uris(uris: Sequence[str]) -> Identity:
    """Returns the identity among a certificate's URIs. Raises CertificateError if there is none or more than one."""
    matches = [match for match in map(_URI.fullmatch, uris) if match is not None]
    if len(matches) != 1 or matches[0][2] is None:
        shown = ", ".join(uris) or "none"
        raise CertificateError(
            f"{CERTIFICATE_REFUSED} names no node or client of a cluster (its URIs: {shown}); it needs exactly one"
            " ridethrough://CLUSTER/node/NAME or ridethrough://CLUSTER/client/NAME"
        )
    role: Role = "node" if matches[0][2] == "node" else "client"
    return Identity(role, matches[0][1], matches[0][3], rights=_rights_in(uris))


def _rights_in(uris: Sequence[str]) -> Rights:
    limits = [uri for uri in uris if uri.startswith(_RIGHTS_URI)]
    for uri in limits:
        if uri not in _LIMITED:
            raise CertificateError(f"{CERTIFICATE_REFUSED} has the unknown rights {uri:.80}; known are {', '.join(_LIMITED)}")
    return min((_LIMITED[uri] for uri in limits), default=Rights.OPERATOR)


def client_of(member: str, client: str) -> str:
    """Returns the name that a client of this member's operator has in the cluster. Such a member's name has no dot."""
    return f"{member}.{client}"


def check_issuer(identity: Identity, issuer: Sequence[str]) -> Identity:
    """Returns the identity with its `operator`. Raises CertificateError if an operator has issued it and it belongs to another.

    `issuer`: the common names of the issuer in a verified certificate. They tell who has signed it, because the authorities have
    different names and may not have authorities below them."""
    for written in issuer:
        # OpenSSL finds the authority regardless of case and spacing, so another spelling must not escape this check.
        name = " ".join(written.lower().split())
        if not name.startswith(_OPERATOR_SUBJECT):
            continue
        member = name.removeprefix(_OPERATOR_SUBJECT)
        if not identity.belongs_to(member):
            raise CertificateError(
                f"{CERTIFICATE_REFUSED} of {identity.owner} was issued by the operator of {member}, who may issue only"
                f" node/{member} and client/{client_of(member, 'NAME')}"
            )
        return Identity(identity.role, identity.cluster, identity.name, operator=member, rights=identity.rights)
    return identity


# ------------------------------------------------------------------------------------------------ creating certificates


def days_of(place: int, count: int) -> float:
    """How many days certificate number `place` (from 0) is valid, if `count` certificates are made together. The values are
    spread evenly, so that the certificates do not all expire on the same day if nobody renews them."""
    return LONGEST_DAYS - (LONGEST_DAYS - SHORTEST_DAYS) * place / max(count, 1)


def create_authority(
    folder: Path, cluster: str, *, days: float = AUTHORITY_DAYS, not_before: datetime | None = None
) -> IssuedCertificate:
    """Create a cluster's authority: `ca.pem` and `ca-key.pem` (mode 0600) in `folder`. `days`, `not_before`: see `validity`.

    Raises CertificateError if either file exists already, or `cluster` is not a valid cluster id."""
    _require_cluster(cluster)
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = sign_authority(cluster, key, *validity(days, not_before))
    return _write(folder, AUTHORITY, AUTHORITY_KEY, certificate, key)


def sign_authority(cluster: str, key: ec.EllipticCurvePrivateKey, start: datetime, end: datetime) -> x509.Certificate:
    """Returns an authority certificate for `key`. The certificates that `key` has signed stay valid if the authority gets a new
    certificate for the same key."""
    name = _subject(f"ridethrough authority {cluster}")
    uri = x509.UniformResourceIdentifier(f"ridethrough://{cluster}/authority")
    return _unsigned(name, name, key.public_key(), start, end, [uri], authority=True).sign(key, hashes.SHA256())


def create_operator_authority(folder: Path, member: str) -> IssuedCertificate:
    """Like `create_authority`, for the operator of one member."""
    key = ec.generate_private_key(ec.SECP256R1())
    return _write(folder, AUTHORITY, AUTHORITY_KEY, sign_operator_authority(member, key, *validity(AUTHORITY_DAYS)), key)


def sign_operator_authority(member: str, key: ec.EllipticCurvePrivateKey, start: datetime, end: datetime) -> x509.Certificate:
    """Like `sign_authority`, for the operator of one member."""
    return _unsigned_operator_authority(member, key.public_key(), start, end).sign(key, hashes.SHA256())


def _unsigned_operator_authority(
    member: str, key: ec.EllipticCurvePublicKey, start: datetime, end: datetime
) -> x509.CertificateBuilder:
    name = _subject(_OPERATOR_SUBJECT + member)
    return _unsigned(name, name, key, start, end, [x509.UniformResourceIdentifier(_OPERATOR_URI + member)], authority=True)


def check_operator_authority(pem: str, member: str) -> bytes:
    """Check a certificate that another operator has handed over, and return its public key. Raises CertificateError unless it is
    one as `create_operator_authority` makes it for `member`. With another name or other extensions, it could issue the identities
    of others."""
    try:
        given = x509.load_pem_x509_certificate(pem.encode())
        given.verify_directly_issued_by(given)
        key, extensions = given.public_key(), list(given.extensions)
    except ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension:
        raise CertificateError("is not a self-signed certificate in PEM form") from None
    if pem != given.public_bytes(serialization.Encoding.PEM).decode():
        raise CertificateError("must be one certificate and nothing else")
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise CertificateError("must have a key of the curve P-256")
    # Only a signed certificate can be read, so any key signs this one.
    unsigned = _unsigned_operator_authority(member, key, _EARLIEST, _EARLIEST)
    expected = unsigned.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    if given.subject.public_bytes() != expected.subject.public_bytes() or extensions != list(expected.extensions):
        raise CertificateError(f"is not an authority that is limited to the member {member}")
    return public_point(given)


def public_point(certificate: x509.Certificate) -> bytes:
    """Returns the public key of a certificate as bytes that are equal if the keys are."""
    return certificate.public_key().public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)


def issue_node(
    ca_folder: Path,
    out_folder: Path,
    cluster: str,
    node: str,
    hosts: Sequence[str] = ("127.0.0.1", "localhost"),
    *,
    days: float = LONGEST_DAYS,
    not_before: datetime | None = None,
) -> IssuedCertificate:
    """Issue a node's certificate: `cert.pem` and `key.pem` (mode 0600) in `out_folder`.

    `hosts`: names and addresses that HTTP clients use for the node. Peers and this project's own client check the node's name
    instead. Raises CertificateError if the files exist, or if the authority is missing or belongs to another cluster."""
    return _issue(ca_folder, out_folder, Identity("node", cluster, node), host_names(node, hosts), days, not_before)


def host_names(node: str, hosts: Sequence[str]) -> list[x509.GeneralName]:
    """Returns a node's host names and addresses in the form for a certificate. Raises CertificateError."""
    names: list[x509.GeneralName] = []
    for host in hosts:
        try:
            names.append(x509.IPAddress(ipaddress.ip_address(host)))
        except ValueError:
            try:
                names.append(x509.DNSName(host))
            except ValueError as error:
                raise CertificateError(f"host {host!r} of node {node}: {error}") from None
    return names


def issue_client(
    ca_folder: Path,
    out_folder: Path,
    cluster: str,
    client: str,
    *,
    rights: Rights = Rights.OPERATOR,
    days: float = LONGEST_DAYS,
    not_before: datetime | None = None,
) -> IssuedCertificate:
    """Issue a client's certificate: `cert.pem` and `key.pem` (mode 0600) in `out_folder`. The certificate cannot be used to
    accept connections or to act as a node. Raises CertificateError as `issue_node` does."""
    return _issue(ca_folder, out_folder, Identity("client", cluster, client, rights=rights), [], days, not_before)


def _issue(
    ca_folder: Path,
    out_folder: Path,
    identity: Identity,
    names: Sequence[x509.GeneralName],
    days: float,
    not_before: datetime | None,
) -> IssuedCertificate:
    _require_cluster(identity.cluster)
    if not is_name(identity.name):
        raise CertificateError(f"{identity.role} name {identity.name!r} has a wrong form; it must be {NAME_FORM}")
    authority = load_authority(ca_folder, identity.cluster)
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = sign(authority, identity, names, key.public_key(), *validity(days, not_before))
    return _write(out_folder, CERTIFICATE, KEY, certificate, key)


def sign(
    authority: Authority,
    identity: Identity,
    names: Sequence[x509.GeneralName],
    public_key: ec.EllipticCurvePublicKey,
    start: datetime,
    end: datetime,
) -> x509.Certificate:
    """Returns a signed certificate for a node or client. `names`: host names and addresses of a node."""
    usage = [ExtendedKeyUsageOID.CLIENT_AUTH]
    if identity.role == "node":
        usage.insert(0, ExtendedKeyUsageOID.SERVER_AUTH)
    subject = _subject(f"{identity.role} {identity.name}")
    uri = x509.UniformResourceIdentifier(f"ridethrough://{identity.cluster}/{identity.role}/{identity.name}")
    if identity.rights != Rights.OPERATOR:
        names = [x509.UniformResourceIdentifier(_RIGHTS_URI + identity.rights.name.lower()), *names]
    issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(authority.key.public_key())
    return (
        _unsigned(subject, authority.certificate.subject, public_key, start, end, [uri, *names], authority=False)
        .add_extension(x509.ExtendedKeyUsage(usage), critical=True)
        .add_extension(issuer, critical=False)
        .sign(authority.key, hashes.SHA256())
    )


def _unsigned(
    subject: x509.Name,
    issuer: x509.Name,
    public_key: ec.EllipticCurvePublicKey,
    start: datetime,
    end: datetime,
    names: Sequence[x509.GeneralName],
    *,
    authority: bool,
) -> x509.CertificateBuilder:
    """Returns a certificate builder with the fields and extensions that all certificates have."""
    usage = x509.KeyUsage(
        digital_signature=not authority, content_commitment=False, key_encipherment=False, data_encipherment=False,
        key_agreement=False, key_cert_sign=authority, crl_sign=authority, encipher_only=False, decipher_only=False,
    )  # fmt: skip
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public_key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(start)
        .not_valid_after(end)
        .add_extension(x509.BasicConstraints(authority, path_length=0 if authority else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
    )


def load_authority(folder: Path, cluster: str, *, expired_too: bool = False) -> Authority:
    """Read an authority's certificate and key. Raises CertificateError if they are missing, do not match, belong to another
    cluster, or have expired. With `expired_too`, the dates are not checked."""
    info = inspect(folder / AUTHORITY)
    if info.kind != "authority":
        raise CertificateError(f"{info.path}: a {info.kind}'s certificate, not an authority's")
    if info.cluster and info.cluster != cluster:
        raise CertificateError(f"{info.path}: the authority of cluster {info.cluster}, not of {cluster}")
    problem = info.problem_at(clock())
    if problem is not None and not expired_too:
        raise CertificateError(problem)
    key = load_key(folder / AUTHORITY_KEY)
    certificate = load_certificate(folder / AUTHORITY)
    if key.public_key() != certificate.public_key():
        raise CertificateError(f"{folder / AUTHORITY_KEY} is not the key of {folder / AUTHORITY}")
    return Authority(certificate, key)


def _require_cluster(cluster: str) -> None:
    if not is_cluster_id(cluster):
        raise CertificateError(f"cluster id {cluster!r} has a wrong form; it must be {CLUSTER_FORM}")


def _subject(text: str) -> x509.Name:
    # X.520 limits a common name to 64 characters. It is only for human readers; the identity is in the URI.
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text[:64])])


def clock() -> datetime:
    """Returns this machine's time. Raises CertificateError if the clock is certainly wrong (`_EARLIEST`). With such a
    clock, a new certificate could be expired from the beginning."""
    now = datetime.now(UTC)
    if now < _EARLIEST:
        raise CertificateError(f"this machine's clock says {now:%Y-%m-%d}; set the clock, then make certificates")
    return now


def validity(days: float, not_before: datetime | None = None) -> tuple[datetime, datetime]:
    """Returns start and end of a certificate that is valid for `days` from now, or from `not_before`. Raises CertificateError if
    `days` is out of range or this machine's clock is wrong."""
    if not 0 < days < 36_525:
        raise CertificateError(f"a certificate cannot be valid for {days!r} days; give more than 0 and less than 36525")
    if not_before is not None:
        return not_before, not_before + timedelta(days=days)
    now = clock()
    return now - BACKDATED, now + timedelta(days=days)


def _write(
    folder: Path, certificate_name: str, key_name: str, certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey
) -> IssuedCertificate:
    issued = IssuedCertificate(folder / certificate_name, folder / key_name)
    try:
        folder.mkdir(parents=True, exist_ok=True)
        with exclusive(folder):
            _remove_unfinished_key(issued)
            for path in (issued.key, issued.certificate):
                if exists(path, follow_links=False):
                    raise CertificateError(f"{path} exists already and is not overwritten; choose another folder or remove it")
            # The certificate is written first and gets its name last. In between, it shows that the key is unfinished.
            fresh = prepare(issued.certificate, certificate.public_bytes(serialization.Encoding.PEM), 0o644)
            try:
                sync_folder(folder)
                replace(issued.key, pem_of(key), 0o600)
                move(fresh, issued.certificate)
            except OSError:
                for path in (issued.certificate, issued.key, fresh):
                    remove(path)
                raise
        sync_path(folder)
    except OSError as error:
        raise CertificateError(f"cannot write {error.filename or folder}: {error.strerror}") from None
    return issued


def _remove_unfinished_key(issued: IssuedCertificate) -> None:
    """Remove the key of a `_write` that was killed before the certificate got its name. Nobody can have used that key."""
    if exists(issued.certificate):
        return
    try:
        certificate = load_certificate(issued.certificate.with_name(issued.certificate.name + NEW))
        key = load_key(issued.key)
    except CertificateError:
        return
    if key.public_key() == certificate.public_key():
        issued.key.unlink()
        sync_folder(issued.key.parent)


def pem_of(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Returns a private key in PEM format, not encrypted."""
    return key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())


# ------------------------------------------------------------------------------------------------ reading certificates


def inspect(path: Path) -> CertificateInfo:
    """Read a certificate file. Raises CertificateError if it is missing, is not a certificate, or belongs to no cluster."""
    certificate = load_certificate(path)
    uris: list[str] = []
    hosts: list[str] = []
    try:
        for name in certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value:
            if isinstance(name, x509.UniformResourceIdentifier):
                uris.append(name.value)
            elif isinstance(name, x509.DNSName | x509.IPAddress):
                hosts.append(str(name.value))
    except x509.ExtensionNotFound:
        pass
    except ValueError as error:
        raise CertificateError(f"{path}: a certificate with malformed extensions: {error}") from None
    not_before, not_after = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    authority = [match for match in map(_URI.fullmatch, uris) if match is not None and match[2] is None]
    members = [uri.removeprefix(_OPERATOR_URI) for uri in uris if uri.startswith(_OPERATOR_URI)]
    if len(uris) == 1 and (authority or members):
        return CertificateInfo(
            path=path,
            kind="authority",
            cluster=authority[0][1] if authority else "",
            name=members[0] if members else "",
            hosts=tuple(hosts),
            not_before=not_before,
            not_after=not_after,
        )
    try:
        identity = identity_from_uris(uris)
    except CertificateError as error:
        raise CertificateError(f"{path}: {error}") from None
    return CertificateInfo(
        path=path,
        kind=identity.role,
        cluster=identity.cluster,
        name=identity.name,
        hosts=tuple(hosts),
        not_before=not_before,
        not_after=not_after,
        rights=identity.rights,
    )


def life_of(path: Path) -> tuple[float, float]:
    """Returns when the validity of the first certificate in a file starts and ends, in Unix seconds. The certificate may belong
    to any cluster or to none. Raises CertificateError if the file is missing or not a certificate."""
    certificate = load_certificate(path)
    return certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()


def load_certificate(path: Path) -> x509.Certificate:
    """Returns the first certificate in a file. Raises CertificateError if it is missing or not a certificate."""
    try:
        return x509.load_pem_x509_certificate(_read(path))
    except ValueError:
        raise CertificateError(f"{path}: not a certificate in PEM form") from None


def load_certificates(path: Path) -> list[x509.Certificate]:
    """Like `load_certificate`, but returns all certificates in the file."""
    try:
        return x509.load_pem_x509_certificates(_read(path))
    except ValueError:
        raise CertificateError(f"{path}: not a certificate in PEM form") from None


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise CertificateError(with_advice(f"{path}: {(error.strerror or str(error)).lower()}", error)) from None


def load_key(path: Path) -> ec.EllipticCurvePrivateKey:
    """Read a private key. Raises CertificateError if it is missing, encrypted, or not an elliptic curve key."""
    try:
        key = serialization.load_pem_private_key(_read(path), None)
    except ValueError, TypeError:
        raise CertificateError(f"{path}: not an unencrypted private key in PEM form") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise CertificateError(f"{path}: not an elliptic curve key")
    return key
