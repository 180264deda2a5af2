"""Tests of the client with real sockets and mutual TLS, and of the blocking client."""

import os
import re
import select
import signal
import sys
import threading
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trio
from client_peer import CLUSTER, PeerWorld
from forking import HANG_S, WITH_THREADS, child, in_child
from real_node import wait_until
from refusals import wait_for_refusal

from consensus import wire
from node.io import fork
from node.io.client.client import (
    Client,
    ClientError,
    Event,
    NodeUnavailable,
    NotDone,
    OutcomeUnknown,
    PendingCommand,
    QueryFailed,
    Settings,
    Signing,
    open_client,
)
from node.io.client.sync import SyncClient
from node.io.config.addresses import contact
from node.io.config.config import Address, Member, TlsFiles
from node.io.net import frames
from node.io.net.reactor import HOST, run_hosted
from node.io.security import certificates
from node.io.security.certificates import CertificateError
from node.io.security.credentials import Credentials
from node.io.security.revocation import REVOKED, write_revoked
from node.protocol import Consistency, Hello, Leader, Submit

PATIENT = Settings(dial_ms=60_000, silence_ms=60_000)
"""With these, a busy machine does not replace the reason of a refusal by a timeout."""
CHILDS_DESCRIPTOR = 900


class Served:
    """A `PeerWorld` with two nodes behind real listening sockets, in its own thread."""

    def __init__(self, folder: Path) -> None:
        certificates.create_authority(folder / "ca", CLUSTER)
        client = certificates.issue_client(folder / "ca", folder / "client", CLUSTER, "test")
        self.tls = TlsFiles(folder / "ca" / "ca.pem", client.certificate, client.key)
        self.world = PeerWorld("A", "B")
        self.members: list[Member] = []
        self.credentials: list[Credentials] = []
        self._folder = folder
        self._ready = threading.Event()
        self._thread = threading.Thread(target=trio.run, args=(self._main,))
        self._thread.start()
        assert self._ready.wait(10)

    async def _main(self) -> None:
        async with trio.open_nursery() as nursery:
            for member in self.world.members:
                issued = certificates.issue_node(self._folder / "ca", self._folder / member.id, CLUSTER, member.id)
                context = Credentials(TlsFiles(self.tls.ca, issued.certificate, issued.key))
                self.credentials.append(context)
                peer = self.world.peers[member.id]

                async def handle(stream: trio.SocketStream, context=context, peer=peer) -> None:  # type: ignore[no-untyped-def]
                    try:
                        accepted = await frames.accept(stream, context, cluster=CLUSTER)
                    except frames.HandshakeError:
                        return
                    assert accepted.identity is not None
                    await peer.serve(accepted)

                listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
                nursery.start_soon(trio.serve_listeners, handle, listeners)
                port = listeners[0].socket.getsockname()[1]
                self.members.append(replace(member, address=Address("127.0.0.1", port)))
            self._token, self._stop = trio.lowlevel.current_trio_token(), trio.Event()
            self._ready.set()
            await self._stop.wait()
            nursery.cancel_scope.cancel()

    def close(self) -> None:
        self._token.run_sync_soon(self._stop.set)
        self._thread.join(10)
        assert not self._thread.is_alive()


@pytest.fixture
def served(tmp_path: Path) -> Iterator[Served]:
    served = Served(tmp_path)
    yield served
    served.close()


async def test_commands_and_queries_go_over_tls(served: Served) -> None:
    async with open_client(served.members, served.tls, cluster=CLUSTER) as client:
        await client.wait_connected(leader=True)
        results = await client.submit_many([b"%d" % i for i in range(500)])
        assert [result.index for result in results] == list(range(1, 501))
        assert (await client.query(b"q", Consistency.LINEARIZABLE)).index == 7
        assert await client.status("n2") == {"node": "n2"}


def test_a_hosted_client_reads_in_the_reactor_and_connects_again_after_a_loss(served: Served) -> None:
    async def main() -> None:
        in_a_task: list[bool] = []
        async with open_client(served.members, served.tls, cluster=CLUSTER) as client:
            for _ in range(2):
                await client.wait_connected(leader=True)
                await client.begin(b"x", callback=lambda _: in_a_task.append(trio.lowlevel.in_trio_task())).wait()
                before = [link.channel for link in client.links]
                for channel in before:
                    await channel.outbox._frames.stream.hang_up()
                with trio.fail_after(10):
                    while any(link.channel in before for link in client.links):
                        await client._changed.wait()
        assert in_a_task == [False, False]
        assert not HOST.get()._handlers, "no socket is watched any more"

    run_hosted(main)


