"""Writes the journal, and delays messages until the records that they depend on are durable.

For example, a vote is sent only after it is durable in the journal. Otherwise the node could forget its vote in a power failure,
and vote again. (Ordering rules 1, 2 and 4 of `consensus.core`.)
"""

from collections import deque
from collections.abc import Sequence
from typing import Any, Final

from consensus.core import NEVER, UNLIMITED_SPACE, NodeId, Record
from consensus.marks import sometimes
from node.disk import JOURNAL, Disk, Job, Op
from node.effects import Effects
from node.storage.journal import SPARE, Recorder

MAX_DELAYED: Final = 4096
"""Maximum number of messages that wait for the disk."""
SCARCE: Final = 16
"""Disk space is scarce if fewer bytes are free than SCARCE times the journal's reserve (`Gate.reserve_size`)."""


class Gate:
    """Writes the records of the core to the journal. Sends each delayed message of the core once the
    records that it depends on are durable.

    Each time the core adds records, it gives them one new number, a ticket (`consensus.core.Out`). Records are written in disk
    jobs, which are numbered, too, and are performed in another thread. Tickets and job numbers only grow. So the queues of jobs
    and messages are sorted, and only their heads have to be checked."""

    def __init__(self, journal: Recorder, disk: Disk) -> None:
        """`journal` turns records into disk operations. `disk` is only used to find out how much space there is."""
        self._journal = journal
        self._disk = disk
        self.journal_bytes = journal.size
        """Size of the current journal segment (file) in bytes, without the core's state at its beginning."""
        self.full = False
        """Whether the disk had too little space to reserve. The remaining space is kept for votes and terms, so no entries are
        accepted."""
        self.reserve_size = 0
        """How many bytes should be reserved after the journal's end."""
        self.space_changed = False
        """Whether a job that reserves space has finished since the last call of `node.storage.space.Space.look`, so that `room`
        may have changed."""
        self.last_job = 0
        """Number of the last job."""
        self.last_rotation = 0
        """Number of the last job that begins a new segment; 0 if there was none."""
        self._entries_end = UNLIMITED_SPACE  # entries are accepted up to this value of `journal_bytes`
        self._reserve_at = NEVER  # more space is reserved when `journal_bytes` exceeds this
        self._reserving = 0  # number of the job that reserves space, 0 if there is none
        self._durable_ticket = 0  # ticket up to which all records are durable
        self._last_ticket = 0  # ticket of the last job
        self._unfinished_jobs: deque[tuple[int, int, int]] = deque()  # (number, ticket, journal position after it)
        # (ticket to wait for, destination, message). If the disk hangs, the oldest are dropped. Messages may get lost anyway.
        self._delayed: deque[tuple[int, NodeId, Any]] = deque(maxlen=MAX_DELAYED)
        self._update_space()

    @property
    def busy(self) -> bool:
        """Whether a write is in progress."""
        return bool(self._unfinished_jobs)

    def send_when_durable(self, ticket: int, messages: Sequence[tuple[NodeId, Any]], effects: Effects) -> None:
        """Send messages once all records up to `ticket` are durable: now, or when `done` reports it."""
        if ticket > self._durable_ticket:
            sometimes("a message waits until what it asserts is durable")
            self._delayed += [(ticket, dest, message) for dest, message in messages]
        else:
            effects.peers += messages

    def write(self, records: Sequence[Record], ticket: int, effects: Effects) -> None:
        """Write records to the journal as one batch. `ticket` is the latest one."""
        ops, position = self._journal.append(records)
        self._job(ops, position, ticket, effects)
        if self.journal_bytes > self._reserve_at:
            self._job_that_reserves([], 0, ticket, effects, next_segment=False)

    def write_unsynced(self, records: Sequence[Record], effects: Effects) -> None:
        """Write records of the node's own as one batch, without a sync."""
        self._job(self._journal.append_unsynced(records), 0, self._last_ticket, effects)
        if self.journal_bytes > self._reserve_at:
            self._job_that_reserves([], 0, self._last_ticket, effects, next_segment=False)

    def rotate(self, state_records: Sequence[Record], ticket: int, effects: Effects) -> None:
        """Start a new journal segment that begins with the core's whole state. Does nothing if the state does not fit on the
        disk, because a write that waits for space would delay votes."""
        size = sum([len(data) for _, data in state_records])
        if size + self.reserve_size // 4 > self._disk.size(SPARE) + self._disk.free():
            sometimes("a new segment waits for a later snapshot: the disk has no space for it")
            return
        ops, position = self._journal.rotate(state_records)
        self._job_that_reserves(ops, position, ticket, effects)
        self.last_rotation = self.last_job

    @property
    def is_rotating(self) -> bool:
        """Whether the job `last_rotation` is unfinished."""
        return bool(self._unfinished_jobs) and self._unfinished_jobs[0][0] <= self.last_rotation

    def reserve(self, effects: Effects) -> None:
        """Reserve disk space for the journal's next writes. `full` tells later whether there was enough."""
        self._job_that_reserves([], 0, self._last_ticket, effects)

    def _job_that_reserves(self, ops: list[Op], position: int, ticket: int, effects: Effects, next_segment: bool = True) -> None:
        space = self._journal.reserve(next_segment)
        if ops or space:
            self._job(ops + space, position, ticket, effects)
        if space:
            self._reserve_at = NEVER
            self._reserving = self.last_job

    @property
    def room(self) -> int:
        """Bytes of entries that still fit on the disk. UNLIMITED_SPACE if the disk has much more space than the journal
        reserves."""
        if self.full:
            return 0
        return UNLIMITED_SPACE if self._entries_end == UNLIMITED_SPACE else max(0, self._entries_end - self.journal_bytes)

    @property
    def reserved(self) -> int:
        """Bytes reserved after the journal's end and for the next segment."""
        return max(0, self._journal.room(self._disk)[0]) + self._disk.size(SPARE)

    @property
    def reserving(self) -> bool:
        """Whether a job that reserves space is still in progress."""
        return self._reserving > 0

    @property
    def scarce(self) -> bool:
        """Whether the disk is almost full."""
        return self.reserve_size > 0 and self._disk.free() < SCARCE * self.reserve_size

    def _update_space(self) -> None:
        room, self.reserve_size = self._journal.room(self._disk)
        half = self.reserve_size // 2
        scarce = self.scarce
        # `room` may also be small because of appends during the reservation. So it counts only if free space is scarce.
        self.full = self._disk.size(SPARE) < half or (scarce and room < half)
        self.space_changed = True
        if self.full:
            return
        # If space is scarce, accept only entries that fit into the reserve. A write that waits for space would delay votes, and
        # also the new segment that would free space.
        self._entries_end = self.journal_bytes + room - half // 2 if scarce else UNLIMITED_SPACE
        if self.reserve_size:
            self._reserve_at = self.journal_bytes + room - half

    def _job(self, ops: list[Op], position: int, ticket: int, effects: Effects) -> None:
        self.journal_bytes = self._journal.size
        self.last_job += 1
        self._last_ticket = ticket
        self._unfinished_jobs.append((self.last_job, ticket, position))
        effects.jobs.append(Job(JOURNAL, self.last_job, ops))

    def done(self, number: int, effects: Effects) -> int:
        """Handle the end of job `number` and all earlier ones: send the messages that waited for them. Returns the ticket up to
        which all records are now durable, or 0 if that has not changed."""
        ticket = 0
        while self._unfinished_jobs and self._unfinished_jobs[0][0] <= number:
            _, ticket, position = self._unfinished_jobs.popleft()
            if position:  # 0 if the job made nothing durable
                self._journal.note_synced(position)
        if self._reserving and number >= self._reserving:
            self._reserving = 0
            self._update_space()
        if ticket <= self._durable_ticket:
            return 0
        self._durable_ticket = ticket
        while self._delayed and self._delayed[0][0] <= ticket:
            _, dest, message = self._delayed.popleft()
            effects.peers.append((dest, message))
        return ticket
