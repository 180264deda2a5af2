"""Hashes a snapshot without storing it, when the core of a BFT log wants to know whether its committee could hand over
(`consensus.bft.epochs.dry_run`). The work is done where real snapshots are made, so the node goes on serving."""

from collections.abc import Sequence

from consensus.core import NEVER, ChangesCommittee
from node.chunks import Lazy
from node.disk import Op
from node.effects import Effects
from node.state.state import ReplicatedState, StateCopy
from node.storage import snapshot
from node.storage.compaction import Compaction
from node.storage.segment import Identity


class _Job:
    """One dry run. `ops` is called in the thread of snapshots."""

    def __init__(self, identity: Identity, state: ReplicatedState) -> None:
        self.index = state.applied_index
        self.is_wanted = True
        self.root = b""
        self.error = ""
        self._identity = identity
        # A gradual digest would have to be finished at once, and would stop the node for as long. A wrong state also shows in
        # the snapshot.
        self.digest = state.digest() if state.abilities.gradual_digest is None else b""
        self._copy: StateCopy | None = StateCopy(state)
        self._chunks: Sequence[bytes] = ()

    def ops(self) -> Sequence[Op]:
        """Set `root` or `error`. There are no operations."""
        copy, self._copy = self._copy, None
        assert copy is not None
        try:
            self._chunks = copy.chunks()
            chunks = Lazy(len(self._chunks), self._chunk)
            self.root = snapshot.make_manifest(self._identity, copy.index, copy.term, copy.chain, (), chunks).root
        except Exception as error:  # of a user's machine. In a real snapshot, it would stop the node.
            self.error = f"{type(error).__name__}: {error}"
        self._chunks = ()
        return []

    def _chunk(self, number: int) -> bytes:
        # The snapshot that ends the epoch may be waiting behind this job.
        return self._chunks[number] if self.is_wanted else b""


class DryRunner:
    """Carries out the dry runs of `core`, one at a time."""

    def __init__(self, core: ChangesCommittee, identity: Identity, state: ReplicatedState, compaction: Compaction) -> None:
        self._core = core
        self._identity = identity
        self._state = state
        self._compaction = compaction
        self._job: _Job | None = None
        self._number = 0

    @property
    def last_entry(self) -> int:
        """The entry after which nothing may be applied until `advance` has been called."""
        return self._core.dry_run_index if self._job is None else NEVER

    def advance(self, is_quarantined: bool, now: int, effects: Effects) -> None:
        """Begin the dry run that the core asks for, if the state has reached its entry."""
        index = self._core.dry_run_index
        if self._job is not None:
            self._job.is_wanted = self._job.is_wanted and self._job.index == index
            return
        if self._state.applied_index < index:
            return
        if self._state.applied_index > index or is_quarantined:
            self._core.dry_run_done(index, None, now)
            return

        try:
            self._job = _Job(self._identity, self._state)
        except Exception as error:  # as in `_Job.ops`
            self._fail(index, f"{type(error).__name__}: {error}", now, effects)
        else:
            self._number = self._compaction.compute(self._job.ops, effects)

    def job_done(self, number: int, now: int, effects: Effects) -> None:
        """Handle the end of a job in the thread of snapshots, if it is the dry run."""
        job = self._job
        if job is None or number != self._number:
            return
        self._job = None
        if not job.is_wanted:
            return
        if job.error:
            self._fail(job.index, job.error, now, effects)
        else:
            self._core.dry_run_done(job.index, (job.digest, job.root), now)

    def _fail(self, index: int, reason: str, now: int, effects: Effects) -> None:
        effects.events.append(("dry_run_failed", {"index": index, "reason": reason}))
        self._core.dry_run_done(index, (b"", b""), now)
