"""The client of a cluster. It sends commands to the leader and queries to any node. Each command is applied at most once.

    async with open_client("clusters/default") as client:
        result = await client.submit(command)
        answer = await client.query(query)

In a BFT cluster, requests are signed, and a reply counts only if `lie + 1` nodes send the same one, where `lie` is the number of
Byzantine nodes to tolerate. The methods stay the same. When the committee changes, the client follows it
(`node.io.client.succession`).

The client's background tasks need trio. Under asyncio they run in a thread (`node.io.client.background`), and each method passes
its work there. `node.io.client.sync.SyncClient` has blocking methods, for scripts and notebooks.
"""

import itertools
import math
import random
import ssl
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from typing import Any, Final, Protocol, cast
lazy import asyncio

import trio

from consensus.bft.epochs.lineage import Lineage
from consensus.bft.roster import Roster
from consensus.patience import LONGEST_US
from node.encoded import KvCommand, RankingQuery
from node.io import fork
from node.io.client import arguments, forked_loop
from node.io.client.arguments import WrongQueryArgument, WrongWriteArgument
from node.io.client.background import ClientThread, call_soon
from node.io.client.bft_writes import BftWrites
from node.io.client.calls import decode_result, encode_call, encoded
from node.io.client.commands import PendingCommand
from node.io.client.file import Cluster, where_to
from node.io.client.link import Channel, Dial, Handlers, Link, Links, Sender, outdated_members
from node.io.client.queries import Queries
from node.io.client.query_state import QueryOptions
from node.io.client.raft_writes import RaftWrites
from node.io.client.succession import Succession
from node.io.client.types import (
    BadCommand,
    BadQuery,
    ClientError,
    Event,
    EventHook,
    NodeUnavailable,
    NoDiskSpace,
    NotDone,
    OutcomeUnknown,
    Overloaded,
    ProtocolViolation,
    QueryFailed,
    QueryResult,
    Result,
    SessionLost,
    Settings,
    Signing,
)
from node.io.config import committees
from node.io.config.config import EPOCH, Member, TlsFiles
from node.io.net.frames import FrameStream, connect
from node.io.net.reactor import run_timer
from node.io.security.credentials import Credentials
from node.methods.calls import Call
from node.protocol import (
    SPEAKS_FOR,
    Answer,
    ChangeCommittee,
    ChangeMembers,
    Code,
    CommitteeRequest,
    Committees,
    Consistency,
    FromLeader,
    Leader,
    MembersAnswer,
    MoveLeadership,
    Outcome,
    QueryRefused,
    Refused,
    SessionOpened,
    Status,
    StatusRequest,
    UnreachableMembers,
)
from node.replica.status import StatusFields
lazy from node.io.client import asyncio_writes

__all__ = [
    "BadCommand",
    "BadQuery",
    "Client",
    "ClientError",
    "Consistency",
    "Event",
    "Member",
    "NoDiskSpace",
    "NodeUnavailable",
    "NotDone",
    "OutcomeUnknown",
    "Overloaded",
    "PendingCommand",
    "QueryFailed",
    "QueryResult",
    "Result",
    "SessionLost",
    "Settings",
    "Signing",
    "open_client",
]

PATIENCE_MS: Final = 500
LINEARIZABLE_PATIENCE_MS: Final = 5000
"""The default time limits of a query. A linearizable one must outlast an election."""
HEDGE_MS: Final = 50
"""By default, a query without an answer is sent to a second node after this time."""
REPORT_S: Final = 1.0
"""A member that was unreachable in two consecutive checks, this many seconds apart, is reported to the other nodes."""
_FORKED: Final = (
    "this client was opened before a fork, and works only in the parent process; open another one in the child, or use"
    " SyncClient or SyncFeed, which reconnect there"
)


class Recorder(Protocol):
    """Records the operations of a client for a test. Each method starts the operation, and notes its outcome."""

    def write(
        self, writes: RaftWrites | BftWrites, command: bytes, deadline_s: float, callback: Callable[[PendingCommand], None] | None
    ) -> PendingCommand:
        """Like `writes.begin`."""

    async def query(self, queries: Queries, options: QueryOptions, prefer: str | None) -> QueryResult:
        """Like `queries.query`."""


