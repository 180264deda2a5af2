"""Simulated clients. They write in sessions, retry with the same numbers at other nodes,
disconnect, let sessions expire, and send queries of every consistency level. They record all operations in the history of the run
(`World.history`), which is checked at the end.
"""

from random import Random
from typing import Any, Final

from node.protocol import (
    Answer,
    Code,
    Consistency,
    FromLeader,
    Leader,
    OpenSession,
    Outcome,
    Query,
    QueryRefused,
    Refused,
    SessionOpened,
    Submit,
)
from node.requests.queries import MAX_TIMEOUT_US
from node.state.blocks import PLACES
from sim.check.history import Operation
from sim.virtual.clients.connection import CONNECT, HANG_UP, SimulatedConnection
from sim.virtual.clients.tunnel import SimulatedTunnel
from sim.virtual.context import ActiveFault, RunContext
from sim.virtual.determinism.streams import below, between, pick
from sim.virtual.hosts.host import Host, leader_among
from sim.virtual.plan import Load

NO_QUORUM: Final = int(Code.NO_QUORUM)
NOT_LEADER: Final = int(Code.NOT_LEADER)
REDIRECT_DELAY_US: Final = 1_000
"""Microseconds between a reply that names another leader and the next attempt."""
BEAT_SPREAD: Final = 120
"""If all clients act at common times (`Load.beat`), each of them acts up to this many microseconds later."""
UNKNOWN_SESSION: Final = int(Code.UNKNOWN_SESSION)
UNANSWERED_REQUEST: Final = 10**9
"""Request number for requests whose answers are ignored."""
STOLEN_SEQS: Final = 6
"""How many sequence numbers of another client's session a hostile client uses in one request."""
UNUSED_SEQ: Final = 60_000
"""A sequence number that is higher than any that a client reaches in a run."""
CONSISTENCIES: Final = ("any", "bounded", "linearizable")


