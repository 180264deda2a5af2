"""Tests that an import records every row exactly once, whatever becomes of its commands."""

from collections import Counter
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st
from trio.testing import MockClock

from node.admin.model.importing import QUEUE_S, STALL_TIMEOUT_S, WINDOW, Importer, ImportStopped
from node.io.client.client import Client
from node.io.client.commands import PendingCommand
from node.io.client.types import ClientError, NotDone, OutcomeUnknown, QueryFailed, SessionLost
from node.ranking import RankingMachine, RankingSettings, commands

ROWS = [(number % 90, f"item {number % 70}", 1 + number % 5) for number in range(3000)]
CHUNKS = [ROWS[start : start + 1000] for start in range(0, len(ROWS), 1000)]

DONE, LOST, UNKNOWN, LATE, SESSION_LOST = "done", "lost", "unknown", "late", "session lost"
FATES = (DONE, LOST, UNKNOWN, LATE, SESSION_LOST)
"""What may happen to a command. Only with `done` does the client get a result; otherwise it gets an error. `lost` commands are
never applied, and `late` ones only after the next query. All others are applied at once."""


class Cluster:
    """Stands in for a client and its cluster. `fates`: what happens to each command, in order. All further commands are
    `done`."""

    def __init__(self, fates: list[str]) -> None:
        self.machine = RankingMachine(RankingSettings(factors=1, history=1, window=1, negatives=0))
        self.recorded: Counter[Any] = Counter()
        self.index = 0
        self.silent = False
        """Whether queries get no answer."""
        self._fates = fates[::-1]
        self._late: list[bytes] = []

    def begin(
        self, command: bytes, deadline_s: float = 30, callback: Callable[[PendingCommand], None] | None = None
    ) -> PendingCommand:
        pending = PendingCommand(command, 0, callback)
        fate = self._fates.pop() if self._fates else DONE
        errors: dict[str, ClientError] = {
            LOST: NotDone("lost"), UNKNOWN: OutcomeUnknown("?"), LATE: OutcomeUnknown("?"), SESSION_LOST: SessionLost("?"),
        }  # fmt: skip
        if fate == LATE:
            self._late.append(command)  # a copy in the network, which the leader gets after the client has given up
        elif fate != LOST:
            pending.result = self._apply(command)
        if fate == DONE:
            pending.index, pending.place, pending.chain = self.index, 0, b""
            pending.settle()
        else:
            pending.fail(errors[fate])
        return pending

    async def query(self, query: bytes, *_: Any, **__: Any) -> Any:
        await trio.lowlevel.checkpoint()
        if self.silent:
            raise QueryFailed("no majority", {})
        answer = self.machine.query(query)
        while self._late:
            self._apply(self._late.pop(0))
        return SimpleNamespace(result=answer, index=self.index)

    def _apply(self, command: bytes) -> bytes:
        self.index += 1
        (result,) = self.machine.apply([command])
        if commands.decode_result(result).fields[0]:
            _, _, first, users, items, values = commands.decode(command)
            assert first == self.recorded.total()
            self.recorded.update(zip(users, items, values, strict=True))
        return result


def run(cluster: Cluster, chunks: list[Any] = CHUNKS) -> Importer:
    async def main() -> Importer:
        importer = Importer(cast(Client, cluster), "a file")
        await importer.begin()
        await importer.add(iter(chunks))
        return importer

    return trio.run(main, clock=MockClock(autojump_threshold=0))


@settings(max_examples=30, deadline=None)
@given(st.lists(st.sampled_from(FATES), max_size=60))
def test_every_row_is_recorded_once_whatever_becomes_of_the_commands(fates: list[str]) -> None:
    cluster = Cluster(fates)
    assert run(cluster).recorded == len(ROWS)
    assert cluster.recorded == Counter(ROWS)


def test_an_import_begins_in_a_cluster_whose_answers_take_seconds() -> None:
    class SlowCluster(Cluster):
        async def query(self, query: bytes, *_: Any, patience_ms: int) -> Any:
            await trio.sleep(min(patience_ms / 1000, 18))
            self.silent = patience_ms < 18_000
            return await super().query(query)

    assert run(SlowCluster([])).recorded == len(ROWS)


def test_a_new_process_continues_where_the_last_one_stopped() -> None:
    cluster = Cluster([])
    run(cluster, [ROWS[:300], ROWS[300:1100]])
    before = cluster.index
    run(cluster)
    assert cluster.recorded == Counter(ROWS)
    assert cluster.index - before == 8  # 1,900 rows, which begin within the second chunk
    assert run(cluster).recorded == len(ROWS)
    assert cluster.recorded == Counter(ROWS)


def test_an_import_gives_up_when_there_is_no_progress_for_long() -> None:
    cluster = Cluster([])
    cluster.silent = True
    with pytest.raises(ImportStopped, match=f"no progress for {STALL_TIMEOUT_S:g} s: no majority"):
        run(cluster)


def test_an_import_stops_when_the_model_is_full() -> None:
    cluster = Cluster([])
    cluster.machine = RankingMachine(RankingSettings(max_users=50))
    with pytest.raises(ImportStopped, match=r"refused the rows from number 1 on: .* new users do not fit"):
        run(cluster)


