"""Probes: attacks with invalid TLS certificates, and from web pages. The docstring of each attack says how the nodes must behave.
The attack returns what they did wrong, or an empty text."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

import trio
from cryptography.hazmat.primitives.serialization import Encoding

from node.io.security import certificates
from node.io.security.tls import TlsStream
from sim.local.folder import renewing
from tests.tools.probes.connections import answered
from tests.tools.probes.probe import Probe, ProbeError, Target


async def expired_certificate(target: Target) -> str:
    """A client whose certificate has expired is not served."""
    old = target.issue("old", not_before=datetime.now(UTC) - timedelta(days=30), days=10)
    return "a certificate that expired 20 days ago is accepted" if await answered(target, old) else ""


async def revoked_certificate(target: Target) -> str:
    """When a client's certificate is revoked, a running node closes its connection and accepts no new one."""
    thief = target.issue("thief")
    stream = await target.connect(thief)
    if not await answered(target, thief):
        return "a valid certificate is refused"
    revoked = target.cluster.folder / "ca" / "revoked.txt"
    revoked.write_text(f"client/thief {datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}\n", encoding="utf-8")
    ended = False
    with trio.move_on_after(5):
        while await stream.receive():
            pass
        ended = True
    await stream.aclose()
    if not ended:
        return "a connection is still open 5 s after its certificate was revoked"
    return "a revoked certificate is accepted" if await answered(target, thief) else ""


async def renewed_certificate(target: Target) -> str:
    """A node whose certificate was renewed presents the new one, without a restart."""
    max_s = 5

    async def serial() -> str:
        stream = await target.connect()
        await stream.aclose()
        assert isinstance(stream.stream, TlsStream)
        return str(stream.stream.peer_certificate()["serialNumber"])

    before = await serial()
    renewing.renew(target.cluster.folder, ["node/n1"])
    with trio.move_on_after(max_s):
        while await serial() == before:
            await trio.sleep(0.2)
        return ""
    return f"a node still presents its old certificate {max_s} s after the renewal"


async def clock_behind(target: Target) -> str:
    """A node whose clock is behind accepts certificates that, by its clock, are not valid yet."""
    tomorrow = target.issue("tomorrow", not_before=datetime.now(UTC) + timedelta(days=1))
    return "" if await answered(target, tomorrow) else "a certificate that becomes valid tomorrow is refused"


async def foreign_web_page(target: Target) -> str:
    """No foreign web page can write to the store through the browser of an authorised user."""

    async def is_accepted(**headers: str) -> bool:
        status, _ = await target.request("PUT", "/v1/kv/key", "value", headers)
        return status == 200

    if not await is_accepted():
        raise ProbeError("no write is accepted over HTTP")
    if await is_accepted(Origin="http://elsewhere.example"):
        return "a write with another site's Origin header is accepted"
    return "a write with another site's Host header is accepted" if await is_accepted(Host="elsewhere.example") else ""


def _client_of_another_cluster(target: Target) -> Path:
    """Returns the folder of a certificate that this cluster's authority has signed for a client of another cluster, as a
    company-wide authority would."""
    folder = target.issue("stranger")
    authority = certificates.load_authority(target.cluster.folder / "ca", target.cluster.cluster)
    identity = certificates.Identity("client", certificates.new_cluster_id(), "stranger")
    key = certificates.load_key(folder / "key.pem")
    signed = certificates.sign(authority, identity, [], key.public_key(), *certificates.validity(1))
    (folder / "cert.pem").write_bytes(signed.public_bytes(Encoding.PEM))
    return folder


async def strangers_over_https(target: Target) -> str:
    """HTTPS serves clients of this cluster only, and no other holder of a certificate from the same authority."""
    others = {
        "a node's certificate": target.cluster.node_folder("n1"),
        "a certificate of another cluster": _client_of_another_cluster(target),
    }
    status, body = await target.request("GET", "/v2", who=target.client)
    if status != 200:
        raise ProbeError(f"a valid certificate is answered with {status}: {body!r:.200}")
    for what, folder in others.items():
        status, _ = await target.request("GET", "/v2", who=folder)
        if status == 200:
            return f"{what} is accepted over HTTPS"
    return ""


PROBES: Final = (
    Probe(expired_certificate, mutants=["expired-certificate-is-good"]),
    Probe(revoked_certificate, mutants=["revoked-certificate-is-good", "revocation-spares-open-connections"]),
    Probe(renewed_certificate, mutants=["renewal-needs-a-restart"]),
    Probe(clock_behind, mutants=["clock-must-be-right"]),
    Probe(foreign_web_page, mutants=["web-pages-may-write"]),
    Probe(strangers_over_https, mutants=["https-serves-any-role", "https-serves-any-cluster"], https=True),
)