class Client:
    """A client of one cluster, for asyncio and trio programs. `open_client` creates it. Many tasks of the event loop that has
    opened it may use it at the same time. In a forked child, its methods raise ClientError.

    Cancelling a query ends it. Cancelling a write ends only the wait: the client goes on sending the command until its deadline,
    so it may still be applied, as after OutcomeUnknown."""

    def __init__(
        self,
        members: Sequence[Member],
        dial: Dial,
        cluster: str,
        name: str,
        settings: Settings,
        seed: int | None,
        events: EventHook | None,
        signing: Signing | None = None,
        role: str = "client",
        tls: Credentials | None = None,
    ) -> None:
        self.name = name
        self.cluster = cluster
        """The id of the cluster."""
        self.events: EventHook | None = events
        self.recorder: Recorder | None = None
        self._forked = False
        self._scope: trio.CancelScope | None = None
        """Contains the `async with` block and the background tasks; None outside of that block."""
        self._thread = threading.get_ident()
        self._background: ClientThread[Client] | None = None
        """Under asyncio: the thread of the client's own loop."""
        self._numbers = itertools.count(1)
        self._statuses: dict[int, tuple[Channel, trio.Event, list[Any]]] = {}
        """Request number -> (connection, event, list with the answer). The event is set when the answer has arrived or the
        connection was lost. The list is empty until the answer has arrived."""
        self._changed = trio.Event()
        """Set, and replaced by a new event, when a connection or the leader changes."""
        self._sender = Sender(lambda: self.writes.flush())
        self._idle: trio.Event | None = None
        """The event with which `_wake` tells `_tick` that there are commands again. None while `_tick` does not wait for it."""
        base = seed if seed is not None else random.SystemRandom().getrandbits(64)

        def rng(of: str) -> random.Random:
            return random.Random(f"{base}/{name}/{of}")

        handlers: dict[type, Callable[[Channel, Any], None]] = {}

        def link(member: Member) -> Link:
            return Link(
                member, dial, cluster, settings, rng(f"link/{member.id}"), handlers,
                up=self._on_up, down=self._on_down, other=self._on_other,
                events=self._emit, sender=self._sender, role=role,
            )  # fmt: skip

        self._links = Links(link, members)
        self.links = self._links.all
        number = self._numbers.__next__
        shared = settings, rng("writes"), self._sender, self._links, self._wake, self._emit
        self.signs = signing is not None
        """Whether requests are signed, as in a BFT cluster."""
        self.writes: RaftWrites | BftWrites
        self.writes = (
            RaftWrites(*shared, next_request=number) if signing is None else BftWrites(*shared, signing=signing, cluster=cluster)
        )
        need = None if signing is None else signing.lie + 1  # how many nodes must give the same answer
        self.queries = Queries(settings, rng("queries"), number, self.links, self._emit, need)
        handlers[Outcome] = self.writes.on_outcome
        handlers[Refused] = self.writes.on_refused
        handlers[Leader] = self._on_leader
        handlers[SessionOpened] = self.writes.on_opened
        if isinstance(self.writes, RaftWrites):
            handlers[FromLeader] = self.writes.on_forwarded
        handlers[Answer] = self.queries.on_answer
        handlers[QueryRefused] = self.queries.on_answer
        handlers[Status] = self._on_answer
        handlers[MembersAnswer] = self._on_answer
        handlers[Committees] = self._on_committees

        def informant(member: Member) -> Link:
            only_committees: Handlers = {Committees: self._on_committees, Leader: _ignore}
            return Link(
                member, dial, cluster, settings, rng(f"informant/{member.id}"), only_committees,
                up=self._ask_for_committees, down=lambda channel, reason: self._forget_epoch_of(channel), other=_ignore,
                events=_ignore, sender=self._sender, role=role,
            )  # fmt: skip

        self._tls = tls
        self._succession: Succession | None = None
        if signing is not None:
            self._succession = Succession(signing, cluster, self.members, self._adopt, self._emit)
        known = self.roster
        self._informants = Links(informant, [] if known is None else [one for one in members if one.id not in known.names])
        """Links to the configured nodes that are not in the known roster. The configuration may be newer than that roster, so
        they are asked for handovers until the members confirm it. Nothing else that they send counts."""
        # A client of an unchanged cluster keeps the members and the tolerance of its configuration.
        if known is not None and (known.epoch > EPOCH or self._informants.all):
            self._adopt(known)

    def __repr__(self) -> str:
        return f"<Client {self.describe()}>"

    def describe(self) -> str:
        """Returns the cluster and the state of the connections, for a `repr`."""
        if self._scope is None or self._forked:
            return f"of cluster {self.cluster}, closed"
        leader = "" if self.signs else f", leader {self.leader or 'unknown'}"
        return f"of cluster {self.cluster}, connected to {len(self.connected)} of {len(self.links)} nodes{leader}"

    async def run[T](self, ask: Callable[[Client], Awaitable[T]]) -> T:
        """Run `ask(client)` in the client's own trio loop, and return its result or raise its error."""
        background = self._other_thread()
        if background is None:
            return await ask(self)
        return await background.run_for_asyncio(ask)

    def _other_thread(self) -> ClientThread[Client] | None:
        """Returns the thread to which the caller must pass its work, or None if the caller is in the client's own loop."""
        if self._background is None or threading.get_ident() == self._thread:
            return None
        self._refuse_in_child()
        return self._background

    # ------------------------------------------------------------------------------------------------ commands

    def begin(
        self, command: bytes, *, deadline_s: float = 30.0, callback: Callable[[PendingCommand], None] | None = None
    ) -> PendingCommand:
        """Like `submit`, but return at once. The client sends the command in the background, and again if necessary. Of the
        returned object, `done` says whether it has an outcome, and `await wait()` returns or raises what `submit` would have.

        `callback`, if given, is called once, with that object, when the command has an outcome. It must return quickly and must
        not raise an exception. Raises Overloaded if too many commands wait already, BadCommand if the command is too long, and
        NotDone if the client was closed."""
        if type(command) is not KvCommand:  # load generators are spared the call
            command = arguments.encoded(command, "command", WrongWriteArgument)
        if type(deadline_s) is not float or deadline_s != deadline_s:
            deadline_s = arguments.duration(deadline_s, "deadline_s", WrongWriteArgument)
        if callback is not None and not callable(callback):
            raise WrongWriteArgument(f"callback must be a function of one argument, not {arguments.shown(callback)}")
        if self._background is not None and (background := self._other_thread()):
            return asyncio_writes.begin(background, command, deadline_s, callback)
        if self.recorder is not None:
            return self.recorder.write(self.writes, command, deadline_s, callback)
        return self.writes.begin(command, deadline_s, callback)

    async def submit(self, command: bytes, *, deadline_s: float = 30.0) -> Result:
        """Submit a command, such as `kv.put("colour", "green")`, wait until it is applied, and return its result.

        The command is applied exactly once if this method returns, and at most once if it raises an error:

        - Declined: the key-value store or the ranking model has turned it down, for example because it is full.
        - NotDone: it was not applied and never will be. BadCommand, NoDiskSpace and Overloaded are special cases.
        - OutcomeUnknown: it may have been applied, or may be applied later. SessionLost is a special case.

        Without a majority of the nodes, one of the last two is raised after `deadline_s` seconds. If the caller stops waiting
        earlier, the command may still be applied. A compare-and-set that loses is no error: see `Result.succeeded`."""
        return await self.run(lambda _: self.begin(command, deadline_s=deadline_s).wait())

    async def submit_many(self, commands: Sequence[bytes], *, deadline_s: float = 30.0) -> list[Result]:
        """Submit commands in order, without waiting between them. Wait until all have an outcome, and return their results.

        This is no transaction. If any command fails, the error of the first one that did is raised (see `submit`), and the
        others may have been applied. If one is not bytes, none is sent."""
        return [pending.outcome() for pending in await self.settle(commands, deadline_s)]

    async def settle(self, commands: Sequence[bytes], deadline_s: float) -> list[PendingCommand]:
        """Like `submit_many`, but return the commands with their outcomes. Raises only the errors of `begin`."""
        deadline_s = arguments.duration(deadline_s, "deadline_s", WrongWriteArgument)
        batch = arguments.command_list(commands)

        async def send(_: Client) -> list[PendingCommand]:
            pendings = [self.begin(command, deadline_s=deadline_s) for command in batch]
            for pending in pendings:
                if not pending.done:
                    with suppress(ClientError):
                        await pending.wait()
            return pendings

        return await self.run(send)

    async def call(self, name: str, /, *args: Any, deadline_s: float = 30.0, **kwargs: Any) -> Any:
        """Run the command `name` of a `StateMachine` with these arguments, and return what the method returns.

        Raises CommandFailed if the method raises an exception, and the errors of `submit`. The error is BadCommand if there is
        no such command, or if the number or the names of the arguments do not fit. Their types are not checked."""
        return decode_result(await self.submit(encode_call(name, *args, **kwargs), deadline_s=deadline_s))

    # ------------------------------------------------------------------------------------------------- queries

    async def query(
        self,
        query: bytes,
        consistency: Consistency | None = None,
        *,
        max_age_ms: int = 0,
        patience_ms: int | None = None,
        hedge_ms: int | None = HEDGE_MS,
        prefer: str | None = None,
        fallback: Consistency | None = None,
        fallback_after_ms: int = 200,
        min_index: int = 0,
    ) -> QueryResult:
        """Send a query, such as `kv.get("colour")`, and return the answer. Other nodes are asked if the first one fails.

        By default the answer is linearizable: it includes every write that was acknowledged before the call. That needs a
        majority of the nodes. `Consistency.ANY` takes whatever state a node has, and is the default for the queries of the
        ranking model. `Consistency.BOUNDED` takes a state that is at most `max_age_ms` old.

        `min_index`: the state must contain this log entry, such as the `index` of a write's result. `fallback`: a weaker
        consistency to accept after `fallback_after_ms`. `prefer`: the node or power domain to ask first. `hedge_ms`: after this
        time without an answer, a second node is asked, too; with None, a Raft client does not do that.

        Raises BadQuery if the query is malformed. Raises QueryFailed if there is no answer within `patience_ms`, which by default
        is 5000 for a linearizable query, and 500 for others."""
        if consistency is None:
            consistency = Consistency.ANY if type(query) is RankingQuery else Consistency.LINEARIZABLE
        if patience_ms is None:
            patience_ms = LINEARIZABLE_PATIENCE_MS if consistency == Consistency.LINEARIZABLE else PATIENCE_MS
        options = QueryOptions(query, consistency, max_age_ms, patience_ms, hedge_ms, fallback, fallback_after_ms, min_index)
        arguments.check_query(options, prefer)
        return await self.run(lambda _: self.run_query(options, prefer))

    async def run_query(self, options: QueryOptions, prefer: str | None) -> QueryResult:
        """Like `query`, for arguments that are checked, and a caller in the client's own loop."""
        self._refuse_in_child()
        if self.recorder is not None:
            return await self.recorder.query(self.queries, options, prefer)
        return await self.queries.query(options, prefer)

    async def ask(
        self,
        name: str,
        /,
        *args: Any,
        consistency: Consistency = Consistency.LINEARIZABLE,
        max_age_ms: int = 0,
        patience_ms: int = LINEARIZABLE_PATIENCE_MS,
        prefer: str | None = None,
        **kwargs: Any,
    ) -> Any:
        """Run the query `name` of a `StateMachine` with these arguments, and return what the method returns. By default the
        answer includes every write that was acknowledged before the call. `query` explains the four options. For its other
        ones, write `decode_result(client.query(encode_call(name, ...), ...))`.

        Raises BadQuery if there is no such query, the number or the names of the arguments do not fit, or the method raises an
        exception. Raises QueryFailed if there is no answer in time."""
        query = encoded(Call(name, args, kwargs), WrongQueryArgument)
        return decode_result(await self.query(query, consistency, max_age_ms=max_age_ms, patience_ms=patience_ms, prefer=prefer))

    async def status(self, node: str, *, timeout_s: float = 1.0) -> StatusFields:
        """Return the status that a node, such as "n1", reports about itself. Raises NodeUnavailable if it is not a member, or
        does not answer within `timeout_s`, not counting the round trips of a slow link."""
        answer: Status = await self._request(node, StatusRequest, timeout_s)
        return cast(StatusFields, answer.status)

    async def change_members(self, members: Sequence[str], seen: Sequence[str], *, timeout_s: float = 5.0) -> None:
        """Begin to change the members of a Raft cluster; the status of the leader shows how far the change is. `members`: the
        voters and learners that the cluster will have. `seen`: the members that it has now, as in the status. Both are in the
        text form of `consensus.raft.membership`. Only the operator's certificate may do this.

        Raises NotDone if the cluster refuses, and NodeUnavailable if the leader is not known or does not answer. After
        NodeUnavailable, the change may have begun."""
        if isinstance(members, str) or isinstance(seen, str):
            raise WrongWriteArgument("members and seen must be lists with one text for each member, not single texts")
        await self.wait_connected(1, leader=True, timeout_s=timeout_s)
        answer: MembersAnswer = await self._request(
            self.leader or "", lambda number: ChangeMembers(number, list(members), list(seen)), timeout_s
        )
        if answer.code:
            raise NotDone(answer.reason)

    async def change_committee(self, node: str, roster: Roster | None, seconds: int, *, timeout_s: float = 1.0) -> None:
        """Ask a member of a BFT cluster to consent to `roster` as soon as its members are ready, within `seconds`. None withdraws
        the request. Only the certificate of that member's operator may do this. Raises BadCommand if the member refuses, and
        NodeUnavailable if it does not answer."""
        encoded_roster = b"" if roster is None else roster.encode()
        answer: MembersAnswer = await self._request(
            node, lambda number: ChangeCommittee(number, encoded_roster, seconds), timeout_s
        )
        if answer.code:
            raise BadCommand(answer.reason)

    async def lineage(self, known: Lineage, *, timeout_s: float = 1.0) -> Lineage:
        """Extend `known` by the committees that have followed it, and return it. Every connected node is asked, and each handover
        is verified. A node that does not answer in time, or sends an invalid handover, is skipped."""
        if self._other_thread():
            return await self.run(lambda _: self.lineage(known, timeout_s=timeout_s))

        async def ask(node: str) -> None:
            with suppress(NodeUnavailable, ValueError):
                while True:
                    first = known.epoch
                    request = partial(CommitteeRequest, epoch=first, members=[])
                    answer: Committees = await self._request(node, request, timeout_s)
                    for handover in answer.handovers[known.epoch - first :]:  # another node may have been quicker
                        known.extend(handover)
                    if known.epoch == first or known.epoch >= answer.epoch:
                        return

        async with trio.open_nursery() as nursery:
            for node in self.connected:
                nursery.start_soon(ask, node)
        return known

    async def move_leadership(self, successor: str, *, timeout_s: float = 5.0) -> None:
        """Ask the leader of a Raft cluster to hand over to `successor`; `leader` shows when it has. Only the operator's
        certificate may do this. Raises BadCommand if that is not possible, NotDone if it may be possible later, and
        NodeUnavailable if the leader is not known or does not answer."""
        if not isinstance(successor, str):
            raise WrongWriteArgument(f"successor must be the name of a node, not {arguments.shown(successor)}")
        await self.wait_connected(1, leader=True, timeout_s=timeout_s)
        answer: MembersAnswer = await self._request(
            self.leader or "", lambda number: MoveLeadership(number, successor), timeout_s
        )
        if answer.code:
            raise BadCommand(answer.reason) if answer.code == Code.BAD_COMMAND else NotDone(answer.reason)

    async def _request(self, node: str, message: Callable[[int], Any], timeout_s: float) -> Any:
        """Send a request to one node and return the answer. `message` makes the request from its number."""
        if self._other_thread():
            return await self.run(lambda _: self._request(node, message, timeout_s))
        self._refuse_in_child()
        link = self._links.by_name.get(node)
        if link is None:
            raise NodeUnavailable(f"{node} is not a member of the cluster")
        # A node that is not connected gets as long as the nearest one needs. So a dead node is soon known where links are quick.
        round_trip_s = self._links.round_trip_s(1) if link.channel is None else link.round_trip
        with trio.move_on_after(timeout_s + min(2 * round_trip_s, LONGEST_US / 1e6)) as scope:
            while link.channel is None:
                await self._changed.wait()
            channel = link.channel
            request = next(self._numbers)
            event, answer = trio.Event(), list[Any]()
            self._statuses[request] = (channel, event, answer)
            try:
                if not channel.put(message(request)):
                    raise NodeUnavailable(f"the request was not sent: too much is waiting to be sent to {node}")
                await event.wait()
            finally:
                del self._statuses[request]
            if answer:
                return answer[0]
        if link.channel is None:
            raise NodeUnavailable(f"{node} is not connected: {link.last_error}")
        late = f"within {timeout_s:g} s" if scope.cancelled_caught else "before the connection was lost"
        raise NodeUnavailable(f"{node} did not answer {late}")

    # -------------------------------------------------------------------------------------------------- state

    @property
    def leader(self) -> str | None:
        """The current leader as far as this client knows, or None. In a BFT cluster: the node that this client sends commands
        to first."""
        return self.writes.leader

    @property
    def members(self) -> tuple[str, ...]:
        """The members of the cluster, as far as this client knows."""
        return tuple(self._links.by_name)

    @property
    def roster(self) -> Roster | None:
        """The newest committee of a BFT cluster that this client knows, or None."""
        return None if self._succession is None else self._succession.roster

    @property
    def connected(self) -> tuple[str, ...]:
        """The nodes that this client is connected to."""
        if self._forked:
            return ()
        return tuple(link.member.id for link in self.links if link.channel is not None)

    @property
    def round_trips_s(self) -> list[float]:
        """The round-trip times to the connected nodes."""
        return [link.round_trip for link in self.links if link.channel is not None]

    async def wait_connected(self, count: int | None = None, *, leader: bool = False, timeout_s: float = 10.0) -> None:
        """Wait until this client is connected to `count` nodes (default: all), and with `leader` also to the leader.

        Raises NodeUnavailable after `timeout_s`, with the last error of each node that is not connected."""
        if self._other_thread():
            return await self.run(lambda _: self.wait_connected(count, leader=leader, timeout_s=timeout_s))
        self._refuse_in_child()

        def missing_count() -> int:
            return (len(self.links) if count is None else count) - len(self.connected)

        with trio.move_on_after(timeout_s):
            while missing_count() > 0 or (leader and self._links.channel_of(self.leader or "") is None):
                await self._changed.wait()
            return None
        missing = "; ".join(f"{link.member.id}: {link.last_error}" for link in self.links if link.channel is None)
        if missing_count() > 0:
            wanted = len(self.connected) + missing_count()
            cause = outdated_members(self.links)
            raise NodeUnavailable(
                f"connected to {len(self.connected)} of {wanted} nodes within {timeout_s:g} s ({missing}){cause}"
            )
        if self.leader is None:
            raise NodeUnavailable(f"no leader is known after {timeout_s:g} s")
        raise NodeUnavailable(f"not connected to the leader {self.leader} after {timeout_s:g} s ({missing})")

    # ----------------------------------------------------------------------------------------------- internals

    def after_fork(self) -> None:
        """Put the child's copy out of use. It has the parent's session, so a command of one would count as a retry of the
        other's."""
        self._forked = True
        self.events = None
        self.writes.disown(_FORKED)
        if self._thread == threading.get_ident() and self._scope is not None:
            forked_loop.separate()
            self._scope.cancel()

    def _refuse_in_child(self) -> None:
        if self._forked:
            raise ClientError(_FORKED)

    def _emit(self, event: Event) -> None:
        if self.events is not None:
            self.events(event)

    def _notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    def _on_up(self, channel: Channel) -> None:
        self.writes.on_up(channel)
        self.queries.on_up(channel)
        self._ask_for_committees(channel)
        self._notify()

    def _on_down(self, channel: Channel, reason: str) -> None:
        self.writes.on_down(channel, reason)
        self.queries.on_down(channel, reason)
        self._forget_epoch_of(channel)
        for asked, event, _ in self._statuses.values():
            if asked is channel:
                event.set()
        self._notify()

    def _on_other(self, found: Member) -> None:
        # In a BFT cluster, one node at several addresses must not count as several.
        if not self.signs:
            self._links.follow(found)

    def _on_leader(self, channel: Channel, message: Leader) -> None:
        self.writes.on_leader(channel, message)
        # The members of a BFT cluster change only by a handover, because a Byzantine node might leave out all others.
        if message.members and not self.signs:
            try:
                self._links.on_leader(channel, message)
            except ValueError as error:
                raise ProtocolViolation(f"members that cannot be read: {error}") from None
        self._notify()

    def _ask_for_committees(self, channel: Channel) -> None:
        if self._succession is not None:
            self._succession.ask(channel)

    def _forget_epoch_of(self, channel: Channel) -> None:
        if self._succession is not None:
            self._succession.on_down(channel)

    def _on_committees(self, channel: Channel, message: Committees) -> None:
        self._on_answer(channel, message)
        if self._succession is not None:
            self._succession.on_committees(channel, message)
            if self._succession.is_confirmed:
                self._informants.set_members({})

    def _adopt(self, roster: Roster) -> None:
        """Talk only to the members of this roster from now on."""
        assert isinstance(self.writes, BftWrites)
        if self._tls is not None:  # other clients may share these credentials, so no authority is taken away
            self._tls.set_further_authorities([*self._tls.further_authorities, *(one.authority for one in roster.members)])
        self._links.set_members({member.name: committees.member_of(member) for member in roster.members})
        self.writes.change_committee(roster.lie + 1)
        self.queries.change_committee(roster.lie + 1)
        self._emit(Event(trio.current_time(), "committee", None, f"epoch {roster.epoch}: {', '.join(roster.names)}"))
        self._notify()

    def _on_answer(self, channel: Channel, message: Status | MembersAnswer | Committees) -> None:
        waiting = self._statuses.get(message.request)
        if waiting is not None and waiting[0] is channel:
            waiting[2].append(message)
            waiting[1].set()

    def _wake(self) -> None:
        if self._idle is not None:
            self._idle.set()
            self._idle = None
        self._sender.wake()

    async def _report(self) -> None:
        """Tell all connected nodes which members this client cannot reach. The nodes may still reach those members, and would
        not notice the problem otherwise."""
        before: set[str] = set()
        while True:
            await trio.sleep(REPORT_S)
            now = trio.current_time()
            unreachable = {link.member.id for link in self.links if link.suspect(now)}
            twice = sorted(unreachable & before)
            before = unreachable
            if twice:
                for channel in self._links.channels():
                    channel.put(UnreachableMembers(twice))

    async def _tick(self) -> None:
        """Call `writes.tick` regularly while any command is unsettled. `_wake` ends the wait for the next command."""
        while True:
            if not self.writes.busy:
                self._idle = event = trio.Event()
                await event.wait()
            await run_timer(self.writes.ticks())


