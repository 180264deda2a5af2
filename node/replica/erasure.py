"""Removes from a node's disk what a command has removed from its state, such as a user whom the model has forgotten.

The log up to that command, and every snapshot before it, still have the data. So the node carries out an *erasure*:

1. It gets a snapshot that covers the command. A Raft node takes one, a witness fetches one, and a BFT member asks its core for a
   checkpoint, and waits until a quorum has signed it.
2. It begins a new segment of the journal, which leaves out the entries of that snapshot.
3. It deletes the older snapshots, the archive, and the files that it has set aside.

One erasure serves all commands that came before it began, and the next one waits for a while. So many commands cause few
snapshots.

A witness applies no commands, and neither does a node that catches up by a snapshot. So the nodes keep telling each other the
index of the latest such command. Two empty files preserve the indexes across a restart (docs/reference/journal-format.md)."""

from collections.abc import Callable
from typing import Final

from consensus.core import NEVER, CoreAbilities, CoreView, NodeId, Out
from consensus.marks import sometimes
from node.disk import Create, Disk, Op, Remove, Rename, SyncDirectory
from node.effects import Effects
from node.protocol import ErasureDue
from node.replica.snapshots import SnapshotSchedule
from node.replica.status import ErasureFields
from node.state.state import ReplicatedState
from node.storage import forgetting, journal, snapshot
from node.storage.archive import Archive
from node.storage.compaction import Compaction
from node.storage.durability_gate import Gate
from node.storage.index_files import IndexFiles

DELAY_US: Final = 1_000_000
"""An erasure begins this long after the command, so that a script which forgets one user after another needs only one."""
REST_US: Final = 30_000_000
REST_US_A_BYTE: Final = 1
"""The next erasure begins no sooner than `REST_US` later, and one more second for each MB of the snapshot. So however often
users are forgotten, a node writes at most 1 MB a second for it."""
REMINDER_US: Final = 3_000_000
"""How often a node tells the others its index again, for those that were down."""

_DUE: Final = IndexFiles("erasure-due-")
_DONE: Final = IndexFiles("erasure-done-")


def rest_us(snapshot_bytes: int) -> int:
    """Return the least time from one erasure to the next, if the newest snapshot has this size."""
    return REST_US + REST_US_A_BYTE * snapshot_bytes


