"""Oracles for every replicated log, whatever its protocol. Every run has those in `STANDARD`.

`BusyLoop` and `ClosedConnections` find work that a correct node does not do. No client gets a wrong result because of it, but a
real node wastes its CPU time, memory or network.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, Final

import msgpack

from consensus.core import NEVER, CoreView, Record, entry_position
from node.protocol import Answer, Code, Consistency, DigestReport, Outcome, Query
from node.replica.repair import FILE
from node.requests.queries import MAX_TIMEOUT_US
from sim.check.history import Operation
from sim.faults.slowdown import SLOWDOWN
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.answers import AcceptedWrites
from sim.virtual.oracles.oracle import Oracle, explain_states
from sim.virtual.records.chronicle import Chronicle, Commit

MANY_RESULTS_BYTES: Final = 1 << 20
"""No client in a simulated run causes more bytes of results than this."""
ONE_REQUEST_BYTES: Final = 64 << 10
"""No single request causes more bytes of results than this. A session may exceed its limit by the results of one request."""


class ElectionSafety(Oracle):
    """There is at most one leader per term (Raft paper, figure 3)."""

    name = "election safety"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._leaders: dict[int, str] = {}

    def changed(self, host: Host, view: CoreView) -> None:
        if view.role != "leader":
            return
        other = self._leaders.setdefault(view.term, host.name)
        if other != host.name:
            self.violated(f"{other} and {host.name} both lead term {view.term}", other, host.name)


class Monotonic(Oracle):
    """Until a node restarts, its term, commit index and applied index never decrease, and its vote within a term never
    changes. The commit index is compared only at changes of the role, the term or the leader."""

    name = "monotonic state"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        # (node, number of its process) identifies a node until it restarts.
        self._terms: dict[tuple[str, int], tuple[int, int]] = {}
        """The values are (epoch, term), because the rounds of a BFT log begin again with each committee."""
        self._votes: dict[tuple[str, int, int], str] = {}
        """(node, number of its process, term) -> vote."""
        self._commits: dict[tuple[str, int], int] = {}
        self._applied: dict[tuple[str, int], int] = {}

    def changed(self, host: Host, view: CoreView) -> None:
        life = (host.name, host.life)
        known = self._commits.get(life, 0)
        if view.commit_index < known:
            self.violated(f"{host.name}'s commit index fell from {known} to {view.commit_index}", host.name)
        self._commits[life] = view.commit_index
        # A restart may lose a term that was not synced. An oracle of the protocol checks that no other node knew of it.
        epoch, term = self._terms.get(life, (0, 0))
        if (view.epoch, view.term) < (epoch, term):
            self.violated(f"{host.name}'s term fell from {term} to {view.term}", host.name)
        self._terms[life] = view.epoch, view.term
        # Within a term, a vote is neither changed nor withdrawn (paper 5.2).
        ballot = (host.name, host.life, view.term)
        vote = self._votes.get(ballot)
        if vote is not None and vote != view.voted_for:
            self.violated(f"{host.name} voted for {vote} in term {view.term}, now for {view.voted_for or 'nobody'}", host.name)
        if view.voted_for is not None:
            self._votes[ballot] = view.voted_for

    def applied(self, host: Host, index: int, chain: bytes) -> None:
        life = (host.name, host.life)
        # A node whose state diverged may replace it with an older, correct one.
        if index < self._applied.get(life, 0) and host.name not in self.world.damage.harmed:
            self.violated(f"{host.name} went back from index {self._applied[life]} to {index}", host.name)
        self._applied[life] = index


class OneHistory(Oracle):
    """State machine safety: all nodes that apply an index have the same chain value (a hash of the log up to there) and the same
    state digest."""

    name = "state-machine safety"
    listens: ClassVar[tuple[type, ...]] = (DigestReport,)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._chains: dict[int, tuple[bytes, str]] = {}
        """Index -> (chain value, first node that reported it)."""
        self._digests: dict[int, tuple[bytes, str]] = {}
        """Index -> (state digest, first node that reported it)."""

    def applied(self, host: Host, index: int, chain: bytes) -> None:
        known, other = self._chains.setdefault(index, (chain, host.name))
        if known != chain:
            self.violated(
                f"{host.name} has another history at index {index} than {other}: {chain.hex()[:12]}, {known.hex()[:12]}",
                host.name,
                other,
            )

    def said(self, host: Host, dest: str, message: Any) -> None:
        if host.name in self.world.damage.diverged:
            return
        index = message.index
        known, other = self._digests.setdefault(index, (message.digest, host.name))
        if known != message.digest:
            text = f"{host.name} has another state at index {index} than {other}, though the history is the same"
            self.violated(text + explain_states(self.world), host.name, other)
        chain, other = self._chains.setdefault(index, (message.chain, host.name))
        if chain != message.chain:
            self.violated(f"{host.name} reports another chain value at {index} than {other} has", host.name, other)


class Replies(Oracle):
    """Exactly once: every reply to a command names the same position, chain value and result, whichever node sends it. Each
    position belongs to one command."""

    name = "exactly-once replies"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._replies: dict[tuple[int, int], tuple[int, int, bytes, bytes]] = {}
        """Command (session, sequence number) -> (index, place within the entry, chain value, result) in its first reply."""
        self._commands: dict[tuple[int, int], tuple[int, int]] = {}
        """(index, place within the entry) -> command."""

    def replied(self, host: Host, message: Any) -> None:
        if type(message) is not Outcome or host.name in self.world.damage.diverged:
            return
        for seq, place, result in zip(message.seqs, message.places, message.results, strict=True):
            command = (message.session, seq)
            said = (message.index, place, message.chain, result)
            known = self._replies.setdefault(command, said)
            if known != said:
                self.violated(
                    f"command {message.session}:{seq} was answered with index {known[0]} place {known[1]} result "
                    f"{known[3]!r}; now {host.name} says index {said[0]} place {said[1]} result {said[3]!r}"
                    f"{explain_states(self.world)}",
                    host.name,
                )
            owner = self._commands.setdefault((message.index, place), command)
            if owner != command:
                self.violated(
                    f"commands {owner} and {command} were both answered with index {message.index} place {place}", host.name
                )


def is_strong(operation: Operation) -> bool:
    """Whether an operation has a place in the linear order: all do, except queries that accept an old state."""
    return operation.op != "query" or operation.consistency == "linearizable"


class FreshReads(Oracle):
    """A linearizable read sees every write that was acknowledged before it was invoked, and every write that an earlier
    linearizable read has seen. A new write comes after all of these in the log. A bounded read, which may return an old state, is
    not older than its client allows."""

    name = "fresh reads"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._highest = 0
        """The highest index that any client has learned of from a write or a linearizable read."""
        self._floors: dict[int, int] = {}
        """`id` of an operation -> the value of `_highest` when it was invoked."""

    def invoked(self, operation: Operation) -> None:
        if self._highest and is_strong(operation):
            self._floors[id(operation)] = self._highest

    def returned(self, operation: Operation) -> None:
        floor = self._floors.pop(id(operation), 0)
        index = operation.index
        if operation.outcome != "ok" or index is None:
            return
        strong = is_strong(operation)
        if strong and index < floor:
            what = "read" if operation.op == "query" else operation.op
            self.violated(
                f"a {what} of {operation.client}, invoked at {operation.invoke} us, was answered from index {index}, but a "
                f"client had learned of index {floor} before",
                operation.node or "",
            )
        if operation.op == "query" and operation.consistency == "bounded":
            age, most = operation.age_us, operation.max_age_us
            if age is None or (most is not None and age > most):
                self.violated(
                    f"a bounded read was answered with an age of {age} us; its limit is {most} us", operation.node or ""
                )
        if strong and index > self._highest:
            self._highest = index


class AnswersSayTheirIndex(Oracle):
    """An answer names an index that its node had applied, with the chain value up to that index."""

    name = "answers name their state"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._chains: dict[int, bytes] = {}

    def applied(self, host: Host, index: int, chain: bytes) -> None:
        self._chains.setdefault(index, chain)

    def replied(self, host: Host, message: Any) -> None:
        if type(message) is Answer and message.index:
            known = self._chains.get(message.index)
            if known is not None and known != message.chain:
                self.violated(f"{host.name} answers from another history at index {message.index}", host.name)
            if message.index > host.applied:
                self.violated(f"{host.name} answers from index {message.index}, but has only applied {host.applied}", host.name)


class Quarantined(Oracle):
    """A node that has found its own state to be wrong sends no replies until it reports that it is repaired. This also holds
    after a restart, if the finding was on its disk."""

    name = "quarantine"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._wrong: dict[str, tuple[int, int]] = {}
        """Node -> (the index at which its state was found to be wrong, the time at which the node found that out)."""

    def event(self, host: Host, name: str, fields: dict[str, Any]) -> None:
        if name == "diverged" and fields["node"] == host.name:
            self._wrong[host.name] = fields["index"], self.world.timeline.now
        elif name == "repaired":
            self._wrong.pop(host.name, None)

    def recovered(self, host: Host, records: Sequence[Record]) -> None:
        if FILE not in host.disk.names():  # the finding was not on the disk yet
            self._wrong.pop(host.name, None)

    def replied(self, host: Host, message: Any) -> None:
        index, since = self._wrong.get(host.name, (0, NEVER))
        if since < self.world.timeline.now:  # replies of this very moment may be older than the finding
            self.violated(f"{host.name} replies, although it has found its state to be wrong at index {index}", host.name)


class ResultsFitIntoMemory(Oracle):
    """No client session uses more than a quarter of the memory for results (`node.state.sessions.OWNERS_SHARE`), whatever its
    client does."""

    name = "memory for results"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        limit = world.settings.max_result_bytes
        # 0: not checked, because no client of a run could reach a limit that high.
        self._most = limit // 4 + ONE_REQUEST_BYTES if limit <= MANY_RESULTS_BYTES else 0

    def applied(self, host: Host, index: int, chain: bytes) -> None:
        if not self._most or index % 32 or host.replica is None or host.name in self.world.damage.diverged:
            return
        for session, _low, _high, _last_index, results, *_ in msgpack.unpackb(host.replica.state.sessions.dump()):
            size = sum(len(result) for *_, result in results)
            if size > self._most:
                self.violated(
                    f"{host.name} stores {size} bytes of results for session {session}; at most {self._most} are allowed",
                    host.name,
                )


class UndamagedStart(Oracle):
    """A node starts if its disk was not damaged, and it starts from what the disk has."""

    name = "recovery"

    def recovered(self, host: Host, records: Sequence[Record]) -> None:
        for name in host.disk.listing():
            for hole in host.disk.file(name).holes:
                if hole.clean and hole.counted:
                    self.violated(
                        f"{host.name} takes bytes {hole.start} to {hole.stop} of {name} for durable, but their fsync has failed, "
                        "and only the kernel's cache has them",
                        host.name,
                    )

    def forgot(self, host: Host) -> None:
        damage = self.world.damage
        if not host.forgot and host.name not in damage.excused and host.name not in damage.restored:
            self.violated(f"{host.name} gives up its disk, though it was not damaged", host.name)

    def lost(self, host: Host, why: str) -> None:
        if host.name not in self.world.damage.excused:
            self.violated(f"{host.name} refuses to start, though its disk was not damaged: {why}", host.name)


class AnswersContainOwnWrites(Oracle):
    """An answer comes from a state that contains the log entry which the query demands (`Query.min_index`)."""

    name = "own writes"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._demands: dict[tuple[Any, int], int] = {}
        """(connection, request) -> the log entry that the answer must contain."""

    def queried(self, host: Host, connection: Any, message: Any) -> None:
        asked = (connection, message.request)
        if type(message) is Query:
            if message.min_index:
                self._demands[asked] = message.min_index
            return
        least = self._demands.pop(asked, 0)
        if type(message) is Answer and message.index < least:
            self.violated(f"{host.name} answers from index {message.index} a query that demands entry {least}", host.name)


REFUSED_WITHIN_US: Final = 500_000
"""Microseconds that a slow and busy node may take to refuse a query after its deadline."""


@dataclass(slots=True)
class _OpenQuery:
    """A query that has arrived at a node, and lacks a reply. The network may deliver it twice. Each copy then has its own place
    in the queue, its own deadline and its own reply, but a reply does not say which copy it is for."""

    consistency: int
    first_deadline: int
    """That of the first copy, by the node's clock."""
    last_deadline: int = 0
    """That of the last copy, by the node's clock."""
    last_true_deadline: int = 0
    """The same in virtual time."""
    copies: int = 0
    """How many copies lack a reply."""