def open_client(
    members: Cluster | Sequence[Member],
    tls: Credentials | ssl.SSLContext | TlsFiles | None = None,
    *,
    cluster: str = "",
    name: str = "client",
    settings: Settings | None = None,
    seed: int | None = None,
    events: EventHook | None = None,
    dial: Dial | None = None,
    signing: Signing | None = None,
    speaks_for: str = "",
) -> AbstractAsyncContextManager[Client]:
    """Open a client of any state machine for the duration of an `async with` block, under asyncio or trio:

        async with open_client("clusters/default") as client:
            await client.submit(kv.put("colour", "green"))

    The first argument is the folder with the cluster's `client.toml`, or that file. The client connects to all nodes in the
    background, and again after a connection was lost. When the block ends, commands without an outcome fail with NotDone or
    OutcomeUnknown. A child that is forked inside the block cannot use the client. Raises ConfigError or CertificateError if the
    files cannot be used.

    Without such a file, pass a list of `Member`s, `tls` (files, credentials or an SSL context), the id of the `cluster`, and
    with BFT `signing`. `events` is called for each change of the connections. `seed` and `name` determine the random delays.
    `dial` replaces TCP and TLS, for simulated networks. `speaks_for` is for nodes that forward HTTP requests."""
    members, tls, cluster, signing = where_to(members, tls, cluster, signing)
    opening = partial(
        _open_in_trio,
        members=members,
        tls=tls,
        cluster=cluster,
        name=name,
        settings=settings,
        seed=seed,
        dial=dial,
        signing=signing,
        speaks_for=speaks_for,
    )
    return _open_in_any_loop(opening, name, events)


