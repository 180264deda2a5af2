"""Keeps a restart from giving a logged command another meaning (docs/explanation/quarantine.md).

A node that starts applies the entries after its last snapshot again. With a user's machine, the code or the Python under it may
have changed meanwhile. So for each entry with commands, the node stores a *check*: a hash of the results, and usually one of the
state. If the replay does not match a check, the node stops applying, and goes into quarantine (`node.replica.repair`).

Checks are appended to the journal in the turn that applies their entries, but never cause a sync. They survive the end of the
process at once, and a power cut from the next sync on.

At an orderly shutdown the node saves its state. The next start then has nothing to replay, which is how the code can change."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from consensus.core import NEVER, CoreView, EntryKind, NodeId, entry_position
from consensus.hashing import has_commands
from consensus.marks import sometimes
from node.disk import Disk, Remove, SyncDirectory
from node.effects import Effects
from node.formats import NewerFormat
from node.machine import ApplyFailed, MachineMistake
from node.protocol import Checks, ChecksWanted, DigestReport, StateWanted
from node.replica import peer_checks, repair
from node.replica.backlog import Backlog
from node.replica.digests import DigestWatch
from node.replica.peer_checks import PeerChecks
from node.replica.snapshots import PACE_US, SnapshotSchedule
from node.state import meaning
from node.state.state import Applied, ReplicatedState, StateCopy
from node.storage import saved_state
from node.storage.compaction import Compaction
from node.storage.replay_checks import HASH_BYTES, NO_CODE, NO_STATE, Check, CheckTable

ACCEPT_FILE: Final = "accept-replay"
"""If the operator creates this file in the data folder, the next start drops all checks, and removes the file."""
PATIENCE_US: Final = 3_000_000
"""A node that has waited this long for the checks of its peers says so in its status. Nodes that start together need less."""
MAX_COMPARISONS: Final = 20
"""How often a node with new code asks for a comparison of all states. Too few members may be running to confirm its own."""

HASHING_SHARE: Final = 10
"""Hashing the state for checks takes at most a tenth of the time. A machine's `digest` may read all of a large state."""
HASHING_BURST_US: Final = 1_000_000
"""The share of so much quiet time can be saved up, so that each write of a short burst gets a hash of the state."""
QUICK_HASH_US: Final = 2_000
"""A hash that takes longer than this is computed after the clients have got their results."""
_FIRST_GUESS_US: Final = 100

_GUIDE: Final = "docs/how-to/bring-your-own.md#change-a-machine"


class ReplayDiffers(ApplyFailed):
    """Entry `index` has another effect than when it was first applied. The text says what has probably changed, and what to
    do."""

    def __init__(self, check: Check, effect: str, code: bytes) -> None:
        super().__init__(f"entry {check.index} now {effect}: {_cause_and_advice(check.code, code)} ({_GUIDE})")
        self.index = check.index


def _cause_and_advice(before: bytes, now: bytes) -> str:
    """The arguments are values of `Settings.code`."""
    causes = []
    if before[:2] != now[:2]:
        causes.append(f"Python has changed from {before[0]}.{before[1]} to {now[0]}.{now[1]}")
    if before[2:] != now[2:]:
        causes.append("the machine's code has changed")
    if causes and NO_CODE not in (before, now):
        return (
            f"{', and '.join(causes)}. Nothing is lost: start the node with the earlier code and Python. To change them, stop it "
            "in an orderly way first"
        )
    return (
        "something that the machine imports or reads has changed, or it is not deterministic, or the hardware is faulty. Nothing "
        f"is lost: undo the change. To go on with what the replay gives, create the file `{ACCEPT_FILE}` in each data folder"
    )


