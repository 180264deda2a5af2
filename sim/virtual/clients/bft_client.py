"""Simulated clients of the BFT log. They sign their requests and send their public key to every node. If r nodes may be
Byzantine, a client accepts a result only when r + 1 nodes have reported it, because one of these must be honest.
"""

from collections.abc import Callable
from random import Random
from typing import Any, Final

from consensus.bft.certificates import CertificateError
from consensus.bft.epochs.lineage import successor
from consensus.hashing import BLAKE3, SHA256
from node.io.config.plugins import is_plugin
from node.protocol import (
    Answer,
    CommitteeRequest,
    Committees,
    Consistency,
    Introduce,
    OpenSession,
    Outcome,
    Query,
    QueryRefused,
    Refused,
    SessionOpened,
    SignedOpen,
    SignedSubmit,
    Submit,
)
from node.requests.pinned_queries import Lead, TargetEntry
from node.requests.signed import KEYS_A_CONNECTION
from node.state.signed_requests import SUFFIXES, open_statement, submit_statement
from sim.check.history import Operation
from sim.faults.byzantine.committee import EPOCH
from sim.faults.byzantine.keys import Notary, Signer
from sim.virtual.clients.client import CONSISTENCIES, UNKNOWN_SESSION, Client
from sim.virtual.clients.connection import SimulatedConnection
from sim.virtual.context import RunContext
from sim.virtual.determinism.streams import pick
from sim.virtual.hosts.host import CLUSTER, Host
from sim.virtual.plan import Load

QUERY_ATTEMPTS: Final = 4
"""How often a query is sent before its client gives up. Several attempts may be needed, because nodes that have applied different
numbers of entries give different answers."""
QUERY_WAIT_US: Final = 60_000
"""Microseconds between two attempts of a query. Longer if the links are so slow that answers cannot arrive in this time."""
NEW_NONCE_US: Final = 10_000_000
"""Like the real client, this one asks anew for a session that has been unconfirmed for so long. The session may have been opened
and evicted meanwhile, and the log accepts the same request only once."""
FOLLOW_US: Final = 200_000
"""How often a client asks one of the members whether the committee has changed."""
_HOPS: Final = 5
"""Message delays to allow for an answer: client to node, node to peers and back, node to client, and one spare."""
_KEPT_REQUESTS: Final = 64
"""How many of its own signed requests a client keeps, to send an old one again."""
ROOMY: Final = 1_000
"""If the nodes allow at least this many sessions, one client cannot use up all of them
within a run. If they allow fewer, `open_idle` does nothing, because the other clients might then make no progress."""


class QueryAttempt:
    """One attempt to get a query answered. `message`: the request that was sent. `said`: node -> its answer. `target` chooses the
    log entry from whose state all nodes should answer the next attempt. `tries`: number of this attempt, from 1."""

    __slots__ = ("message", "operation", "refused", "said", "target", "tries")

    def __init__(self, operation: Operation, message: Query, target: TargetEntry) -> None:
        self.operation, self.message, self.target = operation, message, target
        self.said: dict[str, Answer] = {}
        self.refused: dict[str, None] = {}
        self.tries = 1


