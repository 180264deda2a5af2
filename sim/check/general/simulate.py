"""Generates linearizable histories, and corrupted copies of them, to test and benchmark the checkers. Simulated clients use
registers or the keys of a store. Each register or key is a *cell*."""

import heapq
from collections.abc import Callable, Hashable, Sequence
from dataclasses import KW_ONLY, dataclass, replace
from functools import partial
from itertools import count
from random import Random
from typing import Any, Final

from sim.check.general.operations import APPEND, CAS, READ, WRITE, Op, same

REGISTER: Final = {READ: 5, WRITE: 4, CAS: 4}
KV: Final = {READ: 10, APPEND: 9, WRITE: 1}
"""Two mixes of operations: kind -> weight."""


@dataclass(slots=True)
class Shape:
    """Parameters of a simulated history."""

    clients: int = 5
    operations: int = 150
    _: KW_ONLY
    keys: int = 1
    values: int = 5
    """A write to a register stores a number from 0 to `values` - 1. If `values` is 0, every write stores a different number."""
    timeouts: float = 0.02
    """Share of changes whose client gets no answer. Half of those take effect at some later time."""
    mix: dict[str, int] | None = None
    """Kind -> weight; default `REGISTER`. With appends, all values are unique texts."""
    busy: float = 0.9
    """Share of time that a client spends waiting for an answer."""


def simulate(shape: Shape, seed: int) -> list[Op]:
    """Simulate a history. Times are microseconds; operations are in order of invocation.

    Each client does one operation at a time. After a timeout it continues under a new process name, as in Jepsen. Failed
    compare-and-sets are left out.
    """
    random = Random(seed)
    mix = shape.mix or REGISTER
    kinds, weights = list(mix), list(mix.values())
    texts = APPEND in mix
    cells: dict[Hashable, Any] = {}
    ops: list[Op] = []
    dropped: set[int] = set()
    heap: list[tuple[int, int, Callable[[], object]]] = []
    counter = count()

    def at(time: int, action: Callable[[], object]) -> None:
        heapq.heappush(heap, (time, next(counter), action))

    def fresh(client: int) -> Any:
        if texts:
            return f"<{client}.{len(ops)}>"
        return random.randrange(shape.values) if shape.values else len(ops)

    def invoke(now: int, client: int, process: int) -> None:
        if len(ops) >= shape.operations:
            return
        kind = random.choices(kinds, weights)[0]
        key = random.randrange(shape.keys)
        value = None if kind == READ else fresh(client)
        expected = None
        if kind == CAS:
            # Half of the compare-and-sets expect the current value; otherwise most would fail.
            expected = cells.get(key) if random.random() < 0.5 else fresh(client)
        number = len(ops)
        ops.append(Op(kind, key, process, now, None, value, expected))
        service = max(2, round(random.expovariate(1 / 1000)))
        lost = kind != READ and random.random() < shape.timeouts
        effect = now + random.randrange(1, service)
        if lost:
            if random.random() < 0.5:
                at(now + random.randrange(1, 50_000), partial(_take_effect, ops[number], cells))
            done, successor = now + 5_000, process + shape.clients
        else:
            at(effect, partial(answered, number))
            at(now + service, partial(setattr, ops[number], "returned", now + service))
            done, successor = now + service, process
        pause = round(random.expovariate(shape.busy / 1000 / max(1 - shape.busy, 1e-3))) + 1
        at(done + pause, lambda: invoke(done + pause, client, successor))

    def answered(number: int) -> None:
        if not _take_effect(ops[number], cells):
            dropped.add(number)

    for client in range(shape.clients):
        first = random.randrange(1000)
        at(first, partial(invoke, first, client, client))
    while heap:
        heapq.heappop(heap)[2]()
    return [op for number, op in enumerate(ops) if number not in dropped and (op.kind != READ or op.returned)]


def _take_effect(op: Op, cells: dict[Hashable, Any]) -> bool:
    """Carry out an operation on its cell. Returns False if it is a compare-and-set that failed."""
    held = cells.get(op.key)
    if op.kind == READ:
        op.value = held
    elif op.kind == APPEND:
        cells[op.key] = op.value if held is None else held + op.value
    elif op.kind == WRITE or same(held, op.expected):
        cells[op.key] = op.value
    else:
        return False
    return True


def mutate(ops: Sequence[Op], seed: int) -> list[Op]:
    """Return a copy of the history with one changed answer.

    A read gets the value of an earlier read of its key, or that value with the appended texts in another order. The copy is
    usually, but not always, no longer linearizable. If no two reads of a key differ, nothing is changed.
    """
    random = Random(seed)
    mutant = [replace(op) for op in ops]
    reads = [number for number, op in enumerate(mutant) if op.kind == READ and op.value is not None]
    random.shuffle(reads)
    for number in reads:
        op = mutant[number]
        others = [
            other.value
            for other in mutant
            if other.kind == READ and other.key == op.key and not same(other.value, op.value) and other.invoke < op.invoke
        ]
        if not others:
            continue
        op.value = random.choice(others)
        if type(op.value) is str and random.random() < 0.5:
            pieces = op.value.split(">")
            middle = len(pieces) // 2
            op.value = ">".join([*pieces[middle:-1], *pieces[:middle], ""])
        return mutant
    return mutant
