"""This project's own clusters under load: real processes on this machine with TLS, fsync and client sessions.

An update is a `put` to the key-value store, acknowledged separately and applied on every replica. The client is one process with
one session. With the BFT protocol it signs its updates, many under one signature when many are waiting.
"""

import contextlib
import math
import os
import signal
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, nullcontext
from itertools import cycle
from pathlib import Path
from typing import Any, Final

import trio

from consensus import wire
from consensus.hashing import BLAKE3
from node.admin.folder import LOOPBACK, SIGNING_KEY, ClusterFolder, member_tables, with_hash
from node.disk import written_bytes
from node.io.client.bft_writes import BftWrites
from node.io.client.client import Client, open_client
from node.io.client.commands import PendingCommand
from node.io.client.types import ClientError, Settings, Signing
from node.io.config import config
from node.io.config.abilities import abilities_of
from node.io.config.plugins import is_plugin
from node.io.net import reactor
from node.io.net.frames import FrameError, FrameStream, HandshakeError, connect
from node.io.net.listen import listen
from node.io.net.outbox import Outbox
from node.io.security import certificates
from node.io.security.credentials import Credentials
from node.kv import get, put
from node.protocol import Answer, Consistency, Hello, Ping, Pong, Query, QueryRefused
from node.version import VERSION
from sim.bench.loads import READ, Load, LoadRecorder
from sim.bench.plugins import tolerates_byzantine
from sim.bench.systems.system import (
    DRAIN_S,
    READ_KEYS,
    START_S,
    BenchError,
    LoadResults,
    Meter,
    Servers,
    key,
    keys_for,
    killed,
    timer,
)
from sim.exception_groups import first
from sim.local.folder.ports import HOST, find_row
from sim.local.process import NodeProcess
from sim.native import INTERPRETED_NODE, node_program

READ_TIMEOUT_MS: Final = 10_000
"""How long a read may take. Reads that time out are not part of the latencies, so a short limit would hide slow reads."""
_DEADLINE_S: Final = 30.0
"""How long an update may take."""
_BLOCK_BYTES: Final = 1 << 20


class _BenchFolder(ClusterFolder):
    """The nodes and the only client have their folders at the top."""

    def node_folder(self, name: str) -> Path:
        return self.folder / name

    def client_folder(self, name: str = "") -> Path:
        return self.folder / "client"


def write_cluster(
    folder: Path, nodes: int, protocol: str, settings: dict[str, dict[str, Any]], machine: str = "kv"
) -> tuple[config.Member, ...]:
    """Create the folders of a cluster whose nodes connect to each other directly. `nodes`: their number. `settings`: further
    tables of their configuration. Only nodes of the `ranking` machine serve HTTP. Returns the members."""
    files = _BenchFolder(folder, certificates.new_cluster_id())
    base = find_row(2 * nodes)
    members = tuple(config.Member(f"n{place + 1}", f"N{place + 1}", config.Address(HOST, base + place)) for place in range(nodes))
    files.create_certificates({member.id: LOOPBACK for member in members}, ["bench"])
    tables, further = member_tables(members), with_hash(settings)
    if tolerates_byzantine(protocol):
        schedule = config.schedule_keys() if abilities_of(protocol).has_leader_schedules else {}
        further["committee"] = {"key": SIGNING_KEY, **schedule}
        tables = [{**table, "key": files.create_signing_key(table["id"])} for table in tables]
    for member in members:
        files.create_journal(member.id, config.Storage().reserve_bytes)
        values = {
            "cluster": files.cluster,
            "node": member.id,
            "listen": str(member.address),
            "data": "data",
            **({"http": f"{HOST}:{http_port(member, nodes)}"} if machine == "ranking" else {}),
            "machine": machine,
            "protocol": protocol,
            "tls": {"ca": "../ca/ca.pem", "certificate": "cert.pem", "key": "key.pem"},
            "members": tables,
            **further,
        }
        files.write_config(member.id, values)
    (folder / "cluster").write_text(files.cluster, encoding="utf-8")
    return members


def http_port(member: config.Member, nodes: int) -> int:
    """Returns the HTTP port of a member of a cluster that `write_cluster` has created."""
    return member.address.port + nodes


