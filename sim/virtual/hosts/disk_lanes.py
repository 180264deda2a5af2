"""Performs the disk jobs of a host, and decides how long they take."""

from collections import deque
from collections.abc import Sequence
from typing import Final

from node.disk import JOURNAL, SNAPSHOT, Append, DiskError, Job, NoSpace, Op, Sync, SyncDirectory
from node.storage.journal import is_unsynced, merge
from sim.virtual.hosts.base import BaseHost
from sim.virtual.hosts.turn_queue import JOB_DONE

type JobPosition = tuple[int, int, Sequence[Op], int, int, int]
"""Where a job continues: (number of the process, lane, operations, index of the next operation, number of the job, time at which
the last operation began)."""
JOURNAL_SYNC_US: Final = (120, 500)
"""Duration of a journal sync in microseconds: the first number, plus a random share of the second."""
SLOW_JOURNAL_SYNC_US: Final = 6_000
"""Duration of one in a hundred journal syncs, in microseconds."""
SNAPSHOT_SYNC_US: Final = (500, 8_000)
"""Duration of a sync of a snapshot in microseconds: the first number, plus a random share of the second."""
RETRY_DELAY_US: Final = 250_000
"""Microseconds until an operation that failed for lack of disk space is retried."""


class DiskLanes:
    """The lanes of a host's disk. Each performs its jobs, which are lists of writes and syncs, one after the other. A sync takes
    virtual time, and faults can happen meanwhile."""

    def __init__(self, host: BaseHost) -> None:
        self._host = host
        self._draw = host.world.streams.of(f"disk/{host.name}").random
        self._queues: dict[int, deque[Job]] = {}
        self._working: dict[int, bool] = {}
        self._blocked: list[JobPosition] = []
        """Jobs whose sync does not return, because a fault has stalled the disk."""
        self._delayed: dict[int, JobPosition] = {}
        """Jobs whose sync waits for `BaseHost.sync_delay_us`, by a number of their own."""
        self._delays = 0
        self.restart()

    def restart(self) -> None:
        """Drop the jobs of the previous process."""
        self._queues = {JOURNAL: deque(), SNAPSHOT: deque()}
        self._working = {JOURNAL: False, SNAPSHOT: False}

    def take(self, jobs: list[Job]) -> None:
        """Queue jobs, and start those whose lane is idle."""
        host = self._host
        for job in jobs:
            if job.lane == JOURNAL and not is_unsynced(job.ops):  # such a job has none of the core's records
                for hook in host.world.observers.written:
                    hook(host, job.number)
            self._queues[job.lane].append(job)
            if not self._working[job.lane]:
                self._work(job.lane)
                if host.replica is None:  # a fault has ended the process at this moment
                    return

    def unstall(self) -> None:
        """End a stall: blocked syncs finish after their usual time."""
        blocked, self._blocked = self._blocked, []
        for step in blocked:
            self._finish_sync(step)

    def end_delay(self) -> None:
        """Let syncs take their usual time again, also those that have begun."""
        self._host.sync_delay_us = 0
        for number in list(self._delayed):
            self._sync_after_delay(number)

    def _sync_after_delay(self, number: int) -> None:
        if number not in self._delayed:
            return
        step = self._delayed.pop(number)
        if self._host.stall is not None:
            self._blocked.append(step)
        else:
            self._finish_sync(step)

    def _finish_sync(self, step: JobPosition) -> None:
        """Continue a job when its sync has taken the usual time."""
        _, lane, _, _, _, _ = step
        self._host.world.timeline.after(self._sync_time(lane), self._continue, step)

    def _work(self, lane: int) -> None:
        """Begin the next job of a lane. For the journal, first merge all queued jobs into one, so that they share a sync."""
        queue = self._queues[lane]
        self._working[lane] = True
        ops: Sequence[Op]
        if lane == JOURNAL and len(queue) > 1:
            ops = merge([job.ops for job in queue])
            number = queue[-1].number
            queue.clear()
        else:
            job = queue.popleft()
            ops, number = job.ops, job.number
        self._continue((self._host.life, lane, ops, 0, number, 0))

    def _continue(self, step: JobPosition) -> None:
        """Continue a job until its next sync begins or the job is done."""
        life, lane, ops, place, number, began = step
        host = self._host
        if life != host.life:
            return
        world, disk = host.world, host.disk
        try:
            if place:
                # Either a sync whose duration has passed, or an operation that is retried after a lack of space.
                disk.perform(ops[place - 1 : place])
                if world.trace is not None and type(ops[place - 1]) is not Append:
                    file = getattr(ops[place - 1], "name", "")
                    now = world.timeline.now
                    world.trace.tell(now, "sync", host.name, file=file, took=now - began)
            end = len(ops)
            while place < end:
                op = ops[place]
                place += 1
                if type(op) is Sync or type(op) is SyncDirectory:
                    if host.trap is not None and lane == JOURNAL and host.die_if_trapped("before the sync"):
                        return
                    after = (life, lane, ops, place, number, world.timeline.now)
                    if host.stall is not None and (lane == JOURNAL or not host.stall_journal_only):
                        host.stall.took_effect("stalled syncs")
                        self._blocked.append(after)
                    elif host.sync_delay_us:
                        self._delays += 1
                        self._delayed[self._delays] = after
                        world.timeline.after(host.sync_delay_us, self._sync_after_delay, self._delays)
                    else:
                        world.timeline.after(self._sync_time(lane), self._continue, after)
                    return
                disk.perform([op])
                if world.trace is not None and type(op) is Append:
                    world.trace.tell(world.timeline.now, "write", host.name, bytes=len(op.data), file=op.name)
        except NoSpace:
            world.count("writes that waited for disk space")
            world.timeline.after(RETRY_DELAY_US, self._continue, (life, lane, ops, place, number, world.timeline.now))
            return
        except DiskError as error:
            world.count("nodes stopped by their disk")
            host.crashed = f"stopped: {error}"
            host.restart_after_disk_error()
            return
        self._working[lane] = False
        if lane == JOURNAL:
            for hook in world.observers.synced:
                hook(host, number)
            if host.trap is not None and host.die_if_trapped("after the sync"):
                return
        host.queue_or_handle((JOB_DONE, lane, number))
        if host.life == life and self._queues[lane] and not self._working[lane]:
            self._work(lane)

    def is_idle(self) -> bool:
        """Whether no job is being performed."""
        return not any(self._working.values())

    def _sync_time(self, lane: int) -> int:
        draw, slowness = self._draw(), self._host.slowness
        if lane != JOURNAL:
            return (SNAPSHOT_SYNC_US[0] + int(SNAPSHOT_SYNC_US[1] * draw)) * slowness
        return (JOURNAL_SYNC_US[0] + int(JOURNAL_SYNC_US[1] * draw) if draw < 0.99 else SLOW_JOURNAL_SYNC_US) * slowness
