"""The client of a cluster. It sends commands to the leader and queries to any node. Each command is applied at most once.

    async with open_client(members, tls, cluster="3f2a9c01") as client:
        result = await client.submit(command)
        answer = await client.query(query, Consistency.LINEARIZABLE)

For a BFT cluster, pass `signing=Signing(lie=1)`, where `lie` is the number of Byzantine nodes to tolerate. Requests are then
signed, and a reply counts only if `lie + 1` nodes send the same one. The methods stay the same. When the committee changes,
the client follows it (`node.io.client.succession`).

The client's background tasks end with the `async with` block. `node.io.client.sync.SyncClient` has blocking methods, for scripts
and notebooks.
"""

from __future__ import annotations

import itertools
import math
import random
import ssl
import threading
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any, Final, Protocol, cast

import trio

from consensus.bft.epochs.lineage import Lineage
from consensus.bft.roster import Roster
from consensus.patience import LONGEST_US
from node.io import fork
from node.io.client import arguments, forked_loop
from node.io.client.arguments import WrongQueryArgument, WrongWriteArgument
from node.io.client.bft_writes import BftWrites
from node.io.client.calls import decode_result, encode_call, encoded
from node.io.client.commands import PendingCommand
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
    COMMITTEES_SINCE,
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
    """A client of one cluster; created by `open_client`. Call its methods only from the thread that runs trio. In a forked
    child, they raise ClientError."""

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
        self.events: EventHook | None = events
        self.recorder: Recorder | None = None
        self._forked = False
        self._scope: trio.CancelScope | None = None
        """Contains the `async with` block and the background tasks; None outside of that block."""
        self._thread = threading.get_ident()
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
        self._signs = signing is not None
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

    # ------------------------------------------------------------------------------------------------ commands

    def begin(
        self, command: bytes, *, deadline_s: float = 30.0, callback: Callable[[PendingCommand], None] | None = None
    ) -> PendingCommand:
        """Start a command and return at once; for load generators.

        `callback`, if given, is called once, with the returned `PendingCommand`, when the command has an outcome. The client does
        nothing else while the callback runs, so it must return quickly and must not raise an exception. Commands that are started
        without an `await` in between are sent together, or in a few parts if there are many. Raises Overloaded if too many
        commands wait already, BadCommand if the command is too long, and NotDone if the client was closed."""
        if type(command) is not bytes:
            command = arguments.encoded(command, "command", WrongWriteArgument)
        if type(deadline_s) is not float or deadline_s != deadline_s:  # load generators are spared the call
            deadline_s = arguments.duration(deadline_s, "deadline_s", WrongWriteArgument)
        if callback is not None and not callable(callback):
            raise WrongWriteArgument(f"callback must be a function of one argument, not {arguments.shown(callback)}")
        if self.recorder is not None:
            return self.recorder.write(self.writes, command, deadline_s, callback)
        return self.writes.begin(command, deadline_s, callback)

    async def submit(self, command: bytes, *, deadline_s: float = 30.0) -> Result:
        """Submit a command, wait until it is applied, and return its result. Many tasks may call this at the same time.

        The command is applied exactly once if this method returns, and at most once if it raises an error. Raises NotDone if the
        command was not applied and never will be; BadCommand, NoDiskSpace and Overloaded are special cases. Raises
        OutcomeUnknown (or its special case SessionLost) if it may have been applied, or may be applied later. Without an outcome,
        one of these errors is raised after `deadline_s`. Cancelling the call does not cancel the command."""
        return await self.begin(command, deadline_s=deadline_s).wait()

    async def submit_many(self, commands: Sequence[bytes], *, deadline_s: float = 30.0) -> list[Result]:
        """Submit commands in order, without waiting between them. Waits until all have an outcome, and returns their results. If
        any command failed, raises the error of the first one that did. Raises Overloaded at once if too many commands wait
        already, and BadCommand if a command is too long; only the commands before that one are sent. If one is not bytes, none
        is sent."""
        deadline_s = arguments.duration(deadline_s, "deadline_s", WrongWriteArgument)
        pendings = [self.begin(command, deadline_s=deadline_s) for command in arguments.command_list(commands)]
        for pending in pendings:
            if not pending.done:
                try:
                    await pending.wait()
                except ClientError:
                    continue
        return [pending.outcome() for pending in pendings]

    async def call(self, name: str, /, *args: Any, deadline_s: float = 30.0, **kwargs: Any) -> Any:
        """Run the command `name` of a `StateMachine` with these arguments, and return what the method returns.

        Raises CommandFailed if the method raises an exception, BadCommand if there is no such command or the arguments do not
        fit, and the other errors of `submit`."""
        return decode_result(await self.submit(encode_call(name, *args, **kwargs), deadline_s=deadline_s))

    # ------------------------------------------------------------------------------------------------- queries

    async def query(
        self,
        query: bytes,
        consistency: Consistency = Consistency.ANY,
        *,
        max_age_ms: int = 0,
        patience_ms: int = 500,
        hedge_ms: int | None = 50,
        prefer: str | None = None,
        fallback: Consistency | None = None,
        fallback_after_ms: int = 200,
        min_index: int = 0,
    ) -> QueryResult:
        """Ask one node, and others if it refuses, disconnects or does not answer. Returns the first answer. In a BFT cluster,
        several nodes must give the same answer.

        `max_age_ms`: the oldest acceptable state, for `Consistency.BOUNDED` only. `hedge_ms` (at least 1): after this time
        without an answer, also ask another node, if possible one in another power domain. If all nodes are slow, the client waits
        longer, up to half of `patience_ms`. With None, a Raft client asks no second node for this reason, and a BFT client asks
        one after 250 ms. `prefer`: name of a node or domain to ask first. `fallback`: a weaker consistency to accept if there is
        no answer within `fallback_after_ms`; without it, answers are never weaker than requested. `min_index`: the answer must
        come from a state that contains this log entry; with the `index` of a write's result, you read your own write at any node.

        Raises BadQuery if the query is malformed, and QueryFailed, with a reason for each node, if there is no answer within
        `patience_ms`."""
        self._refuse_in_child()
        if prefer is not None and not isinstance(prefer, str):
            raise WrongQueryArgument(f'prefer must name one node or domain, as in prefer="n1", not {arguments.shown(prefer)}')
        options = QueryOptions(query, consistency, max_age_ms, patience_ms, hedge_ms, fallback, fallback_after_ms, min_index)
        arguments.check_query(options)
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
        patience_ms: int = 5000,
        prefer: str | None = None,
        **kwargs: Any,
    ) -> Any:
        """Run the query `name` of a `StateMachine` with these arguments, and return what the method returns. The options are
        those of `query`, but by default the answer is linearizable, and the client waits long enough for an election.

        Raises BadQuery if there is no such query, the arguments do not fit, or the method raises an exception. Raises QueryFailed
        if there is no answer in time."""
        query = encoded(Call(name, args, kwargs), WrongQueryArgument)
        return decode_result(await self.query(query, consistency, max_age_ms=max_age_ms, patience_ms=patience_ms, prefer=prefer))

    async def status(self, node: str, *, timeout_s: float = 1.0) -> StatusFields:
        """Returns the status that a node reports about itself. Raises NodeUnavailable if it does not answer, or is not a member
        (any more). Here and in the other requests to one node, `timeout_s` does not count the round trips of a slow link."""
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
        NodeUnavailable if it does not answer, or runs a release before 0.7.0."""
        encoded_roster = b"" if roster is None else roster.encode()
        answer: MembersAnswer = await self._request(
            node, lambda number: ChangeCommittee(number, encoded_roster, seconds), timeout_s, since=COMMITTEES_SINCE
        )
        if answer.code:
            raise BadCommand(answer.reason)

    async def lineage(self, known: Lineage, *, timeout_s: float = 1.0) -> Lineage:
        """Extend `known` by the committees that have followed it, and return it. Every connected node is asked, and each handover
        is verified. A node that does not answer in time, or sends an invalid handover, is skipped."""

        async def ask(node: str) -> None:
            with suppress(NodeUnavailable, ValueError):
                while True:
                    first = known.epoch
                    request = partial(CommitteeRequest, epoch=first, members=[])
                    answer: Committees = await self._request(node, request, timeout_s, since=COMMITTEES_SINCE)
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

    async def _request(self, node: str, message: Callable[[int], Any], timeout_s: float, since: int = 0) -> Any:
        """Send a request to one node and return the answer. `message` makes the request from its number. `since`: the version of
        the wire format that the node needs."""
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
            if link.version < since:
                raise NodeUnavailable(f"{node} runs an older release, which does not know this request; upgrade it")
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

    async def wait_connected(self, count: int | None = None, *, leader: bool = False, timeout_s: float = 10.0) -> None:
        """Wait until this client is connected to `count` nodes (default: all), and with `leader` also to the leader.

        Raises NodeUnavailable after `timeout_s`, with the last error of each node that is not connected."""
        self._refuse_in_child()

        def missing_count() -> int:
            return (len(self.links) if count is None else count) - len(self.connected)

        with trio.move_on_after(timeout_s):
            while missing_count() > 0 or (leader and self._links.channel_of(self.leader or "") is None):
                await self._changed.wait()
            return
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
        if not self._signs:
            self._links.follow(found)

    def _on_leader(self, channel: Channel, message: Leader) -> None:
        self.writes.on_leader(channel, message)
        # The members of a BFT cluster change only by a handover, because a Byzantine node might leave out all others.
        if message.members and not self._signs:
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


@asynccontextmanager
async def open_client(
    members: Sequence[Member],
    tls: Credentials | ssl.SSLContext | TlsFiles | None = None,
    *,
    cluster: str,
    name: str = "client",
    settings: Settings | None = None,
    seed: int | None = None,
    events: EventHook | None = None,
    dial: Dial | None = None,
    signing: Signing | None = None,
    speaks_for: str = "",
) -> AsyncIterator[Client]:
    """Open a client for the duration of the `async with` block. It connects to all members in the background, and reconnects
    after a connection was lost.

    `tls`: files, which are read again when they change; or credentials, whose `watch` method the caller runs; or a fixed SSL
    context. `signing`: required if the cluster has `protocol = "bft"`. `speaks_for`: the `role/name` on whose behalf requests
    are sent; used by nodes that forward HTTP requests. `seed` and `name` determine the random delays. `dial` replaces TCP and
    TLS, for tests and simulated networks.

    A child that is forked inside the block cannot use the client: there, the next `await` ends the block with ClientError.

    When the block ends, unsettled commands fail with NotDone or OutcomeUnknown. Raises CertificateError if the files cannot be
    used, ConfigError if the folder `Signing.committees` cannot, and ValueError if `members` is empty or has duplicate ids, or if
    neither `tls` nor `dial` is given."""
    arguments.require_trio("open_client", "SyncClient", "client.submit, command")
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