class QueriesInTime(Oracle):
    """A query that any node may answer is refused as busy only if the queue for such queries is full. Linearizable queries wait
    for a quorum in another queue. After its deadline, a query is never answered, but soon refused. Not checked if the settings of
    the run disable this behaviour (`node.settings.Settings.refuse_late`)."""

    name = "queries in time"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._open: dict[tuple[str, int], dict[tuple[Any, int], _OpenQuery]] = {}
        """(node, number of its process) -> (connection, request) -> the query."""

    def queried(self, host: Host, connection: Any, message: Any) -> None:
        if not self.world.settings.refuse_late:
            return
        waiting = self._open.setdefault((host.name, host.life), {})
        asked = (connection, message.request)
        query = waiting.get(asked)
        if type(message) is Query:
            waiting[asked] = self._with_copy(query, host, message)
        elif query is not None:
            query.copies -= 1
            if not query.copies:
                del waiting[asked]
            self._check_reply(query, host, message)

    def _with_copy(self, query: _OpenQuery | None, host: Host, message: Query) -> _OpenQuery:
        """Returns `query` with a copy that has just arrived. None: this is the first one."""
        now = self.world.timeline.now
        timeout = min(message.timeout_us, MAX_TIMEOUT_US)
        deadline = host.clock.read(now) + timeout
        if query is None:
            query = _OpenQuery(message.consistency, deadline)
        if message.min_index and message.consistency == Consistency.ANY:
            # The query may have to wait for this entry in the other queue, and is refused as busy if that is full. So treat it
            # like a bounded query: it waits for an answer of any node, but refusing it as busy is no violation.
            query.consistency = Consistency.BOUNDED
        query.last_deadline = deadline
        query.last_true_deadline = now + timeout
        query.copies += 1
        return query

    def _check_reply(self, query: _OpenQuery, host: Host, message: Any) -> None:
        now = self.world.timeline.now
        local = host.clock.read(now)
        if type(message) is Answer:
            if local > query.last_deadline:
                self.violated(f"{host.name} answers a query {local - query.last_deadline} us after its deadline", host.name)
            return
        # The node's clock may have jumped ahead, which gave the node no time to refuse the query. So compare true times.
        late = now - max(query.last_true_deadline, host.paused_until)
        if late > REFUSED_WITHIN_US:
            self.violated(f"{host.name} refuses a query {late} us after its deadline", host.name)
        if message.code == Code.BUSY and query.consistency == Consistency.ANY and local <= query.first_deadline:
            # With a slow model, a linearizable query that has its quorum stands in the same line as all others.
            one_line = self.world.settings.model > 0
            waiting = self._open[host.name, host.life].values()
            others = sum(other.copies for other in waiting if one_line or other.consistency != Consistency.LINEARIZABLE)
            if others + 1 < self.world.settings.queries_in_queue:
                self.violated(
                    f"{host.name} refuses a query that any node may answer, although only {others} others wait", host.name
                )

    def finished(self) -> None:
        now = self.world.timeline.now
        for host in self.world.hosts.values():
            for (connection, _), query in self._open.get((host.name, host.life), {}).items():
                connected = not connection.closed and connection.life == host.life
                late = now - query.last_true_deadline
                if connected and host.running and not host.lied and late > REFUSED_WITHIN_US:
                    self.violated(f"{host.name} has not replied to a query {late} us after its deadline", host.name)


