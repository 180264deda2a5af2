"""What the size of the ranking model costs a cluster: elections, latency of writes, and memory.

Three real nodes import a model, publish it, and replace a follower. Meanwhile one client sends single interactions at a fixed
rate, whether or not the earlier ones are answered."""

import contextlib
import random
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from itertools import count, pairwise
from pathlib import Path
from typing import Any, Final

import trio

from node.admin.model.importing import Importer, model_stats
from node.io.client.feed import Feed
from node.io.client.types import ClientError
from node.ranking.settings import ModelSettings
from sim.bench.statistics import percentile
from sim.script.local_cluster import LocalCluster

WRITES_PER_S: Final = 100
SMALL: Final = (1_000, 10_000)
"""Users and items of the model that a large one is compared with."""
_CHUNK: Final = 4096
_CATCH_UP_S: Final = 300.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Phase:
    """The writes that were sent during one step of the measurement, or during all."""

    name: str
    seconds: float
    elections: int
    """By how much the highest term has grown."""
    p50_ms: float
    p99_ms: float
    longest_pause_ms: float
    """Longest time between two acknowledgements."""
    failed: int


@dataclass(frozen=True, slots=True)
class Size:
    """The figures of one model."""

    users: int
    items: int
    state_bytes: int
    """The size of the state at the end, with the published version."""
    peak_bytes: int
    """The most resident memory that one node has had."""
    phases: list[Phase]


def rows(users: int, items: int, number: int, seed: int) -> Iterator[list[tuple[int, int, int]]]:
    """Yield `number` interactions in chunks. Each user and each item occurs, if there are enough."""
    rng = random.Random(seed)
    for start in range(0, number, _CHUNK):
        chunk = []
        for row in range(start, min(number, start + _CHUNK)):
            user = row if row < users else rng.randrange(users)
            item = row if row < items else rng.randrange(items)
            chunk.append((user, item, 1))
        yield chunk


def measure(users: int, items: int, number: int, seconds: float, folder: Path | None, say: Callable[[str], None]) -> Size:
    """Measure a new cluster that imports `number` rows. `seconds`: how long the writes go on after the import, after publishing
    and after the replacement. Raises ClusterError, ClientError, ImportStopped and OSError."""
    usual = ModelSettings()
    limits = {"max_users": max(users, usual.max_users), "max_items": max(items, usual.max_items)}
    settings: dict[str, dict[str, Any]] = {"ranking": limits, "storage": {"archive": False}}
    with (
        tempfile.TemporaryDirectory(dir=folder) as place,
        LocalCluster(Path(place) / "cluster", nodes=3, domains=3, settings=settings) as cluster,
    ):
        return trio.run(_Run(cluster, users, items, say).run, number, seconds)


class _Run:
    def __init__(self, cluster: LocalCluster, users: int, items: int, say: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._users, self._items = users, items
        self._say = say
        self._writes: list[tuple[float, float | None]] = []
        """When each write was due, and when it was acknowledged."""
        self._peak = 0
        self._imported = 1

    async def run(self, number: int, seconds: float) -> Size:
        cluster = self._cluster
        async with cluster.open_client() as client, cluster.open_feed() as feed:

            async def load() -> None:
                importer = Importer(client, "bench")
                importer.watch = lambda recorded, _: setattr(self, "_imported", max(1, recorded))
                await importer.add(rows(self._users, self._items, number, seed=1))

            async def publish() -> None:
                await Feed(client).publish("bench")
                await trio.sleep(seconds)

            async def replace() -> None:
                await trio.to_thread.run_sync(self._replace_follower)
                await trio.sleep(seconds)

            steps: dict[str, Callable[[], Awaitable[None]]] = {
                "import": load, "writes only": lambda: trio.sleep(seconds), "publish": publish, "replace": replace,
            }  # fmt: skip
            marks = [await self._mark()]
            done = trio.Event()
            problem = None
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._write_until, feed, done)
                try:
                    for name, step in steps.items():
                        self._say(f"{self._users:,} users, {self._items:,} items: {name}")
                        await step()
                        marks.append(await self._mark())
                except Exception as error:  # raised below, so that the nursery does not wrap it
                    problem = error
                done.set()
            if problem is not None:
                raise problem
            stats = await model_stats(client)
        phases = [self._phase(name, *span) for name, span in zip(steps, pairwise(marks), strict=True)]
        return Size(
            stats["users"], stats["items"], stats["bytes"], self._peak, [*phases, self._phase("all", marks[0], marks[-1])]
        )

    def _replace_follower(self) -> None:
        leader = self._cluster.leader()
        self._cluster.replace(next(node for node in self._cluster.nodes if node != leader), wait=_CATCH_UP_S)

    async def _write_until(self, feed: Feed, done: trio.Event) -> None:
        async def write(due: float, user: int, item: int) -> None:
            try:
                await feed.observe(user, item)
                self._writes.append((due, time.monotonic()))
            except ClientError:
                self._writes.append((due, None))

        rng, began = random.Random(2), time.monotonic()
        async with trio.open_nursery() as nursery:
            for number in count():
                due = began + number / WRITES_PER_S
                await trio.sleep(max(0.0, due - time.monotonic()))
                if done.is_set():
                    return
                known = self._imported
                nursery.start_soon(write, due, rng.randrange(min(known, self._users)), rng.randrange(min(known, self._items)))

    async def _mark(self) -> tuple[float, int]:
        """Return the time and the highest term, and note the peak memory of the nodes."""
        nodes = (await trio.to_thread.run_sync(self._cluster.status)).nodes.values()
        for node in nodes:
            with contextlib.suppress(OSError, IndexError):  # the process has ended
                text = Path(f"/proc/{node.pid}/status").read_text(encoding="utf-8")
                self._peak = max(self._peak, int(text.partition("VmHWM:")[2].split()[0]) << 10)
        return time.monotonic(), max((node.status.term for node in nodes if node.status is not None), default=0)

    def _phase(self, name: str, begin: tuple[float, int], end: tuple[float, int]) -> Phase:
        sent = [(due, answered) for due, answered in self._writes if begin[0] <= due < end[0]]
        latencies = sorted(1000 * (answered - due) for due, answered in sent if answered is not None) or [0.0]
        answers = sorted(answered for _, answered in self._writes if answered is not None)
        pause = max((later - earlier for earlier, later in pairwise(answers) if later > begin[0] and earlier < end[0]), default=0)
        p50, p99 = (round(percentile(latencies, share), 1) for share in (0.5, 0.99))
        failed = sum(answered is None for _, answered in sent)
        return Phase(
            name=name,
            seconds=round(end[0] - begin[0], 1),
            elections=end[1] - begin[1],
            p50_ms=p50,
            p99_ms=p99,
            longest_pause_ms=round(1000 * pause, 1),
            failed=failed,
        )
