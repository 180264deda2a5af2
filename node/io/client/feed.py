"""The client of the ranking model, with a method for each kind of command and query.

Each method checks and encodes its arguments in the caller's thread. Reading an argument may take long, which would hold up the
heartbeats, and a database cursor may work only in the thread that opened it. The rest happens in the client's own loop, which
alone touches the feed's record of its writes.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

import trio

from node.io.client import arguments, feed_arguments, feed_frames
from node.io.client.arguments import WrongQueryArgument, WrongWriteArgument
from node.io.client.client import HEDGE_MS, Client, open_client
from node.io.client.feed_arguments import stored_id
from node.io.client.file import Cluster
from node.io.client.own_writes import MAX_USERS_OF_A_WRITE, OwnWrites
from node.io.client.query_state import QueryOptions
from node.io.client.rankings import Ranking, RankRequest, RunningRanking
from node.io.client.types import BadCommand, Result
from node.protocol import Consistency
from node.ranking import commands, queries, switching
from node.ranking.batches import batches
from node.ranking.commands import SERVING
from node.ranking.ids import Id
from node.ranking.queries import DEFAULT_NEWEST

type Ids = Id | Iterable[Id]
"""One id, or any number of them."""

_CONNECTING_S: Final = 1.5
"""A member that has just started may need this long to connect to the others. The switch of the model waits for that."""


@dataclass(frozen=True, slots=True)
class Changed:
    """The result of hiding, deleting or forgetting.

    `changed`: for how many of the ids that changed anything. `unknown`: how many of the ids the model does not have. `index`: the
    log entry of the write."""

    changed: int
    unknown: int
    index: int


class Feed:
    """The ranking model of a cluster, for asyncio and trio programs. `open_feed` creates it. Open one when your program starts,
    and share it between all tasks. Ids of users and items are texts or integers.

    A write waits until a majority of the nodes has it on disk, and returns the index of its log entry. It raises Declined if the
    model turns it down. Without a majority, it raises NotDone or OutcomeUnknown after `deadline_s` seconds. Cancelling a write
    ends only the wait: the feed goes on sending it until its deadline, so it may still be applied.

    A ranking is answered as long as one node runs (with BFT, one more than may lie). `rank` says which writes it includes.

    An argument of the wrong shape or type raises BadCommand or BadQuery. A write checks all of its rows before it sends any."""

    def __init__(self, client: Client, *, read_own_writes: bool | None = None) -> None:
        self.client = client
        self._own = OwnWrites()
        self._read_own_writes = None if read_own_writes is None else bool(read_own_writes)

    def __repr__(self) -> str:
        return f"<Feed {self.client.describe()}>"

    @property
    def written(self) -> int:
        """The index of the latest log entry with a write of this feed."""
        return self._own.latest

    # Writes

    async def observe(self, user: Id, item: Id, value: int = 1, *, deadline_s: float = 30.0) -> int:
        """Record that a user took an item, and learn from it. Unknown users and items are created. `value` is the weight, from 1
        to 1,000,000. A negative one says that the user dislikes the item.

        Returns the index of the log entry, once a majority of the nodes has it on disk. Without a majority, raises NotDone or
        OutcomeUnknown after `deadline_s` seconds."""
        command = feed_arguments.observe_command(user, item, value)
        return await self._write([command], deadline_s, partial(self._own.observed, [stored_id(user)]))

    async def observe_many(self, interactions: Iterable[tuple[Id, Id] | tuple[Id, Id, int]], *, deadline_s: float = 30.0) -> int:
        """Record any number of interactions (user, item) or (user, item, value), in order. Returns and raises like `observe`.

        If a row is malformed, nothing is recorded. More than 256 rows are split into several commands. If one of them fails, the
        others may still be recorded."""
        batch, users = feed_arguments.observe_commands(interactions)
        few = [stored_id(user) for user in users] if len(users) <= MAX_USERS_OF_A_WRITE else None
        return await self._write(batch, deadline_s, partial(self._own.observed, few))

    async def set_titles(self, titles: Mapping[Id, str], *, deadline_s: float = 30.0) -> int:
        """Set the titles of items. Unknown items are created. Returns and raises like `observe`."""
        return await self._write(feed_arguments.title_commands(titles), deadline_s)

    async def publish(self, version: str, *, expected: str | None = None, deadline_s: float = 30.0) -> int:
        """Copy the learning model to a new version that never changes, and let it serve. Raises Declined if the name exists, or
        if `expected` is given and another version serves now.

        Only what was learned is frozen. Users' histories go on, so later users get personal rankings, and later items come
        last."""
        return await self._write([commands.publish(version, expected)], deadline_s)

    async def rollback(self, version: str, *, expected: str | None = None, reset: bool = False, deadline_s: float = 30.0) -> int:
        """Let an existing version serve. `version`: a published version, or `live`, the one that learns. `expected`: see
        `publish`. `reset`: also set the model that learns, and popularity, back to this published version. Rows that
        were imported since can then be imported again."""
        reset = feed_arguments.flag(reset, "reset", WrongWriteArgument)
        return await self._write([commands.rollback(version, expected, reset=reset)], deadline_s)

    async def hide(self, items: Ids, *, deadline_s: float = 30.0) -> Changed:
        """Keep one item or several out of all rankings, until `unhide`. An id can be hidden before its first use."""
        return await self._change(commands.hide, items, "items", deadline_s, self._own.hid)

    async def unhide(self, items: Ids, *, deadline_s: float = 30.0) -> Changed:
        """Let hidden items be ranked again."""
        return await self._change(commands.unhide, items, "items", deadline_s, self._own.unhid)

    async def delete_items(self, items: Ids, *, deadline_s: float = 30.0) -> Changed:
        """Remove one item or several from all versions. A later interaction with such an id creates a new item."""
        return await self._change(commands.delete_items, items, "items", deadline_s, self._own.deleted)

    async def forget_users(self, users: Ids, *, deadline_s: float = 30.0) -> Changed:
        """Remove one user or several from all versions. Copies stay on the disks for some time
        (docs/how-to/manage-the-model.md)."""
        return await self._change(commands.forget_users, users, "users", deadline_s, self._own.forgot)

    async def set_factors(self, table: str, rows: Mapping[Id, Sequence[float]], *, deadline_s: float = 30.0) -> int:
        """Replace rows of the model that learns by factors that were trained elsewhere. `table`: `user`, `item`, `history` or
        `bias` (one number in each row). Unknown users and items are created. `rows` may also be a pandas Series of lists, or a
        DataFrame with one column for each id, such as `embeddings.T`. For a DataFrame, the model is first asked for its number of
        factors, which may raise QueryFailed."""
        if feed_frames.is_frame(rows):
            rows = feed_frames.factors_by_id(rows, await self._factor_count(table))
        return await self._write(feed_arguments.factor_commands(table, rows), deadline_s)

    async def configure(self, *, deadline_s: float = 30.0, **changes: int) -> int:
        """Change settings and limits of the model, such as `max_users=5_000_000`. `model=3, rules=3, forgetting=2` switches a
        cluster with an earlier model, for good. Returns 0 if nothing had to be changed. Raises BadCommand if a name or value is
        wrong, or if a switch finds a member that is not running."""
        deadline_s = arguments.duration(deadline_s, "deadline_s", WrongWriteArgument)
        try:
            command = switching.change_command(await self.stats(), feed_arguments.settings(changes))
        except ValueError as error:
            raise BadCommand(str(error)) from None

        async def send(client: Client) -> list[Result]:
            give_up_at = trio.current_time() + min(_CONNECTING_S, deadline_s)
            while True:
                try:
                    return await self._submit(client, [command] if command else [], deadline_s, self._own.changed_model)
                except BadCommand as error:
                    if not switching.is_for_upgraded(str(error)) or trio.current_time() > give_up_at:
                        raise
                await trio.sleep(_CONNECTING_S / 5)

        return _last_index(await self._run(send))

    async def freeze(self, *, deadline_s: float = 30.0) -> int:
        """Stop learning, until `unfreeze`. Interactions are still recorded."""
        return await self._write([commands.freeze()], deadline_s)

    async def unfreeze(self, *, deadline_s: float = 30.0) -> int:
        """Learn again, after `freeze`."""
        return await self._write([commands.unfreeze()], deadline_s)

    # Queries

    async def stats(self) -> dict[str, Any]:
        """Return the number of the `model`, its `settings`, how many `users` and `items` it has, its `versions`, and more
        (`node.ranking.queries.stats`). Without a majority, the figures come after two seconds, and may be old. Raises QueryFailed
        if no node answers."""
        answer = await self._run(
            lambda client: client.query(
                queries.stats(), Consistency.LINEARIZABLE, fallback=Consistency.ANY, fallback_after_ms=2000, patience_ms=10_000,
                min_index=self.written if self._read_own_writes else 0,
            )
        )  # fmt: skip
        return switching.model_of(queries.decode_stats(answer.result))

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
        are the most popular ones. Items that the user has taken already are ranked, too, unless you pass `exclude_seen=True`.
        There may be up to 10,000 `candidates`. Those that the model does not know come last.

        The ranking includes the earlier writes of this feed, if a node that has them answers soon. It waits 0.3 s for those that
        concern this user, and 0.06 s for those of other users, or longer if links or disks are slow. Otherwise it
        comes without them, and has `lacks_own_writes`. Even then, it shows no item that this feed has hidden or deleted, and
        takes a user whom this feed has forgotten for unknown. Raises QueryFailed if no node answers within `patience_ms`.

        `session`: items that the visitor has just taken, the latest last. They count like the end of the user's history, but are
        not recorded; so they also give a visitor without an id a ranking of their own. `exclude`: items to leave out.
        `exclude_seen`: leave out the items of the session and of the user's last interactions, as many as the setting `max_seen`
        says. `version` of the model: the one that serves, the one that learns (`live`), or a published one.
        `new_items`: reserve the last so many places for items that are drawn from the `newest` most recently created ones, and
        that the user has not seen. `Ranking.new` lists them. `new_with_title`: draw only items with a title, so that a click on
        an unknown id cannot take a place. See docs/how-to/serve-a-feed.md.
        `prefer`: the node or power domain to ask first. `min_index`: the ranking must include this log entry, for example a write
        of another client. `consistency=Consistency.LINEARIZABLE`: it must include all acknowledged writes. With these two, it
        raises QueryFailed rather than do without."""
        feed_arguments.check_ranking(user, k, "user", "rank(user, k=10, candidates=[item, ...])")
        encode = partial(
            queries.rank,
            k=k,
            exclude_seen=feed_arguments.flag(exclude_seen, "exclude_seen", WrongQueryArgument),
            new_items=feed_arguments.count(new_items, "new_items"),
            newest=feed_arguments.count(newest, "newest"),
            new_with_title=feed_arguments.flag(new_with_title, "new_with_title", WrongQueryArgument),
        )
        lists = _lists(candidates=candidates, exclude=exclude, session=session)
        options = QueryOptions(b"", consistency, 0, patience_ms, HEDGE_MS, min_index=min_index)
        return await self._ranking(encode, None if user is None else stored_id(user), version, lists, options, prefer)

    async def similar(
        self,
        item: Id,
        k: int = 10,
        candidates: Sequence[Id] | None = None,
        *,
        exclude: Ids | None = None,
        version: str = SERVING,
        consistency: Consistency = Consistency.ANY,
        min_index: int = 0,
        prefer: str | None = None,
        patience_ms: int = 2000,
    ) -> Ranking:
        """Return the `k` other items that are most like `item`, judged by who takes them. The arguments are those of `rank`.
        For an item that nobody has taken yet, the answer has popular items, and the source `popularity`. Raises BadQuery if the
        item is unknown."""
        feed_arguments.check_ranking(item, k, "item", "similar(item, k=10, candidates=[item, ...])")
        lists = _lists(candidates=candidates, exclude=exclude)
        options = QueryOptions(b"", consistency, 0, patience_ms, HEDGE_MS, min_index=min_index)
        return await self._ranking(lambda _, **more: queries.similar(item, k, **more), None, version, lists, options, prefer)

    # Internals

    async def _run[T](self, ask: Callable[[Client], Awaitable[T]]) -> T:
        """Run `ask(client)` in the client's own loop."""
        return await self.client.run(ask)

    async def _ranking(
        self,
        encode: Callable[..., bytes],
        user: Id | None,
        version: object,
        lists: dict[str, list[Id]],
        options: QueryOptions,
        prefer: str | None,
    ) -> Ranking:
        """`encode(user, version=version, **lists)` returns the query, which `options` does not have yet."""
        if not isinstance(version, str):
            raise WrongQueryArgument(f'version must be a name, as in version="live", not {arguments.shown(version)}')
        if lists.get("candidates") == []:
            # A node refuses an empty list, but the caller's filter may have left nothing. The answer still describes a state.
            others = {name: ids for name, ids in lists.items() if name != "candidates"}
            return replace(await self._ranking(encode, user, version, others, options, prefer), items=[], scores=[], new=[])

        try:
            options.query = encode(user, version=version, **lists)
        except TypeError, UnicodeEncodeError:
            # The node checks these ids, so they are looked at here only if they cannot be encoded.
            for name, ids in lists.items():
                feed_arguments.check_ids(ids, name + "[{}]", WrongQueryArgument)
            raise
        arguments.check_query(options, prefer)

        request = RankRequest(
            user=user,
            exclude=lists.get("exclude", []),
            encode=lambda user, exclude: encode(user, version=version, **lists | {"exclude": exclude}),
            options=options,
            prefer=prefer,
            read_own_writes=self._read_own_writes,
        )
        return await self._run(lambda client: RunningRanking(client, self._own, request).run())

    async def _factor_count(self, table: str) -> int:
        """Return how many numbers a table of the model has for each id."""
        feed_arguments.check_table(table)
        return 1 if table == "bias" else int((await self.stats())["settings"]["factors"])

    async def _write(self, batch: Sequence[bytes], deadline_s: float, note: Callable[[int], None] | None = None) -> int:
        """Submit commands and return the highest index of their entries, or 0 without commands. `note`: see `_submit`."""
        return _last_index(
            await self._run(lambda client: self._submit(client, batch, deadline_s, note or self._own.changed_model))
        )

    async def _change(
        self,
        encode: Callable[[Sequence[Id]], bytes],
        given: Ids,
        name: str,
        deadline_s: float,
        note: Callable[[Collection[Id], int], None],
    ) -> Changed:
        ids = [stored_id(one) for one in feed_arguments.write_ids(given, name)]
        batch = [command for _, command in batches(len(ids), lambda start, stop: encode(ids[start:stop]))]
        results = await self._run(lambda client: self._submit(client, batch, deadline_s, partial(note, ids)))
        counts = [commands.decode_result(result.result).fields for result in results]
        return Changed(sum(one[0] for one in counts), sum(one[1] for one in counts), _last_index(results))

    async def _submit(
        self, client: Client, batch: Sequence[bytes], deadline_s: float, note: Callable[[int], None]
    ) -> list[Result]:
        """`note` gets the last entry with one of the commands that were carried out, even if others have failed."""
        began = trio.current_time()
        settled = await client.settle(batch, deadline_s)
        if indexes := [pending.index for pending in settled if pending.succeeded]:
            self._own.timed(trio.current_time() - began)
            note(max(indexes))
        return [pending.outcome() for pending in settled]


def _last_index(results: list[Result]) -> int:
    return max((result.index for result in results), default=0)


def _lists(**given: Ids | None) -> dict[str, list[Id]]:
    """Return those arguments of a query that are given, each as a list of ids."""
    return {name: feed_arguments.listed(ids, name, WrongQueryArgument) for name, ids in given.items() if ids is not None}


@asynccontextmanager
async def open_feed(cluster: Cluster, *, read_own_writes: bool | None = None) -> AsyncIterator[Feed]:
    """Open the ranking model of a cluster for the duration of an `async with` block, under asyncio or trio:

        async with open_feed("clusters/default") as feed:
            await feed.observe("Anna", "Brazil")
            print((await feed.rank("Anna", k=3)).items)

    `cluster`: the folder with the cluster's `client.toml`, or that file. The feed connects in the background, so it opens even
    if no node is running. A call that waits holds no thread. Raises ConfigError or CertificateError if the files cannot be used.

    By default, a ranking includes the feed's earlier writes while that is possible (see `Feed.rank`). With
    `read_own_writes=True`, it raises QueryFailed rather than do without them. With False, it does not wait for them."""
    async with open_client(cluster, name="feed") as client:
        yield Feed(client, read_own_writes=read_own_writes)
