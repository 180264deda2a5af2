"""Tests of the rights in certificates, and of how requests are screened. `test_who_is_let_in.py` lists all requests."""

from pathlib import Path

import pytest

from node import kv
from node.io.security import certificates, renewal
from node.io.security.certificates import CertificateError, Identity
from node.io.security.rights import Permissions
from node.protocol import Query, Rights, SignedSubmit, Submit
from node.ranking import commands

CLUSTER = "3f2a9c0151d7e8b4"
NAME = f"ridethrough://{CLUSTER}/client/shop"
OBSERVE = commands.observe([(1, 2)])

screen = Permissions("ranking").screen


@pytest.mark.parametrize("rights", [Rights.MONITORING, Rights.APPLICATION, Rights.OPERATOR])
@pytest.mark.parametrize("revoked_until", [None, 2**31 - 1])
def test_a_renewed_certificate_keeps_its_rights(tmp_path: Path, rights: Rights, revoked_until: int | None) -> None:
    certificates.create_authority(tmp_path / "ca", CLUSTER)
    issued = certificates.issue_client(tmp_path / "ca", tmp_path / "shop", CLUSTER, "shop", rights=rights)

    renewed = renewal.renew(tmp_path / "ca", issued.certificate, issued.key, days=10, revoked_until=revoked_until)

    assert renewed.rights == rights


def test_a_certificate_that_names_no_rights_keeps_all() -> None:
    assert certificates.identity_from_uris([NAME]).rights == Rights.OPERATOR


def test_a_certificate_with_unknown_rights_is_refused() -> None:
    with pytest.raises(CertificateError, match="rights/monitor;"):
        certificates.identity_from_uris([NAME, "ridethrough://rights/monitor"])


def test_the_client_of_one_of_several_operators_keeps_its_limit() -> None:
    identity = Identity("client", CLUSTER, "alice.shop", rights=Rights.MONITORING)

    assert certificates.check_issuer(identity, ["ridethrough operator of alice"]).rights == Rights.MONITORING


def test_permitted_commands_go_on_beside_a_refused_one() -> None:
    request = Submit(7, 3, [4, 5, 6], [OBSERVE, commands.freeze(), OBSERVE])

    rest, refused = screen(request, Rights.APPLICATION)

    assert rest == Submit(7, 3, [4, 6], [OBSERVE, OBSERVE])
    assert refused.seqs == [5]


def test_commands_with_one_signature_are_refused_together() -> None:
    rest, refused = screen(SignedSubmit(7, 3, [4, 5], [OBSERVE, commands.freeze()], b"", b""), Rights.APPLICATION)

    assert rest is None
    assert refused.seqs == [4, 5]


@pytest.mark.parametrize("freeze", ["91cc05", "91d005", "dc000105", "dd00000001cf0000000000000005"])
def test_a_longer_encoding_of_a_command_needs_the_same_rights(freeze: str) -> None:
    command = bytes.fromhex(freeze)

    rest, _ = screen(Submit(7, 0, [1], [command]), Rights.APPLICATION)

    assert commands.decode(command) == [commands.Kind.FREEZE]
    assert rest is None


@pytest.mark.parametrize("malformed", [b"", b"\x90", b"\x91", b"\x91\xc3", b"\x91\xdd\xff\xff\xff\xff", b"text"])
def test_bytes_that_are_no_command_are_left_to_the_model_to_refuse(malformed: bytes) -> None:
    request = Submit(7, 0, [1], [malformed])

    assert screen(request, Rights.APPLICATION) == (request, None)
    with pytest.raises(commands.CommandError):
        commands.decode(malformed)


@pytest.mark.parametrize(
    "asked", [Submit(7, 0, [1], [commands.freeze()]), Query(1, 0, 0, 1, kv.get(b"key")), Query(1, 0, 0, 1, b"\x91\2")]
)
def test_with_another_machine_an_application_may_send_everything_and_monitoring_nothing(asked: Submit | Query) -> None:
    permissions = Permissions("kv")

    assert permissions.screen(asked, Rights.APPLICATION) == (asked, None)
    assert permissions.screen(asked, Rights.MONITORING)[0] is None