SLOW_US: Final = 1_000_000
"""Microseconds that committing a proposed entry may take on slow disks."""


class IdleSessions(Oracle):
    """An unused session is removed after at most about twice its time to live, if one node has led and accepted writes for all of
    that time. Otherwise unused sessions would fill every node's memory."""

    name = "idle sessions"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._ttl = world.settings.session_ttl
        self._reached = [0]
        """Index -> when the first node applied it."""
        self._leads: dict[str, int] = {}
        """Node -> since when it leads."""
        self._next_check = 2 * self._ttl

    def changed(self, host: Host, view: CoreView) -> None:
        if view.role == "leader":
            self._leads.setdefault(host.name, self.world.timeline.now)
        else:
            self._leads.pop(host.name, None)

    def went_down(self, host: Host) -> None:
        self._leads.pop(host.name, None)

    def applied(self, host: Host, index: int, chain: bytes) -> None:
        now, reached = self.world.timeline.now, self._reached
        while len(reached) <= index:
            if now - reached[-1] > SLOW_US:  # nothing could be written, for example because all disks were full
                self._leads = dict.fromkeys(self._leads, now)
            reached.append(now)
        if SLOWDOWN in self.world.unplanned_faults.values():  # a removal may then need longer than `SLOW_US` to be committed
            self._leads = dict.fromkeys(self._leads, now)
        if now < self._next_check or host.name not in self._leads:
            return
        if host.replica is None or host.name in self.world.damage.diverged:
            return
        self._next_check = now + self._ttl // 8
        # A leader looks at the sessions at least twice per time to live, and counts idle time from the first look after the last
        # use. So removal takes at most twice the time to live. `SLOW_US` allows for slow clocks and disks.
        until = now - 2 * self._ttl - SLOW_US
        if self._leads[host.name] > until:
            return
        for session, last_index in host.replica.state.sessions.last_used().items():
            if last_index < len(reached) and reached[last_index] < until:
                idle = now - reached[last_index]
                self.violated(
                    f"session {session} has been idle for {idle / 1e6:.1f} s and was not removed; its time to live is "
                    f"{self._ttl / 1e6:g} s, and {host.name} has led for more than twice that time plus {SLOW_US / 1e6:g} s",
                    host.name,
                )


