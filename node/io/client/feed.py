"""Clients of the ranking model, with a method for each kind of command and query.

`SyncFeed` blocks, and is for scripts, notebooks and programs with threads:

    with SyncFeed("clusters/default") as feed:
        feed.observe("Anna", "Brazil")
        print(feed.rank("Anna", k=3).items)

`open_feed` is for trio programs. Both are given the folder of a local cluster, or a `client.toml` (`node.io.client.file`).

By default, a ranking includes the earlier writes of the same client, whichever node answers. `node.io.client` has all other
options.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from os import PathLike
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

import trio

from node.io.client import arguments, feed_arguments, feed_frames
from node.io.client import file as client_file
from node.io.client.arguments import WrongQueryArgument, WrongWriteArgument
from node.io.client.client import Client, open_client
from node.io.client.file import ClusterAddress
from node.io.client.sync import SyncClient
from node.io.client.types import BadCommand, BadQuery, ClientError
from node.pickles import loads_old_pickles
from node.protocol import Consistency
from node.ranking import commands, queries, switching
from node.ranking.batches import batches
from node.ranking.commands import SERVING, Status
from node.ranking.ids import Id
from node.ranking.queries import DEFAULT_NEWEST

Ids = Id | Iterable[Id]
"""One id, or any number of them."""

_CONNECTING_S: Final = 1.5
"""A member that has just started may need this long to connect to the others. The switch of the model waits for that."""


class Declined(ClientError):
    """The model did not carry out a command. `status` says why, for example CONFLICT or EXISTS; the log entry `index` holds the
    command."""

    def __init__(self, status: Status, text: str, index: int) -> None:
        super().__init__(text)
        self.status = status
        self.index = index


@loads_old_pickles
@dataclass(frozen=True, slots=True)
class Ranking:
    """Items for a user, the best first."""

    items: list[Id]
    scores: list[int]
    """Comparable within one ranking. Their meaning depends on `source` (`node.ranking.queries.Ranking`)."""
    source: str
    """What the items come from: `model`; `popularity`, for example for an unknown user; or `static`, if nothing was observed
    yet."""
    version: str
    """The version of the model, such as `live`."""
    tier: str
    """`fresh` or `stale`, according to the age."""
    age_ms: float | None
    """Age of the state that the ranking was made from. None: the node has not heard from a majority since it started."""
    index: int
    """The ranking includes all writes up to this log entry."""
    node: str
    """The node that answered."""
    new: list[Id] = field(default_factory=list)
    """The items that hold the places reserved with `new_items`. They are the last ones of `items`, and have the score -2**62."""


@dataclass(frozen=True, slots=True)
class Changed:
    """The result of hiding, deleting or forgetting."""

    changed: int
    """For how many of the ids that changed anything."""
    unknown: int
    """How many of the ids the model does not have."""
    index: int
    """The log entry of the write."""


class Feed:
    """The ranking model of a cluster, for trio programs. Many tasks may use it at the same time.

    Every write waits until a majority of the nodes has it on disk, and returns the index of its log entry. It raises Declined if
    the model does not carry it out. The other errors are those of `Client.submit`.

    An argument of the wrong shape or type raises BadCommand or BadQuery. A write checks all of its rows before it sends any.

    Negative values, `hide`, `delete_items`, `forget_users`, `set_factors` and `reset` need model 2 or 3. New clusters have
    model 3; `configure` switches older ones."""

    def __init__(self, client: Client, *, read_own_writes: bool = True) -> None:
        """`read_own_writes`: a ranking includes all writes that this object has completed before."""
        self.client = client
        self.written = 0
        """Index of the latest log entry with a write of this object."""
        self._read_own_writes = read_own_writes

    async def observe(self, user: Id, item: Id, value: int = 1) -> int:
        """Record that a user took an item, and learn from it. `value` is its weight, from 1 to 1,000,000. A negative one
        says that the user dislikes the item."""
        return await self._write([feed_arguments.observe_command(user, item, value)])

    async def observe_many(self, interactions: Iterable[tuple[Id, Id] | tuple[Id, Id, int]]) -> int:
        """Record any number of interactions (user, item) or (user, item, value), in order. If there are many, they are split into
        several commands, which are sent without waiting between them. If a row is malformed, nothing is recorded. If the
        cluster fails or declines one command, the others may still be recorded."""
        return await self._write(feed_arguments.observe_commands(interactions))

    async def set_titles(self, titles: Mapping[Id, str]) -> int:
        """Set the titles of items. Unknown items are created."""
        return await self._write(feed_arguments.title_commands(titles))

    async def publish(self, version: str, *, expected: str | None = None) -> int:
        """Copy the learning model to a new version that never changes, and let it serve. `expected`: the command is declined
        unless this version serves now."""
        return await self._write([commands.publish(version, expected)])

    async def rollback(self, version: str, *, expected: str | None = None, reset: bool = False) -> int:
        """Let an existing version serve. `version`: a published version, or `live`, the one that learns. `expected`: see
        `publish`. `reset`: also set the model that learns, and popularity, back to this published version. Rows that
        were imported since can then be imported again."""
        reset = feed_arguments.flag(reset, "reset", WrongWriteArgument)
        return await self._write([commands.rollback(version, expected, reset=reset)])

    async def hide(self, items: Ids) -> Changed:
        """Keep items out of all rankings, until `unhide`. In model 3, an id can be hidden before its first use."""
        return await self._change(commands.hide, items, "items")

    async def unhide(self, items: Ids) -> Changed:
        """Let hidden items be ranked again."""
        return await self._change(commands.unhide, items, "items")

    async def delete_items(self, items: Ids) -> Changed:
        """Remove items from all versions. A later interaction with such an id creates a new item."""
        return await self._change(commands.delete_items, items, "items")

    async def forget_users(self, users: Ids) -> Changed:
        """Remove users from all versions. Copies stay on the disks for some time (docs/how-to/manage-the-model.md)."""
        return await self._change(commands.forget_users, users, "users")

    async def set_factors(self, table: str, rows: Mapping[Id, Sequence[float]]) -> int:
        """Replace rows of the model that learns by factors that were trained elsewhere. `table`: `user`, `item`, `history` or
        `bias` (one number in each row). Unknown users and items are created. `rows` may also be a pandas Series of lists, or a
        DataFrame with one column for each id, such as `embeddings.T`. For a DataFrame, the model is first asked for its number of
        factors, which may raise QueryFailed."""
        if feed_frames.is_frame(rows):
            rows = feed_frames.factors_by_id(rows, await self._factor_count(table))
        return await self._write(feed_arguments.factor_commands(table, rows))

    async def configure(self, **changes: int) -> int:
        """Change settings and limits of the model, such as `max_users=5_000_000`. `model=3, rules=3, forgetting=2` switches a
        cluster of an earlier release, for good. Returns 0 if nothing had to be changed. Raises BadCommand if a name or value is
        wrong, or unless all members are upgraded and running."""
        try:
            command = switching.change_command(await self.stats(), feed_arguments.settings(changes))
        except ValueError as error:
            raise BadCommand(str(error)) from None
        give_up_at = trio.current_time() + _CONNECTING_S
        while True:
            try:
                return await self._write([command] if command else [])
            except BadCommand as error:
                if not switching.is_for_upgraded(str(error)) or trio.current_time() > give_up_at:
                    raise
            await trio.sleep(_CONNECTING_S / 5)

    async def stats(self) -> dict[str, Any]:
        """Return the number of the `model`, its `settings`, how many `users` and `items` it has, its `versions`, and more
        (`node.ranking.queries.stats`). Without a quorum, they may be old. Raises QueryFailed."""
        answer = await self.client.query(
            queries.stats(), Consistency.LINEARIZABLE, fallback=Consistency.ANY, fallback_after_ms=2000, patience_ms=10_000,
            min_index=self.written,
        )  # fmt: skip
        return switching.model_of(queries.decode_stats(answer.result))

    async def freeze(self) -> int:
        """Stop learning. Interactions are still recorded."""
        return await self._write([commands.freeze()])

    async def unfreeze(self) -> int:
        """Learn again."""
        return await self._write([commands.unfreeze()])

    async def rank(
        self,
        user: Id | None,
        k: int = 10,
        candidates: Sequence[Id] | None = None,
        *,
        session: Ids | None = None,
        exclude: Ids | None = None,
        exclude_seen: bool = False,
        new_items: int = 0,
        newest: int = DEFAULT_NEWEST,
        version: str = SERVING,
        consistency: Consistency = Consistency.ANY,
        min_index: int = 0,
        prefer: str | None = None,
        patience_ms: int = 2000,
        new_with_title: bool = False,
    ) -> Ranking:
        """Return the `k` items that fit a user best, out of `candidates` or of all items. If the user is None or unknown, these
        are the most popular ones.

        `session`: items that the visitor has just taken, the latest last. They count like the end of the user's history, but are
        not recorded; so they also give a visitor without an id a ranking of their own. `exclude`: items to leave out.
        `exclude_seen`: leave out the items of the session and of the user's last interactions: 64 in model 1, and as many as
        the setting `max_seen` says in model 2. `version` of the model: the one that serves (`SERVING`), the one that learns
        (`live`), or a published one.
        `new_items`: reserve the last so many places for items that are drawn from the `newest` most recently created ones, and
        that the user has not seen. `Ranking.new` lists them. `new_with_title`: draw only items with a title, so that a click on
        an unknown id cannot take a place. See docs/how-to/serve-a-feed.md.
        `min_index`: the ranking must include this log entry, for example a write of another client. `prefer`: the node or power
        domain to ask first. `consistency`: see docs/how-to/use-the-client.md. Raises QueryFailed if no node answers within
        `patience_ms`."""
        feed_arguments.check_ranking(user, k, "user", "rank(user, k=10, candidates=[item, ...])")
        exclude_seen = feed_arguments.flag(exclude_seen, "exclude_seen", WrongQueryArgument)
        new_items, newest = feed_arguments.count(new_items, "new_items"), feed_arguments.count(newest, "newest")
        new_with_title = feed_arguments.flag(new_with_title, "new_with_title", WrongQueryArgument)
        query = _encoded(
            lambda lists: queries.rank(
                user, k, exclude_seen=exclude_seen, version=version, new_items=new_items, newest=newest,
                new_with_title=new_with_title, **lists,
            ),
            version, candidates=candidates, exclude=exclude, session=session,
        )  # fmt: skip
        try:
            return await self._ranking(query, consistency, min_index, prefer, patience_ms)
        except BadQuery as error:
            if new_items and queries.is_from_older_node(str(error)):
                raise BadQuery(queries.NO_RESERVED_PLACES, {}) from None
            raise

    async def similar(
        self, item: Id, k: int = 10, candidates: Sequence[Id] | None = None, *, exclude: Ids | None = None,
        version: str = SERVING, consistency: Consistency = Consistency.ANY, min_index: int = 0, prefer: str | None = None,
        patience_ms: int = 2000,
    ) -> Ranking:  # fmt: skip
        """Return the `k` other items that are most like `item`, judged by who takes them. The arguments are those of `rank`.
        For an item that nobody has taken yet, the answer has popular items, and the source `popularity`. Raises BadQuery if the
        item is unknown."""
        feed_arguments.check_ranking(item, k, "item", "similar(item, k=10, candidates=[item, ...])")
        query = _encoded(
            lambda lists: queries.similar(item, k, version=version, **lists), version, candidates=candidates, exclude=exclude
        )
        return await self._ranking(query, consistency, min_index, prefer, patience_ms)

    async def _ranking(
        self, query: bytes, consistency: Consistency, min_index: int, prefer: str | None, patience_ms: int
    ) -> Ranking:
        if self._read_own_writes:
            min_index = max(arguments.log_index(min_index), self.written)
        answer = await self.client.query(query, consistency, min_index=min_index, prefer=prefer, patience_ms=patience_ms)
        found = queries.decode_ranking(answer.result)
        age = None if answer.age_us is None else answer.age_us / 1000
        return Ranking(
            found.items, found.scores, found.source, found.version, answer.tier, age, answer.index, answer.node, found.new,
        )  # fmt: skip

    async def _factor_count(self, table: str) -> int:
        """Return how many numbers a table of the model has for each id."""
        feed_arguments.check_table(table)
        return 1 if table == "bias" else int((await self.stats())["settings"]["factors"])

    async def _write(self, batch: Sequence[bytes]) -> int:
        """Submit commands and return the highest index of their entries, or 0 without commands."""
        return (await self._submit(batch))[0]

    async def _change(self, encode: Callable[[Sequence[Id]], bytes], given: Ids, name: str) -> Changed:
        ids = feed_arguments.write_ids(given, name)
        index, done = await self._submit([made for _, made in batches(len(ids), lambda start, stop: encode(ids[start:stop]))])
        return Changed(sum(one.fields[0] for one in done), sum(one.fields[1] for one in done), index)

    async def _submit(self, batch: Sequence[bytes]) -> tuple[int, list[commands.Result]]:
        try:
            results = await self.client.submit_many(batch)
        except BadCommand as error:
            raise BadCommand(switching.explained(str(error))) from None
        index = max((result.index for result in results), default=0)
        self.written = max(self.written, index)
        decoded = [commands.decode_result(result.result) for result in results]
        for result, done in zip(results, decoded, strict=True):
            if not done.ok:
                raise Declined(done.status, done.text, result.index)
        return index, decoded


def _encoded(encode: Callable[[dict[str, Any]], bytes], version: object, **given: Ids | None) -> bytes:
    """Return the query that `encode` makes from lists of ids. The node checks these ids, so they are looked at here only if they
    cannot be encoded."""
    if not isinstance(version, str):
        raise WrongQueryArgument(f'version must be a name, as in version="live", not {arguments.shown(version)}')
    lists = {name: feed_arguments.listed(ids, name, WrongQueryArgument) for name, ids in given.items() if ids is not None}
    try:
        return encode(lists)
    except TypeError, UnicodeEncodeError:
        for name, ids in lists.items():
            feed_arguments.check_ids(ids, name + "[{}]", WrongQueryArgument)
        raise


@asynccontextmanager
async def open_feed(cluster: ClusterAddress | Path | str, *, read_own_writes: bool = True) -> AsyncIterator[Feed]:
    """Connect to a cluster for the duration of the `async with` block. `cluster`: the folder of a local cluster, or a
    `client.toml`. `read_own_writes`: see `Feed`. Raises ConfigError if the cluster's files cannot be used."""
    arguments.require_trio("open_feed", "SyncFeed", "feed.rank, user")
    where = _address(cluster)
    async with open_client(where.members, where.tls, cluster=where.cluster, name="feed", signing=where.signing) as client:
        yield Feed(client, read_own_writes=read_own_writes)


