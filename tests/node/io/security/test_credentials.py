"""Tests, with real TLS handshakes, of which certificates are accepted and of how changed files affect open connections."""

import dataclasses
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import structlog
import trio
from structlog.testing import capture_logs

from consensus import wire
from node.io.config.config import TlsFiles
from node.io.durable_file import replace
from node.io.net import frames
from node.io.net.frames import HandshakeError
from node.io.security import certificates, renewal
from node.io.security.certificates import Identity, IssuedCertificate
from node.io.security.credentials import Credentials, ExpiryWatch, believed_time
from node.io.security.revocation import REVOKED, read_revoked, write_revoked
from node.protocol import Ping

CLUSTER = "3f2a9c01"
DAY = 86_400.0
NOW = datetime.now(UTC)


class Folder:
    """A folder with a certificate authority and the certificates that it has issued."""

    def __init__(self, folder: Path, cluster: str = CLUSTER) -> None:
        self.path = folder
        self.cluster = cluster
        certificates.create_authority(folder / "ca", cluster)

    def issue(self, who: str, begins: float = -1, ends: float = 100) -> TlsFiles:
        """Issue a certificate to `who`, such as `node/n1`. It is valid from `begins` to `ends`, in days from now."""
        role, _, name = who.partition("/")
        issue = certificates.issue_node if role == "node" else certificates.issue_client
        home = self.path / role / name
        issued: IssuedCertificate = issue(
            self.path / "ca", home, self.cluster, name, days=ends - begins, not_before=NOW + timedelta(days=begins)
        )
        return TlsFiles(self.path / "ca" / "ca.pem", issued.certificate, issued.key)

    def revoke(self, who: str, days: float = 0) -> None:
        path = self.path / "ca" / REVOKED
        write_revoked(path, {**read_revoked(path)[0], who: int(NOW.timestamp() + days * DAY)})


@pytest.fixture
def folder(tmp_path: Path) -> Folder:
    return Folder(tmp_path)


class Server:
    """Accepts connections with `credentials` and sends messages back."""

    def __init__(self, credentials: Credentials) -> None:
        self.credentials = credentials
        self.port = 0

    async def handle(self, stream: trio.SocketStream) -> None:
        try:
            accepted = await frames.accept(stream, self.credentials, cluster=CLUSTER)
        except HandshakeError:
            return
        while messages := await accepted.receive():
            await accepted.send([wire.encode(message) for message in messages])
        await accepted.aclose()

    async def meet(self, who: TlsFiles | Credentials) -> frames.FrameStream:
        """Connect to n1 as `who`. Raises HandshakeError with the reason of the side that refuses."""
        credentials = Credentials(who) if isinstance(who, TlsFiles) else who
        stream = await frames.connect("127.0.0.1", self.port, credentials, cluster=CLUSTER, expect_node="n1")
        try:
            await echo(stream)
        except AssertionError as error:
            await stream.aclose()
            raise HandshakeError(str(error)) from None
        return stream


async def echo(stream: frames.FrameStream) -> None:
    """Check that a connection works. Raises AssertionError with the reason if it was closed."""
    await stream.send([wire.encode(Ping(1))])
    with trio.fail_after(5):
        answer = await stream.receive()
    assert answer == [Ping(1)], str(answer[0].reason if answer else stream.ended)


@asynccontextmanager
async def serving(credentials: Credentials) -> AsyncIterator[Server]:
    server = Server(credentials)
    async with trio.open_nursery() as nursery:
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        server.port = listeners[0].socket.getsockname()[1]
        nursery.start_soon(trio.serve_listeners, server.handle, listeners)
        yield server
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("begins", "ends"), [(-10, -5), (5, 100)], ids=["expired", "not_yet_valid"])
async def test_members_may_have_expired_or_future_certificates(folder: Folder, begins: float, ends: float) -> None:
    odd, good = folder.issue("node/n1", begins, ends), folder.issue("node/n2")
    odd_too = folder.issue("node/n3", begins, ends)
    async with serving(Credentials(odd, members=["n1", "n2", "n3"])) as server:
        for other in (good, odd_too):
            await (await server.meet(other)).aclose()


