"""The model that all servers rank with, and the requests that they get."""

import json
from collections.abc import Iterator
from typing import Any, Final

import numpy as np

from node.ranking import commands
from node.ranking.arithmetic.layout import Int64s
from node.ranking.commands import MAX_ROWS, SERVING
from node.ranking.machine import RankingMachine
from node.ranking.queries import Rank
from node.ranking.settings import ModelSettings
from sim.bench.trained import train

USERS: Final = 2000
"""The users who ask for rankings. A large catalogue is trained by more."""
LEAST_AN_ITEM: Final = 10
"""Interactions of every item before the measurement."""
POPULAR_AN_ITEM: Final = 2
"""So many more for each item go mostly to the few that are popular."""
HISTORY: Final = 20
"""Interactions of an average user before the measurement, at least. That fills the part of a history which a ranking reads."""
LONGEST_HISTORY: Final = 60
TASTES: Final = 50
"""Users and items have one of these, by the remainder of their ids."""
OWN_TASTE: Final = 0.8
"""The share of an item's interactions that come from users with its taste. The others come from those with the next one."""
K: Final = 10
WRITES_PER_S: Final = 50
ROWS_A_WRITE: Final = 20


def users_of(items: int) -> int:
    """Returns how many users train a catalogue."""
    return max(USERS, (LEAST_AN_ITEM + POPULAR_AN_ITEM) * items // LONGEST_HISTORY // TASTES * TASTES)


def _popular(items: int, count: int, rng: np.random.Generator) -> Int64s:
    """Draw items. Those with low ids are more popular."""
    return (items * rng.random(count) ** 3).astype(np.int64)


def _with_users(taken: Int64s, items: int, rng: np.random.Generator) -> list[tuple[int, int]]:
    """Return (user, item) for each of the items `taken`."""
    tastes = (taken + (rng.random(len(taken)) > OWN_TASTE)) % TASTES
    users = TASTES * rng.integers(users_of(items) // TASTES, size=len(taken)) + tastes
    return list(zip(users.tolist(), taken.tolist(), strict=True))


def first_commands(items: int) -> Iterator[bytes]:
    """Yield the commands that create all items, train each, and give each user a history."""
    for start in range(0, items, MAX_ROWS):
        yield commands.upsert_items([(item, None, None) for item in range(start, min(start + MAX_ROWS, items))])
    rng = np.random.default_rng(1)
    popular = _popular(items, max(POPULAR_AN_ITEM * items, USERS * HISTORY - LEAST_AN_ITEM * items), rng)
    taken = rng.permutation(np.concatenate([np.arange(items).repeat(LEAST_AN_ITEM), popular]))
    for start in range(0, len(taken), MAX_ROWS):
        yield commands.observe(_with_users(taken[start : start + MAX_ROWS], items, rng))


def model(items: int) -> RankingMachine:
    """Returns the model that a new cluster has after `first_commands`."""
    return train(ModelSettings(max_items=items), first_commands(items))


def writes(items: int) -> Iterator[list[tuple[int, int]]]:
    """Yield the interactions of each write during the measurement."""
    rng = np.random.default_rng(2)
    while True:
        yield _with_users(_popular(items, ROWS_A_WRITE, rng), items, rng)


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
