"""The process of one node. In each turn of its main loop, the node passes received messages to its replica (`node.replica`),
which decides what to do. Then the node sends the messages and performs the disk operations that the replica has returned
(`Effects`).

The main thread runs the replica, and the connections to peers and clients. Two more threads write to disk
(`node.io.server.lanes`). A fourth thread serves HTTP in a separate trio loop (`node.io.server.http_thread`), so that parsing
requests never delays a leader's heartbeats. Reasons: docs/explanation/node-process.md.

No turn should take longer than 50 ms, the time between two heartbeats. A node cannot control what others send to it, so it limits
each kind of work before it begins:

- Decoding. Data from clients, and from the peers of a BFT cluster, is decoded field by field, and nothing may be nested in a
  list. Otherwise a frame of 4 MiB full of empty maps would take about a second to decode. Between two turns, the node decodes at
  most 1 MiB from all clients together.
- Requests. A turn spends at most 20 ms on messages and 10 ms on the requests of clients, and leaves the rest for the next turn.
  Clients are served in rotation, so one that sends very many requests does not delay the others.
- Invalid data. A client that sends a malformed frame or a bad signature loses its connection, so each attempt costs it a new TLS
  handshake. A command that the model merely refuses gets an error, and the connection stays open.
- Answers. Results can be much longer than their commands, so the node stops encoding them when the client's queue is full.
- Ranking. A turn answers at most 16 queries. With a large model, it ranks for only as many users as take about 10 ms, but at
  least for one.
- Applying. A turn begins no further log entry once it has applied 32 KiB. An interaction has only a few bytes and takes 10 to
  20 µs, so with a higher limit, a node that catches up would be silent for long enough to lose its connections.
"""

import inspect
import os
import random
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import structlog
import trio

from consensus.raft import RaftCore
from node.disk import JOURNAL, SNAPSHOT, DiskError, Job
from node.io.config.addresses import AddressBook, contact
from node.io.config.config import RAFT, Member, NodeConfig
from node.io.disk.file_disk import FileDisk
from node.io.http.limits import Limits
from node.io.logs import RateLimitedLog
from node.io.net import frames as framing
from node.io.net.client_connection import ClientConnection
from node.io.net.intake import Intake, Pace
from node.io.net.memory import Memory
from node.io.net.reactor import Reactor, run_timer
from node.io.security.certificates import Identity as Owner
from node.io.security.credentials import Credentials
from node.io.security.revocation import REVOKED
from node.io.security.rights import Permissions
from node.io.server.forwarded import ForwardedRequests
from node.io.server.http_thread import HttpThread
from node.io.server.incoming import IncomingConnections
from node.io.server.lanes import Lane, log_wait
from node.io.server.peers import DIAL_S, PeerLink, Peers
from node.io.server.ports import HTTP_BACKLOG, bind, client_limits
from node.io.server.protocols import proof_of
from node.io.server.recovery import NodeFailed, explain, recover
from node.io.server.watches import RemovalWatch, RevocationWatch, report_load, watch_battery, watch_certificates, watch_members
from node.machine import ApplyFailed
from node.protocol import Answer, FromClient, SharedSettings
from node.replica.finality import Proof
from node.replica.output_check import ProtocolError
from node.replica.replica import Effects
from node.requests.queries import Read
from node.state.meaning import is_users_machine
from node.storage.journal import is_unsynced
from node.storage.snapshot import SnapshotError
from node.version import VERSION

SLOW_TURN_US: Final = 50_000
"""Time between two heartbeats. A turn that takes longer delays them, so it is counted and logged."""

if TYPE_CHECKING:
    from consensus.bft.epochs.lineage import Lineage
    from node.io.monitoring.metrics import Metrics
    from node.io.server.committee_watch import CommitteeWatch

