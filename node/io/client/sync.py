"""A blocking client for scripts and notebooks. It runs trio in a background thread, and can be called from any thread."""

import ssl
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from types import TracebackType
from typing import Any, Self

from node.io import fork
from node.io.client import arguments
from node.io.client.background import CLOSED, ClientThread
from node.io.client.client import HEDGE_MS, LINEARIZABLE_PATIENCE_MS, Client, open_client
from node.io.client.commands import PendingCommand
from node.io.client.file import Cluster, where_to
from node.io.client.types import ClientError, EventHook, QueryResult, Result, Settings, Signing
from node.io.config.config import Member, TlsFiles
from node.io.security.keys import SigningKey
from node.protocol import Consistency
from node.replica.status import StatusFields


class PendingWrite:
    """A command that `SyncClient.begin` has started."""

    def __init__(self, client: SyncClient, pending: PendingCommand) -> None:
        self._client = client
        self._pending = pending

    @property
    def done(self) -> bool:
        """Whether it has an outcome, so that `wait` returns or raises at once."""
        return self._pending.done

    @property
    def acknowledged(self) -> bool:
        """Whether the cluster has carried it out by now."""
        return self._pending.succeeded

    def wait(self) -> Result:
        """Wait for its outcome. Returns and raises what `submit` would have."""
        if self._pending.done:  # the client may be closed by now
            return self._pending.outcome()
        return self._client.run(lambda _: self._pending.wait())

    def __repr__(self) -> str:
        if not self.done:
            return "<PendingWrite under way>"
        try:
            return f"<PendingWrite {'acknowledged' if self._pending.outcome() else 'without effect'}>"
        except ClientError as error:
            return f"<PendingWrite {error!r}>"