class BftClient(Client):
    """Sends a query to all nodes. Sends any other request to one node, and to several if it is not answered. Accepts a result
    when several nodes have reported the same one (`enough`: how many). `all_clients` returns the clients of the run, whose
    sessions and connections some invalid requests misuse."""

    def __init__(
        self, world: RunContext, hosts: dict[str, Host], name: str, load: Load, notary: Notary, enough: int,
        all_clients: Callable[[], list[Client]],
    ) -> None:  # fmt: skip
        super().__init__(world, hosts, name, load)
        self._all_clients = all_clients
        self._notary = notary
        self.signer = notary.client(name)
        self.enough = enough
        self.members = world.members
        self._has_quit = False
        self.roster = None if world.lineage is None else world.lineage.newest
        """The newest committee that this client knows, if the committee can change."""
        if self.roster is not None:
            world.timeline.after(FOLLOW_US, self._ask_for_committees, None)
        links = world.plan.weather
        self._query_wait = max(QUERY_WAIT_US, _HOPS * (links.low + links.spread))
        self._is_patient = is_plugin(world.plan.protocol)
        """Whether a query waits as long as its deadline. A user's protocol may need many rounds to answer one."""
        self._opened_reports: dict[str, tuple[int, int, int, bytes]] = {}
        """Node -> the new session, as this node has reported it."""
        self._outcomes: dict[int, dict[str, tuple[int, int, bytes, bytes]]] = {}
        """Sequence number -> node -> the outcome of this write, as the node has reported it."""
        self._unknown: dict[str, None] = {}
        """Nodes that have reported that they do not know the session."""
        self._queries: dict[int, QueryAttempt] = {}
        """Request number -> the attempt of a query that waits for answers."""
        self._old_requests: list[SignedSubmit] = []
        self._leads = [Lead() for _ in CONSISTENCIES]
        """One `Lead` for each consistency level. It estimates how many entries the nodes apply while a repeated query is on its
        way. The query's target entry must be that far ahead."""

    # ------------------------------------------------------------------------------------------ sending requests

    def _send_signed(self, message: SignedOpen | SignedSubmit, again: bool) -> None:
        """Send a request to one node at first, and to as many as `enough` says if it is sent `again`."""
        names = self.members
        # Every node gets the public key first. Restarted nodes have forgotten it, and earlier messages may be lost.
        for name in names:
            self._connection(name).to_node(Introduce(self.signer.public))
        first = self._node_to_ask()
        if first not in names:
            first = self.leader = self.rng.choice(names)
        # At least one of `enough` nodes is honest.
        for name in self.rng.sample(names, min(self.enough, len(names))) if again else [first]:
            self._connection(name).to_node(message)

    def _signed_open(self, signer: Signer, nonce: int) -> SignedOpen:
        signature = signer.sign(open_statement(CLUSTER, signer.public, nonce))
        self.world.signed[signature] = (signer.public, nonce)
        return SignedOpen(signer.public, nonce, signature)

    def _try_open(self, request: int, again: bool = False) -> None:
        if request == self.opening_request and self.opening is not None:
            self._opened_reports.clear()
            self._send_signed(self._signed_open(self.signer, request), False)
            self.world.timeline.after(self.rng.randint(*self.load.patience), self._open_again, request)

    def _open_again(self, request: int) -> None:
        if request == self.opening_request and self.opening is not None:
            if self.world.timeline.now - self.opening.invoke > NEW_NONCE_US:
                self.opening = None
                self._open()
                return
            self.leader = self.rng.choice(self.members)
            self._send_signed(self._signed_open(self.signer, request), True)
            wait = self.rng.randint(*self.load.patience) + self.load.patience_most // 2
            self.world.timeline.after(wait, self._open_again, request)

    def _signed_submit(self, session: int, low: int, seqs: list[int], commands: list[bytes]) -> SignedSubmit:
        hash = self.world.settings.hash if sum(seqs) % 3 else SHA256  # like a client that does not know the cluster's setting
        signature = self.signer.sign(submit_statement(CLUSTER, session, low, seqs, commands, hash)) + SUFFIXES[hash]
        self.world.signed[signature] = (self.signer.public, session, low, tuple(seqs), tuple(commands))
        made = SignedSubmit(session, low, seqs, commands, self.signer.public, signature)
        self._old_requests.append(made)
        del self._old_requests[:-_KEPT_REQUESTS]
        return made

    def _send_writes(self, session: int, seqs: list[int]) -> None:
        again = any(self.open[seq].attempts > 1 for seq in seqs)
        self._send_signed(self._signed_submit(session, self.low, seqs, self._commands(seqs)), again)

    def _query(self) -> None:
        rng = self.rng
        consistency = rng.randrange(3)
        age = rng.choice((10_000, 100_000, 400_000))
        self._ask(consistency, age, rng.choice((50_000, 500_000)))

    def ask(self, name: str, consistency: Consistency = Consistency.ANY, timeout_us: int = 0) -> Operation:
        """Send a query to all nodes. `name` is ignored, because the answer of a single node is not trusted."""
        return self._ask(int(consistency), 0, timeout_us)

    def _ask(self, consistency: int, age: int, timeout: int) -> Operation:
        query = self._next_query()
        operation = self._record_query(consistency, age, query, None)
        message = Query(self.request, consistency, age, timeout, query)
        self._send_query(self.request, QueryAttempt(operation, message, TargetEntry(self.enough, self._leads[consistency])))
        return operation

    def _send_query(self, request: int, asked: QueryAttempt) -> None:
        self._queries[request] = asked
        for name in self.members:
            self._connection(name).to_node(asked.message)
        self.world.timeline.after(self._wait_for(asked.message), self._retry_query, request)

    def _wait_for(self, query: Query) -> int:
        return max(self._query_wait, query.timeout_us) if self._is_patient else self._query_wait

    def _retry_query(self, request: int) -> None:
        asked = self._queries.pop(request, None)
        if asked is None:
            return
        if asked.tries == QUERY_ATTEMPTS:
            return  # give up: the outcome stays `unknown`
        self.request += 1
        old, entry = asked.message, asked.target.entry()
        message = Query(self.request, old.consistency, old.max_age, old.timeout_us, old.query, entry)
        fresh = QueryAttempt(asked.operation, message, asked.target)
        fresh.tries = asked.tries + 1
        asked.operation.attempts += 1
        self._send_query(self.request, fresh)

    def ask_many(self, rng: Random, count: int) -> None:
        for _ in range(count):
            self._ask(rng.randrange(3), rng.choice((1_000, 30_000)), 200_000)

    def send_invalid(self, rng: Random) -> None:
        """Send something that a correct client never sends: requests that are unsigned, or signed with another key, for another
        cluster or for other content; old requests; more public keys than allowed; the same key from every client; or requests for
        sessions that are never used."""
        connection = self._connection(rng.choice(self.members))
        session, public, sign = self.session or 7, self.signer.public, self.signer.sign
        good = self._next_command(0, 0)
        low = self.low
        self._ignored_request += 1
        forged = rng.randbytes(64)
        other_cluster = sign(submit_statement("elsewhere", session, low, [low + 300], [good]))
        other_content = sign(submit_statement(CLUSTER, session, low, [low + 301], [good]))
        choices: list[Any] = [
            Submit(session, low, [low + 1], [good]),
            OpenSession(10**9),
            SignedSubmit(session, low, [low + 300], [good], public, forged),
            SignedSubmit(session, low, [low + 300], [good], public, other_cluster),
            SignedSubmit(session, low, [low + 300], [good], public, other_content),
            SignedSubmit(session, low, [low + 300], [good], public, other_content + SUFFIXES[BLAKE3]),
            SignedSubmit(session, low, [low + 300], [good], rng.randbytes(32), other_cluster),
            SignedSubmit(session, low, [low + 300], [good], b"", b""),
            SignedOpen(public, 1 << 40, forged),
            Introduce(b"short"),
            self._signed_submit(session, low, [low + 10**6], [good]),
            self._signed_submit(session, low, [low + 200], [b"\xc1" + rng.randbytes(9)]),
            self._signed_submit(session, low, [], []),
            Query(self._ignored_request, 3, 0, 10**9, b""),
            Query(self._ignored_request, 0, 0, 10**9, rng.randbytes(5)),
        ]
        if len(self._old_requests) > 8:
            choices.append(self._old_requests[0])
        # Write in another client's session, with a sequence number that it will need soon.
        theirs = [client for client in self._all_clients() if client is not self and client.session is not None]
        if theirs:
            victim = rng.choice(theirs)
            seqs = [victim.low + rng.randint(1, 12)]
            choices += 3 * [self._signed_submit(victim.session or 0, victim.low, seqs, [good])]
        draw = rng.random()
        stranger = self._notary.client(f"stranger {rng.randrange(1_000)}")
        if draw < 0.03:
            for _ in range(KEYS_A_CONNECTION + 1):
                connection.to_node(Introduce(rng.randbytes(32)))
        elif draw < 0.1:
            for client in self._all_clients():
                client._connection(connection.host.name).to_node(Introduce(stranger.public))
        elif draw < 0.3:
            for _ in range(4):
                connection.to_node(self._open_for(self._notary.client(f"stranger {rng.randrange(1_000)}"), rng))
        else:
            connection.to_node(rng.choice(choices))

    def _open_for(self, stranger: Signer, rng: Random) -> SignedOpen:
        """Returns a signed request for a session that is never used. Its nonce is higher than those of normal requests."""
        return self._signed_open(stranger, rng.randrange(1 << 40, 1 << 41))

    def flood(self, rng: Random, count: int) -> None:
        """Send one node `count` requests with invalid signatures."""
        connection = self._connection(pick(rng, self.members))
        session, low, public = self.session or 7, self.low, self.signer.public
        command = self._next_command(0, 0)
        for number in range(count):
            connection.to_node(SignedSubmit(session, low, [low + 300 + number], [command], public, rng.randbytes(64)))

    def open_idle(self, rng: Random, count: int) -> bool:
        if self.world.settings.max_sessions < ROOMY:
            return False
        connection = self._connection(self.leader)
        for _ in range(count):
            connection.to_node(self._open_for(self.signer, rng))
        return True

    def _write_in(self, session: int, low: int, seqs: list[int], commands: list[bytes]) -> None:
        self._connection(self.leader).to_node(self._signed_submit(session, low, seqs, commands))

    def quit(self) -> None:
        super().quit()
        self._has_quit = True
        self._queries.clear()

    # ------------------------------------------------------------------------------------ changes of the committee

    @property
    def epoch(self) -> int:
        """The epoch of the newest committee that this client knows."""
        return EPOCH if self.roster is None else self.roster.epoch

    def _ask_for_committees(self, _nothing: None) -> None:
        if self._has_quit:
            return
        self._connection(pick(self.rng, self.members)).to_node(CommitteeRequest(1, self.epoch, []))
        self.world.timeline.after(FOLLOW_US, self._ask_for_committees, None)

    def _follow_committees(self, message: Committees) -> None:
        if self.roster is None or message.first_epoch > self.epoch:
            return
        for handover in message.handovers[self.epoch - message.first_epoch :]:
            try:
                self.roster = successor(CLUSTER, self.roster, handover, self._notary.verify_key)
            except CertificateError:
                return
            self.members, self.enough = list(self.roster.names), self.roster.lie + 1
            # The reports of two committees must not be added up.
            self._opened_reports.clear()
            self._outcomes.clear()
            self._unknown.clear()
            for asked in self._queries.values():
                asked.said.clear()
                asked.refused.clear()

    # ------------------------------------------------------------------------------------------- receiving replies

    def hear(self, carried: tuple[SimulatedConnection, Any]) -> None:
        connection, message = carried
        if connection.closed:
            return
        name = connection.host.name
        kind = type(message)
        if kind is Committees:
            self._follow_committees(message)
        elif name not in self.members:
            return
        elif kind is Outcome:
            self._outcome_from(name, message)
        elif kind is Answer:
            self._answer_from(name, message)
        elif kind is SessionOpened:
            self._opened_from(name, message)
        elif kind is Refused:
            self._refused_from(name, message)
        elif kind is QueryRefused:
            asked = self._queries.get(message.request)
            if asked is not None:
                asked.refused[name] = None
                if len(asked.refused) == len(self.members):
                    del self._queries[message.request]
                    self._return(asked.operation, "refused")
                else:
                    self._retry_if_all_have_replied(message.request, asked)

    def _retry_if_all_have_replied(self, request: int, asked: QueryAttempt) -> None:
        """Too few replies agree, and no more will come, so a patient client need not wait any longer."""
        if self._is_patient and len({*asked.said, *asked.refused}) == len(self.members):
            self._retry_query(request)

    def _enough_equal(self, said: dict[str, Any], value: Any) -> bool:
        """Returns whether at least `enough` nodes have reported `value`. `said`: node -> what it has reported."""
        return sum(1 for other in said.values() if other == value) >= self.enough

    def _opened_from(self, name: str, message: SessionOpened) -> None:
        if self.opening is None or message.request != self.opening_request:
            return
        said = (message.request, message.session, message.index, message.chain)
        self._opened_reports[name] = said
        if self._enough_equal(self._opened_reports, said):
            self._opened_reports.clear()
            self._outcomes.clear()
            self._unknown.clear()
            self._opened(message)

    def _outcome_from(self, name: str, message: Outcome) -> None:
        if message.session != self.session:
            return
        for seq, place, result in zip(message.seqs, message.places, message.results, strict=False):
            if seq not in self.open:
                continue
            said = self._outcomes.setdefault(seq, {})
            said[name] = (message.index, place, message.chain, result)
            if self._enough_equal(said, said[name]):
                del self._outcomes[seq]
                self._outcome(Outcome(message.session, message.index, message.chain, [seq], [place], [result]))
                self._unknown.clear()

    def _refused_from(self, name: str, message: Refused) -> None:
        self.refusal = f"{name}: {message.reason}"
        if name == self.leader and message.code != UNKNOWN_SESSION:
            self.leader = self.rng.choice(self.members)
        if message.code == UNKNOWN_SESSION and message.session == self.session:
            self._unknown[name] = None
            if len(self._unknown) >= self.enough:
                self._unknown.clear()
                self._outcomes.clear()
                # Unanswered writes keep the outcome `unknown`.
                self.session, self.open = None, {}

    def _answer_from(self, name: str, message: Answer) -> None:
        asked = self._queries.get(message.request)
        if asked is None or not self._plausible(asked, message):
            return
        asked.said[name] = message
        asked.target.heard(name, message.index, asked.message.entry)
        same = [
            other
            for other in asked.said.values()
            if (other.index, other.chain, other.result) == (message.index, message.chain, message.result)
        ]
        if len(same) < self.enough:
            self._retry_if_all_have_replied(message.request, asked)
            return
        del self._queries[message.request]
        # At least one of these nodes is honest, so the answer is at most as old as the highest reported age.
        oldest = max(same, key=lambda other: (other.age is None, other.age or 0))
        asked.operation.node = name
        self._accept(asked.operation, oldest)

    def _plausible(self, asked: QueryAttempt, message: Answer) -> bool:
        """Whether the age of an answer agrees with its tier (`fresh` or `stale`) and with what the query allows."""
        age = message.age
        fresh = age is not None and age <= self.world.settings.fresh
        if message.tier != ("fresh" if fresh else "stale"):
            return False
        return asked.message.consistency != 1 or (age is not None and age <= asked.message.max_age)

    def explain(self) -> str:
        waiting = f"{len(self.open)} writes" if self.session is not None else "a session"
        heard = {seq: sorted(said) for seq, said in list(self._outcomes.items())[:3]}
        return (
            f"{self.name}: waits for {waiting}; needs {self.enough} equal replies; replies so far: {heard or 'none'}; "
            f"last refusal: {self.refusal or 'none'}"
        )