class FatalEntry(Oracle):
    """No single log entry crashes more nodes than the cluster tolerates. If applying an entry raises an exception, every node
    crashes at it, and again after each restart, until nothing can be committed any more."""

    name = "fatal entry"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._victims: dict[int, dict[str, str]] = {}
        """Index of an entry -> node that crashed when it applied the entry -> the exception."""

    def crashed(self, host: Host, why: str) -> None:
        assert host.replica is not None
        index = host.replica.state.applied_index
        if index <= host.applied:
            return  # it crashed before it applied anything new, so this entry is not the cause
        victims = self._victims.setdefault(index, {})
        victims[host.name] = why
        if len(victims) > self.world.budget:
            self.violated(f"entry {index} has stopped {', '.join(victims)}: {why}", *victims)


MAX_OVERDUE_TURNS: Final = 10
"""Maximum number of turns without input that end with the next timer already due. In a correct node a single turn sometimes ends
like this, for example when two timers are due in the same microsecond."""


class BusyLoop(Oracle):
    """A node takes another turn at once if it has more to do. Otherwise, it waits for a message or for its next timer. If it did
    not wait, or if the next timer were always due already, a real node would repeat its main loop without pause."""

    name = "busy loop"

    def overdue(self, host: Host, turns: int) -> None:
        if turns > MAX_OVERDUE_TURNS:
            self.violated(f"{host.name} makes one turn after the other, because its next timer is always due already", host.name)

    def turned(self, host: Host, local: int, again: bool) -> None:
        replica = host.replica
        if replica is None or bool(replica.idle_until(local)) is not again:
            return
        if again:
            self.violated(f"{host.name} asks for another turn at once, but has nothing to do in it", host.name)
        # The node has more to do, but does not ask for another turn. This is correct in two cases. If a timer is due already, the
        # next turn follows at once (`overdue` counts these). And after a successful read barrier, the node may have to wait until
        # it can apply more entries; `idle_until` counts this as work.
        if replica.deadline > local and not replica.queries.returned:
            self.violated(f"{host.name} has more to do, but waits for a message or a timer before it goes on", host.name)