class SyncClient:
    """A client of any state machine, with blocking methods. Use it in a `with` block, or call `close` at the end:

        with SyncClient("clusters/default") as client:
            client.submit(kv.put("colour", "green"))
            print(kv.text_of(client.query(kv.get("colour"))))

    The first argument is the folder with the cluster's `client.toml`, or that file. `open_client` explains the others, and is
    the form for asyncio and trio. The client connects in the background, so it opens even if no node is running. Raises
    ConfigError or CertificateError if the files cannot be used, and ClientError under gevent or eventlet.

    Several threads may call methods at the same time. Ctrl-C ends a call, but a command that was sent may still be applied.
    `events` is called in a background thread.

    In a forked child, the first call opens new connections. Commands that were under way at the fork remain the parent's, and
    `close` affects only the process that calls it."""

    def __init__(
        self,
        members: Cluster | Sequence[Member],
        tls: ssl.SSLContext | TlsFiles | None = None,
        *,
        cluster: str = "",
        name: str = "client",
        settings: Settings | None = None,
        seed: int | None = None,
        events: EventHook | None = None,
        signing: Signing | None = None,
    ) -> None:
        members, tls, cluster, signing = where_to(members, tls, cluster, signing)
        self._open = partial(open_client, tls=tls, cluster=cluster, name=name, settings=settings, events=events)
        self._name = name
        self._signing = signing
        self._closed = False
        self._locks = fork.ProcessLocks()
        self._threads = {fork.this_process(): ClientThread(name, self._open(members, seed=seed, signing=signing))}
        """Process -> its thread. Those of ancestors do not run here, and are never touched."""

    def __repr__(self) -> str:
        return f"<SyncClient {self.describe()}>"

    def describe(self) -> str:
        """Return the cluster and the state of the connections, for a `repr`."""
        return [*self._threads.values()][-1].client.describe()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections and end the background thread. Does nothing if the client is closed already."""
        with self._locks.own():
            self._closed = True
            thread = self._threads.get(fork.this_process())
        if thread is not None:
            thread.close()

    def submit(self, command: bytes, *, deadline_s: float = 30.0) -> Result:
        """Submit a command, such as `kv.put("colour", "green")`, wait until it is applied, and return its result.

        The command is applied exactly once if this method returns, and at most once if it raises an error:

        - Declined: the key-value store or the ranking model has turned it down, for example because it is full.
        - NotDone: it was not applied and never will be. BadCommand, NoDiskSpace and Overloaded are special cases.
        - OutcomeUnknown: it may have been applied, or may be applied later. SessionLost is a special case.

        Without a majority of the nodes, one of the last two is raised after `deadline_s` seconds. If the caller stops waiting
        earlier, the command may still be applied. A compare-and-set that loses is no error: see `Result.succeeded`."""
        return self.run(lambda client: client.submit(command, deadline_s=deadline_s))

    def begin(self, command: bytes, *, deadline_s: float = 30.0) -> PendingWrite:
        """Like `submit`, but return at once. The client sends the command in the background, and again if necessary. Of the
        returned object, `done` says whether it has an outcome, `acknowledged` whether it has succeeded, and `wait()` returns or
        raises what `submit` would have."""

        async def begin(client: Client) -> PendingWrite:
            return PendingWrite(self, client.begin(command, deadline_s=deadline_s))

        return self.run(begin)

    def submit_many(self, commands: Sequence[bytes], *, deadline_s: float = 30.0) -> list[Result]:
        """Submit commands in order, without waiting between them. Wait until all have an outcome, and return their results.

        This is no transaction. If any command fails, the error of the first one that did is raised (see `submit`), and the
        others may have been applied. If one is not bytes, none is sent."""
        batch = arguments.command_list(commands)  # a generator runs in the caller's thread
        return self.run(lambda client: client.submit_many(batch, deadline_s=deadline_s))

    def call(self, name: str, /, *args: Any, deadline_s: float = 30.0, **kwargs: Any) -> Any:
        """Run the command `name` of a `StateMachine` with these arguments, and return what the method returns.

        Raises CommandFailed if the method raises an exception, and the errors of `submit`. The error is BadCommand if there is
        no such command, or if the number or the names of the arguments do not fit. Their types are not checked."""
        return self.run(lambda client: client.call(name, *args, deadline_s=deadline_s, **kwargs))

    def query(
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
        return self.run(
            lambda client: client.query(
                query, consistency, max_age_ms=max_age_ms, patience_ms=patience_ms, hedge_ms=hedge_ms,
                prefer=prefer, fallback=fallback, fallback_after_ms=fallback_after_ms, min_index=min_index,
            )
        )  # fmt: skip

    def ask(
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
        return self.run(
            lambda client: client.ask(
                name, *args, consistency=consistency, max_age_ms=max_age_ms, patience_ms=patience_ms, prefer=prefer, **kwargs
            )
        )

    def status(self, node: str, *, timeout_s: float = 1.0) -> StatusFields:
        """Return the status that a node, such as "n1", reports about itself. Raises NodeUnavailable if it is not a member, or
        does not answer within `timeout_s`, not counting the round trips of a slow link."""
        return self.run(lambda client: client.status(node, timeout_s=timeout_s))

    def wait_connected(self, count: int | None = None, *, leader: bool = False, timeout_s: float = 10.0) -> None:
        """Wait until this client is connected to `count` nodes (default: all), and with `leader` also to the leader.

        Raises NodeUnavailable after `timeout_s`, with the last error of each node that is not connected."""
        self.run(lambda client: client.wait_connected(count, leader=leader, timeout_s=timeout_s))

    @property
    def closed(self) -> bool:
        """Whether `close` has been called."""
        return self._closed

    @property
    def leader(self) -> str | None:
        """The current leader as far as this client knows, or None. In a BFT cluster: the node that this client sends commands
        to first."""
        thread = self._own_thread()
        return None if thread is None else thread.client.leader

    @property
    def connected(self) -> tuple[str, ...]:
        """The nodes that this client is connected to."""
        thread = self._own_thread()
        return () if thread is None else thread.client.connected

    def run[T](self, ask: Callable[[Client], Awaitable[T]]) -> T:
        """Run `ask(client)` in the background thread, and return its result or raise its error. Raises ClientError if the client
        is closed."""
        thread = self._own_thread()
        if thread is None:
            raise ClientError(CLOSED)
        return thread.run(ask)

    def _own_thread(self) -> ClientThread[Client] | None:
        """Returns the thread of this process, after starting it in a forked child. None if the client was closed before that."""
        process = fork.this_process()
        if process not in self._threads:
            with self._locks.own():
                if process not in self._threads and not self._closed:
                    self._threads[process] = self._start_in_child()
        return self._threads.get(process)

    def _start_in_child(self) -> ClientThread[Client]:
        signing = self._signing
        if signing is not None:
            # Sessions belong to a key. With the parent's, the two would end each other's sessions, or share one.
            signing = replace(signing, key=SigningKey())
        # The members with which the parent began may all have been replaced since.
        members = [link.member for link in [*self._threads.values()][-1].client.links]
        # Without the seed, or all children would retry at the same moments.
        return ClientThread(self._name, self._open(members, seed=None, signing=signing))
