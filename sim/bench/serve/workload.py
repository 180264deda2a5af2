"""The model that all servers rank with, and the requests that they get."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from node.ranking import commands
from node.ranking.commands import MAX_ROWS, SERVING
from node.ranking.machine import RankingMachine
from node.ranking.queries import Rank
from node.ranking.settings import ModelSettings

USERS: Final = 2000
HISTORY: Final = 20
"""Interactions of each user before the measurement. That fills the part of a history which a ranking reads."""
K: Final = 10
WRITES_PER_S: Final = 50
ROWS_A_WRITE: Final = 20


def interactions(items: int, seed: int) -> Iterator[tuple[int, int]]:
    """Yield (user, item) without end. The users take turns, and items with low ids are more popular."""
    rng = random.Random(seed)
    while True:
        for user in range(USERS):
            yield user, int(items * rng.random() ** 3)


def first_commands(items: int) -> list[bytes]:
    """Returns the commands that create all items and give each user a history."""
    catalogue = [(item, None, None) for item in range(items)]
    rows = list(islice(interactions(items, seed=1), USERS * HISTORY))
    return [
        *(commands.upsert_items(catalogue[start : start + MAX_ROWS]) for start in range(0, items, MAX_ROWS)),
        *(commands.observe(rows[start : start + MAX_ROWS]) for start in range(0, len(rows), MAX_ROWS)),
    ]


def model(items: int) -> RankingMachine:
    """Returns the model that a new cluster has after `first_commands`."""
    machine = RankingMachine()
    machine.apply([commands.configure(ModelSettings(max_items=items)), *first_commands(items)])
    return machine


def writes(items: int) -> Iterator[list[tuple[int, int]]]:
    """Yield the interactions of each write during the measurement."""
    rows = interactions(items, seed=2)
    while True:
        yield list(islice(rows, ROWS_A_WRITE))


def query(user: int | None, k: int = K) -> Rank:
    return Rank(user, k, candidates=None, exclude_seen=False, version=SERVING, strict=False)


def rank_request(user: int, **parameters: Any) -> bytes:
    return _post(
        "infer",
        {"inputs": [{"name": "user", "shape": [1], "datatype": "INT64", "data": [user]}], "parameters": {"k": K, **parameters}},
    )


def write_request(rows: list[tuple[int, int]]) -> bytes:
    return _post("observe", {"interactions": [{"user": user, "item": item} for user, item in rows]})


def _post(action: str, body: dict[str, Any]) -> bytes:
    text = json.dumps(body)
    head = f"POST /v2/models/feed/{action} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json"
    return f"{head}\r\nContent-Length: {len(text)}\r\n\r\n{text}".encode()
