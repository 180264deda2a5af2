"""Tests real nodes while their certificates expire, are renewed and are revoked."""

import http.client
import json
import shutil
import ssl
import urllib.error
import urllib.request
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import trio
from real_node import PATIENCE_S, RealCluster, wait_until
from refusals import wait_for_refusal

from node.io.client.client import open_client
from node.io.config.config import TlsFiles
from node.io.security import certificates, renewal
from node.io.security.revocation import REVOKED, write_revoked
from node.kv import put
from sim.local.folder.ports import HOST

pytestmark = pytest.mark.process

PAST = datetime.now(UTC) - timedelta(days=30)


@pytest.fixture
def expired(tmp_path: Path) -> Iterator[RealCluster]:
    """Three nodes and a client whose certificates expired twenty days ago."""
    made = RealCluster(tmp_path / "c", 3)
    for name in made.names:
        _delete_certificate(made.home(name))
        certificates.issue_node(made.ca, made.home(name), made.cluster, name, days=10, not_before=PAST)
    _delete_certificate(made.folder / "client")
    certificates.issue_client(made.ca, made.folder / "client", made.cluster, "test", days=10, not_before=PAST)
    yield made
    made.close()


def _delete_certificate(folder: Path) -> None:
    for file in ("cert.pem", "key.pem"):
        (folder / file).unlink()


def _renew(made: RealCluster, folder: Path, revoked_until: int | None = None) -> None:
    renewal.renew(made.ca, folder / "cert.pem", folder / "key.pem", days=90, revoked_until=revoked_until)


async def _days_left(made: RealCluster, node: str, days: int) -> None:
    """Wait until a node reports that its certificate is valid for this many more days (negative: it has expired)."""

    def said() -> bool:
        try:
            with urllib.request.urlopen(f"http://{HOST}:{made.http[node]}/status", timeout=5) as answer:
                return bool(json.load(answer)["certificates"]["own"] == days)
        except OSError:
            return False

    await trio.to_thread.run_sync(wait_until, said, f"{days} days left of {node}'s certificate")


async def test_a_cluster_works_with_expired_certificates_and_they_are_renewed_while_it_runs(expired: RealCluster) -> None:
    made = expired
    nodes = [made.start(name) for name in made.names]
    async with open_client(made.members, made.tls, cluster=made.cluster) as client:
        await client.wait_connected(leader=True, timeout_s=PATIENCE_S)
        await client.submit(put(b"a", b"1"))
        await _days_left(made, "n1", -21)
        assert nodes[0].wait_for("certificate", certificate="own")["level"] == "error"
        for name in made.names:
            _renew(made, made.home(name))
            await _days_left(made, name, 89)
        async with open_client(made.members, made.tls, cluster=made.cluster) as refused:
            await wait_for_refusal(refused, "client/test expired at", count=1)  # by nodes with a valid certificate
        _renew(made, made.folder / "client")
        async with open_client(made.members, made.tls, cluster=made.cluster) as renewed:
            await renewed.wait_connected(leader=True, timeout_s=PATIENCE_S)
            await renewed.submit(put(b"a", b"2"))
        await client.submit(put(b"a", b"3"))


async def test_a_revoked_client_is_disconnected_within_seconds_and_can_return_with_a_new_certificate(tmp_path: Path) -> None:
    made = RealCluster(tmp_path / "c", 1)
    try:
        node = made.start("n1")
        until = int(datetime.now(UTC).timestamp())
        # A stolen copy of the client's certificate and key, with no list of revoked certificates next to it.
        stolen = shutil.copytree(made.folder / "client", made.folder / "stolen")
        ca = shutil.copy(made.ca / "ca.pem", stolen / "ca.pem")
        files = TlsFiles(Path(ca), stolen / "cert.pem", stolen / "key.pem")
        async with open_client(made.members, files, cluster=made.cluster) as client:
            await client.wait_connected(leader=True, timeout_s=PATIENCE_S)
            write_revoked(made.ca / REVOKED, {"client/test": until})
            with trio.fail_after(PATIENCE_S):
                while client.connected:
                    await trio.sleep(0.01)
            assert node.wait_for("connection_revoked")["who"] == "client/test"
            await wait_for_refusal(client, "client/test is revoked")
        _renew(made, made.folder / "client", until)
        async with open_client(made.members, made.tls, cluster=made.cluster) as client:
            await client.wait_connected(leader=True, timeout_s=PATIENCE_S)
    finally:
        made.close()


def test_https_shows_a_renewed_certificate_and_tells_a_revoked_caller_why(tmp_path: Path) -> None:
    made = RealCluster(tmp_path / "c", 1)
    try:
        # No list of revoked certificates is next to `http-ca.pem`. The one next to `tls.ca` applies.
        (made.home("n1") / "http-ca.pem").write_bytes(made.tls.ca.read_bytes())
        made.write_config("n1", http_tls={"ca": "http-ca.pem", "certificate": "cert.pem", "key": "key.pem"})
        node = made.start("n1")
        node.wait_for("role", role="leader")
        context = ssl.create_default_context(cafile=str(made.tls.ca))
        context.load_cert_chain(made.tls.certificate, made.tls.key)
        url = f"https://{HOST}:{made.http['n1']}/status"

        def ask() -> dict[str, Any]:
            try:
                with urllib.request.urlopen(url, context=context, timeout=10) as answer:
                    return dict(json.load(answer))
            except urllib.error.HTTPError as error:
                with error:
                    return {"status": error.code, **json.load(error)}
            except http.client.IncompleteRead, OSError:
                return {}  # revoked during a response

        assert ask()["certificates"]["http_own"] == 824  # `certificates.LONGEST_DAYS`, less a few seconds
        _renew(made, made.home("n1"))
        wait_until(lambda: ask()["certificates"]["http_own"] == 89, "the renewed certificate is in use")
        write_revoked(made.ca / REVOKED, {"client/test": int(datetime.now(UTC).timestamp())})
        refusal = wait_until(lambda: (said := ask()).get("error") and said, "the caller is refused")
        assert refusal["status"] == 403
        assert "client/test is revoked" in refusal["error"]
    finally:
        made.close()
