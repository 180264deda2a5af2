"""Checks the TLS files of a node or client: the authority's certificate, its own certificate, and its private key."""

import contextlib
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import serialization
from cryptography.x509.oid import NameOID

from node.io.durable_file import NEW
from node.io.security.certificates import CertificateError, Identity, Role, check_issuer, inspect, load_certificates, load_key
from node.io.security.names import TlsFiles


def check_files(files: TlsFiles, *, cluster: str, role: Role, name: str | None = None) -> tuple[list[str], list[str]]:
    """Check that `role` (`node` or `client`) can use these files for TLS in `cluster`. `name`: the name that the certificate must
    have, or None if any name will do.

    Returns (problems, warnings), two lists of messages that name the file. If there are no problems, TLS will start, and others
    that use the same authority will accept the certificate, unless it is a client's and has expired. Expired and not yet valid
    certificates are only warnings, because members accept each other regardless of the dates (`node.io.security.credentials`)."""
    problems: list[str] = []
    warnings: list[str] = []
    now = datetime.now(UTC)
    loaded: dict[Path, list[x509.Certificate]] = {}
    identity = None
    for path, kind in ((files.ca, "authority"), (files.certificate, role)):
        try:
            info = inspect(path)
            loaded[path] = load_certificates(path)
        except CertificateError as error:
            problems.append(str(error))
            continue
        if info.kind != kind:
            problems.append(f"{path}: a certificate of kind {info.kind}; one of kind {kind} is needed here")
        if info.kind != "authority" and path == files.certificate:
            identity = Identity(info.kind, info.cluster, info.name)
        if info.cluster and info.cluster != cluster:
            problems.append(f"{path}: a certificate of cluster {info.cluster}, not of {cluster}")
        if kind == role and name is not None and info.kind == role and info.name != name:
            problems.append(f"{path}: speaks for {role} {info.name}, not for {name}")
        expired = info.problem_at(now)
        if expired is not None:
            warnings.append(expired)
    certificate = loaded[files.certificate][0] if files.certificate in loaded else None
    if certificate is not None and files.ca in loaded:
        if not any(_has_issued(authority, certificate) for authority in loaded[files.ca]):
            problems.append(f"{files.certificate}: not issued by the authority {files.ca}")
        elif identity is not None:
            try:
                check_issuer(identity, [str(one.value) for one in certificate.issuer.get_attributes_for_oid(NameOID.COMMON_NAME)])
            except CertificateError as error:
                problems.append(f"{files.certificate}: {error}")
    key = key_of(files.certificate, files.key)
    try:
        private = load_key(key)
    except CertificateError as error:
        problems.append(str(error))
        return problems, warnings
    if certificate is not None and private.public_key() != certificate.public_key():
        problems.append(f"{key}: not the key of {files.certificate}")
    mode = key.stat().st_mode & 0o777
    if mode & 0o077:
        warnings.append(f"{key}: other users than its owner can read or write it (mode {mode:04o}); run chmod 600 on it")
    return problems, warnings


def _has_issued(authority: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(authority)
    except ValueError, TypeError, InvalidSignature:  # another issuer's name, another type of key, or a wrong signature
        return False
    return True


def key_of(certificate: Path, key: Path) -> Path:
    """Returns the path of the private key that belongs to `certificate`. This is `key`, unless a power cut interrupted the
    replacement of both files. Then it is the file with the new key, beside `key` (`node.io.security.renewal`)."""
    new_path = key.with_name(key.name + NEW)
    try:
        return new_path if _is_pair(certificate, new_path) else key
    except FileNotFoundError:
        return key
    except OSError:
        # A new key that cannot be read may still be the right one. If the old one is not, the caller must meet that error.
        with contextlib.suppress(OSError):
            if not _is_pair(certificate, key):
                return new_path
        return key


def _is_pair(certificate: Path, key: Path) -> bool:
    """Return whether `key` is the private key of `certificate`. Raises OSError."""
    try:
        private = serialization.load_pem_private_key(key.read_bytes(), None)
        return private.public_key() == x509.load_pem_x509_certificate(certificate.read_bytes()).public_key()
    except ValueError, TypeError:  # a power cut may leave half a file
        return False