class ClosedConnections(Oracle):
    """A node forgets a client's connection when the client closes it. Otherwise the requests of clients that have left would use
    memory and CPU time."""

    name = "closed connections"

    def sent_in_vain(self, host: Host, message: Any) -> None:
        self.violated(f"{host.name} sends a {type(message).__name__} to a client that has disconnected", host.name)


class CommittedLog(Oracle):
    """At each index, all nodes apply the same entry. No node applies an entry before some node has applied the previous one. A
    lost entry is only detected when a node applies another one at the same index. After the run, the final checks compare the log
    with the replies that clients have received. This oracle reads no journals, so it also works for protocols whose journals have
    a format of their own."""

    name = "committed log"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._entries: list[bytes] = []
        self._chronicle = Chronicle()
        self._views: dict[str, tuple[int, CoreView]] = {}
        """Node -> the number of its process, and its latest view."""

    def changed(self, host: Host, view: CoreView) -> None:
        life, before = self._views.get(host.name, (host.life, view))
        self._views[host.name] = host.life, view
        if life != host.life:
            self._chronicle.note_restart(self.world.timeline.now, before, view)
        if view.role == "leader":
            self._chronicle.note_leader(self.world.timeline.now, view)

    def entered(self, host: Host, entry: bytes) -> None:
        index = entry_position(entry)[0]
        known = len(self._entries)
        if index == known + 1:
            self._entries.append(entry)
            self._chronicle.commits.append(self._commit(host, entry))
        elif index > known:
            self.violated(f"{host.name} applies entry {index}, but no node has applied entry {known + 1}", host.name)
        elif self._entries[index - 1] != entry:
            other = self._chronicle.commits[index - 1].node
            self.violated(self._chronicle.fork(self._commit(host, entry)), host.name, other)

    def _commit(self, host: Host, entry: bytes) -> Commit:
        term = 0 if host.replica is None else host.replica.core.observe().term
        return Commit(self.world.timeline.now, host.name, term, entry)

    def log(self) -> list[bytes]:
        """Returns the committed entries, from index 1 on."""
        return list(self._entries)