class SyncFeed:
    """The methods of `Feed` as blocking calls, which several threads may use. Use it in a `with` block, or call `close` at the
    end. The arguments and errors are those of `open_feed`.

    It keeps working in a forked child, like `SyncClient`. The child's rankings include the parent's writes before the fork. Like
    `SyncClient`, it raises ClientError under gevent or eventlet."""

    def __init__(self, cluster: ClusterAddress | Path | str, *, read_own_writes: bool = True) -> None:
        where = _address(cluster)
        client = SyncClient(where.members, where.tls, cluster=where.cluster, name="feed", signing=where.signing)
        self._use(client, read_own_writes)

    @classmethod
    def over(cls, client: SyncClient, *, read_own_writes: bool = True) -> Self:
        """Return a feed that uses an open client, and closes it in the end."""
        feed = cls.__new__(cls)
        feed._use(client, read_own_writes)
        return feed

    def _use(self, client: SyncClient, read_own_writes: bool) -> None:
        self.client = client

        async def feed(client: Client) -> Feed:
            return Feed(client, read_own_writes=read_own_writes)

        self._feed = self.client.run(feed)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        self.client.close()

    def _run[T](self, ask: Callable[[Feed], Awaitable[T]]) -> T:
        async def with_own_client(client: Client) -> T:
            self._feed.client = client  # a forked child has another one
            return await ask(self._feed)

        return self.client.run(with_own_client)

    def _write(self, batch: Sequence[bytes]) -> int:
        """Submit commands that were made in the caller's thread. Reading an argument may take long, which would hold up the
        heartbeats, and a database cursor may work only in the thread that opened it."""
        return self._run(lambda feed: feed._write(batch))

    def observe(self, user: Id, item: Id, value: int = 1) -> int:
        """See `Feed.observe`."""
        return self._run(lambda feed: feed.observe(user, item, value))

    def observe_many(self, interactions: Iterable[tuple[Id, Id] | tuple[Id, Id, int]]) -> int:
        """See `Feed.observe_many`."""
        return self._write(feed_arguments.observe_commands(interactions))

    def set_titles(self, titles: Mapping[Id, str]) -> int:
        """See `Feed.set_titles`."""
        return self._write(feed_arguments.title_commands(titles))

    def publish(self, version: str, *, expected: str | None = None) -> int:
        """See `Feed.publish`."""
        return self._run(lambda feed: feed.publish(version, expected=expected))

    def rollback(self, version: str, *, expected: str | None = None, reset: bool = False) -> int:
        """See `Feed.rollback`."""
        return self._run(lambda feed: feed.rollback(version, expected=expected, reset=reset))

    def hide(self, items: Ids) -> Changed:
        """See `Feed.hide`."""
        ids = feed_arguments.listed(items, "items", WrongWriteArgument)
        return self._run(lambda feed: feed.hide(ids))

    def unhide(self, items: Ids) -> Changed:
        """See `Feed.unhide`."""
        ids = feed_arguments.listed(items, "items", WrongWriteArgument)
        return self._run(lambda feed: feed.unhide(ids))

    def delete_items(self, items: Ids) -> Changed:
        """See `Feed.delete_items`."""
        ids = feed_arguments.listed(items, "items", WrongWriteArgument)
        return self._run(lambda feed: feed.delete_items(ids))

    def forget_users(self, users: Ids) -> Changed:
        """See `Feed.forget_users`."""
        ids = feed_arguments.listed(users, "users", WrongWriteArgument)
        return self._run(lambda feed: feed.forget_users(ids))

    def set_factors(self, table: str, rows: Mapping[Id, Sequence[float]]) -> int:
        """See `Feed.set_factors`."""
        if feed_frames.is_frame(rows):
            rows = feed_frames.factors_by_id(rows, self._run(lambda feed: feed._factor_count(table)))
        return self._write(feed_arguments.factor_commands(table, rows))

    def configure(self, **changes: int) -> int:
        """See `Feed.configure`."""
        return self._run(lambda feed: feed.configure(**changes))

    def stats(self) -> dict[str, Any]:
        """See `Feed.stats`."""
        return self._run(lambda feed: feed.stats())

    def freeze(self) -> int:
        """See `Feed.freeze`."""
        return self._run(lambda feed: feed.freeze())

    def unfreeze(self) -> int:
        """See `Feed.unfreeze`."""
        return self._run(lambda feed: feed.unfreeze())

    def rank(
        self,
        user: Id | None,
        k: int = 10,
        candidates: Sequence[Id] | None = None,
        *,
        session: Ids | None = None,
        exclude: Ids | None = None,
        exclude_seen: bool = False,
        new_items: int = 0,
        newest: int = DEFAULT_NEWEST,
        version: str = SERVING,
        consistency: Consistency = Consistency.ANY,
        min_index: int = 0,
        prefer: str | None = None,
        patience_ms: int = 2000,
        new_with_title: bool = False,
    ) -> Ranking:
        """See `Feed.rank`."""
        candidates, exclude, session = _read(candidates, "candidates"), _read(exclude, "exclude"), _read(session, "session")
        return self._run(
            lambda feed: feed.rank(
                user, k, candidates, exclude_seen=exclude_seen, version=version, consistency=consistency, min_index=min_index,
                prefer=prefer, patience_ms=patience_ms, exclude=exclude, session=session, new_items=new_items, newest=newest,
                new_with_title=new_with_title,
            )
        )  # fmt: skip

    def similar(
        self, item: Id, k: int = 10, candidates: Sequence[Id] | None = None, *, exclude: Ids | None = None,
        version: str = SERVING, consistency: Consistency = Consistency.ANY, min_index: int = 0, prefer: str | None = None,
        patience_ms: int = 2000,
    ) -> Ranking:  # fmt: skip
        """See `Feed.similar`."""
        candidates, exclude = _read(candidates, "candidates"), _read(exclude, "exclude")
        return self._run(
            lambda feed: feed.similar(
                item, k, candidates, exclude=exclude, version=version, consistency=consistency, min_index=min_index,
                prefer=prefer, patience_ms=patience_ms,
            )
        )  # fmt: skip


def _read(ids: Ids | None, name: str) -> list[Id] | None:
    """Read the ids for a query in the caller's thread (see `SyncFeed._write`)."""
    return None if ids is None else feed_arguments.listed(ids, name, WrongQueryArgument)


def _address(cluster: ClusterAddress | Path | str) -> ClusterAddress:
    if not isinstance(cluster, ClusterAddress | PathLike | str):
        raise TypeError(
            f'cluster must be a folder or a client.toml, as in SyncFeed("clusters/default"), not {arguments.shown(cluster)};'
            " for a LocalCluster, call its method feed()"
        )
    return cluster if isinstance(cluster, ClusterAddress) else client_file.load(Path(cluster))
