"""The ranking model of a cluster with blocking methods, for scripts, notebooks and programs with threads."""

from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from types import TracebackType
from typing import Any, Self, cast

from node.io.client.client import Client
from node.io.client.feed import Changed, Feed, Ids
from node.io.client.file import Cluster
from node.io.client.rankings import Ranking
from node.io.client.sync import SyncClient
from node.protocol import Consistency
from node.ranking.commands import SERVING
from node.ranking.ids import Id
from node.ranking.queries import DEFAULT_NEWEST


class _BlockingFeed(Feed):
    """A feed that blocks where it would wait. So its coroutines never suspend, and need no event loop."""

    def __init__(self, client: SyncClient, read_own_writes: bool | None) -> None:
        # Only `_run` uses the client. A forked child has another one, which `SyncClient.run` finds.
        super().__init__(cast(Client, client), read_own_writes=read_own_writes)
        self._blocking_client = client

    async def _run[T](self, ask: Callable[[Client], Awaitable[T]]) -> T:
        return self._blocking_client.run(ask)


def _finish[T](call: Coroutine[Any, Any, T]) -> T:
    """Run a method of a `_BlockingFeed`."""
    try:
        call.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    raise AssertionError("a blocking feed has waited for an event loop")


class SyncFeed:
    """The ranking model of a cluster, with blocking methods. Use it in a `with` block, or call `close` at the end:

        with SyncFeed("clusters/default") as feed:
            feed.observe("Anna", "Brazil")
            print(feed.rank("Anna", k=3).items)

    `cluster`: the folder with the cluster's `client.toml`, or that file. Open one feed when your program starts, and share it
    between all threads. It keeps working in a forked child. Under asyncio or trio, use `open_feed` instead. The feed connects in
    the background, so it opens even if no node is running. Raises ConfigError or CertificateError if the files cannot be used,
    and ClientError under gevent or eventlet.

    Ids of users and items are texts or integers. A write waits until a majority of the nodes has it on disk, and returns the
    index of its log entry. It raises Declined if the model turns it down. Without a majority, it raises NotDone or OutcomeUnknown
    after `deadline_s` seconds.

    A ranking is answered as long as one node runs (with BFT, one more than may lie). By default, it includes the feed's earlier
    writes while that is possible (see `rank`). With `read_own_writes=True`, it raises QueryFailed rather than do without them.
    With False, it does not wait for them."""

    def __init__(self, cluster: Cluster, *, read_own_writes: bool | None = None) -> None:
        self._use(SyncClient(cluster, name="feed"), read_own_writes)

    @classmethod
    def over(cls, client: SyncClient, *, read_own_writes: bool | None = None) -> Self:
        """Return a feed that uses an open client, and closes it in the end."""
        feed = cls.__new__(cls)
        feed._use(client, read_own_writes)
        return feed

    def _use(self, client: SyncClient, read_own_writes: bool | None) -> None:
        self.client = client
        self._feed = _BlockingFeed(client, read_own_writes)

    def __repr__(self) -> str:
        return f"<SyncFeed {self.client.describe()}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections. Does nothing if the feed is closed already."""
        self.client.close()

    def observe(self, user: Id, item: Id, value: int = 1, *, deadline_s: float = 30.0) -> int:
        """Record that a user took an item, and learn from it. Unknown users and items are created. `value` is the weight, from 1
        to 1,000,000. A negative one says that the user dislikes the item.

        Returns the index of the log entry, once a majority of the nodes has it on disk. Without a majority, raises NotDone or
        OutcomeUnknown after `deadline_s` seconds."""
        return _finish(self._feed.observe(user, item, value, deadline_s=deadline_s))

    def observe_many(self, interactions: Iterable[tuple[Id, Id] | tuple[Id, Id, int]], *, deadline_s: float = 30.0) -> int:
        """Record any number of interactions (user, item) or (user, item, value), in order. Returns and raises like `observe`.

        If a row is malformed, nothing is recorded. More than 256 rows are split into several commands. If one of them fails, the
        others may still be recorded."""
        return _finish(self._feed.observe_many(interactions, deadline_s=deadline_s))

    def set_titles(self, titles: Mapping[Id, str], *, deadline_s: float = 30.0) -> int:
        """Set the titles of items. Unknown items are created. Returns and raises like `observe`."""
        return _finish(self._feed.set_titles(titles, deadline_s=deadline_s))

    def publish(self, version: str, *, expected: str | None = None, deadline_s: float = 30.0) -> int:
        """Copy the learning model to a new version that never changes, and let it serve. Raises Declined if the name exists, or
        if `expected` is given and another version serves now.

        Only what was learned is frozen. Users' histories go on, so later users get personal rankings, and later items come
        last."""
        return _finish(self._feed.publish(version, expected=expected, deadline_s=deadline_s))

    def rollback(self, version: str, *, expected: str | None = None, reset: bool = False, deadline_s: float = 30.0) -> int:
        """Let an existing version serve. `version`: a published version, or `live`, the one that learns. `expected`: see
        `publish`. `reset`: also set the model that learns, and popularity, back to this published version. Rows that
        were imported since can then be imported again."""
        return _finish(self._feed.rollback(version, expected=expected, reset=reset, deadline_s=deadline_s))

    def hide(self, items: Ids, *, deadline_s: float = 30.0) -> Changed:
        """Keep one item or several out of all rankings, until `unhide`. An id can be hidden before its first use."""
        return _finish(self._feed.hide(items, deadline_s=deadline_s))

    def unhide(self, items: Ids, *, deadline_s: float = 30.0) -> Changed:
        """Let hidden items be ranked again."""
        return _finish(self._feed.unhide(items, deadline_s=deadline_s))

    def delete_items(self, items: Ids, *, deadline_s: float = 30.0) -> Changed:
        """Remove one item or several from all versions. A later interaction with such an id creates a new item."""
        return _finish(self._feed.delete_items(items, deadline_s=deadline_s))

    def forget_users(self, users: Ids, *, deadline_s: float = 30.0) -> Changed:
        """Remove one user or several from all versions. Copies stay on the disks for some time
        (docs/how-to/manage-the-model.md)."""
        return _finish(self._feed.forget_users(users, deadline_s=deadline_s))

    def set_factors(self, table: str, rows: Mapping[Id, Sequence[float]], *, deadline_s: float = 30.0) -> int:
        """Replace rows of the model that learns by factors that were trained elsewhere. `table`: `user`, `item`, `history` or
        `bias` (one number in each row). Unknown users and items are created. `rows` may also be a pandas Series of lists, or a
        DataFrame with one column for each id, such as `embeddings.T`. For a DataFrame, the model is first asked for its number of
        factors, which may raise QueryFailed."""
        return _finish(self._feed.set_factors(table, rows, deadline_s=deadline_s))

    def configure(self, *, deadline_s: float = 30.0, **changes: int) -> int:
        """Change settings and limits of the model, such as `max_users=5_000_000`. `model=3, rules=3, forgetting=2` switches a
        cluster with an earlier model, for good. Returns 0 if nothing had to be changed. Raises BadCommand if a name or value is
        wrong, or if a switch finds a member that is not running."""
        return _finish(self._feed.configure(deadline_s=deadline_s, **changes))

    def freeze(self, *, deadline_s: float = 30.0) -> int:
        """Stop learning, until `unfreeze`. Interactions are still recorded."""
        return _finish(self._feed.freeze(deadline_s=deadline_s))

    def unfreeze(self, *, deadline_s: float = 30.0) -> int:
        """Learn again, after `freeze`."""
        return _finish(self._feed.unfreeze(deadline_s=deadline_s))

    def stats(self) -> dict[str, Any]:
        """Return the number of the `model`, its `settings`, how many `users` and `items` it has, its `versions`, and more
        (`node.ranking.queries.stats`). Without a majority, the figures come after two seconds, and may be old. Raises QueryFailed
        if no node answers."""
        return _finish(self._feed.stats())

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
        return _finish(
            self._feed.rank(
                user,
                k,
                candidates,
                session=session,
                exclude=exclude,
                exclude_seen=exclude_seen,
                new_items=new_items,
                newest=newest,
                version=version,
                consistency=consistency,
                min_index=min_index,
                prefer=prefer,
                patience_ms=patience_ms,
                new_with_title=new_with_title,
            )
        )

    def similar(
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
        return _finish(
            self._feed.similar(
                item,
                k,
                candidates,
                exclude=exclude,
                version=version,
                consistency=consistency,
                min_index=min_index,
                prefer=prefer,
                patience_ms=patience_ms,
            )
        )