def test_an_exit_in_a_callback_of_a_hosted_client_ends_its_tasks_in_order(served: Served) -> None:
    ended = []

    async def main() -> None:
        try:
            async with open_client(served.members, served.tls, cluster=CLUSTER) as client:
                client.begin(b"x", callback=lambda _: sys.exit(3))
                await trio.sleep(10)
        finally:
            ended.append(True)

    with pytest.raises(BaseExceptionGroup) as caught:
        run_hosted(main)
    assert caught.group_contains(SystemExit)
    assert ended


async def test_a_client_follows_the_node_that_has_taken_the_address_of_a_member(served: Served) -> None:
    former = [replace(served.members[0], id="n0")]
    async with open_client(former, served.tls, cluster=CLUSTER, settings=PATIENT) as client:
        assert (await client.submit(b"x")).result == b"did x"


async def test_neither_a_client_that_signs_nor_one_with_a_revocation_follows_another_node(served: Served) -> None:
    former = [replace(served.members[0], id="n0")]
    async with open_client(former, served.tls, cluster=CLUSTER, settings=PATIENT, signing=Signing(0)) as client:
        await wait_for_refusal(client, "node 'n1' answers at this address")
        assert client.members == ("n0",)
    write_revoked(served.tls.ca.with_name(REVOKED), {"node/n1": int(datetime.now(UTC).timestamp())})
    async with open_client(former, served.tls, cluster=CLUSTER, settings=PATIENT) as client:
        await wait_for_refusal(client, "revoked")
        assert client.members == ("n0",)


@WITH_THREADS
def test_a_forked_child_begins_with_the_members_that_its_parent_has_learned(served: Served) -> None:
    async def members(client: Client) -> tuple[str, ...]:
        return client.members

    hello = [Hello(wire.VERSION, CLUSTER, "peer"), Leader("n1", 1, ["n1", f"n2 voter {contact(served.members[1])}"])]
    served.world.peers["n1"].scripts[Hello] = lambda *_: hello
    with SyncClient(served.members[:1], served.tls, cluster=CLUSTER, settings=PATIENT) as client:
        client.submit(b"x")
        served.world.peers["n1"].scripts.clear()
        assert in_child(lambda: len(client.run(members))) == 2


async def test_a_wrong_certificate_and_a_wrong_address_are_reported(served: Served, tmp_path: Path) -> None:
    certificates.create_authority(tmp_path / "other", CLUSTER)
    stranger = certificates.issue_client(tmp_path / "other", tmp_path / "stranger", CLUSTER, "x")
    swapped = [
        replace(served.members[0], address=served.members[1].address),
        replace(served.members[1], address=served.members[0].address),
    ]
    async with open_client(swapped, served.tls, cluster=CLUSTER) as client:
        await wait_for_refusal(client, "node 'n2' answers at this address")
    other = TlsFiles(served.tls.ca, stranger.certificate, stranger.key)
    async with open_client(served.members, other, cluster=CLUSTER) as client:
        await wait_for_refusal(client, "does not know the authority of our certificate")
    async with open_client(served.members, served.tls, cluster="abcdef") as client:
        await wait_for_refusal(client, f"belongs to cluster {CLUSTER}, not to abcdef")
    with pytest.raises(CertificateError, match="no such file"):
        async with open_client(served.members, TlsFiles(tmp_path / "x", tmp_path / "y", tmp_path / "z"), cluster=CLUSTER):
            pass


def test_the_blocking_client_does_the_same(served: Served) -> None:
    with SyncClient(served.members, served.tls, cluster=CLUSTER) as client:
        client.wait_connected(leader=True)
        assert client.submit(b"a").result == b"did a"
        assert [result.result for result in client.submit_many([b"b", b"c"])] == [b"did b", b"did c"]
        assert client.query(b"q", prefer="n2").node == "n2"
        assert client.status("n1") == {"node": "n1"}
        assert (client.leader, client.connected) == ("n1", ("n1", "n2"))
    assert served.world.log == [(101, 1, b"a"), (101, 2, b"b"), (101, 3, b"c")]
    with pytest.raises(ClientError, match="closed"):
        client.submit(b"d")
    client.close()
    assert not any(thread.name.startswith("ridethrough-client") for thread in threading.enumerate())