class Erasure:
    """See the module docstring. Times are in microseconds."""

    def __init__(
        self, *, disk: Disk, state: ReplicatedState, abilities: CoreAbilities, gate: Gate, compaction: Compaction,
        snapshots: SnapshotSchedule, archive: Archive, at_checkpoints: bool, byzantine: bool,
    ) -> None:  # fmt: skip
        """`at_checkpoints`: snapshots are taken at checkpoints only. `byzantine`: peers may lie."""
        self._disk = disk
        self._state = state
        self._abilities = abilities
        self._gate = gate
        self._compaction = compaction
        self._snapshots = snapshots
        self._archive = archive
        self._at_checkpoints = at_checkpoints
        self._byzantine = byzantine

        names = disk.names()
        self.done_index = _DONE.highest(names)
        """The commands up to this entry need no further erasure."""
        self.due_index = max(self.done_index, _DUE.highest(names))
        """The latest entry that is known to have removed data."""
        self._recorded_index = self.due_index  # as far as a file says so, or will
        self._claims: dict[NodeId, int] = {}  # peer -> its `due_index`
        self._remind_at = 0

        self._begins_at = NEVER  # when the next erasure begins; NEVER until one is due
        self._rests_until = 0
        self._target = 0  # `due_index` when the present erasure began; 0 between two of them
        self._covered_at_job: int | None = None  # the journal's last job when step 1 was done
        self._last_job = 0  # the job of step 3, while it runs
        self._deleted: list[str] = []
        self._obstacle = ""
        self.files_elsewhere: Callable[[], list[str]] = list
        """Returns the files outside of the data folder that have an older state, and that the node cannot do without."""

    def start(self, effects: Effects) -> None:
        """Erase again if the snapshot of the last erasure is lost, because the node will then get older entries again."""
        if self._compaction.index < self.done_index:
            sometimes("an erasure is repeated, because its snapshot is damaged")
            ops: list[Op] = [Rename(_DONE.name(index), _DUE.name(index)) for index in _DONE.indexes(self._disk.names())]
            self._compaction.perform([*ops, SyncDirectory()], effects)
            self.done_index = 0

    # --------------------------------------------------------------------------------------------- what is due

    def receive(self, sender: NodeId, message: ErasureDue, view: CoreView) -> None:
        """Note a peer's index. If peers may lie, it counts once an honest one must be among those that name it or a later one."""
        if sender not in view.members:
            return
        self._claims[sender] = message.index
        claims = sorted((index for peer, index in self._claims.items() if peer in view.members), reverse=True)
        needed = self._honest_claims(len(view.members))
        if len(claims) >= needed:
            self._note(claims[needed - 1])

    def _honest_claims(self, members: int) -> int:
        """Return how many members must agree, so that one of them is honest."""
        if not self._byzantine:
            return 1
        attendance = self._abilities.attendance
        if attendance is None:
            return (members - 1) // 3 + 1
        return 2 * attendance.quorum_size - members  # the overlap of two quorums

    def _note(self, index: int) -> None:
        if index > self.due_index:
            self.due_index = index
            self._remind_at = 0

    def record(self, effects: Effects) -> None:
        """Make `due_index` durable. This must precede each snapshot, because a restart does not apply the commands in it."""
        self._note(self._state.erasing_index)
        if self.due_index > self._recorded_index:
            ops: list[Op] = [Create(_DUE.name(self.due_index)), SyncDirectory(), Remove(_DUE.name(self._recorded_index))]
            self._compaction.perform(ops, effects)
            self._recorded_index = self.due_index

    # ------------------------------------------------------------------------------------------------ the steps

    def was_ever_asked(self) -> bool:
        return bool(self.due_index or self._state.erasing_index)

    def look(self, view: CoreView, quarantined: bool, now: int, out: Out, effects: Effects) -> None:
        """Do the next step if it is due. To be called several times a second, from when `was_ever_asked` holds. The caller then
        carries out `out`."""
        self._note(self._state.erasing_index)
        if now >= self._remind_at:
            self._remind_at = now + REMINDER_US
            reminder = ErasureDue(self.due_index)
            effects.peers += [(member, reminder) for member in view.members if member != view.node]
        if self.due_index == self.done_index or self._last_job:
            return

        self._obstacle = self._why_files_must_stay(view, quarantined)
        if self._obstacle or not (self._target or self._begin(now)):
            return
        if self._covered_at_job is None and not self._get_snapshot(view, now, out):
            return
        if self._rotate():
            self._delete(now, effects)

    def _why_files_must_stay(self, view: CoreView, quarantined: bool) -> str:
        if view.conflict_index:
            return "its log may be the only copy of acknowledged writes (CommittedEntriesLost)"
        if quarantined:
            return "it is in quarantine"
        if view.lost_up_to:
            return "its disk was damaged, and it still lacks entries"
        return ""

    def _begin(self, now: int) -> bool:
        """Begin an erasure if its time has come. Returns whether it has."""
        if self._begins_at == NEVER:
            self._begins_at = max(now + DELAY_US, self._rests_until)
        if now < self._begins_at:
            return False
        newest = self._compaction.newest
        self._rests_until = now + rest_us(newest.size if newest is not None else 0)
        self._begins_at = NEVER
        self._target = self.due_index
        return True

    def _get_snapshot(self, view: CoreView, now: int, out: Out) -> bool:
        """Step 1. Returns whether it is done."""
        target, requests = self._target, self._abilities.checkpoint_requests
        if requests is not None and self._state.applied_index >= target:
            requests.request_checkpoint(target, now, out)
        covered = self._compaction.index
        if self._at_checkpoints:
            covered = min(covered, view.certified_snapshot)  # a member that is behind needs a signed one
        if covered >= target:
            self._covered_at_job = self._gate.last_job
            return True

        if self._state.applied_index < target:
            self._obstacle = "it has not caught up"
        elif self._compaction.full:
            self._obstacle = "its disk has no space for a snapshot"
        elif not self._at_checkpoints:
            if not self._compaction.busy:  # the snapshot that is being written may be the right one
                self._snapshots.request()
        elif requests is None:
            self._obstacle = "it waits for the protocol's next checkpoint"
        elif view.checkpoint_obstacle:
            self._obstacle = f"it waits for the next regular checkpoint, because {view.checkpoint_obstacle}"
        return False

    def _rotate(self) -> bool:
        """Step 2. Returns whether it is done."""
        assert self._covered_at_job is not None
        if self._gate.last_rotation > self._covered_at_job:
            return not self._gate.is_rotating
        if self._gate.full:
            self._obstacle = "its disk has no space for a new segment"
        self._compaction.rotate = True
        return False

    def _delete(self, now: int, effects: Effects) -> None:
        """Step 3."""
        target, names = self._target, self._disk.names()
        # A peer whose snapshot was deleted at each erasure might never catch up.
        if any(index < target for index in self._compaction.fetched_by_peers(now)):
            sometimes("an erasure waits for a peer that fetches an older snapshot")
            self._obstacle = "a peer is fetching an older snapshot"
            return

        sometimes("a node erases its older files")
        if not self._spares_archive(target):
            self._deleted = self._archive.clear(effects)
        archived = [snapshot.snapshot_name(index) for index in self._compaction.archived]
        older = [name for name in _older_snapshots(names, target) if name not in archived]
        older += forgetting.set_aside(names)
        self._deleted += older

        ops: list[Op] = [*map(Remove, older), SyncDirectory(), Create(_DONE.name(target)), SyncDirectory()]
        ops += [Remove(_DONE.name(index)) for index in _DONE.indexes(names) if index < target]
        ops += [Remove(_DUE.name(index)) for index in _DUE.indexes(names) if index <= target]
        self._recorded_index = max(self._recorded_index, target)
        self._last_job = self._compaction.compute([*ops, SyncDirectory()].copy, effects)

    def _spares_archive(self, index: int) -> bool:
        """The first start after an upgrade applies old commands again. That must not cost the operator an archive."""
        return index <= self._archive.inherited_index

    def job_done(self, number: int, effects: Effects) -> None:
        """Handle the end of a job in the lane of snapshots."""
        if not self._last_job or number < self._last_job:
            return
        self.done_index = self._target
        effects.events.append(("erased", {"index": self.done_index, "files": self._deleted}))
        self._target = self._last_job = 0
        self._covered_at_job = None
        self._deleted = []

    # ----------------------------------------------------------------------------------------------------- status

    def status(self) -> ErasureFields | None:
        """Return None if no command has ever removed data."""
        self._note(self._state.erasing_index)
        if not self.due_index:
            return None
        is_done = self.due_index == self.done_index
        return {
            "due_index": self.due_index,
            "done_index": self.done_index,
            "obstacle": None if is_done else self._obstacle or None,
            "files": [*self._files_to_erase(is_done), *self.files_elsewhere()],
        }

    def _files_to_erase(self, is_done: bool) -> list[str]:
        if is_done and not self._spares_archive(self.done_index):
            return []
        names = self._disk.names()
        files = [] if is_done else [journal.segment_name(number) for number in journal.segment_numbers(names, "journal")]
        files += _older_snapshots(names, self.due_index)
        if journal.segment_numbers(names, "archive"):
            files.append("archive-*.seg")
        if forgetting.set_aside(names):
            files.append("aside-*")
        return files


def _older_snapshots(names: list[str], index: int) -> list[str]:
    return [snapshot.snapshot_name(older) for older in snapshot.snapshot_indexes(names) if older < index]