class DivergenceIsFound(Oracle):
    """A replica stops serving when it knows that its state digest differs from the one that a majority has at the same log index.
    Only the newest digests are checked."""

    name = "divergence is found"
    listens: ClassVar[tuple[type, ...]] = (DigestReport,)
    hears: ClassVar[tuple[type, ...]] = (DigestReport,)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._majority = len(world.names) // 2 + 1
        self._known: dict[str, tuple[int, int, dict[str, bytes]]] = {}
        """The newest digests that a node knows: node -> (`Host.life`, their log index, member -> its digest)."""
        self._replaced: dict[str, int] = {}
        """Node -> log index up to which its digests do not count, because its state has been replaced since."""

    def said(self, host: Host, dest: str, message: Any) -> None:
        self._add(host, host.name, message)

    def heard(self, host: Host, sender: str, message: Any) -> None:
        self._add(host, sender, message)

    def event(self, host: Host, name: str, fields: dict[str, Any]) -> None:
        if name in ("installed", "repaired") or (name == "diverged" and fields["node"] == host.name):
            known = self._known.get(host.name)
            self._replaced[host.name] = max(host.applied, known[1] if known else 0)

    def _add(self, host: Host, member: str, message: Any) -> None:
        life, newest, digests = self._known.get(host.name, (0, 0, {}))
        if life != host.life or message.index > newest:
            newest, digests = message.index, {}
            self._known[host.name] = (host.life, newest, digests)
        if message.index < newest:
            return
        own, replica = digests.get(host.name), host.replica
        if replica is None or member in replica.digests.members:
            digests[member] = message.digest
            own = digests.get(host.name)
        if own is None or replica is None or replica.quarantined or newest <= self._replaced.get(host.name, 0):
            return
        differing = [digest for digest in digests.values() if digest != own]
        if differing and max(map(differing.count, differing)) >= self._majority:
            self.violated(f"{host.name} still serves, though a majority has another state at index {newest}", host.name)


STANDARD: Final[tuple[type[Oracle], ...]] = (
    ElectionSafety,
    Monotonic,
    OneHistory,
    Replies,
    AcceptedWrites,
    FreshReads,
    AnswersSayTheirIndex,
    AnswersContainOwnWrites,
    Quarantined,
    ResultsFitIntoMemory,
    QueriesInTime,
    IdleSessions,
    FatalEntry,
    UndamagedStart,
    BusyLoop,
    ClosedConnections,
)