def test_the_blocking_client_raises_the_same_errors(served: Served, tmp_path: Path) -> None:
    with SyncClient(served.members, served.tls, cluster=CLUSTER) as client:
        client.submit(b"opens the session")
        served.world.peers["n1"].scripts[Submit] = lambda peer, message: []
        with pytest.raises(OutcomeUnknown, match="deadline"):
            client.submit(b"a", deadline_s=0.2)
        served.world.lead(None, tell=False)
        with pytest.raises(NodeUnavailable, match="n9 is not a member"):
            client.status("n9")
    with pytest.raises(CertificateError):
        SyncClient(served.members, TlsFiles(tmp_path, tmp_path, tmp_path), cluster=CLUSTER)


def test_closing_ends_calls_of_other_threads(served: Served) -> None:
    served.world.peers["n1"].scripts[Submit] = lambda peer, message: []
    client = SyncClient(served.members, served.tls, cluster=CLUSTER)
    client.wait_connected(leader=True)
    caught: list[Exception] = []

    def submit() -> None:
        try:
            client.submit(b"a")
        except ClientError as error:
            caught.append(error)

    thread = threading.Thread(target=submit)
    thread.start()
    while not any(type(message) is Submit for message in served.world.peers["n1"].heard):
        thread.join(0.01)
    client.close()
    thread.join(5)
    assert not thread.is_alive()
    assert isinstance(caught[0], ClientError)
    assert not isinstance(caught[0], NotDone)


def test_ctrl_c_ends_a_call_and_leaves_the_client_usable(served: Served) -> None:
    held = threading.Event()
    main = threading.main_thread().ident
    assert main is not None

    def hold(peer, message):  # type: ignore[no-untyped-def]
        held.set()
        return []

    with SyncClient(served.members, served.tls, cluster=CLUSTER) as client:
        client.wait_connected(leader=True)
        served.world.peers["n1"].scripts[Submit] = hold

        def press() -> None:
            held.wait(10)
            signal.pthread_kill(main, signal.SIGINT)

        thread = threading.Thread(target=press)
        thread.start()
        with pytest.raises(KeyboardInterrupt):
            client.submit(b"a")
        thread.join()
        served.world.peers["n1"].scripts.clear()
        assert client.submit(b"b").result == b"did b"


# ------------------------------------------------------------------------------------------- refused certificates


@pytest.mark.parametrize("signing", [None, Signing(lie=0)], ids=["raft", "bft"])
@pytest.mark.parametrize("reason", ["is revoked", "expired at", "wrong CA"])
async def test_writes_and_queries_say_that_the_certificate_is_refused(
    served: Served, tmp_path: Path, reason: str, signing: Signing | None
) -> None:
    authority, now = tmp_path / "ca", datetime.now(UTC)
    if reason == "wrong CA":
        authority = tmp_path / "other"
        certificates.create_authority(authority, CLUSTER)
    begins = now - timedelta(days=2)
    days = 1 if reason == "expired at" else 30
    issued = certificates.issue_client(authority, tmp_path / "x", CLUSTER, "x", days=days, not_before=begins)
    if reason == "is revoked":
        write_revoked(authority / REVOKED, {"client/x": int(now.timestamp())})
        for credentials in served.credentials:
            credentials.refresh()
    files = TlsFiles(served.tls.ca, issued.certificate, issued.key)
    async with open_client(served.members, files, cluster=CLUSTER, signing=signing, settings=PATIENT) as client:
        await wait_for_refusal(client, reason)
        with pytest.raises(NotDone, match=reason) as caught:
            await client.submit(b"a", deadline_s=0.02)
        assert "majority" not in str(caught.value)
        with pytest.raises(QueryFailed, match=reason):
            await client.query(b"q", patience_ms=20)


@pytest.mark.parametrize("refuser", ["node", "client"])
async def test_a_refused_certificate_is_recognised_whatever_the_message_says(
    served: Served, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, refuser: str
) -> None:
    for function in ("_explain_alert", "_explain_verification"):
        monkeypatch.setattr(f"node.io.security.tls.{function}", lambda error: "reworded")
    certificates.create_authority(tmp_path / "other", CLUSTER)
    issued = certificates.issue_client(tmp_path / "other", tmp_path / "x", CLUSTER, "x")
    trusted = served.tls.ca if refuser == "node" else tmp_path / "other" / served.tls.ca.name
    files = TlsFiles(trusted, issued.certificate, issued.key)

    async with open_client(served.members, files, cluster=CLUSTER, settings=PATIENT) as client:
        await wait_for_refusal(client, "reworded")

        assert any(link.is_barred for link in client.links)


# ---------------------------------------------------------------------------------------------------------- forks