SHUTDOWN_S: Final = 3.0
"""Longest time that a stopping node waits for pending disk writes and HTTP requests."""
GOODBYE_S: Final = 0.3
"""Longest time that a stopping node then waits for clients to read the replies that are queued for them."""
LANES_S: Final = 0.5
"""Longest time that a stopping node finally waits for its disk threads. A thread that hangs on a failed disk is abandoned."""
ELECTION_S: Final = 0.4
"""Longest time that a starting node waits for a leader before it loads the HTTP modules, which takes much CPU time."""
MESSAGES_US: Final = 20_000
"""A turn stops handling messages from peers and disk threads after this time. The rest waits for the next turn."""
TURN_WAIT_S: Final = 0.005
"""Longest time that `Node.between_turns` waits for the end of a turn."""
CHECKS_WAIT_S: Final = 0.02
"""Longest time that replies wait for an append without a sync. It takes microseconds, unless the disk hangs."""
SHORTEST_WAIT_S: Final = 0.0002
"""Shortest wait for a deadline of the replica. It prevents a busy loop if the replica reports a deadline in the past again and
again."""

_ERRORS: Final = ("diverged", "replay_differs", "rolled_back", "log_conflict", "bad_message", "machine_mistake", "dry_run_failed")
"""The events of the replica that are logged as errors."""
_monotonic_ns: Final = time.monotonic_ns

log = structlog.get_logger()


class TurnTimes:
    """How long each part of the current turn took, in microseconds, and the longest turn so far."""

    def __init__(self) -> None:
        self.began = 0
        self.longest = 0
        self._last = 0
        """Time when the last part ended."""
        self._took: dict[str, int] = {}

    def begin(self, now: int) -> None:
        """Call this when a turn begins."""
        self.began = self._last = now

    def done(self, part: str, now: int) -> None:
        """Call this when a part of the turn has ended."""
        self._took[part] = now - self._last
        self._last = now

    def slow_part(self) -> str:
        """Call this at the end of a turn. If the turn took longer than `SLOW_TURN_US`, returns the name of the part that took the
        most time. Otherwise returns an empty string."""
        took = self._last - self.began
        if took > self.longest:
            self.longest = took
        return max(self._took, key=self._took.__getitem__) if took > SLOW_TURN_US else ""


def now_us() -> int:
    """Returns the time of the replica's clock in microseconds. It is monotonic, and the same for all processes on one machine."""
    return _monotonic_ns() // 1000