class Client:
    """One client. `load` says how it behaves, and may be changed during the run. `hosts`: the hosts by name."""

    def __init__(self, world: RunContext, hosts: dict[str, Host], name: str, load: Load) -> None:
        self.world, self.name, self.load = world, name, load
        self._hosts = hosts
        self.rng = world.streams.of(f"client/{name}")
        self.workload = world.machine.workload(name, self.rng)
        self.connections: dict[str, SimulatedConnection] = {}
        self.leader = pick(self.rng, world.names)
        """The node that the client believes to be the leader."""
        self.session: int | None = None
        self.opening: Operation | None = None
        """The pending request for a session."""
        self.request = self.opening_request = 0
        """Number of the latest request (a query, or a request for a session), and of the latest request for a session."""
        self.asks_without_session = False
        """Whether the client also sends queries while it waits for a session."""
        self.seq = self.low = 0
        """Sequence number of the latest command in this session. All commands up to number `low` have been answered."""
        self.written = 0  # the log entry of this client's last acknowledged write
        self.open: dict[int, Operation] = {}
        """Sequence number -> an unanswered write."""
        self.settled: dict[int, None] = {}
        """Sequence numbers above `low` that have been answered."""
        self.asked: dict[int, Operation] = {}
        """Request number -> an unanswered query."""
        self._redirected: dict[tuple[int, int, int], None] = {}
        """Refused requests that will soon be sent to the leader: (request, session, first sequence number)."""
        self.done = 0
        """Number of acknowledged writes."""
        self.active = True
        """Whether the client sends requests by itself."""
        self._needs_session = False
        """Whether to write as soon as there is a new session, because the last one expired with unanswered writes."""
        self._ignored_request = UNANSWERED_REQUEST
        """Number of the latest request whose answer is ignored."""
        self.refusal = ""
        """The reason of the latest refusal; `explain` shows it."""
        self.detoured_by: list[ActiveFault] = []
        """The active faults during which the client writes through followers."""
        self._tunnel: SimulatedTunnel | None = None
        for host in hosts.values():
            host.network.links[host.name, name].deliver = self.hear
        self._turn = 0
        """Identifies the latest scheduled call of `act`. Older scheduled calls do nothing."""
        world.timeline.after(below(self.rng, 20_000), self.act, 0)

    # ------------------------------------------------------------------------------------------ sending requests

    # These messages are never encoded, so their bytes must be as plain as those that a real node reads (`node.encoded`).

    def _next_command(self, session: int, seq: int) -> bytes:
        return bytes(self.workload.command(session, seq))

    def _next_query(self) -> bytes:
        return bytes(self.workload.query())

    def act(self, turn: int = 0) -> None:
        """Send some requests if the client is active, and schedule the next call. Does nothing if `turn` is outdated."""
        if turn != self._turn:
            return
        world, rng, load = self.world, self.rng, self.load
        pause = between(rng, load.pause)
        if self.active:
            if self.session is None:
                self._open()
            elif len(self.open) < load.window:
                self._write(between(rng, (1, min(load.batch, load.window - len(self.open)))))
            if rng.random() < load.queries:
                self._query()
            if load.hang_ups and rng.random() < load.hang_ups:
                self._hang_up(pick(rng, world.names))
            if load.sleep and rng.random() < load.sleep:
                pause += 2 * world.settings.session_ttl
        due = world.timeline.now + pause
        if load.beat:
            due = (due // load.beat + 1) * load.beat + below(rng, BEAT_SPREAD)
        world.timeline.at(due, self.act, self._turn)

    def act_once(self) -> None:
        """Call `act` now instead of at the scheduled time."""
        self._turn += 1
        self.act(self._turn)

    def write_once(self, count: int = 1) -> None:
        """Send `count` commands now, or request a session if there is none."""
        if self.session is not None:
            self._write(count)
        else:
            self._open()

    def ask_once(self) -> None:
        """Send one query to a random node now."""
        self._query()

    def ask(self, name: str, consistency: Consistency = Consistency.ANY, timeout_us: int = 0) -> Operation:
        """Send a query to node `name`, which must answer or refuse it within `timeout_us` microseconds. Returns the operation.
        Its outcome becomes `ok` when the answer arrives."""
        return self._ask_node(name, int(consistency), None, timeout_us, self._next_query())

    def _query(self) -> None:
        rng, world = self.rng, self.world
        if self.opening is not None and not self.asks_without_session:
            return
        consistency = below(rng, 3)
        age = pick(rng, (10_000, 100_000, 400_000))
        query = self._next_query()
        name = pick(rng, world.names)
        timeout = pick(rng, (50_000, 500_000))
        least = self.written if (self.request + 1) % 4 == 0 else 0  # the answer must include this client's last write
        self._ask_node(name, consistency, age, timeout, query, least)

    def _ask_node(self, name: str, consistency: int, age: int | None, timeout: int, query: bytes, least: int = 0) -> Operation:
        """Send a query to one node. `least`: the log entry that the answer must include."""
        operation = self._record_query(consistency, age, query, name)
        self.asked[self.request] = operation
        self._connection(name).to_node(Query(self.request, consistency, age or 0, timeout, query, 0, least))
        return operation

    def _record_query(self, consistency: int, age: int | None, query: bytes, node: str | None) -> Operation:
        """Take the next request number, and add a query to the history. `age` only counts for a bounded query."""
        self.request += 1
        limit = age if consistency == 1 else None
        return self._record("query", consistency=CONSISTENCIES[consistency], max_age_us=limit, query=query, node=node)

    def _connection(self, name: str) -> SimulatedConnection:
        host = self._hosts[name]
        old = self.connections.get(name)
        if old is not None and old.life == host.life:
            return old
        made = self.connections[name] = SimulatedConnection(self.name, host)
        made.to_node(CONNECT)
        return made

    def _to_leader(self, name: str, request: Any) -> None:
        """Send a request to the node `name`, or during a detour through a follower to the leader."""
        if not self.detoured_by:
            self._connection(name).to_node(request)
            return
        self.detoured_by[-1].took_effect("requests through a follower")
        tunnel = self._tunnel
        if tunnel is None or tunnel.ended:
            tunnel = self._open_tunnel()
        tunnel.send(request)

    def _open_tunnel(self) -> SimulatedTunnel:
        # Without pings, a simulated client could only guess which route works, so it is told.
        world = self.world
        leader = leader_among(self._hosts, world) or self.leader
        reachable = [name for name in world.names if name != leader and self._hosts[name].running]
        follower = pick(self.rng, reachable or world.names)
        number = 1 if self._tunnel is None else self._tunnel.number + 1
        tunnel = self._tunnel = SimulatedTunnel(self._connection(follower), leader, number)
        if self.session is not None and self.open:
            # As on any new connection, the unanswered writes go first, so that they keep their order.
            seqs = list(self.open)
            tunnel.send(Submit(self.session, self.low, seqs, self._commands(seqs)))
        return tunnel

    def _give_up_tunnel(self) -> None:
        if self._tunnel is not None:
            self._tunnel.ended = True

    def _hang_up(self, name: str) -> None:
        old = self.connections.pop(name, None)
        if old is not None:
            old.closed = True
            old.to_node(HANG_UP)

    def _record(self, op: Any, **fields: Any) -> Operation:
        world = self.world
        return world.asked(Operation(op, self.name, world.timeline.now, None, "unknown", **fields))

    def _return(self, operation: Operation, outcome: Any) -> None:
        operation.returned, operation.outcome = self.world.timeline.now, outcome
        self.world.answered(operation)

    def _node_to_ask(self) -> str:
        if self.rng.random() < self.load.wander:
            self.leader = pick(self.rng, self.world.names)
        return self.leader

    def _open(self) -> None:
        if self.opening is None:
            self.request += 1
            self.opening, self.opening_request = self._record("open"), self.request
            self._try_open(self.request)

    def _try_open(self, request: int, again: bool = False) -> None:
        if request != self.opening_request or self.opening is None:
            return
        self._to_leader(self._node_to_ask(), OpenSession(request))
        # Wait longer after a retry: each attempt may open a session, and the later ones may evict the first.
        more = self.load.patience_most // 2 if again else 0
        self.world.timeline.after(between(self.rng, self.load.patience) + more, self._open_again, request)

    def _open_again(self, request: int) -> None:
        if request == self.opening_request and self.opening is not None:
            self.leader = pick(self.rng, self.world.names)
            self._give_up_tunnel()
            self._try_open(request, again=True)

    def _write(self, count: int) -> None:
        seqs = []
        session = self.session or 0
        for _ in range(count):
            self.seq += 1
            command = self._next_command(session, self.seq)
            self.open[self.seq] = self._record("write", session=session, seq=self.seq, command=command)
            seqs.append(self.seq)
        self._submit((session, seqs, between(self.rng, self.load.patience)))

    def _submit(self, sent: tuple[int, list[int], int]) -> None:
        session, seqs, timeout = sent
        seqs = [seq for seq in seqs if seq in self.open]
        if session != self.session or not seqs:
            return
        self._send_writes(session, seqs)
        longer = min(2 * timeout, self.load.patience_most)
        self.world.timeline.after(timeout, self._submit_again, (session, seqs, longer))

    def _send_writes(self, session: int, seqs: list[int]) -> None:
        self._to_leader(self._node_to_ask(), Submit(session, self.low, seqs, self._commands(seqs)))

    def _commands(self, seqs: list[int]) -> list[bytes]:
        return [self.open[seq].command or b"" for seq in seqs]

    def _submit_again(self, sent: tuple[int, list[int], int]) -> None:
        session, seqs, _ = sent
        if session == self.session and any(seq in self.open for seq in seqs):
            for seq in seqs:
                if seq in self.open:
                    self.open[seq].attempts += 1
            if self.rng.random() < 0.5:  # the believed leader may have no power
                self.leader = pick(self.rng, self.world.names)
            self._give_up_tunnel()
            self._submit(sent)

    def send_invalid(self, rng: Random) -> None:
        """Send an invalid request of a random kind. Nodes must refuse it without changing any state."""
        connection = self._connection(pick(rng, self.world.names))
        session = self.session or 7
        good = self._next_command(0, 0)
        self._ignored_request += 1
        message: Any = pick(
            rng,
            (
                Submit(session, self.low, [self.low + 10**6], [good]),  # a sequence number beyond the window
                Submit(session, self.low, [self.low + 200], [b"\xc1" + rng.randbytes(9)]),  # a malformed command
                Submit(session, self.low, [self.low + 200], [bytes(self.world.settings.max_command_bytes + 1)]),  # too long
                Submit(session, self.low, [1, 2, 3], [good]),  # more sequence numbers than commands
                Submit(7, self.low + 10**6, [1], [good]),  # a session that was never opened
                Submit(0, 0, [0], [good]),  # sequence numbers begin with 1
                Query(self._ignored_request, 3, 0, 10**9, b""),  # an unknown consistency
                Query(self._ignored_request, 0, 0, 10**9, rng.randbytes(5)),  # a malformed query
            ),
        )
        connection.to_node(message)

    def ask_many(self, rng: Random, count: int) -> None:
        """Send `count` queries to one node at once."""
        name = pick(rng, self.world.names)
        for _ in range(count):
            self._ask_node(name, below(rng, 3), pick(rng, (1_000, 30_000)), 200_000, self._next_query())

    # -------------------------------------------------------------------------------------- attacks of hostile clients

    def ask_and_ignore(self, name: str, count: int) -> None:
        """Send `count` linearizable queries with the longest allowed deadline to node `name`, and ignore the answers."""
        connection = self._connection(name)
        for _ in range(count):
            connection.to_node(Query(UNANSWERED_REQUEST, 2, 0, MAX_TIMEOUT_US, self._next_query()))

    def flood(self, rng: Random, count: int) -> None:
        """Send `count` invalid requests."""
        for _ in range(count):
            self.send_invalid(rng)

    def open_idle(self, rng: Random, count: int) -> bool:
        """Open `count` sessions that are never used. Returns True. A subclass returns False if it does not make this attack."""
        connection = self._connection(self.leader)
        for _ in range(count):
            self._ignored_request += 1
            connection.to_node(OpenSession(self._ignored_request))
        return True

    def write_in_session_of(self, victim: Client, rng: Random) -> bool:
        """Write in another client's session, with the sequence numbers that it will need next, and claim that some of them have
        been answered. Returns False if that client has no session."""
        session, seq = victim.session, victim.seq
        if session is None:
            return False
        seqs = list(range(seq + 1, seq + 1 + STOLEN_SEQS))
        commands = [self._next_command(session, number) for number in seqs]
        self._write_in(session, seq + below(rng, STOLEN_SEQS), seqs, commands)
        return True

    def write_in_future_sessions(self) -> None:
        """Write in sessions that do not exist yet. Their ids can be guessed, because they follow from the length of the log."""
        now = self.world.timeline.now
        reached = max(host.applied for host in self._hosts.values())
        for index in range(reached + 1, reached + 1 + 4 * STOLEN_SEQS):
            session = index * PLACES
            # One of these ids may become this client's own session, so its next sequence numbers must stay unused.
            command = self._next_command(session, UNUSED_SEQ)
            guess = Operation("write", self.name, now, None, "unknown", session=session, seq=UNUSED_SEQ, command=command)
            self.world.guesses.append(guess)
            self._write_in(session, 0, [UNUSED_SEQ], [command])

    def _write_in(self, session: int, low: int, seqs: list[int], commands: list[bytes]) -> None:
        self._to_leader(self.leader, Submit(session, low, seqs, commands))

    def quit(self) -> None:
        """Close all connections and stop sending requests."""
        self.active = False
        self._turn += 1
        for name in list(self.connections):
            self._hang_up(name)
        self.session, self.opening = None, None
        self.open = {}

    # ------------------------------------------------------------------------------------------- receiving replies

    def hear(self, carried: tuple[SimulatedConnection, Any]) -> None:
        """Receive a message from a node."""
        connection, message = carried
        if connection.closed:
            return
        kind = type(message)
        if kind is Outcome:
            self._outcome(message)
        elif kind is Answer:
            self._answered(message)
        elif kind is Leader:
            if message.leader is not None:
                self.leader = message.leader
        elif kind is SessionOpened:
            self._opened(message)
        elif kind is Refused:
            self._refused(connection, message)
        elif kind is FromLeader and self._tunnel is not None:
            self.hear((connection, self._tunnel.receive(message)))
        elif kind is QueryRefused:
            operation = self.asked.pop(message.request, None)
            if operation is not None:
                self._return(operation, "refused")

    def _opened(self, message: SessionOpened) -> None:
        if self.opening is None or message.request != self.opening_request:
            return
        operation, self.opening = self.opening, None
        operation.session, operation.index, operation.chain = message.session, message.index, message.chain
        self._return(operation, "ok")
        self.session, self.seq, self.low = message.session, 0, 0
        self.open, self.settled = {}, {}
        if self._needs_session:
            self._needs_session = False
            self.act_once()

    def _outcome(self, message: Outcome) -> None:
        if message.session != self.session:
            return
        for seq, place, result in zip(message.seqs, message.places, message.results, strict=True):
            operation = self.open.pop(seq, None)
            if operation is None:
                continue
            operation.index, operation.place = message.index, place
            operation.chain, operation.result = message.chain, result
            self._return(operation, "ok")
            self.done, self.written = self.done + 1, message.index
            self.settled[seq] = None
            while self.low + 1 in self.settled:
                self.low += 1
                del self.settled[self.low]

    def _refused(self, connection: SimulatedConnection, message: Refused) -> None:
        self.refusal = message.reason
        if message.code == NOT_LEADER and message.leader not in (None, connection.host.name):
            self.leader = message.leader or self.leader
            self._give_up_tunnel()
            # Retry at the leader after a short wait, not at once: two nodes may each name the other as leader.
            wanted = (message.request, message.session, min(message.seqs, default=0))
            if wanted not in self._redirected:
                self._redirected[wanted] = None
                self.world.timeline.after(REDIRECT_DELAY_US, self._follow, (wanted, message.seqs))
        elif message.code == NO_QUORUM:
            self.leader = pick(self.rng, self.world.names)
        if message.code == UNKNOWN_SESSION and message.session == self.session:
            # Unanswered writes keep the outcome `unknown`. Open a new session at once and then use it at once: if sessions expire
            # quickly, it could otherwise expire before the client acts again.
            self._needs_session = self.active and bool(self.open)
            self.session, self.open = None, {}
            if self._needs_session:
                self._open()

    def _follow(self, refused: tuple[tuple[int, int, int], list[int]]) -> None:
        wanted, seqs = refused
        del self._redirected[wanted]  # from now on the request may be redirected again
        request, session, _ = wanted
        if request:
            if request == self.opening_request and self.opening is not None:
                self._to_leader(self.leader, OpenSession(request))
            return
        seqs = [seq for seq in seqs if seq in self.open]
        if seqs and session == self.session:
            self._to_leader(self.leader, Submit(session, self.low, seqs, self._commands(seqs)))

    def _answered(self, message: Answer) -> None:
        operation = self.asked.pop(message.request, None)
        if operation is not None:
            self._accept(operation, message)

    def _accept(self, operation: Operation, answer: Answer) -> None:
        operation.source = self.world.machine.source_of(answer.result)
        operation.index, operation.chain, operation.result = answer.index, answer.chain, answer.result
        operation.age_us, operation.tier = answer.age, answer.tier
        self._return(operation, "ok")

    def explain(self) -> str:
        """Returns one line: what the client waits for."""
        waiting = f"{len(self.open)} writes" if self.session is not None else "a session"
        return f"{self.name}: waits for {waiting}; believes that {self.leader} leads; last refusal: {self.refusal or 'none'}"