def _disk_bytes(folder: Path) -> int:
    """Returns how many bytes a node has written to its journal in `folder`: file sizes without the reserved zeros at the end."""
    total = 0
    for path in folder.iterdir():
        if path.suffix == ".seg":
            with contextlib.suppress(FileNotFoundError):
                total += _written_bytes(path)
    return total


def _written_bytes(path: Path) -> int:
    """Returns the size of a file without the zeros at its end. Reads only these, because a journal may have gigabytes."""
    with path.open("rb") as file:
        for start in reversed(range(0, path.stat().st_size, _BLOCK_BYTES)):
            if written := written_bytes(os.pread(file.fileno(), _BLOCK_BYTES, start)):
                return start + written
    return 0


class OwnCluster:
    """A running cluster of this project's nodes."""

    cores_per_server = 1
    version = VERSION

    def __init__(self, folder: Path, protocol: str, members: tuple[config.Member, ...], servers: Servers, size: int) -> None:
        self._folder = folder
        self._protocol = protocol
        self._members = members
        self.servers = servers
        self._cluster = (folder / "cluster").read_text(encoding="utf-8")
        self._tls = config.TlsFiles(folder / "ca/ca.pem", folder / "client/cert.pem", folder / "client/key.pem")
        value = os.urandom(size)
        self._puts = [put(key(number), value) for number in range(keys_for(size))]
        self._gets = [get(key(number)) for number in range(min(READ_KEYS, len(self._puts)))]
        self._filled = False

    def measure(self, load: Load, warm_up: float, seconds: float) -> LoadResults:
        """Put a load on the cluster. The first `warm_up` seconds are not measured, the next `seconds` are. Raises BenchError."""
        try:
            measured: LoadResults = reactor.run_hosted(self._measure, load, warm_up, seconds)
            return measured
        except ClientError as error:
            raise BenchError(str(error)) from error

    def first_write(self) -> None:
        """Write an update while the nodes are starting, and return as soon as it is acknowledged. Raises BenchError."""
        try:
            trio.run(self._first_write)
        except ClientError as error:
            raise BenchError(str(error)) from error

    async def _first_write(self) -> None:
        # Try again at once, like the client of etcd. By default, clients wait longer, to spare a cluster that has just come back.
        async with self.client(Settings(reconnect_max_ms=20, resend_max_ms=20), connected=False) as client:
            await client.submit(self._puts[0], deadline_s=START_S)

    def term(self) -> int:
        """Returns the leader's term, which rises with every election. Raises ClientError."""

        async def ask() -> int:
            async with self.client(Settings()) as client:
                status = await client.status(client.leader or self._members[0].id, timeout_s=START_S)
                return int(status["term"])

        return trio.run(ask)

    async def _measure(self, load: Load, warm_up: float, seconds: float) -> LoadResults:
        async with self.client(Settings(window=8192, bundle=load.bundle)) as client:
            asked = client.leader or self._members[0].id
            if load.operation == READ and not self._filled:
                await client.submit_many(self._puts[: len(self._gets)])
                self._filled = True
            with self._stopped(asked) if load.dark else nullcontext():
                if load.operation == READ or load.failover:
                    return await self._run(client, asked, load, warm_up, seconds)
                before = await client.status(asked, timeout_s=START_S)
                bytes_before = _disk_bytes(self._folder / asked / "data")
                bundles = client.writes.bundles if isinstance(client.writes, BftWrites) else None
                signed = bundles.signatures if bundles else 0
                measured = await self._run(client, asked, load, warm_up, seconds)
                after = await client.status(asked, timeout_s=START_S)
        updates = max(after["commands_applied"] - before["commands_applied"], 1)
        written = _disk_bytes(self._folder / asked / "data") - bytes_before
        entries = max(after["commit_index"] - before["commit_index"], 1)
        measured.more = {"journal_bytes_per_update": written / updates, "updates_per_entry": updates / entries}
        if bundles:
            measured.more["updates_per_signature"] = updates / max(bundles.signatures - signed, 1)
        return measured

    async def _run(self, client: Client, asked: str, load: Load, warm_up: float, seconds: float) -> LoadResults:
        """Put a load on the cluster, with the client that suits it. `asked`: the node that the client talks to."""
        meter = Meter(os.getpid(), self.servers.pids)
        recorder = LoadRecorder(load, time.perf_counter(), warm_up, seconds)

        def leader_process() -> NodeProcess | None:
            # Under full load, the leader may have changed since the load began.
            return self.servers.processes.get(client.leader or "")

        with killed(leader_process, recorder) if load.failover else nullcontext():
            if load.operation != READ:
                await drive(client, recorder, self._puts, asked)
            elif tolerates_byzantine(self._protocol):
                await drive(client, recorder, self._gets, asked)
            else:
                leader = next(member for member in self._members if member.id == asked)
                await drive_reads(leader, self._tls, self._cluster, recorder, self._gets)
        return LoadResults(recorder, meter.read())

    @asynccontextmanager
    async def client(self, settings: Settings, connected: bool = True) -> AsyncIterator[Client]:
        """Provide a client. If `connected`, it is connected to all nodes and knows the leader."""
        signing = Signing((len(self._members) - 1) // 3, hash=BLAKE3) if tolerates_byzantine(self._protocol) else None
        async with open_client(
            self._members, self._tls, cluster=self._cluster, name="bench", settings=settings, signing=signing
        ) as client:
            if connected:
                await client.wait_connected(leader=True, timeout_s=START_S)
            yield client

    @contextmanager
    def _stopped(self, asked: str) -> Iterator[None]:
        """Stop a node during `with`, but not the one that the client talks to. Otherwise the benchmark would measure the client's
        time-out."""
        pid = next(process.pid for name, process in self.servers.processes.items() if name != asked)
        os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(pid, signal.SIGCONT)


async def drive(client: Client, recorder: LoadRecorder, commands: list[bytes], leader: str) -> None:
    """Put a load on a cluster. `commands` are used in turn. For a load of reads they are queries, and `leader` is asked first."""
    clock = time.perf_counter
    following = cycle(commands).__next__

    start, finish = client.writes.begin, recorder.finish

    def write(intended: float) -> None:
        """Start an update. In a closed loop, its outcome starts the next one."""

        def go_on(previous: PendingCommand | None) -> None:
            nonlocal intended
            if previous is not None:
                began, intended = intended, clock()
                if not finish(began, intended, "" if previous.error is None else str(previous.error)):
                    return
            try:
                start(following(), _DEADLINE_S, go_on)
            except ClientError as error:
                recorder.refuse(str(error))

        go_on(None)

    async def read(intended: float) -> None:
        more = True
        while more:
            error = ""
            try:
                await client.query(
                    following(), Consistency.LINEARIZABLE, prefer=leader, patience_ms=READ_TIMEOUT_MS, hedge_ms=None
                )
            except ClientError as caught:
                error = str(caught)
            now = clock()
            more = recorder.finish(intended, now, error)
            intended = now

    async with trio.open_nursery() as nursery:
        reads = recorder.load.operation == READ
        begin = (lambda intended: nursery.start_soon(read, intended)) if reads else write
        await _start_all(recorder, begin)
        with trio.move_on_at(trio.current_time() + max(0.0, recorder.end - clock()) + DRAIN_S):
            await trio.sleep(max(0.0, recorder.end - clock()))
            while recorder.open:
                await trio.sleep(0.01)
        recorder.give_up()
        nursery.cancel_scope.cancel()


async def _start_all(recorder: LoadRecorder, begin: Callable[[float], None]) -> None:
    """Start the operations of a load: for a closed loop only the first ones, for an open loop each at its planned time.
    `begin(at)` starts one that was meant to start at the time `at`."""
    for at in recorder.due(time.perf_counter()):
        begin(at)
    with timer() as alarm:
        while recorder.next_at < recorder.end:
            alarm.set(recorder.next_at)
            await trio.lowlevel.wait_readable(alarm.descriptor)
            os.read(alarm.descriptor, 8)
            for at in recorder.due(time.perf_counter()):
                begin(at)
        trio.lowlevel.notify_closing(alarm.descriptor)


_WHOLE_ARCHIVE_BYTES: Final = 1 << 50
"""The highest value of `storage.archive_bytes`."""


@contextmanager
def running(folder: Path, nodes: int, size: int, protocol: str, timing: dict[str, int] | None = None) -> Iterator[OwnCluster]:
    """Run a cluster during `with`. Its processes are killed at the end, also after an error. `size`: bytes of a value. `timing`:
    the table [timing] of the nodes' configuration; None: the defaults."""
    # Keep old files of the journal as archives, so that all bytes written can be counted. So no limit may delete them.
    storage = {"archive": True, "archive_bytes": _WHOLE_ARCHIVE_BYTES}
    settings: dict[str, dict[str, Any]] = {"storage": storage, "log": {"level": "warning"}, "timing": timing or {}}
    members = write_cluster(folder, nodes, protocol, settings)
    with servers_of(folder, members, protocol) as servers:
        yield OwnCluster(folder, protocol, members, servers, size)


def servers_of(folder: Path, members: Sequence[config.Member], protocol: str) -> Servers:
    """Returns the processes of a cluster that `write_cluster` has created."""
    # A user's protocol cannot inherit from compiled classes.
    program = INTERPRETED_NODE if is_plugin(protocol) else node_program()
    return Servers(folder, {member.id: [*program, "--config", str(folder / member.id / "config.toml")] for member in members})


_DRAIN_US: Final = int(DRAIN_S * 1e6)
_LINEARIZABLE: Final = int(Consistency.LINEARIZABLE)
_OVER: Final = "the load is over"


async def drive_reads(
    leader: config.Member, tls: config.TlsFiles, cluster: str, recorder: LoadRecorder, queries: Sequence[bytes]
) -> None:
    """Put a closed loop of reads on the leader: each answer starts the next read. `queries` are used in turn. Must run within
    `node.io.net.reactor.run_hosted`. Raises BenchError if the connection is lost.

    `Client.query` runs a task for each read. It chooses a node, retries, and asks a second node if the answer is late. Under full
    load this takes twice the CPU time that the leader needs for the answer, and the benchmark would measure the client. Here the
    leader is asked over one connection, without retries. etcd's load client works in the same way."""
    try:
        frames = await connect(leader.address.host, leader.address.port, Credentials(tls), cluster=cluster, expect_node=leader.id)
        try:
            with trio.move_on_at(trio.current_time() + recorder.end - time.perf_counter() + DRAIN_S):
                await frames.send([wire.encode(Hello(wire.VERSION, cluster, "client"))])
                await _exchange_reads(frames, recorder, queries)
        finally:
            await frames.aclose()
    except* (HandshakeError, FrameError, trio.BrokenResourceError) as errors:
        failure = first(errors)
        raise BenchError(f"the connection to the leader failed: {failure}") from failure
    recorder.give_up()


async def _exchange_reads(frames: FrameStream, recorder: LoadRecorder, queries: Sequence[bytes]) -> None:
    """Send reads and receive answers until the load is over."""
    clock = time.perf_counter
    intended: dict[int, float] = {}
    outbox = Outbox(frames, flush_soon=lambda outbox: None)
    number = 0

    def begin(at: float) -> None:
        nonlocal number
        number += 1
        intended[number] = at
        outbox.put(wire.encode(Query(number, _LINEARIZABLE, 0, _DRAIN_US, queries[number % len(queries)])))

    def handle(messages: list[Any]) -> str | None:
        now = clock()
        for message in messages:
            kind = type(message)
            if kind is Answer or kind is QueryRefused:
                if recorder.finish(intended.pop(message.request), now, "" if kind is Answer else message.reason):
                    begin(now)
            elif kind is Ping:
                outbox.put(wire.encode(Pong(message.stamp)))
        outbox.flush()
        return None if recorder.open else _OVER

    async with trio.open_nursery() as nursery:
        nursery.start_soon(outbox.run)
        for at in recorder.due(clock()):
            begin(at)
        over = await listen(frames, reactor.HOST.get(), handle, math.inf) == _OVER
        nursery.cancel_scope.cancel()
    if not over:
        raise BenchError(f"the connection to the leader was lost: {frames.ended}")
