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

from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Self

from node.io.client import file as client_file
from node.io.client.client import Client, open_client
from node.io.client.file import ClusterAddress
from node.io.client.sync import SyncClient
from node.io.client.types import ClientError
from node.protocol import Consistency
from node.ranking import commands, queries
from node.ranking.batches import batches, observe_batches
from node.ranking.commands import SERVING, Status
from node.ranking.ids import Id


class Declined(ClientError):
    """The model did not carry out a command. `status` says why, for example CONFLICT or EXISTS; the log entry `index` holds the
    command."""

    def __init__(self, status: Status, text: str, index: int) -> None:
        super().__init__(text)
        self.status = status
        self.index = index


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


class Feed:
    """The ranking model of a cluster, for trio programs. Many tasks may use it at the same time.

    Every write waits until a majority of the nodes has it on disk, and returns the index of its log entry. It raises Declined if
    the model does not carry it out. The other errors are those of `Client.submit`."""

    def __init__(self, client: Client, *, read_own_writes: bool = True) -> None:
        """`read_own_writes`: a ranking includes all writes that this object has completed before."""
        self.client = client
        self.written = 0
        """Index of the latest log entry with a write of this object."""
        self._read_own_writes = read_own_writes

    async def observe(self, user: Id, item: Id, value: int = 1) -> int:
        """Record that a user took an item, and learn from it. `value` (1 to 1,000,000) counts for the popularity of the item."""
        return await self._write([commands.observe([(user, item, value)])])

    async def observe_many(self, interactions: Iterable[tuple[Id, Id] | tuple[Id, Id, int]]) -> int:
        """Record any number of interactions (user, item) or (user, item, value), in order. If there are many, they are split into
        several commands, which are sent without waiting between them. If one command fails, the others may still be recorded."""
        return await self._write(observe_batches(list(interactions)))

    async def set_titles(self, titles: Mapping[Id, str]) -> int:
        """Set the titles of items. Unknown items are created."""
        rows = [(item, None, title) for item, title in titles.items()]
        made = batches(len(rows), lambda start, stop: commands.upsert_items(rows[start:stop]))
        return await self._write([command for _, command in made])

    async def publish(self, version: str, *, expected: str | None = None) -> int:
        """Copy the learning model to a new version that never changes, and let it serve. `expected`: the command is declined
        unless this version serves now."""
        return await self._write([commands.publish(version, expected)])

    async def rollback(self, version: str, *, expected: str | None = None) -> int:
        """Let an existing version serve. `version`: a published version, or `live`, the one that learns. `expected`: see
        `publish`."""
        return await self._write([commands.rollback(version, expected)])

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
        exclude_seen: bool = False,
        version: str = SERVING,
        consistency: Consistency = Consistency.ANY,
        min_index: int = 0,
        prefer: str | None = None,
        patience_ms: int = 2000,
    ) -> Ranking:
        """Return the `k` items that fit a user best, out of `candidates` or of all items. If the user is None or unknown, these
        are the most popular ones.

        `exclude_seen`: leave out the user's last 64 items. `version` of the model: the one that serves (`SERVING`), the one that
        learns (`live`), or a published one.
        `min_index`: the ranking must include this log entry, for example a write of another client. `prefer`: the node or power
        domain to ask first. `consistency`: see docs/how-to/use-the-client.md. Raises QueryFailed if no node answers within
        `patience_ms`."""
        query = queries.rank(user, k, candidates, exclude_seen=exclude_seen, version=version)
        if self._read_own_writes:
            min_index = max(min_index, self.written)
        answer = await self.client.query(query, consistency, min_index=min_index, prefer=prefer, patience_ms=patience_ms)
        found = queries.decode_ranking(answer.result)
        age = None if answer.age_us is None else answer.age_us / 1000
        return Ranking(
            found.items, found.scores, found.source, found.version, answer.tier, age, answer.index, answer.node,
        )  # fmt: skip

    async def _write(self, batch: Sequence[bytes]) -> int:
        """Submit commands and return the highest index of their entries, or 0 without commands."""
        results = await self.client.submit_many(batch)
        index = max((result.index for result in results), default=0)
        self.written = max(self.written, index)
        for result in results:
            done = commands.decode_result(result.result)
            if not done.ok:
                raise Declined(done.status, done.text, result.index)
        return index


@asynccontextmanager
async def open_feed(cluster: ClusterAddress | Path | str, *, read_own_writes: bool = True) -> AsyncIterator[Feed]:
    """Connect to a cluster for the duration of the `async with` block. `cluster`: the folder of a local cluster, or a
    `client.toml`. `read_own_writes`: see `Feed`. Raises ConfigError if the cluster's files cannot be used."""
    where = _address(cluster)
    async with open_client(where.members, where.tls, cluster=where.cluster, name="feed", signing=where.signing) as client:
        yield Feed(client, read_own_writes=read_own_writes)


class SyncFeed:
    """The methods of `Feed` as blocking calls, which several threads may use. Use it in a `with` block, or call `close` at the
    end. The arguments and errors are those of `open_feed`."""

    def __init__(self, cluster: ClusterAddress | Path | str, *, read_own_writes: bool = True) -> None:
        where = _address(cluster)
        self.client = SyncClient(where.members, where.tls, cluster=where.cluster, name="feed", signing=where.signing)

        async def feed(client: Client) -> Feed:
            return Feed(client, read_own_writes=read_own_writes)

        self._feed = self.client.run(feed)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        self.client.close()

    def observe(self, user: Id, item: Id, value: int = 1) -> int:
        """See `Feed.observe`."""
        return self.client.run(lambda _: self._feed.observe(user, item, value))

    def observe_many(self, interactions: Iterable[tuple[Id, Id] | tuple[Id, Id, int]]) -> int:
        """See `Feed.observe_many`."""
        rows = list(interactions)  # in the caller's thread, because it may take long
        return self.client.run(lambda _: self._feed.observe_many(rows))

    def set_titles(self, titles: Mapping[Id, str]) -> int:
        """See `Feed.set_titles`."""
        return self.client.run(lambda _: self._feed.set_titles(titles))

    def publish(self, version: str, *, expected: str | None = None) -> int:
        """See `Feed.publish`."""
        return self.client.run(lambda _: self._feed.publish(version, expected=expected))

    def rollback(self, version: str, *, expected: str | None = None) -> int:
        """See `Feed.rollback`."""
        return self.client.run(lambda _: self._feed.rollback(version, expected=expected))

    def freeze(self) -> int:
        """See `Feed.freeze`."""
        return self.client.run(lambda _: self._feed.freeze())

    def unfreeze(self) -> int:
        """See `Feed.unfreeze`."""
        return self.client.run(lambda _: self._feed.unfreeze())

    def rank(
        self,
        user: Id | None,
        k: int = 10,
        candidates: Sequence[Id] | None = None,
        *,
        exclude_seen: bool = False,
        version: str = SERVING,
        consistency: Consistency = Consistency.ANY,
        min_index: int = 0,
        prefer: str | None = None,
        patience_ms: int = 2000,
    ) -> Ranking:
        """See `Feed.rank`."""
        return self.client.run(
            lambda _: self._feed.rank(
                user, k, candidates, exclude_seen=exclude_seen, version=version, consistency=consistency, min_index=min_index,
                prefer=prefer, patience_ms=patience_ms,
            )
        )  # fmt: skip


def _address(cluster: ClusterAddress | Path | str) -> ClusterAddress:
    return cluster if isinstance(cluster, ClusterAddress) else client_file.load(Path(cluster))
