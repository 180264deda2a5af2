"""Chooses the operations of a load on the replicated key-value store.

This module does no I/O: the caller asks for the next operation and reports its result. There are few keys, so that operations
conflict. All values are unique, so that a checker can tell which write a read saw.
"""

import random
from dataclasses import dataclass
from typing import Final

import msgpack

from node.kv import append, cas, get, put
from node.kv.machine import OK
from node.protocol import Consistency
from sim.scenario.scenario import Workload

LONG_LIST_BYTES: Final = 2048
"""A client that sees a list of this length goes on to a new one. Each read records the whole list, so the history would
otherwise grow with the square of the run's length."""


@dataclass(slots=True)
class Ask:
    """One operation: a write of `value` if there is a `command`, otherwise a read with `consistency`."""

    key: bytes
    command: bytes | None = None
    value: bytes = b""
    query: bytes = b""
    consistency: Consistency = Consistency.ANY


def draw_consistency(rng: random.Random, plan: Workload) -> Consistency:
    """Draw the consistency of a read, with the shares in the settings of the load."""
    draw = rng.random()
    if draw < plan.linearizable:
        return Consistency.LINEARIZABLE
    return Consistency.BOUNDED if draw < plan.linearizable + plan.bounded else Consistency.ANY


class KvMix:
    """Chooses the operations of one client. They depend only on `plan` (the settings of the load), the seed, the client's name
    and earlier results."""

    def __init__(self, plan: Workload, client: str, seed: int, key_prefix: str = "") -> None:
        self._plan = plan
        self._client = client
        self._rng = random.Random(f"{seed}/kv/{client}")
        self._keys = [f"{key_prefix}k{number}".encode() for number in range(plan.keys)]
        """The keys that are in use."""
        self._registers = frozenset(self._keys[: -(-len(self._keys) // 2)])
        """Half of the keys hold single values. The others hold lists, to which clients only append."""
        self._successors: dict[bytes, tuple[bytes, int]] = {}
        """Key of a list that has replaced others -> (key of the first of them, their number)."""
        self._seen: dict[bytes, bytes | None] = {}
        self._count = 0

    def next(self) -> Ask:
        self._count += 1
        rng, plan = self._rng, self._plan
        key = rng.choice(self._keys)
        if rng.random() < plan.read:
            return Ask(key, query=get(key), consistency=draw_consistency(rng, plan))
        value = f"{self._client}.{self._count}".encode()
        if key not in self._registers:
            return Ask(key, append(key, value + b";"), value)
        # The expected value is the last one seen, so some compare-and-sets succeed and some fail.
        command = cas(key, self._seen.get(key), value) if rng.random() < plan.cas else put(key, value)
        return Ask(key, command, value)

    def told(self, ask: Ask, result: bytes) -> None:
        """Record the result of an operation. Later compare-and-sets expect the value that the client saw last."""
        if ask.key not in self._registers:
            if _list_bytes(ask, result) >= LONG_LIST_BYTES:
                self._replace_list(ask.key)
            return
        found = msgpack.unpackb(result)
        if ask.command is None:
            self._seen[ask.key] = found[0]
        else:
            self._seen[ask.key] = ask.value if found[0] == OK else found[1]

    def _replace_list(self, key: bytes) -> None:
        """Go on from `k2` to `k2-1`, `k2-2` and so on. Every client does so at its next operation on the long list, so they
        keep working on the same keys, however different their speeds are."""
        first, replaced = self._successors.pop(key, (key, 0))
        successor = b"%s-%d" % (first, replaced + 1)
        self._successors[successor] = (first, replaced + 1)
        self._keys[self._keys.index(key)] = successor


def _list_bytes(ask: Ask, result: bytes) -> int:
    """Return about how long a list was after this operation on it."""
    if ask.command is None:
        return len(result)  # not decoded, because a single Byzantine node may have answered
    # A faulty cluster may answer with the result of another command. The checks report that, so the load must go on.
    code, *rest = msgpack.unpackb(result)
    return rest[0] if code == OK and rest and isinstance(rest[0], int) else 0
