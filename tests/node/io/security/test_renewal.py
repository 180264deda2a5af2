"""Tests of renewing certificates in place: what changes, what stays the same, and what a power cut leaves behind."""

from datetime import UTC, datetime, timedelta
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509

from node.io import durable_file
from node.io.config.config import TlsFiles
from node.io.security import certificates, renewal
from node.io.security.certificates import IssuedCertificate, inspect
from node.io.security.tls import client_context
from node.io.security.tls_files import check_files

CLUSTER = "3f2a9c01"
NOW = datetime.now(UTC)


@pytest.fixture
def expired(tmp_path: Path) -> IssuedCertificate:
    """Returns a certificate for node n1. It and the authority's certificate have expired."""
    past = NOW - timedelta(days=50)
    certificates.create_authority(tmp_path / "ca", CLUSTER, days=100, not_before=past)
    issued = certificates.issue_node(
        tmp_path / "ca", tmp_path / "n1", CLUSTER, "n1", ["10.0.0.1", "web"], days=20, not_before=past
    )
    renew_authority_in_the_past(tmp_path / "ca")
    return issued


def renew_authority_in_the_past(folder: Path) -> None:
    """Replace the authority's certificate by one that has expired."""
    authority = certificates.load_authority(folder, CLUSTER)
    old = certificates.sign_authority(CLUSTER, authority.key, NOW - timedelta(days=50), NOW - timedelta(days=1))
    durable_file.replace(folder / "ca.pem", old.public_bytes(certificates.serialization.Encoding.PEM), 0o644)


def check(tmp_path: Path, issued: IssuedCertificate) -> tuple[list[str], list[str]]:
    """Returns (problems, warnings) of a node that uses these files."""
    files = TlsFiles(tmp_path / "ca" / "ca.pem", issued.certificate, issued.key)
    return check_files(files, cluster=CLUSTER, role="node", name="n1")


def test_everything_that_has_expired_is_renewed_under_the_same_names_and_keys(tmp_path: Path, expired: IssuedCertificate) -> None:
    assert len(check(tmp_path, expired)[1]) == 2
    before, key = inspect(expired.certificate), expired.key.read_bytes()
    assert renewal.renew_authority(tmp_path / "ca", CLUSTER, NOW + timedelta(days=90))
    after = renewal.renew(tmp_path / "ca", expired.certificate, expired.key, days=90)
    assert (after.name, after.kind, after.hosts) == (before.name, before.kind, before.hosts)
    assert expired.key.read_bytes() == key
    assert timedelta(days=89) < after.not_after - NOW < timedelta(days=91)
    assert check(tmp_path, expired) == ([], [])
    assert not renewal.renew_authority(tmp_path / "ca", CLUSTER, NOW + timedelta(days=90)), "the new one is valid for long enough"


def test_old_and_new_certificates_verify_under_the_authoritys_old_and_new_one(tmp_path: Path, expired: IssuedCertificate) -> None:
    def load(path: Path) -> x509.Certificate:
        return x509.load_pem_x509_certificate(path.read_bytes())

    old = load(tmp_path / "ca" / "ca.pem"), load(expired.certificate)
    renewal.renew_authority(tmp_path / "ca", CLUSTER, NOW + timedelta(days=90))
    renewal.renew(tmp_path / "ca", expired.certificate, expired.key, days=90)
    new = load(tmp_path / "ca" / "ca.pem"), load(expired.certificate)
    for authority in (old[0], new[0]):
        for certificate in (old[1], new[1]):
            certificate.verify_directly_issued_by(authority)


class PowerCut(Exception):
    pass


@pytest.mark.parametrize("revoked", [False, True], ids=["same_key", "new_key"])
def test_a_power_cut_at_any_step_leaves_a_certificate_with_its_key(
    tmp_path: Path, revoked: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Cut the power before each rename in the folder. The files must work at every step, and the renewal can be repeated."""
    certificates.create_authority(tmp_path / "ca", CLUSTER)
    issued = certificates.issue_node(tmp_path / "ca", tmp_path / "n1", CLUSTER, "n1")
    real = durable_file.os.replace
    steps = 0
    until = int(datetime.now(UTC).timestamp()) if revoked else None
    for cut_at in range(10):
        left = cut_at

        def cut(source: Any, target: Any) -> None:
            nonlocal left
            if left == 0:
                raise PowerCut
            left -= 1
            real(source, target)

        monkeypatch.setattr(durable_file.os, "replace", cut)
        try:
            renewal.renew(tmp_path / "ca", issued.certificate, issued.key, days=90, revoked_until=until)
        except PowerCut:
            steps += 1
        else:
            break
        finally:
            monkeypatch.setattr(durable_file.os, "replace", real)
            assert check(tmp_path, issued)[0] == []
            client_context(tmp_path / "ca" / "ca.pem", issued.certificate, issued.key)
    assert steps == (3 if revoked else 1)
    assert sorted(path.name for path in (tmp_path / "n1").iterdir()) == ["cert.pem", "key.pem"]


def test_certificates_that_are_made_together_expire_on_different_days() -> None:
    ends = [certificates.days_of(place, 8) for place in range(8)]
    assert min(later - earlier for later, earlier in pairwise(ends)) > 10
    assert 700 < min(ends) < max(ends) <= 825


def test_no_certificate_is_signed_while_the_clock_has_an_impossible_date(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    class Reset(datetime):
        @classmethod
        def now(cls, tz: Any = None) -> datetime:
            return datetime(1970, 1, 2, tzinfo=UTC)

    monkeypatch.setattr(certificates, "datetime", Reset)
    with pytest.raises(certificates.CertificateError, match="clock says 1970-01-02; set the clock"):
        certificates.create_authority(tmp_path, CLUSTER)