async def test_a_node_that_is_no_member_any_more_is_treated_as_a_client(folder: Folder) -> None:
    async with serving(Credentials(folder.issue("node/n1"), members=["n1", "n2"])) as server:
        with pytest.raises(HandshakeError, match="node/n9 expired"):
            await server.meet(folder.issue("node/n9", -10, -5))


async def test_a_client_that_has_expired_is_refused_and_told_what_renews_it(folder: Folder) -> None:
    async with serving(Credentials(folder.issue("node/n1"))) as server:
        with pytest.raises(HandshakeError, match=r"client/old expired at .*certificates renew client/old"):
            await server.meet(folder.issue("client/old", -10, -5))
        await (await server.meet(folder.issue("client/early", 5, 100))).aclose()
        await (await server.meet(folder.issue("client/good"))).aclose()


async def test_a_certificate_of_another_authority_or_for_another_purpose_is_refused(folder: Folder, tmp_path: Path) -> None:
    stranger, client_files = Folder(tmp_path / "other"), folder.issue("client/n1")
    async with serving(Credentials(folder.issue("node/n1"))) as server:
        theirs = stranger.issue("client/c")
        with pytest.raises(HandshakeError, match="wrong CA"):
            await server.meet(theirs)
        with pytest.raises(HandshakeError, match="wrong CA"):
            await server.meet(TlsFiles(folder.path / "ca" / "ca.pem", theirs.certificate, theirs.key))
    async with serving(Credentials(client_files)) as server:
        with pytest.raises(HandshakeError, match="a server cannot use a client's certificate"):
            await server.meet(folder.issue("node/n2"))


@pytest.mark.parametrize("who", ["client/c", "node/n2"])
async def test_a_revoked_certificate_loses_its_connection_and_its_successor_works(folder: Folder, who: str) -> None:
    server_side = Credentials(folder.issue("node/n1"), log=structlog.get_logger())
    thief, other = folder.issue(who), folder.issue("client/other")
    async with serving(server_side) as server:
        stolen, kept = await server.meet(thief), await server.meet(other)
        folder.revoke(who)
        server_side.refresh()
        with capture_logs() as logs:
            await server_side.end_revoked()
        assert [(line["event"], line["who"]) for line in logs] == [("connection_revoked", who)]
        with pytest.raises((AssertionError, trio.BrokenResourceError)):
            await echo(stolen)
        await stolen.aclose()
        await echo(kept)
        with pytest.raises(HandshakeError, match=f"{who} is revoked; .*certificates renew {who}"):
            await server.meet(thief)
        old_key = thief.key.read_bytes()
        until = read_revoked(folder.path / "ca" / REVOKED)[0][who]
        renewal.renew(folder.path / "ca", thief.certificate, thief.key, days=10, revoked_until=until)
        assert thief.key.read_bytes() != old_key
        await (await server.meet(thief)).aclose()
        await kept.aclose()


def test_a_revocation_holds_by_the_time_that_it_is_logged(folder: Folder) -> None:
    """The list is read in a thread, so the node may serve a request while that thread still writes its line."""
    held_when_logged = {}

    def note(logger, level, line):
        held_when_logged[line["event"]] = server_side.is_revoked("client/c", 0)
        raise structlog.DropEvent

    server_side = Credentials(folder.issue("node/n1"), log=structlog.wrap_logger(None, processors=[note]))
    folder.issue("client/c")
    folder.revoke("client/c")

    server_side.refresh()

    assert held_when_logged == {"revocations_loaded": True}


