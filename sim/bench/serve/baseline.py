"""A plain ASGI application behind uvicorn, without replication, durability, validation or metrics.

python -m sim.bench.serve.baseline SCORING ITEMS PORT SNAPSHOT
"""

import asyncio
import gc
import json
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final

import numpy as np
import numpy.typing as npt
lazy import uvicorn

from node.ranking import commands, queries
from node.ranking.settings import ModelSettings
from sim.bench.serve import workload
from sim.bench.trained import SavedModel
from sim.local.folder.ports import HOST

PACKAGES: Final = ("uvicorn", "uvloop", "httptools")

BATCHED_ITEMS: Final = 50_000
"""From so many items on, both scorings gain more by ranking the waiting requests together than collecting them costs."""

Rank = Callable[[list[int], int], list[dict[str, Any]]]
"""Returns the responses for (users, k)."""


def same_scoring(items: int, snapshot: Path) -> Rank:
    """Rank as a node does, with `RankingMachine.rank_each`, and learn as much as the cluster. `snapshot`: a `SavedModel`."""
    machine, writes, due = SavedModel(snapshot).load(), workload.writes(items), 0.0

    def rank(users: list[int], k: int) -> list[dict[str, Any]]:
        nonlocal due
        now = time.monotonic()
        rankings = list(machine.rank_each(workload.query(None, k), users))
        if now >= due:  # no timer, which would use the processor while another system is measured
            machine.apply([commands.observe(next(writes))])
            due = max(due + 1 / workload.WRITES_PER_S, now)
        return [{"source": ranking.source, "items": ranking.items, "scores": ranking.scores} for ranking in rankings]

    return rank


def numpy_scoring(items: int) -> Rank:
    """Rank by a product of fixed random factors in float32: less work than the model does, and no learning."""
    rng, factors = np.random.default_rng(1), ModelSettings().factors
    of_users, of_items = (rng.standard_normal((rows, factors), np.float32) for rows in (workload.USERS, items))

    def response(scores: npt.NDArray[np.float32], k: int) -> dict[str, Any]:
        best = np.argpartition(scores, -k)[-k:]
        best = best[np.argsort(-scores[best])]
        return {"source": queries.MODEL, "items": best.tolist(), "scores": scores[best].tolist()}

    def rank(users: list[int], k: int) -> list[dict[str, Any]]:
        if len(users) == 1:
            return [response(of_items @ of_users[users[0]], k)]
        return [response(scores, k) for scores in of_users[users] @ of_items.T]

    return rank


class Batches:
    """Ranks together the requests that arrive in one turn of the event loop. They all have the same k."""

    def __init__(self, rank: Rank) -> None:
        self._rank = rank
        self._waiting: list[tuple[int, asyncio.Future[dict[str, Any]]]] = []

    def ask(self, user: int, k: int) -> Awaitable[dict[str, Any]]:
        """Return the response to come."""
        loop = asyncio.get_running_loop()
        if not self._waiting:
            loop.call_soon(self._answer, k)
        self._waiting.append((user, loop.create_future()))
        return self._waiting[-1][1]

    def _answer(self, k: int) -> None:
        waiting, self._waiting = self._waiting, []
        for (_, future), response in zip(waiting, self._rank([user for user, _ in waiting], k), strict=True):
            future.set_result(response)


def serve(rank: Rank, port: int, batches: Batches | None) -> None:
    """Answer every request as a rank request, until the process is killed."""
    encode = json.JSONEncoder(separators=(",", ":")).encode

    async def app(scope: Any, receive: Callable[[], Awaitable[Any]], send: Callable[[Any], Awaitable[None]]) -> None:
        body, more = b"", True
        while more:
            message = await receive()
            body, more = body + message.get("body", b""), message.get("more_body", False)
        request = json.loads(body)
        users, k = request["inputs"][0]["data"], request["parameters"]["k"]
        answer = encode(rank(users, k)[0] if batches is None else await batches.ask(users[0], k)).encode()
        headers = [(b"content-type", b"application/json"), (b"content-length", b"%d" % len(answer))]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        await send({"type": "http.response.body", "body": answer})

    gc.freeze()
    uvicorn.run(
        app, host=HOST, port=port, loop="uvloop", http="httptools", ws="none", lifespan="off", log_level="warning",
        access_log=False, proxy_headers=False, server_header=False, date_header=False,
    )  # fmt: skip


def main(scoring: str, items: int, port: int, snapshot: Path) -> None:
    """Be the server. `scoring`: `same` or `numpy`."""
    rank = same_scoring(items, snapshot) if scoring == "same" else numpy_scoring(items)
    serve(rank, port, Batches(rank) if items >= BATCHED_ITEMS else None)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), Path(sys.argv[4]))