class Queueing(Cluster):
    """Applies one command in `SERVICE_S`, and answers after `distance_s` more."""

    SERVICE_S = 0.01

    def __init__(self, nursery: trio.Nursery, distance_s: float) -> None:
        super().__init__([])
        self.waits: list[float] = []
        """How long each command has waited behind others, on the virtual clock."""
        self._nursery, self._distance_s, self._free_at = nursery, distance_s, 0.0

    def begin(
        self, command: bytes, deadline_s: float = 30, callback: Callable[[PendingCommand], None] | None = None
    ) -> PendingCommand:
        pending, now = PendingCommand(command, 0, callback), trio.current_time()
        pending.result, pending.index, pending.place, pending.chain = self._apply(command), self.index, 0, b""
        self.waits.append(max(0.0, self._free_at - now))
        self._free_at = now + self.waits[-1] + self.SERVICE_S
        self._nursery.start_soon(self._answer, pending, self._free_at + self._distance_s)
        return pending

    async def _answer(self, pending: PendingCommand, at: float) -> None:
        await trio.sleep_until(at)
        pending.settle()


@pytest.mark.parametrize("distance_s", [0.0, 0.1])
def test_an_import_keeps_a_cluster_busy_without_a_long_queue(distance_s: float) -> None:
    async def main() -> list[float]:
        async with trio.open_nursery() as nursery:
            cluster = Queueing(nursery, distance_s)
            await Importer(cast(Client, cluster), "a file").add(iter([ROWS * 20]))
        return cluster.waits

    waits = trio.run(main, clock=MockClock(autojump_threshold=0))
    assert max(waits) <= 2 * QUEUE_S
    assert sum(wait > 0 for wait in waits[-100:]) > 50


class Delaying(Cluster):
    """Tells the outcome of a command only after `begin` has returned, as a real client does."""

    nursery: trio.Nursery

    def begin(
        self, command: bytes, deadline_s: float = 30, callback: Callable[[PendingCommand], None] | None = None
    ) -> PendingCommand:
        pending = super().begin(command, deadline_s)
        pending.done, pending.callback = False, callback
        self.nursery.start_soon(self._answer, pending)
        return pending

    async def _answer(self, pending: PendingCommand) -> None:
        await trio.sleep(0.01)
        pending.settle()


def run_queueing(test: Callable[[Queueing, Importer], Awaitable[None]]) -> Queueing:
    """Run a test with a cluster whose answers come later, so that the importer sends from callbacks."""

    async def main() -> Queueing:
        async with trio.open_nursery() as nursery:
            cluster = Queueing(nursery, distance_s=0.0)
            await test(cluster, Importer(cast(Client, cluster), "a file"))
        return cluster

    return trio.run(main, clock=MockClock(autojump_threshold=0))


def test_an_answer_is_handled_without_waking_the_importing_task() -> None:
    confirmed_by_task = []

    async def test(cluster: Queueing, importer: Importer) -> None:
        task = trio.lowlevel.current_task()
        importer.watch = lambda *_: confirmed_by_task.append(trio.lowlevel.current_task() is task)
        await importer.add(iter([ROWS * 10]))

    run_queueing(test)

    assert confirmed_by_task.count(True) < 0.1 * len(confirmed_by_task)


def test_a_cancelled_import_sends_no_further_commands() -> None:
    # With fewer rows, the task would go on reading, and notice the cancellation only when its thread has returned.
    rows = ROWS[:1] * (2 * WINDOW * commands.MAX_ROWS)
    begun = []

    async def test(cluster: Queueing, importer: Importer) -> None:
        with trio.CancelScope() as scope:
            importer.watch = lambda *_: scope.cancel()
            await importer.add(iter([rows]))
        begun.append(cluster.index)

    cluster = run_queueing(test)

    assert cluster.recorded.total() < len(rows)
    assert [cluster.index] == begun


def test_a_refusal_that_comes_later_is_raised_in_the_importing_task() -> None:
    async def test(cluster: Queueing, importer: Importer) -> None:
        cluster.machine = RankingMachine(RankingSettings(max_users=50))

        with pytest.raises(ImportStopped, match="do not fit"):
            await importer.add(iter(CHUNKS))

    run_queueing(test)


def test_an_error_of_the_progress_display_is_raised_in_the_importing_task() -> None:
    def watch(recorded: int, problem: str) -> None:
        if recorded == commands.MAX_ROWS:  # only once, so the task does not find the error again by itself
            raise BrokenPipeError

    async def test(cluster: Queueing, importer: Importer) -> None:
        importer.watch = watch

        with pytest.raises(BrokenPipeError):
            await importer.add(iter(CHUNKS))

    run_queueing(test)


@settings(max_examples=20, deadline=None)
@given(st.lists(st.sampled_from(FATES), max_size=60))
def test_every_row_is_recorded_once_if_the_outcomes_come_later(fates: list[str]) -> None:
    cluster = Delaying(fates)

    async def main() -> None:
        async with trio.open_nursery() as cluster.nursery:
            await Importer(cast(Client, cluster), "a file").add(iter(CHUNKS))

    trio.run(main, clock=MockClock(autojump_threshold=0))

    assert cluster.recorded == Counter(ROWS)


def test_an_import_continues_inside_of_a_command_whose_first_rows_another_process_has_recorded() -> None:
    cluster = Cluster([DONE, LOST])

    async def main() -> None:
        importer = Importer(cast(Client, cluster), "a file")
        await importer.begin()
        await Importer(cast(Client, cluster), "a file").add(iter([ROWS[:100]]))  # less than one command of the other importer
        await importer.add(iter(CHUNKS))

    trio.run(main, clock=MockClock(autojump_threshold=0))

    assert cluster.recorded == Counter(ROWS)
