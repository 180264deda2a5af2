"""Measures how soon a cluster accepts updates after all its nodes were killed, and how old the answers of its replicas are."""

import time
from array import array
from bisect import bisect_right
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgpack
import trio

from node.io.client.client import Client, Consistency, PendingCommand, QueryFailed, Settings
from node.kv import get, put
from sim.bench.loads import Load
from sim.bench.systems import cluster
from sim.bench.systems.system import Missing, NotOffered, data_folder
from sim.bench.throughput import nodes_of, opener

FILLED_S: Final = 2.0
"""How long a cluster gets updates before its nodes are killed."""
_KEY: Final = b"counter"
_WRITE_EVERY_S: Final = 0.002
_READ_EVERY_S: Final = 0.005


def measure_recovery(
    systems: Sequence[str], nodes: int | None, repeat: int, folder: Path | None, say: Callable[[str], None]
) -> dict[str, list[float]]:
    """Kill all nodes at the same time after some seconds of updates, and start them again. Returns for each system the
    milliseconds from the start of the processes until the first acknowledged update, one value for each repetition. `say`
    receives progress messages. Raises BenchError."""
    found: dict[str, list[float]] = {system: [] for system in systems}
    for repetition in range(1, repeat + 1):
        for system in list(found):
            say(f"{repetition} of {repeat}: {system}")
            try:
                with data_folder(folder) as home, opener(system)(home, nodes_of(system, nodes), 256) as running:
                    running.measure(Load(100), 0.0, FILLED_S)
                    running.servers.kill()
                    began = time.perf_counter()
                    running.servers.start()
                    running.first_write()
                    found[system].append((time.perf_counter() - began) * 1000)
            except (Missing, NotOffered) as error:
                del found[system]
                say(f"{error}. The run goes on without it.")
    return found


def staleness(value: int, asked_at: float, acknowledged: Sequence[float]) -> float:
    """Returns for how many seconds an answer had been out of date when it was asked for. `value`: the number of the update that
    the answer contains. `acknowledged`: when each update was acknowledged, in order."""
    newest = bisect_right(acknowledged, asked_at) - 1
    return 0.0 if newest <= value else asked_at - acknowledged[value + 1]


def measure_staleness(nodes: int, seconds: float, folder: Path | None) -> dict[str, list[float]]:
    """Change one key again and again, and read it from every replica without a consistency guarantee. Returns for each node the
    sorted ages of its answers in milliseconds. ` (leader)` is added to the leader's name."""
    with data_folder(folder) as home, cluster.running(home, nodes, 256, "raft") as running:
        return trio.run(_read_and_write, running, seconds)


async def _read_and_write(running: cluster.OwnCluster, seconds: float) -> dict[str, list[float]]:
    acknowledged = array("d")
    answers: dict[str, list[tuple[int, float]]] = {}
    async with running.client(Settings()) as client, trio.open_nursery() as nursery:
        leader = client.leader
        await client.submit(put(_KEY, b"0"))
        acknowledged.append(time.perf_counter())
        for member in (link.member for link in client.links):
            name = f"{member.id} (leader)" if member.id == leader else member.id
            nursery.start_soon(_read, client, member.id, answers.setdefault(name, []))
        with trio.move_on_after(seconds):
            await _write(client, acknowledged)
        nursery.cancel_scope.cancel()
    return {name: sorted(staleness(value, at, acknowledged) * 1000 for value, at in found) for name, found in answers.items()}


async def _write(client: Client, acknowledged: array[float]) -> None:
    """Write 1, 2, 3 and so on, and record when each was acknowledged, or when the client gave up waiting for it."""

    def settled(pending: PendingCommand) -> None:
        acknowledged.append(time.perf_counter())

    number = 0
    while True:
        number += 1
        client.begin(put(_KEY, b"%d" % number), callback=settled)
        await trio.sleep(_WRITE_EVERY_S)


async def _read(client: Client, node: str, answers: list[tuple[int, float]]) -> None:
    """Read the key from one node, and record each value with the time when it was asked for."""
    while True:
        at = time.perf_counter()
        with suppress(QueryFailed):
            answer = await client.query(get(_KEY), Consistency.ANY, prefer=node, hedge_ms=None)
            value = msgpack.unpackb(answer.result)[0]
            if answer.node == node and value is not None:  # None: the node has not applied the first update
                answers.append((int(value), at))
        await trio.sleep(_READ_EVERY_S)
