"""Tests of lanes (queues of disk jobs): order, merging of jobs, failures, and shutdown without waiting for a disk that hangs."""

import threading
from collections.abc import Sequence

import pytest
import trio
import trio.testing

from node.chunks import Lazy
from node.disk import JOURNAL, SNAPSHOT, Append, DiskError, Job, NoSpace, Op, Sync
from node.io.server import lanes
from node.io.server.lanes import Lane


class TrickDisk:
    """A disk that performs no job before `let_go` is set, and fails if `fail` is set."""

    def __init__(self) -> None:
        self.performed: list[list[Op]] = []
        self.let_go = threading.Event()
        self.fail = False

    def names(self) -> list[str]:
        return []

    def read(self, name: str, offset: int = 0, size: int = -1) -> bytes:
        raise FileNotFoundError(name)

    def perform(self, ops: Sequence[Op]) -> None:
        assert self.let_go.wait(10)
        if self.fail:
            raise DiskError("fdatasync failed: EIO")
        self.performed.append(list(ops))

    def close(self) -> None:
        pass


class Heard:
    """Records what a lane reports."""

    def __init__(self) -> None:
        self.done: list[int] = []
        self.failed: list[str] = []

    def lane(self, lane: int, disk: TrickDisk) -> Lane:
        return Lane(
            name="test",
            lane=lane,
            disk=disk,
            done=lambda _, n, took: self.done.append(n),
            failed=lambda e: self.failed.append(str(e)),
        )


def job(lane: int, number: int) -> Job:
    return Job(lane, number, [Append("a", bytes([number])), Sync("a")])


async def ended(lane: Lane) -> None:
    lane.stop()
    with trio.fail_after(5):
        await lane.ended.wait()


async def test_jobs_that_wait_for_a_sync_share_the_next_sync() -> None:
    disk, heard = TrickDisk(), Heard()
    lane = heard.lane(JOURNAL, disk)
    for number in range(1, 6):
        lane.put(job(JOURNAL, number))
    assert not lane.idle
    disk.let_go.set()
    await ended(lane)
    assert lane.idle
    assert heard.done[-1] == 5  # the last number covers all jobs
    assert heard.done == sorted(heard.done)
    assert len(disk.performed) <= 2
    written = b"".join(op.data for ops in disk.performed for op in ops if isinstance(op, Append))
    assert written == bytes([1, 2, 3, 4, 5])
    assert all(sum(isinstance(op, Sync) for op in ops) == 1 for ops in disk.performed)


async def test_every_snapshot_job_is_reported_by_its_own_number() -> None:
    disk, heard = TrickDisk(), Heard()
    lane = heard.lane(SNAPSHOT, disk)
    for number in (3, 7, 8):
        lane.put(job(SNAPSHOT, number))
    disk.let_go.set()
    await ended(lane)
    assert heard.done == [3, 7, 8]


async def test_a_failed_lane_says_so_once_and_performs_and_reports_nothing_more() -> None:
    disk, heard = TrickDisk(), Heard()
    lane = heard.lane(JOURNAL, disk)
    disk.fail = True
    disk.let_go.set()
    lane.put(job(JOURNAL, 1))
    with trio.fail_after(5):
        await lane.ended.wait()
    disk.fail = False
    lane.put(job(JOURNAL, 2))
    await ended(lane)
    assert heard.failed == ["fdatasync failed: EIO"]
    assert heard.done == []
    assert disk.performed == []
    assert not lane.idle


async def test_stopping_does_not_wait_for_a_disk_that_hangs() -> None:
    disk, heard = TrickDisk(), Heard()
    lane = heard.lane(JOURNAL, disk)
    lane.put(job(JOURNAL, 1))
    lane.stop()
    with trio.move_on_after(0.05):
        await lane.ended.wait()
    assert not lane.ended.is_set()
    disk.let_go.set()
    with trio.fail_after(5):
        await lane.ended.wait()
    assert heard.done == [1]


class FillingDisk(TrickDisk):
    """A disk that has space for the data of job 1, and for nothing else until `space` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.space = threading.Event()
        self.let_go.set()

    def perform(self, ops: Sequence[Op]) -> None:
        if self.space.is_set():
            self.performed.append(list(ops))
            return
        if isinstance(ops[0], Append) and ops[0].data == b"\1":
            self.performed.append([ops[0]])
            raise NoSpace("a: no space left on the disk", 1)
        raise NoSpace("a: no space left on the disk", 0)


async def test_a_lane_waits_for_space_and_goes_on_with_the_operation_that_had_none(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lanes, "SPACE_RETRY_S", 0.001)
    disk, heard, said = FillingDisk(), Heard(), trio.Event()
    waited: list[tuple[str, bool]] = []

    def waits(reason: str, over: bool) -> None:
        waited.append((reason, over))
        said.set()

    lane = Lane(
        name="t",
        lane=JOURNAL,
        disk=disk,
        done=lambda _, n, took: heard.done.append(n),
        failed=lambda e: heard.failed.append(str(e)),
        waits=waits,
    )
    lane.put(job(JOURNAL, 1))
    with trio.fail_after(5):
        await said.wait()
    assert heard.done == []
    disk.space.set()
    await ended(lane)
    await trio.testing.wait_all_tasks_blocked()
    assert disk.performed == [[Append("a", b"\1")], [Sync("a")]]
    assert (heard.done, heard.failed) == ([1], [])
    assert waited == [("a: no space left on the disk", False), ("a: no space left on the disk", True)]


async def test_a_lane_that_is_stopped_without_space_ends_and_reports_nothing_done() -> None:
    disk, heard = FillingDisk(), Heard()
    lane = heard.lane(JOURNAL, disk)
    lane.put(job(JOURNAL, 1))
    await ended(lane)
    assert (heard.done, heard.failed) == ([], [])


def test_a_pacer_rests_in_proportion_to_the_work_beyond_the_first() -> None:
    cpu = iter([5.0, 5.0 + lanes.UNPACED_S / 2, 6.0 + lanes.UNPACED_S, 9.0 + lanes.UNPACED_S])
    rests: list[float] = []
    pacer = lanes.Pacer(lambda: next(cpu), rests.append, lambda: False)
    for _ in range(3):
        pacer.rest()
    assert rests == pytest.approx([lanes.REST_FACTOR, 3 * lanes.REST_FACTOR])


def test_a_pacer_never_rests_for_work_that_was_awaited() -> None:
    cpu, awaited = iter([-lanes.UNPACED_S, 5.0, 6.0]), iter([True, False])
    rests: list[float] = []
    pacer = lanes.Pacer(lambda: next(cpu), rests.append, lambda: next(awaited))

    pacer.rest()
    pacer.rest()

    assert rests == pytest.approx([lanes.REST_FACTOR])


@pytest.mark.parametrize(("number", "expected"), [(SNAPSHOT, 3), (JOURNAL, 0)])
def test_only_the_lane_of_snapshots_is_paced(monkeypatch: pytest.MonkeyPatch, number: int, expected: int) -> None:
    rests: list[object] = []
    monkeypatch.setattr(lanes.Pacer, "rest", lambda pacer: rests.append(pacer))

    async def main() -> None:
        disk = TrickDisk()
        disk.let_go.set()
        lane = Heard().lane(number, disk)
        lane.put(Job(number, 1, Lazy(3, lambda _: Sync("file"))))
        lane.stop()
        await lane.ended.wait()

    trio.run(main)
    assert len(rests) == expected