async def test_a_second_list_of_revoked_certificates_counts_as_well(folder: Folder, tmp_path: Path) -> None:
    """The TLS files for HTTP may be in a folder of their own. The cluster's list of revoked certificates then counts, too."""
    files = folder.issue("node/n1")
    own = tmp_path / "http" / "ca.pem"
    own.parent.mkdir()
    own.write_bytes(files.ca.read_bytes())
    server_side = Credentials(dataclasses.replace(files, ca=own), revoked=[folder.path / "ca" / REVOKED])
    async with serving(server_side) as server:
        thief = folder.issue("client/c")
        await (await server.meet(thief)).aclose()
        folder.revoke("client/c")
        write_revoked(own.with_name(REVOKED), {"client/c": 0, "client/d": 0})
        server_side.refresh()
        with pytest.raises(HandshakeError, match="client/c is revoked"):
            await server.meet(thief)


async def test_a_revoked_node_is_refused_by_those_who_dial_it(folder: Folder) -> None:
    client = Credentials(folder.issue("client/c"))
    async with serving(Credentials(folder.issue("node/n1"))) as server:
        made = await server.meet(client)
        folder.revoke("node/n1")
        client.refresh()
        await client.end_revoked()
        assert await made.receive() == []
        await made.aclose()
        with pytest.raises(HandshakeError, match="node/n1 is revoked"):
            await server.meet(client)


async def test_renewed_files_count_for_the_next_connection_and_end_none(folder: Folder) -> None:
    files = folder.issue("node/n1", -10, -5)
    server_side = Credentials(files, owner=Identity("node", CLUSTER, "n1"))
    client = folder.issue("client/c")
    async with serving(server_side) as server:
        before = await server.meet(client)
        renewal.renew(folder.path / "ca", files.certificate, files.key, days=50)
        server_side.refresh()
        await server_side.end_revoked()
        after = await server.meet(client)
        await echo(before)
        ends = [stream.stream.peer_certificate()["notAfter"] for stream in (before, after)]  # type: ignore[attr-defined]
        assert ends[0] != ends[1]
        for stream in (before, after):
            await stream.aclose()


def test_files_that_cannot_be_used_leave_the_old_ones_in_force(folder: Folder) -> None:
    files, other = folder.issue("node/n1"), folder.issue("node/n2")
    credentials = Credentials(files, owner=Identity("node", CLUSTER, "n1"), log=structlog.get_logger())
    context, good = credentials.server, files.certificate.read_bytes()
    with capture_logs() as logs:
        for bad in (b"", other.certificate.read_bytes()):
            replace(files.certificate, bad, 0o644)
            credentials.refresh()
            credentials.refresh()
        assert credentials.server is context
        replace(files.certificate, good, 0o644)
        credentials.refresh()
    assert credentials.server is not context
    assert [line["event"] for line in logs] == [*["certificates_unusable"] * 2, "certificates_loaded"]
    assert "not a certificate" in logs[0]["reason"]
    assert "speaks for node n2, not for n1" in logs[1]["reason"]


async def test_a_revocation_stays_in_force_when_its_list_is_damaged_or_gone(folder: Folder) -> None:
    server_side = Credentials(folder.issue("node/n1"), log=structlog.get_logger())
    thief, path = folder.issue("client/c"), folder.path / "ca" / REVOKED
    folder.revoke("client/c")
    async with serving(server_side) as server:
        with capture_logs() as logs:
            for text in (None, "client/c 20", "# nobody\n"):
                server_side.refresh()
                with pytest.raises(HandshakeError, match="client/c is revoked"):
                    await server.meet(thief)
                path.unlink(missing_ok=True)
                if text is not None:
                    path.write_text(text)
            server_side.refresh()
            await (await server.meet(thief)).aclose()
    told = [line["reason"] for line in logs if line["event"] == "revocations_unusable"]
    assert len(told) == 2, "each problem once"
    assert "revoked.txt is missing" in told[0]
    assert "line 1: 'client/c 20' is invalid" in told[1]


async def test_a_revocation_takes_effect_although_its_list_could_not_be_read_at_first(
    folder: Folder, monkeypatch: pytest.MonkeyPatch
) -> None:
    server_side, thief = Credentials(folder.issue("node/n1")), folder.issue("client/c")
    folder.revoke("client/c")
    async with serving(server_side) as server:
        with monkeypatch.context() as patched:
            patched.setattr("node.io.security.credentials.read_revoked", lambda path: ({}, [f"{path} cannot be read"]))
            server_side.refresh()
        await (await server.meet(thief)).aclose()
        server_side.refresh()
        with pytest.raises(HandshakeError, match="client/c is revoked"):
            await server.meet(thief)