def restore_own(state: ReplicatedState, chunks: Sequence[bytes]) -> None:
    """Restore a state from this node's disk. Raises ValueError, or MachineMistake if a user's machine refuses it: the file has
    passed its checksums, so nobody must be told that the disk is damaged."""
    prepared = state.prepare(chunks)
    try:
        state.restore(prepared)
    except Exception as error:
        if state.checked is None or isinstance(error, NewerFormat):
            raise
        raise MachineMistake(
            f"the state machine cannot restore the state that this node has saved ({type(error).__name__}: {error}). Nothing is "
            "lost: start the node with the earlier code, or let `restore` read the earlier snapshots, too"
        ) from error


def apply_checked(
    state: ReplicatedState, entry: bytes, expected: Check | None, code: bytes, *, with_state: bool = True
) -> tuple[list[Applied], Check]:
    """Apply an entry with commands. Returns what `state.apply` does, and the entry's check. Raises ReplayDiffers if that
    contradicts `expected`, and ApplyFailed. `with_state`: whether to compare the state, too, if `expected` has a hash of it."""
    try:
        applied = state.apply(entry)
    except ApplyFailed as error:
        if expected is None or expected.chain != state.chain[:HASH_BYTES] or isinstance(error.__cause__, MemoryError):
            raise
        raise ReplayDiffers(expected, f"raises {type(error.__cause__ or error).__name__}", code) from error
    results = meaning.hash_of_results(state, applied)[:HASH_BYTES]
    found = Check(state.applied_index, state.chain[:HASH_BYTES], results, NO_STATE, code)

    # A disk that was lost or rolled back may have put another entry at this index. The check says nothing about that one.
    if expected is None or expected.chain != found.chain:
        return applied, found
    sometimes("an entry is applied again, and compared with its check")
    if expected.results != found.results:
        raise ReplayDiffers(expected, "gives other results than were acknowledged", code)
    if with_state:
        _compare_state(state, expected, code)
    return applied, expected


def _compare_state(state: ReplicatedState, expected: Check, code: bytes) -> None:
    if expected.state != NO_STATE and expected.state != meaning.hash_of_machine(state)[:HASH_BYTES]:
        raise ReplayDiffers(expected, "leaves another state than before", code)


