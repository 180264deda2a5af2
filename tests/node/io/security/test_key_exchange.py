"""The key exchange of TLS connections uses one curve, whatever the settings of the system prefer."""

import contextlib
import ssl
from pathlib import Path

import pytest

from node.io.security import certificates
from node.io.security.tls import client_context, server_context


def shake_hands(server: ssl.SSLContext, client: ssl.SSLContext) -> None:
    """Do a TLS handshake in memory."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = client.wrap_bio(to_client, to_server), server.wrap_bio(to_server, to_client, server_side=True)
    for _ in range(3):
        for side in sides:
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()


CLUSTER = "c0ffee"


@pytest.fixture
def contexts(tmp_path: Path) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    ca = tmp_path / "ca"
    certificates.create_authority(ca, CLUSTER)
    node = certificates.issue_node(ca, tmp_path / "n1", CLUSTER, "n1")
    client = certificates.issue_client(ca, tmp_path / "client", CLUSTER, "test")
    return (
        server_context(ca / "ca.pem", node.certificate, node.key),
        client_context(ca / "ca.pem", client.certificate, client.key),
    )


def test_both_sides_exchange_keys_with_the_curve_of_the_certificates(contexts: tuple[ssl.SSLContext, ssl.SSLContext]) -> None:
    server, client = contexts
    shake_hands(server, client)
    client.set_ecdh_curve("secp384r1")
    with pytest.raises(ssl.SSLError):
        shake_hands(server, client)
