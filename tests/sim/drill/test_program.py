"""Tests when the guard ends a drill, and which ends of node processes a drill reports as surprises."""

from collections.abc import AsyncIterator, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import trio.testing
from virtual_drills import KV, made

from sim.check.history import Operation
from sim.drill.faults import Faults
from sim.drill.program import DrillOrder, Guard
from sim.drill.ridethrough_drill import RidethroughDrill
from sim.virtual.drills.drill_world import VirtualDrillWorld

STOP = "seconds = 60\n\n[stop]\nin_time = 0.5\nseconds = 0.5\n"


def now() -> int:
    return int(trio.current_time() * 1e6)


async def answer(add: Callable[[Operation], None]) -> None:
    """Answer 50 queries a second, for two seconds."""
    for _ in range(100):
        await trio.sleep(0.02)
        add(Operation("query", "q", now() - 1000, now(), "ok"))


async def test_the_first_time_window_begins_with_the_first_answer_and_not_with_the_load(
    autojump_clock: trio.testing.MockClock, tmp_path: Path
) -> None:
    ended: list[int] = []
    guard = Guard(made(tmp_path, STOP), now, lambda: ended.append(now()))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(guard.run)
        await trio.sleep(2)  # a load on the ranking model begins with writes
        await answer(guard.add)
        answered_until = now()
        assert not ended
    assert guard.stopped
    assert answered_until < ended[0] < answered_until + 1_000_000


async def test_a_drill_whose_load_is_over_is_not_stopped_while_a_fault_goes_on(
    autojump_clock: trio.testing.MockClock, tmp_path: Path
) -> None:
    cluster: Any = SimpleNamespace(nodes=[], now=now, begin_us=0)
    drill = RidethroughDrill(
        cluster,
        DrillOrder(scenario=made(tmp_path, STOP), stream=None, folder=tmp_path, seed=1, command="", watcher=lambda live: None),
    )
    drill.live.faults["fault 1"] = "partition"
    recorder: Any = SimpleNamespace(on_outcome=None)
    load: Any = SimpleNamespace(run=lambda enough: answer(recorder.on_outcome))
    view: Any = None
    async with trio.open_nursery() as nursery:
        nursery.start_soon(drill._run_load, view, load, recorder)
        await trio.sleep(5)
        drill.live.faults.clear()
    assert drill._guard is not None
    assert drill._guard.stopped == ""


async def test_only_erased_and_removed_nodes_may_end_by_themselves(tmp_path: Path) -> None:
    plan = made(tmp_path, "seconds = 1\n" + KV.format(nodes=5))
    cluster = VirtualDrillWorld(plan, 1, tmp_path, trace_messages=False)
    order = DrillOrder(scenario=plan, stream=None, folder=tmp_path, seed=1, command="", watcher=lambda live: None)
    drill = RidethroughDrill(cluster, order)
    drill.live.damaged |= {"n1": "erase", "n2": "damage"}
    drill._faults = Faults(world=cluster, view=None, live=drill.live, seed=1)  # type: ignore[arg-type]
    drill._faults.removed |= {"n3", "n4"}

    async def events() -> AsyncIterator[dict[str, Any]]:
        for node, code in (("n1", 2), ("n2", 2), ("n3", 0), ("n4", 1), ("n5", 0)):
            yield {"event": "exit", "node": node, "code": code, "expected": False}

    await drill._record_events(events(), lambda row: None)
    assert [surprise.split(":")[0] for surprise in drill.surprises] == [
        "n2 ended unexpectedly (code 2)",
        "n4 ended unexpectedly (code 1)",
        "n5 ended unexpectedly (code 0)",
    ]