async def test_watching_takes_up_changes_by_itself(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.io.security.credentials.POLL_S", 0.01)
    server_side = Credentials(folder.issue("node/n1"))
    thief = folder.issue("client/c")
    async with serving(server_side) as server, trio.open_nursery() as nursery:
        nursery.start_soon(server_side.watch)
        stolen = await server.meet(thief)
        folder.revoke("client/c")
        with trio.fail_after(10):
            assert await stolen.receive() == []
        await stolen.aclose()
        nursery.cancel_scope.cancel()


def test_a_clock_outside_the_life_of_the_own_certificate_is_not_believed() -> None:
    own = (1000.0, 2000.0)
    assert believed_time(1500.0, own) == 1500.0
    assert believed_time(0.0, own) == 1000.0, "reset by a power cut"
    assert believed_time(1e9, own) == 1000.0, "far ahead, or the certificate was not renewed"


@pytest.mark.parametrize(("clock", "welcome"), [(-20_000, True), (0, True), (50, False), (20_000, True)])
async def test_a_wrong_clock_locks_nobody_out_for_good(folder: Folder, clock: float, welcome: bool) -> None:
    """The client's certificate expires in 20 days, the node's in 100. `clock`: how many days the node's clock is wrong."""
    server_side = Credentials(folder.issue("node/n1"), clock=lambda: NOW.timestamp() + clock * DAY)
    client = folder.issue("client/c", ends=20)
    async with serving(server_side) as server:
        if not welcome:
            with pytest.raises(HandshakeError, match="expired at"):
                await server.meet(client)
            renewal.renew(folder.path / "ca", client.certificate, client.key, days=90)
        await (await server.meet(client)).aclose()


def test_every_line_of_the_list_counts_that_can_be_read(folder: Folder) -> None:
    path = folder.path / "ca" / REVOKED
    path.write_text("# comment\n\nclient/a 2027-03-01T12:00:00Z # theft\nclient/a 2026-03-01T12:00:00Z\n")
    assert read_revoked(path) == ({"client/a": 1803902400}, [])
    for line in ("alice 2027-03-01T12:00:00Z", "client/alice", "client/alice tomorrow"):
        path.write_text(f"{line}\nclient/a 2027-03-01T12:00:00Z")
        revoked, problems = read_revoked(path)
        assert revoked == {"client/a": 1803902400}
        assert "revoked.txt, line 1: " in problems[0]


# -------------------------------------------------------------------------------------------------------- expiry


def test_the_log_has_a_line_every_day_from_thirty_days_before_a_certificate_expires() -> None:
    now = 0.0
    watch = ExpiryWatch(lambda: now)
    lives = {"own": (0.0, 100 * DAY), "authority": (0.0, 1000 * DAY)}
    with capture_logs() as logs:
        for hour in range(103 * 24):
            now = hour * 3600.0
            left = watch.look(lives)
    assert left == {"own": -3, "authority": 897}
    assert [line["days_left"] for line in logs] == [*range(30, -4, -1)]
    assert {line["certificate"] for line in logs} == {"own"}
    assert [line["days_left"] for line in logs if line["log_level"] == "error"] == [*range(7, -4, -1)]
    assert "certificates renew" in logs[0]["advice"]
    assert "expired, if this machine's clock is right" in logs[-1]["advice"]


def test_if_a_certificate_is_not_valid_yet_the_log_advises_to_set_the_clock() -> None:
    with capture_logs() as logs:
        left = ExpiryWatch(lambda: 0.0).look({"own": (1000 * DAY, 2000 * DAY)})
    assert left == {"own": 2000}
    assert [line["log_level"] for line in logs] == ["error"]
    assert "set the clock" in logs[0]["advice"]
