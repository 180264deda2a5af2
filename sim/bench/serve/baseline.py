"""A plain ASGI application behind uvicorn, without replication, durability, validation or metrics.

python -m sim.bench.serve.baseline SCORING ITEMS PORT
"""

from __future__ import annotations

import gc
import json
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final

import numpy as np

from node.ranking import commands, queries
from node.ranking.settings import ModelSettings
from sim.bench.serve import workload
from sim.local.folder.ports import HOST

PACKAGES: Final = ("uvicorn", "uvloop", "httptools")

Rank = Callable[[int, int], dict[str, Any]]
"""Returns the response for (user, k)."""


def same_scoring(items: int) -> Rank:
    """Rank as a node does, with `RankingMachine.rank_each`, and learn as much as the cluster."""
    machine, writes, due = workload.model(items), workload.writes(items), 0.0

    def rank(user: int, k: int) -> dict[str, Any]:
        nonlocal due
        now = time.monotonic()
        (ranking,) = machine.rank_each(workload.query(user, k), (user,))
        if now >= due:  # no timer, which would use the processor while another system is measured
            machine.apply([commands.observe(next(writes))])
            due = max(due + 1 / workload.WRITES_PER_S, now)
        return {"source": ranking.source, "items": ranking.items, "scores": ranking.scores}

    return rank


def numpy_scoring(items: int) -> Rank:
    """Rank by a product of fixed random factors in float32: less work than the model does, and no learning."""
    rng, factors = np.random.default_rng(1), ModelSettings().factors
    of_users, of_items = (rng.standard_normal((rows, factors), np.float32) for rows in (workload.USERS, items))

    def rank(user: int, k: int) -> dict[str, Any]:
        scores = of_items @ of_users[user]
        best = np.argpartition(scores, -k)[-k:]
        best = best[np.argsort(-scores[best])]
        return {"source": queries.MODEL, "items": best.tolist(), "scores": scores[best].tolist()}

    return rank


SCORINGS: Final = {"same": same_scoring, "numpy": numpy_scoring}


def serve(rank: Rank, port: int) -> None:
    """Answer every request as a rank request, until the process is killed."""
    import uvicorn

    encode = json.JSONEncoder(separators=(",", ":")).encode

    async def app(scope: Any, receive: Callable[[], Awaitable[Any]], send: Callable[[Any], Awaitable[None]]) -> None:
        body, more = b"", True
        while more:
            message = await receive()
            body, more = body + message.get("body", b""), message.get("more_body", False)
        request = json.loads(body)
        answer = encode(rank(request["inputs"][0]["data"][0], request["parameters"]["k"])).encode()
        headers = [(b"content-type", b"application/json"), (b"content-length", b"%d" % len(answer))]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        await send({"type": "http.response.body", "body": answer})

    gc.freeze()
    uvicorn.run(
        app, host=HOST, port=port, loop="uvloop", http="httptools", ws="none", lifespan="off", log_level="warning",
        access_log=False, proxy_headers=False, server_header=False, date_header=False,
    )  # fmt: skip


if __name__ == "__main__":
    serve(SCORINGS[sys.argv[1]](int(sys.argv[2])), int(sys.argv[3]))