@asynccontextmanager
async def _open_in_any_loop(
    opening: Callable[..., AbstractAsyncContextManager[Client]], name: str, events: EventHook | None
) -> AsyncIterator[Client]:
    if trio.lowlevel.in_trio_task():
        async with opening(events=events) as client:
            yield client
        return

    in_callers_loop = None if events is None else partial(call_soon, asyncio.get_running_loop(), events)
    thread = ClientThread(name, opening(events=in_callers_loop))
    client = thread.client
    client._background = thread
    try:
        yield client
    finally:
        if not client._forked:
            thread.close()


@asynccontextmanager
async def _open_in_trio(
    *,
    members: Sequence[Member],
    tls: Credentials | ssl.SSLContext | TlsFiles | None,
    cluster: str,
    name: str,
    settings: Settings | None,
    seed: int | None,
    events: EventHook | None,
    dial: Dial | None,
    signing: Signing | None,
    speaks_for: str,
) -> AsyncIterator[Client]:
    arguments.check_connection(members, tls, settings)
    names = [member.id for member in members]
    if not names or len({*names}) != len(names):
        raise ValueError(f"`members` must have at least one node, and different ids; got {names}")
    settings = settings or Settings()
    watched: Credentials | None = None
    has_sockets = dial is None
    if dial is None:
        if tls is None:
            raise ValueError("open_client needs `tls` (files or a context), or `dial`")
        if isinstance(tls, TlsFiles):
            tls = watched = Credentials(tls)
        dial = _dial_with(tls, cluster, settings.dial_ms / 1000)
    role = f"{SPEAKS_FOR}{speaks_for}" if speaks_for else "client"
    client = Client(
        members=members,
        dial=dial,
        cluster=cluster,
        name=name,
        settings=settings,
        seed=seed,
        events=events,
        signing=signing,
        role=role,
        tls=tls if isinstance(tls, Credentials) else None,
    )
    failure: BaseException | None = None
    async with trio.open_nursery() as nursery:
        client._scope = nursery.cancel_scope
        if has_sockets:
            fork.tell_in_children(client)
        if watched is not None:
            nursery.start_soon(watched.watch)
        client._links.run(nursery)
        client._informants.run(nursery)
        nursery.start_soon(client._sender.run)
        nursery.start_soon(client._tick)
        nursery.start_soon(client._report)
        try:
            yield client
        except (Exception, KeyboardInterrupt, SystemExit) as error:
            # Raised again after the nursery has ended, because the nursery would wrap it in an exception group.
            failure = error
        except trio.Cancelled:
            if client._forked:
                failure = ClientError(_FORKED)
            raise
        finally:
            client._scope = None
            client.writes.close("the client was closed")
            nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure


def _ignore(*arguments: object) -> None:
    pass


def _dial_with(tls: Credentials | ssl.SSLContext, cluster: str, dial_s: float) -> Dial:
    async def dial(member: Member) -> FrameStream:
        # The link limits the time of each attempt.
        return await connect(
            member.address.host, member.address.port, tls,
            cluster=cluster, expect_node=member.id, timeout_s=math.inf, lookup_s=dial_s / 2,
        )  # fmt: skip

    return dial
