"""Renews certificates, expired or not, while nodes use them.

A renewed certificate keeps its name, its rights, its hosts and its key. So only one file is replaced, atomically, and even after
a power cut the folder contains a certificate and its matching key. The authority keeps its key as well, so the certificates that
it has signed remain valid.

Only a revoked certificate gets a new key, because an attacker may have the old one. Three steps replace both files: write the new
key to a separate file, replace the certificate, replace the key. If a power cut interrupts them, `tls_files.key_of` finds the key
that matches the certificate.

Callers that may run at the same time lock the authority's folder (`durable_file.exclusive`) before they read the revocations.
"""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from node.io.durable_file import NEW, move, replace, sync_folder
from node.io.security import certificates
from node.io.security.certificates import AUTHORITY, AUTHORITY_DAYS, CertificateError, CertificateInfo, Identity
from node.io.security.revocation import ISSUED_AHEAD, read_revoked, write_issued_ahead
from node.io.security.tls_files import key_of


def renew_authority(folder: Path, cluster: str, needed_until: datetime) -> bool:
    """Renew the authority's certificate if it expires before `needed_until` or is not valid yet. Returns whether it was renewed.

    Raises CertificateError if the authority's files are unusable, and OSError if the new certificate cannot be written."""
    authority = certificates.load_authority(folder, cluster, expired_too=True)
    certificate, now = authority.certificate, certificates.clock()
    if certificate.not_valid_before_utc <= now and needed_until <= certificate.not_valid_after_utc:
        sync_folder(folder)  # a renewal that was killed may have replaced it
        return False
    start, end = certificates.validity(AUTHORITY_DAYS)
    if member := certificates.inspect(folder / AUTHORITY).name:
        fresh = certificates.sign_operator_authority(member, authority.key, start, end)
    else:
        fresh = certificates.sign_authority(cluster, authority.key, start, end)
    replace(folder / AUTHORITY, fresh.public_bytes(serialization.Encoding.PEM), 0o644)
    return True


def renew(
    authority_folder: Path, certificate: Path, key: Path, *, days: float, revoked_until: int | None = None,
    more_hosts: Sequence[str] = (),
) -> CertificateInfo:  # fmt: skip
    """Renew a node's or client's certificate for `days` from now. Returns a description of the new one. `more_hosts`:
    names that it gets in addition to those that it has.

    `revoked_until`: certificates of this name are revoked if their validity began at or before this time (Unix seconds). None: no
    certificate of this name is revoked. The new certificate becomes valid only after that time. If the old one is revoked, the
    new one also gets a new key. Raises CertificateError if the files are unusable, and OSError if they cannot be written."""
    old = certificates.inspect(certificate)
    if old.kind == "authority":
        raise CertificateError(f"{certificate}: this is the certificate of an authority, not of a node or client")
    _finish_key_change(certificate, key)
    authority = certificates.load_authority(authority_folder, old.cluster)
    private = certificates.load_key(key)
    start, end = certificates.validity(days)
    new_key = False
    if revoked_until is not None:
        start = max(start, datetime.fromtimestamp(revoked_until + 1, UTC))
        end = max(end, start + timedelta(days=days))
        new_key = old.not_before.timestamp() <= revoked_until
    if new_key:
        private = ec.generate_private_key(ec.SECP256R1())
    current = x509.load_pem_x509_certificate(certificate.read_bytes())
    names = [
        name
        for name in current.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        if not isinstance(name, x509.UniformResourceIdentifier)
    ]
    names += certificates.host_names(old.name, [host for host in more_hosts if host not in old.hosts])
    identity = Identity(old.kind, old.cluster, old.name, rights=old.rights)
    fresh = certificates.sign(authority, identity, names, private.public_key(), start, end)
    if start < old.not_before:
        _note_issued_ahead(authority_folder, identity.owner, int(old.not_before.timestamp()))
    if new_key:
        replace(key.with_name(key.name + NEW), certificates.pem_of(private), 0o600, owner_of=key)
    replace(certificate, fresh.public_bytes(serialization.Encoding.PEM), 0o644)
    _finish_key_change(certificate, key)
    return certificates.inspect(certificate)


def issued_ahead(authority_folder: Path) -> dict[str, int]:
    """Return `role/name` -> the latest beginning of its former certificates, in Unix seconds. A name is missing if each of its
    certificates began after the one before. Raises CertificateError if the list is damaged."""
    beginnings, problems = read_revoked(authority_folder / ISSUED_AHEAD)
    if problems:
        raise CertificateError("; ".join(problems))
    return beginnings


def _note_issued_ahead(authority_folder: Path, owner: str, begins: int) -> None:
    """Record the beginning of a certificate before it is overwritten. Copies of it stay valid, and a revocation must reach it."""
    beginnings = issued_ahead(authority_folder)
    beginnings[owner] = max(begins, beginnings.get(owner, begins))
    write_issued_ahead(authority_folder / ISSUED_AHEAD, beginnings)


def _finish_key_change(certificate: Path, key: Path) -> None:
    """If the certificate was replaced already, but its new key is still in a separate file, replace the old key's file by that
    file."""
    fresh = key_of(certificate, key)
    if fresh != key:
        move(fresh, key)