class Replay:
    """Applies the entries of a replica with a user's machine, and makes or compares their checks."""

    def __init__(
        self, *, checks: CheckTable, code: bytes, disk: Disk, backlog: Backlog, digests: DigestWatch, compaction: Compaction,
        snapshots: SnapshotSchedule, at_checkpoints: bool,
    ) -> None:  # fmt: skip
        """`checks`: those in the journal. `code`: as in `Settings`. `at_checkpoints`: whether snapshots are taken at checkpoints
        only."""
        self.checks = checks
        self.deadline = NEVER
        """When `tick` is due."""
        self.difference = ""
        """How the replay has contradicted a check. Empty if it has not, or if the state has been repaired since."""
        self._code = code
        self._disk = disk
        self._backlog = backlog
        self._state = backlog.state
        self._digests = digests
        self._compaction = compaction
        self._snapshots = snapshots
        self._at_checkpoints = at_checkpoints

        self._peers: PeerChecks | None = None
        self._last_index_at_start = 0
        self._applied_before = 0  # a release without checks has applied the entries up to here, so they wait for nobody
        self._waits_since = 0
        self._waiting_term = 0  # that of the entry which waits
        self._has_reported_wait = False
        self._compare_at = NEVER  # when to ask the leader for a comparison of the digests
        self._comparisons_asked = 0
        self._first_compared_state = 0  # the states after earlier entries are not compared, which shortens the replay
        self._acknowledged_index = 0  # the last entry whose results this node has given as the leader

        self._unhashed: Check | None = None  # the last entry's check, if the state has not been hashed since
        self._hash_at = 0  # from this time on, the state may be hashed again
        self._hash_us = _FIRST_GUESS_US  # how long that takes at most
        self._hashed_at: int | None = None  # when the turn began that has hashed it, until the next turn

        self._is_unsaved = False  # whether commands have been applied since the start or since the state was saved
        self._saved_index = 0  # the index in the file of `saved_state`
        self._saving_job = 0

    # ------------------------------------------------------------------------------------------------ start

    def start(self, view: CoreView, is_byzantine: bool, effects: Effects) -> None:
        """Prepare the replay. `view`: that of the recovered core. `is_byzantine`: whether peers may lie."""
        self._last_index_at_start = view.last_index
        if self._state.witness:
            return
        names = self._disk.names()
        if ACCEPT_FILE in names:
            self.checks.void()
            self._compaction.perform([Remove(ACCEPT_FILE), SyncDirectory()], effects)
            effects.events.append(("replay_accepted", {}))
        if self._at_checkpoints and repair.FILE not in names:
            self._resume(effects)

        # Queries are answered as soon as the entries that are known to be committed have been applied.
        pending = self.checks.after(self._state.applied_index)
        hashed = [check.index for check in pending if check.state != NO_STATE and check.index <= view.commit_index]
        self._first_compared_state = max(hashed, default=0)
        self._backlog.unchecked_to = pending[-1].index if pending else 0

        earlier = NO_CODE if self.checks.newest is None else self.checks.newest.code
        if earlier == self._code:
            return
        self._compare_at = self.deadline = 0
        if ACCEPT_FILE not in names:
            liars = (len(view.members) - 1) // 3 if is_byzantine else 0
            self._peers = PeerChecks(self._digests, self.checks, view.last_index, needed=liars + 1, has_checks=earlier != NO_CODE)
            if earlier == NO_CODE:
                self._applied_before = view.commit_index

    def _resume(self, effects: Effects) -> None:
        """Continue with the state that was saved at the last orderly shutdown, unless a snapshot is newer."""
        index, chunks = saved_state.read(self._disk) or (0, [])
        if index <= self._state.applied_index:
            self._compaction.perform(saved_state.remove_ops(self._disk), effects)
            return
        sometimes("a BFT member starts from the state that it has saved at its shutdown")
        self._saved_index = index
        restore_own(self._state, chunks)

    # ------------------------------------------------------------------------------------------------ apply

    def must_wait(self, entry: bytes, now: int) -> bool:
        """Whether `entry`, the next one, must wait for the checks of peers. If so, `Backlog.waits` is set until one answers."""
        if self._peers is None:
            return False
        index, term, kind = entry_position(entry)
        is_new = index > max(self._state.applied_index, self._applied_before)
        is_unchecked = has_commands(kind) and is_new and index not in self.checks.by_index
        if not is_unchecked or not self._peers.must_wait(index, term):
            self._waits_since = 0
            return False
        self._waits_since = self._waits_since or now
        self._waiting_term = term
        if now - self._waits_since >= peer_checks.MINORITY_WAIT_US:
            self._peers.has_waited_for_minority = True
        if not self._peers.expects_checks and now - self._waits_since >= peer_checks.BRIEF_WAIT_US:
            self._peers = None
            return False
        self._backlog.waits = True
        return True

    def apply(self, entry: bytes, compare: bool, leads: bool) -> list[Applied]:
        """Like `ReplicatedState.apply`, but also raises ReplayDiffers. `leads`: whether this node gives clients the results."""
        state = self._state
        index, _, kind = entry_position(entry)
        if index <= state.applied_index:
            return []  # the saved state includes it
        if not has_commands(kind) or state.witness:
            if compare and kind in (EntryKind.DIGEST, EntryKind.CHECKPOINT):
                self._hash_state()  # a wrong state must get neither a vote in the comparison nor a snapshot
            return state.apply(entry, compare)

        own = self.checks.by_index.get(index)
        expected = own or (self._peers.check_of(index) if self._peers is not None else None)
        commands_before = state.commands_applied
        with_state = index >= self._first_compared_state
        applied, check = apply_checked(state, entry, expected, self._code, with_state=with_state)

        if own is not None and check is not own:
            self.void_checks()  # they are of another history
        if check is not own:
            self.checks.put(check)
        if state.commands_applied > commands_before:
            self._is_unsaved = True
            if leads:
                self._acknowledged_index = index
        elif self._unhashed is None:
            return applied  # without any command, a new starting value changes nothing that a client has seen
        self._unhashed = None if with_state and check.state != NO_STATE else check
        return applied

    def _hash_state(self) -> None:
        """Compare the state with the last entry's check, or complete that check. Raises ReplayDiffers."""
        check, self._unhashed = self._unhashed, None
        if check is None:
            return
        if check.state != NO_STATE:
            _compare_state(self._state, check, self._code)
        elif self._backlog.is_checked:  # otherwise a later check may still show that this state is wrong
            self.checks.put(replace(check, state=meaning.hash_of_machine(self._state)[:HASH_BYTES]))

    def void_checks(self) -> None:
        """Drop all checks, because they may be those of a wrong state."""
        self.checks.void()
        self._unhashed = None
        self._backlog.unchecked_to = 0

    def diverged(self, effects: Effects) -> None:
        """Note that the majority has shown this node's state to be wrong."""
        self.void_checks()
        self._acknowledged_index = self._saved_index = 0
        self._compaction.perform(saved_state.remove_ops(self._disk), effects)

    def differs(self, error: ReplayDiffers, effects: Effects) -> int:
        """Note that the replay has contradicted a check. Returns up to which entry a snapshot must reach to repair that."""
        sometimes("a replay contradicts its checks")
        self.difference = str(error)
        self._unhashed = None
        effects.events.append(("replay_differs", {"index": error.index, "reason": self.difference}))
        return max(error.index, self._backlog.unchecked_to)

    def state_replaced(self) -> None:
        """Note that a peer's snapshot has replaced the state."""
        self._unhashed = None
        self._waits_since = 0
        self._backlog.waits = False

    # ------------------------------------------------------------------------------------------------ peers

    def receive(self, sender: NodeId, message: ChecksWanted | Checks, effects: Effects, quarantined: bool) -> None:
        """Handle a message about checks."""
        if isinstance(message, ChecksWanted):
            applied_index = 0 if self._state.witness or quarantined else self._state.applied_index
            effects.peers.append((sender, peer_checks.answer(self.checks, message, applied_index, self._last_index_at_start)))
        elif self._peers is not None:
            self._peers.receive(sender, message)
            self._backlog.waits = False

    def note_report(self, sender: NodeId, report: DigestReport) -> None:
        """Note a peer's digest. It is all that a node of 0.8.0 tells."""
        if self._peers is not None and not report.code:
            self._peers.note_older_release(sender, report.index)
            self._backlog.waits = False

    def complete(self, report: DigestReport) -> None:
        """Add to this node's report what `DigestWatch` needs to compare members that run different code."""
        agreed_index = self._digests.agreed_index
        report.without_texts = meaning.digest_without_texts(self._state)
        report.code = self._code
        # Until a majority has confirmed the state with which this process began, its results may be the wrong ones.
        report.has_acknowledged = 0 < agreed_index < self._acknowledged_index

    # ------------------------------------------------------------------------------------------------- turn

    def note_time(self, now: int, stopping: bool) -> None:
        """Call this when a turn begins. The time since the last one shows how long hashing the state has taken at most."""
        if stopping and self._is_unsaved:
            self.deadline = now  # this turn must not be skipped
        if self._hashed_at is None:
            return
        # The estimate grows in steps, because the process may also have waited for something else.
        self._hash_us = max(_FIRST_GUESS_US, min(now - self._hashed_at, 2 * self._hash_us))
        self._hash_at = max(self._hash_at, now - HASHING_BURST_US) + HASHING_SHARE * self._hash_us
        self._hashed_at = None

    def tick(self, now: int, leader: NodeId | None, effects: Effects, stopping: bool, quarantined: bool) -> None:
        """Do what is due, after the entries of a turn have been applied. `leader`: None if it is this node. Raises
        ReplayDiffers."""
        self.deadline = NEVER
        if self._unhashed is not None and not self._state.digest_unfinished:
            self._hash_if_due(now, effects, stopping=stopping)
        if 0 < self._saved_index <= self._compaction.index:
            self._saved_index = 0
            self._compaction.perform(saved_state.remove_ops(self._disk), effects)
        if stopping:
            if not quarantined:
                self._save(effects)
            return
        if self._peers is not None:
            self._ask_peers(self._peers, now, effects)
        if self._compare_at < NEVER:
            self._ask_for_comparison(now, leader, effects)

    def _hash_if_due(self, now: int, effects: Effects, *, stopping: bool) -> None:
        would_delay_replies = bool(effects.clients) and self._hash_us > QUICK_HASH_US
        if stopping or (now >= self._hash_at and not would_delay_replies):
            self._hash_state()
            self._hashed_at = now
        else:
            self.deadline = max(self._hash_at, now + 1)

    def _ask_peers(self, peers: PeerChecks, now: int, effects: Effects) -> None:
        if self._state.applied_index >= peers.last_old_index:
            self._peers = None
            self._backlog.waits = False
            return
        if now >= peers.deadline:
            peers.ask(self._state.applied_index, now, effects)
            self._backlog.waits = False  # the members may have changed
        self.deadline = min(self.deadline, peers.deadline)
        if not self._has_reported_wait and (reason := self._wait_reason(now)):
            self._has_reported_wait = True
            effects.events.append(("replay_waits", {"reason": reason}))

    def _ask_for_comparison(self, now: int, leader: NodeId | None, effects: Effects) -> None:
        """An idle cluster compares no digests. But entries without checks may have got another meaning here, and that must come
        out while the other members still have the old one."""
        if self._digests.agreed_index or self._at_checkpoints or self._comparisons_asked == MAX_COMPARISONS:
            self._compare_at = NEVER
            return
        if now >= self._compare_at and leader is not None and not self._backlog.entries:
            self._comparisons_asked += 1
            self._compare_at = now + PACE_US
            effects.peers.append((leader, StateWanted(0)))
        self.deadline = min(self.deadline, max(self._compare_at, now + peer_checks.ASK_US))

    # --------------------------------------------------------------------------------------------- shutdown

    def _save(self, effects: Effects) -> None:
        """Save the state, unless the newest snapshot has it already."""
        if not self._is_unsaved or not self._backlog.is_checked:
            return
        if not self._at_checkpoints:
            self._is_unsaved = False
            self._snapshots.request()
            return
        # The next start passes over checkpoints up to the saved state, so their snapshots must be written first.
        if self._state.digest_unfinished or self._compaction.busy or self._compaction.full:
            return
        self._is_unsaved = False
        self._saved_index = self._state.applied_index
        self._saving_job = self._compaction.compute(partial(saved_state.write_ops, StateCopy(self._state)), effects)

    def job_done(self, number: int) -> None:
        """Handle the end of a job of the snapshots' lane."""
        if number >= self._saving_job:
            self._saving_job = 0

    @property
    def busy(self) -> bool:
        """Whether the state is being saved."""
        return self._saving_job > 0

    # ----------------------------------------------------------------------------------------------- status

    @property
    def is_finished(self) -> bool:
        """Whether all entries that may have been acknowledged before the start have been applied."""
        is_behind_peers = self._peers is not None and self._peers.may_know_more(self._state.applied_index)
        return self._backlog.is_checked and not (is_behind_peers or self.difference)

    def problem(self, now: int) -> str:
        """Return why the replay cannot go on, or an empty text."""
        return self.difference or self._wait_reason(now)

    def _wait_reason(self, now: int) -> str:
        if self._peers is None or not self._waits_since or now - self._waits_since < PATIENCE_US:
            return ""
        silent = ", ".join(self._peers.awaited(self._waiting_term))
        return (
            f"the machine's code or Python has changed, and only {silent} can know which results of entry "
            f"{self._state.applied_index + 1} were acknowledged. Start {silent}, or start this node with the earlier code and "
            f"Python ({_GUIDE})"
        )