@pytest.mark.medium
@WITH_THREADS
def test_a_write_that_is_under_way_at_a_fork_stays_the_parents(served: Served) -> None:
    async def begin(client: Client) -> PendingCommand:
        return client.begin(b"under way", deadline_s=HANG_S)

    with SyncClient(served.members, served.tls, cluster=CLUSTER) as client:
        client.submit(b"before")
        served.world.peers["n1"].scripts[Submit] = lambda peer, message: [] if message.session == 101 else None
        pending = client.run(begin)
        assert in_child(lambda: client.submit(b"child").result) == b"did child"
        with pytest.raises(OutcomeUnknown, match="only the parent process learns"):
            in_child(lambda: trio.run(pending.wait))
        served.world.peers["n1"].scripts.clear()
        assert client.run(lambda _: pending.wait()).result == b"did under way"
    assert served.world.log == [(101, 1, b"before"), (102, 1, b"child"), (101, 2, b"under way")]


@WITH_THREADS
def test_each_child_signs_with_a_key_of_its_own(served: Served) -> None:
    async def key_of(client: Client) -> bytes:
        return client.writes._key.public

    signing = Signing(lie=0)
    with SyncClient(served.members, served.tls, cluster=CLUSTER, signing=signing) as client:
        of_children = [in_child(lambda: client.run(key_of)) for _ in range(2)]
        assert client.run(key_of) == signing.key.public
    assert len({signing.key.public, *of_children}) == 3


@WITH_THREADS
def test_closing_concerns_only_the_process_that_does_it(served: Served) -> None:
    def close_and_use() -> None:
        client.close()
        client.submit(b"never")

    with SyncClient(served.members, served.tls, cluster=CLUSTER) as client:
        with pytest.raises(ClientError, match="this client is closed"):
            in_child(close_and_use)
        client.submit(b"parent")
    with pytest.raises(ClientError, match="this client is closed"):
        in_child(lambda: client.submit(b"never"))
    assert served.world.log == [(101, 1, b"parent")]


@WITH_THREADS
def test_a_child_does_not_keep_its_parents_connections_open(served: Served) -> None:
    client = SyncClient(served.members, served.tls, cluster=CLUSTER)
    client.wait_connected()
    with child(lambda: None) as started:
        started()
        client.close()
        wait_until(lambda: not any(peer.streams for peer in served.world.peers.values()), "the end of the connections")


@WITH_THREADS
def test_a_fork_waits_until_the_background_thread_is_idle(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    lock, waited_for = threading.Lock(), threading.Event()

    def hold_a_lock(event: Event) -> None:
        with lock:
            waited_for.wait(HANG_S)

    with SyncClient(served.members, served.tls, cluster=CLUSTER, events=hold_a_lock):
        wait_until(lock.locked, "the first event")
        monkeypatch.setattr(fork, "LONGEST_DELAY_S", HANG_S)
        monkeypatch.setattr(fork.time, "sleep", lambda _: waited_for.set())
        locked = in_child(lock.locked)
        waited_for.set()
    assert not locked


@WITH_THREADS
def test_a_trio_client_raises_in_a_child_whose_loop_is_separated_from_the_parents(served: Served) -> None:
    errors: list[str] = []

    async def use_in_child(client: Client) -> None:
        for call in (client.submit(b"child"), client.query(b"q"), client.status("n1"), client.wait_connected()):
            try:
                await call
            except ClientError as error:
                errors.append(str(error))
        await trio.sleep_forever()  # ends the block

    async def main() -> None:
        async with open_client(served.members, served.tls, cluster=CLUSTER) as client:
            await client.submit(b"before")
            epoll = trio._core._run.GLOBAL_RUN_CONTEXT.runner.io_manager._epoll.fileno()
            watched = os.eventfd(0)
            pid = os.fork()
            if pid == 0:
                signal.signal(signal.SIGALRM, signal.SIG_DFL)
                signal.alarm(HANG_S)
                # As a task of the child's would do. It lasts as long as the parent has this descriptor.
                select.epoll.fromfd(os.dup(epoll)).register(os.dup2(watched, CHILDS_DESCRIPTOR), select.EPOLLONESHOT)
                await use_in_child(client)
            assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 5, "four calls and the block raise"
            assert not re.search(rf"tfd: +{CHILDS_DESCRIPTOR} ", Path(f"/proc/self/fdinfo/{epoll}").read_text())
            await client.submit(b"after")

    def be_the_parent() -> None:
        parent = os.getpid()
        try:
            trio.run(main)
        except ClientError as error:
            errors.append(str(error))
        finally:
            if os.getpid() != parent:
                os._exit(sum("opened before a fork" in error for error in errors))

    in_child(be_the_parent)  # a loop that has lost events hangs, and must not be that of pytest
    assert served.world.log == [(101, 1, b"before"), (101, 2, b"after")]