class Node:
    """One node. `run` returns after an orderly shutdown and raises NodeFailed otherwise.

    There is no global state: several nodes can run in one process, in the same trio loop or in separate ones."""

    def __init__(self, config: NodeConfig, settled: Callable[[], None] = lambda: None) -> None:
        """Recover the state from disk. `settled` is called once, when the node serves peers, clients and HTTP.

        Raises CertificateError if its TLS files are unusable, NodeFailed if the process may open too few files, and what
        `node.io.server.recovery.recover` raises."""
        self.config = config
        self.client_limits = client_limits(config)
        if self.client_limits.warning:
            log.warning("config", warning=self.client_limits.warning)
        self.settled = settled
        self.metrics: Metrics | None = None
        """Created by the HTTP thread, because metrics are served only over HTTP. None before that, and in a node without HTTP."""
        owner = Owner("node", config.cluster, config.node)
        members = [member.id for member in config.members]
        self._tls = Credentials(config.tls, owner=owner, members=members, log=log)
        self.http_tls: Credentials | None = None
        """Credentials of the HTTP server. The replica's thread reads only their expiry dates."""
        if config.http_tls is not None:
            # HTTP certificates may come from another authority. The cluster's own revocation list applies to them as well.
            revoked = [config.tls.ca.with_name(REVOKED)]
            self.http_tls = Credentials(config.http_tls, protocols=["http/1.1"], revoked=revoked, log=log)
        self.writing_tls = Credentials(config.tls, owner=owner) if config.http is not None else None
        """Credentials of the clients that this node itself runs to submit writes received over HTTP. Used in the HTTP thread."""
        self.disk = FileDisk(config.data, config.storage.platter)
        try:
            self.replica = recover(config, self.disk)
            self.replica.process_status["version"] = VERSION
            self.replica.process_status["compiled"] = not inspect.getfile(type(self.replica)).endswith(".py")
            self.replica.process_status["machine"] = config.machine
            self.replica.process_status["hash"] = config.storage.hash
        except BaseException:
            self.disk.close()
            raise
        changes = self.replica.abilities.committee_changes
        self.lineage: Lineage | None = None if changes is None else changes.lineage
        """The committees of a BFT cluster. Any thread may read `Lineage.newest`."""
        self._committee_watch: CommitteeWatch | None = None
        self._has_checks = is_users_machine(self.replica.state)
        self.leaving = False
        self._inbox: deque[Callable[[], None]] = deque()
        """Functions that the next turn calls: they pass messages of peers and results of disk threads to the replica."""
        self.reactor = Reactor()
        """The main loop. It calls `_turn`. `node.io.net.reactor` explains how it shares the thread with trio."""
        self._state_lock = threading.Lock()
        """Held while a turn changes the replica, and while the HTTP thread reads its state."""
        self._entry_lock = threading.Lock()
        """Must be held to wait for `_state_lock`. Python's locks are not fair: without this one, a turn could wait for many
        queries."""
        self._readable = False
        """Whether the last turn has ended without an error, which may leave the state half changed."""
        self._intake = Intake(self.reactor.wake)
        self._client_pace = Pace(self.reactor.wake)
        self._peer_pace = Pace(self.reactor.wake)
        self._memory = Memory(config.limits.connection_bytes)
        self._forwarded = ForwardedRequests(self._intake, self._memory)
        self.replica.forwarder.certificate_of = lambda asker: (asker.account.owner, asker.valid_from, asker.rights)
        self.replica.tunnel_ends.is_revoked = self._tls.is_revoked
        self.replica.tunnel_ends.screen = Permissions(config.machine).screen
        self._turn_times = TurnTimes()
        self._shutdown_deadline = 0.0
        self._rate_limited = RateLimitedLog(time.monotonic, every_s=1.0)
        self._lanes: list[Lane] = []
        self._recovery_jobs: list[Job] = []
        """Disk jobs that the replica requested before the disk threads were started."""
        self._failure: NodeFailed | None = None
        self._peers: Peers | None = None
        self._incoming: IncomingConnections | None = None
        self._http_thread: HttpThread | None = None
        self._http_ended = True
        """Whether no HTTP thread is running."""

    # ------------------------------------------------------------------------------------------- start and stop

    def post(self, action: Callable[[], None]) -> None:
        """Call `action` in the next turn. Must be called in the replica's thread."""
        self._inbox.append(action)
        self.reactor.wake()

    def figures(self) -> dict[str, int]:
        """Returns the part of the node's status that describes its process. The rest comes from the replica. Any thread may call
        this."""
        return {
            "longest_turn_us": self._turn_times.longest,
            "connection_bytes": self._memory.used,
            "connection_bytes_peak": self._memory.peak,
        }

    def leave(self) -> None:
        """Begin to shut down: refuse new and waiting requests, give up leadership, finish pending disk writes. Then `run`
        returns. Must be called in the replica's thread."""
        self.leaving = True
        self.reactor.wake()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until `leave` is called. Raises NodeFailed if the node cannot listen, or must stop because of an error.

        Reports `started` through `task_status` when peers and clients are served. HTTP follows shortly afterwards; until then,
        connections to its port wait in the kernel's queue."""
        listeners: list[trio.SocketListener] = []
        http: list[trio.SocketListener] = []
        try:
            listeners += await bind(self.config.listen, "listen")
            if self.config.http is not None:
                http += await bind(self.config.http, "http", HTTP_BACKLOG)
            self._apply_committed()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.reactor.drive)
                await self._start(nursery, listeners, http)
                task_status.started()
                await self.reactor.run(self._turn)
                await self._disconnect_clients()
                nursery.cancel_scope.cancel()
        finally:
            if self._http_ended:  # otherwise the HTTP thread still uses these sockets
                listeners += http
            for listener in listeners:
                listener.socket.close()
            await self._end_lanes()
        if self._failure is not None:
            raise self._failure

    async def _end_lanes(self) -> None:
        for lane in self._lanes:
            lane.stop()
        with trio.CancelScope(shield=True), trio.move_on_after(LANES_S):
            for lane in self._lanes:
                await lane.ended.wait()
        # Keep the files open for a thread that still writes. Otherwise another file could get the same descriptor.
        if all(lane.ended.is_set() for lane in self._lanes):
            self.disk.close()
            if self._http_ended:
                self.reactor.close()

    async def _start(self, nursery: trio.Nursery, listeners: list[trio.SocketListener], http: list[trio.SocketListener]) -> None:
        config = self.config
        self._lanes = [
            Lane(
                name=name,
                lane=lane,
                disk=self.disk,
                done=self._job_done,
                failed=self._stop_after,
                waits=log_wait,
                call_soon=self.reactor.call_soon,
                is_awaited=self._snapshot_is_awaited,
            )
            for name, lane in (("journal", JOURNAL), ("snapshots", SNAPSHOT))
        ]
        for job in self._recovery_jobs:
            self._lanes[job.lane].put(job)
        self._recovery_jobs.clear()
        seed = os.urandom(8).hex()

        book = AddressBook(config, lambda: self.replica.view.membership, self._find_in_rosters)
        formats, machine = self.replica.writes.formats, self.replica.state.abilities.formats
        newest_format = 0 if machine is None else machine.newest_format
        tolerated = None if self.lineage is None else (self.lineage.rosters[0].stop, self.lineage.rosters[0].lie)

        def agreed() -> SharedSettings:
            return SharedSettings(config.agreed(formats.needed(), tolerated), contact(config.me), newest_format)

        def link(peer: str, role: str) -> PeerLink | None:
            member = book.find(peer)
            return (
                None
                if member is None
                else PeerLink(
                    member=member,
                    role=role,
                    cluster=config.cluster,
                    dial=self._dial,
                    rng=random.Random(f"{seed}/{peer}/{role}"),
                    note=log.info,
                    round_trip=self._round_trip,
                    changed=self._connected,
                    reactor=self.reactor,
                    account=self._memory.open(f"node/{peer}"),
                    agreed=agreed,
                )
            )

        self._peers = Peers(link, nursery)
        self._peers.connect([member.id for member in config.peers])
        self._incoming = IncomingConnections(
            config=config,
            tls=self._tls,
            from_peer=self._from_peer,
            from_client=self.from_client,
            client_connected=self._client_connected,
            client_disconnected=self._client_disconnected,
            memory=self._memory,
            pace=self._client_pace,
            peer_pace=self._peer_pace,
            reactor=self.reactor,
            heard_contact=book.heard,
            receiving=self._receiving,
            max_clients=self.client_limits.clients,
            agreed=agreed,
        )
        formats.peers = self._incoming.formats
        nursery.start_soon(watch_members, config, self.replica, self._peers, self._tls, self.leave)
        if config.protocol == RAFT and isinstance(core := self.replica.core, RaftCore):
            nursery.start_soon(RemovalWatch(config, core, self.replica.process_status, book.find, self._dial, now_us).run)
        elif config.committee is not None:
            self._watch_committee(nursery, book)
        nursery.start_soon(self._incoming.run, listeners)
        nursery.start_soon(self._tls.watch)
        nursery.start_soon(watch_certificates, self.replica.process_status, self._tls, self.http_tls)
        if self.replica.abilities.load is not None:
            nursery.start_soon(run_timer, report_load(self.reactor.load, self.replica.abilities.load))
        if config.battery is not None:
            nursery.start_soon(watch_battery, self.replica.set_battery, config.battery)
        if http:
            allowed = self.client_limits
            limits = Limits(connections=allowed.http, new_connections=max(1, allowed.http_new // len(http)))
            self._http_thread = HttpThread(self, http, limits)
            nursery.start_soon(self._run_http, self._http_thread)
        log.info(
            "serving",
            version=VERSION,
            node=config.node,
            cluster=config.cluster,
            machine=config.machine,
            listen=str(config.listen),
            http=str(config.http) if config.http else None,
            applied_index=self.replica.state.applied_index,
        )
        if not http:
            self.settled()

    def _watch_committee(self, nursery: trio.Nursery, book: AddressBook) -> None:
        # Imported here, because a Raft node starts faster without these modules.
        from consensus.bft.core import BftCore
        from node.io.server.committee_watch import CommitteeWatch

        config, core, status = self.config, self.replica.core, self.replica.process_status
        assert config.committee is not None
        assert self._peers is not None
        if isinstance(core, BftCore) and core.lineage is not None:
            self._committee_watch = CommitteeWatch(config, core, status, self._peers, self._tls, book.find)
            self._committee_watch.update()
            nursery.start_soon(self._committee_watch.run)
        lie, committee = config.committee.lie, self._committee_watch
        nursery.start_soon(
            RevocationWatch(config, lie, status, self._dial, self._is_fresh, self._certificate_lives, committee).run
        )

    def _find_in_rosters(self, name: str) -> Member | None:
        return None if self._committee_watch is None else self._committee_watch.listed(name)

    def _apply_committed(self) -> None:
        """Start the replica, and apply all entries that are known to be committed, before any client is served. Raises NodeFailed
        if the disk or the state machine fails."""
        try:
            self.replica.start(now_us())
            again = True
            while again:
                effects = self.replica.turn(now_us())
                self._recovery_jobs += effects.jobs
                self._report(effects.events)
                again = effects.again
        except (DiskError, ApplyFailed, ProtocolError) as error:
            raise NodeFailed(explain(error)) from error

    def _is_fresh(self) -> bool:
        return self.replica.queries.tier(now_us()) == "fresh"

    def _certificate_lives(self) -> object:
        return dict(self._tls.lives)

    def _snapshot_is_awaited(self) -> bool:
        """Called in the thread of snapshots."""
        return self.leaving or self.replica.writes_await_snapshot

    async def _run_http(self, thread: HttpThread) -> None:
        # After a power cut, all nodes on one machine start and elect leaders at the same time. Start HTTP when that is done.
        with trio.move_on_after(ELECTION_S):
            while self.replica.view.leader is None:
                await trio.sleep(ELECTION_S / 20)
        self._http_ended = False
        try:
            await thread.run()
        except Exception as error:
            log.error("http_failed", reason=str(error), exc_info=error)
            self._fail(f"the HTTP server failed: {str(error) or type(error).__name__}")
        finally:
            self._http_ended = thread.ended
            self.reactor.wake()

    # ---------------------------------------------------------------------------------------------- main loop

    def _turn(self) -> float | None:
        """Do one turn. Returns None if the node must end, and otherwise after how many seconds the next turn is due even if
        nothing arrives."""
        if self._failure is not None:
            return None
        try:
            return self._take_turn()
        except (DiskError, ApplyFailed, ProtocolError) as error:
            # Any call of the replica may ask for the free space of a failed disk.
            self._stop_after(error)
            return None

    def read_now[T](self, read: Read[T]) -> tuple[Answer, list[T]] | None:
        """Like `Replica.read_now`, between two turns. Also returns None if a turn takes long. Called in the HTTP thread."""
        return self.between_turns(lambda: self.replica.read_now(read, now_us()))

    def between_turns[T](self, look: Callable[[], T]) -> T | None:
        """Return the result of `look`, during which no turn begins. Returns None if a turn takes long, or the node has failed.
        Called in the HTTP thread."""
        if not self._entry_lock.acquire(True, TURN_WAIT_S):
            return None
        self._state_lock.acquire()
        self._entry_lock.release()
        try:
            return look() if self._readable and self._failure is None else None
        finally:
            self._state_lock.release()

    def request_trial(self) -> None:
        """Make an idle cluster try a write (`node.replica.readiness`). Any thread may call this."""
        self.replica.readiness.request_trial()

    def current_machine(self) -> object:
        """Return the replica's state machine. Called in the HTTP thread."""
        return self.replica.state.machine

    def _take_turn(self) -> float | None:
        """Pass received messages to the replica, and carry out the effects that it returns. Returns the same as `_turn`. Raises
        DiskError, ApplyFailed and ProtocolError."""
        replica, times = self.replica, self._turn_times
        self._client_pace.renew()
        times.begin(now_us())
        self._entry_lock.acquire()
        self._state_lock.acquire()
        try:
            self._readable = False
            self._take_messages(times.began + MESSAGES_US)
            times.done("messages", now_us())
            if self._intake:
                self._intake.serve(self._handle_request, now_us)
            times.done("requests", now_us())
            if self.leaving and not replica.stopping:
                self._shutdown_deadline = trio.current_time() + SHUTDOWN_S
                self._begin_shutdown()
            effects = replica.turn(now_us())
            self._readable = True
        finally:  # before sending, because the receiver of a message often takes this thread's processor
            self._state_lock.release()
            self._entry_lock.release()
        times.done("replica", now_us())
        again = effects.again
        self._carry_out(effects)
        now = now_us()
        times.done("sending", now)
        if slow := times.slow_part():
            self._rate_limited(log.warning, "slow_turn", "", ms=(now - times.began) // 1000, part=slow)
            if self.metrics is not None:
                self.metrics.slow_turn(slow)
        if replica.stopping:
            self._shutdown_deadline += (now - times.began) / 1e6  # a user's machine may take long to save its state
        if again or self._inbox or self._intake:
            return 0
        wait = (replica.deadline - now) / 1e6
        if replica.stopping:
            wait = self._shutdown_deadline - trio.current_time()
            if wait <= 0 or (self._lanes[JOURNAL].idle and not replica.busy and self._http_ended):
                return None
        return max(wait, SHORTEST_WAIT_S)

    def _take_messages(self, until: int) -> None:
        """Call the functions that are in the inbox now, but stop at the time `until`."""
        inbox = self._inbox
        for _ in range(len(inbox)):
            inbox.popleft()()
            if now_us() >= until:
                break
        if not inbox:
            # In a BFT cluster, decode more messages of peers only when the inbox is empty. So if a peer sends faster than this
            # node can verify, the node stops reading from it, and TCP slows that peer down.
            self._peer_pace.renew()

    def _begin_shutdown(self) -> None:
        log.info("leaving", role=self.replica.view.role)
        assert self._incoming is not None
        self._incoming.close()
        self.replica.leave(now_us())
        if self._http_thread is not None:
            self._http_thread.stop()

    async def _disconnect_clients(self) -> None:
        """Tell the clients that this node shuts down, and give them time to read their replies. If the disk hangs, `run` then
        raises NodeFailed."""
        if self._failure is not None:
            return
        flushed = self._lanes[JOURNAL].idle
        assert self._incoming is not None
        await self._incoming.say_goodbye(f"{self.config.node} is shutting down", GOODBYE_S)
        log.info("left", flushed=flushed)
        if not flushed:
            self._fail(
                f"the journal was not written within {SHUTDOWN_S:g} s: the disk hangs. The node had not acknowledged"
                " the missing entries"
            )

    def _carry_out(self, effects: Effects) -> None:
        assert self._peers is not None
        if effects.peers:
            self._peers.send(effects.peers)
        if effects.bulk:
            self._peers.send_bulk(effects.bulk)
        jobs = effects.jobs
        if self._has_checks and effects.clients:
            jobs = self._write_checks(jobs)
        for connection, message in effects.clients:
            connection.deliver(message)  # type: ignore[attr-defined]
        self.reactor.flush()
        # Send messages before the disk jobs start: the threads compete for Python's global lock, and the messages should not
        # wait.
        for job in jobs:
            self._lanes[job.lane].put(job)
        for connection, reason in effects.dropped:
            connection.expel(reason)  # type: ignore[attr-defined]
        self._report(effects.events)

    def _write_checks(self, jobs: list[Job]) -> list[Job]:
        """Hand the checks of a user's machine to the kernel before clients get the results, so that `kill -9` cannot part the
        two (`node.replica.replay`). That is not done if they would wait behind a sync. Returns the remaining jobs."""
        first = next((job for job in jobs if job.lane == JOURNAL), None)
        if first is None or not is_unsynced(first.ops) or not self._lanes[JOURNAL].idle:
            return jobs
        self._lanes[JOURNAL].put_and_wait(first, CHECKS_WAIT_S)
        return [job for job in jobs if job is not first]

    def _report(self, events: Sequence[tuple[str, dict[str, Any]]]) -> None:
        """Log events of the replica, and count them in the metrics."""
        for name, fields in events:
            if self.metrics is not None:
                self.metrics.event(name, fields)
            if name == "committee" and self._committee_watch is not None:
                self._committee_watch.update()
            if name in _ERRORS:
                log.error(name, **fields)
            elif name in ("disk_full", "bad_snapshot", "timeouts_too_short", "replay_waits", "replay_accepted"):
                log.warning(name, **fields)
            else:
                log.info(name, **fields)

    def _fail(self, reason: str, code: int = 1) -> None:
        if self._failure is None:  # report the first failure, because it has probably caused the others
            self._failure = NodeFailed(reason, code)
        self.reactor.wake()

    def _job_done(self, lane: int, number: int, took: float) -> None:
        if lane == JOURNAL and took and self.metrics is not None:
            self.metrics.fsync(took)
        self.post(lambda: self.replica.job_done(lane, number, now_us()))

    def _stop_after(self, error: Exception) -> None:
        self._fail(explain(error))

    # --------------------------------------------------------------------------------------------- messages

    async def _dial(self, member: Member) -> framing.FrameStream:
        return await framing.connect(
            member.address.host, member.address.port, self._tls,
            cluster=self.config.cluster, expect_node=member.id, lookup_s=DIAL_S / 2,
        )  # fmt: skip

    def _round_trip(self, peer: str, seconds: float) -> None:
        if self.metrics is not None:
            self.metrics.peer_round_trip(peer, seconds)

    def _connected(self, peer: str, connected: bool | None) -> None:
        if self.metrics is not None:
            self.metrics.peer_connected(peer, connected)

    def _from_peer(self, peer: str, batch: list[Any]) -> None:
        for message in batch:  # one by one, so that a turn can end in between: a message may have many signatures
            if type(message) is not FromClient:
                self.post(partial(self._receive, peer, message))
            elif self.replica.shares_tunnels_with(peer):
                self._forwarded.put(peer, message)

    def _receiving(self, peer: str) -> None:
        """A message from this peer is slow to arrive, and its heartbeats may be waiting behind it."""
        assert self._peers is not None
        self._peers.excuse_silence(peer)
        self.post(partial(self._tell_receiving, peer))

    def _tell_receiving(self, peer: str) -> None:
        if not self.replica.stopping:
            self.replica.receiving(peer, now_us())

    def _receive(self, peer: str, message: Any) -> None:
        if self.replica.stopping:
            return  # new messages would cause new disk writes, and the node could not stop
        try:
            self.replica.receive_peer(peer, message, now_us())
        except SnapshotError as error:
            log.error("bad_snapshot_piece", peer=peer, reason=str(error))

    def from_client(self, connection: Any, batch: list[Any], size: int = 0) -> None:
        """Queue requests from a client's connection, or from a caller of the HTTP server. `size`: their length in bytes, 0 for
        HTTP. Must be called in the replica's thread."""
        self._intake.put(connection, batch, size)

    def _handle_request(self, connection: Any, message: Any) -> None:
        if type(message) is FromClient:
            self._receive(connection.follower, message)
        else:
            self.replica.receive_client(connection, message, now_us(), connection.owner)

    def prove(self, index: int) -> Proof:
        """Returns signed evidence that log entry `index` is committed and will never change. Raises NoProof if this node cannot
        make it. Must be called in the replica's thread."""
        return proof_of(self.replica.core, index)

    def _client_connected(self, connection: ClientConnection) -> None:
        self.post(lambda: self.replica.client_connected(connection))
        self._count_clients()

    def _client_disconnected(self, connection: ClientConnection) -> None:
        self._intake.forget(connection)
        self.post(lambda: self.replica.client_gone(connection))
        self._count_clients()

    def report_connections(self) -> None:
        """Set the metrics of the connections that were opened before `metrics` was created. Must be called in the replica's
        thread."""
        assert self._peers is not None
        self._peers.report()
        self._count_clients()

    def _count_clients(self) -> None:
        if self.metrics is not None and self._incoming is not None:
            self.metrics.clients(len(self._incoming.clients))
