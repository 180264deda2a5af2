"""Lets the chain rest while all is quiet: a leader then waits for `Timing.rest` before it proposes an empty block.

Empty blocks do much work. They find dead leaders and hanging disks before a write has to wait for them, show who votes, and
let exiles and consents run out. So the chain runs at its usual pace whenever there is such work, and the members tell each other
several times a second how they stand (`Needs`). A member from which nothing comes is *silent*.

Q1  A member is *calm* if it has had no reason to want blocks for `QUIET_ROUNDS` rounds.
Q2  It *rests* in a round, that is, gives the leader the long time, if it and all members that are not silent are calm when the
    round begins. As soon as that changes, the leader has only the usual time, counted from that moment.
Q3  A leader uses the long time only while it and all members that are not silent rest, and nobody's rest is over.
Q4  If a member falls silent during a rest, the next rounds wait for nothing until it is passed over. That makes up for the time
    in which the usual rounds would have got nearer to its turn.

Q3 asks for more than Q2, and a member tells at once when it stops resting. So a Byzantine member that says different things to
different members cannot cost an honest leader its turn. It can keep the chain at its usual pace. As a leader, it can use the long
time only while no honest member wants a block, and a write ends that time as it ends any idle wait (`Pacemaker.hurry`).
"""

from typing import Final

from consensus.bft.block import Block
from consensus.bft.chain import Leader
from consensus.bft.messages import Needs
from consensus.bft.pacemaker import Pacemaker
from consensus.bft.policy import rotation
from consensus.bft.storage.ledger import Ledger
from consensus.bft.tuning.attendance import Attendance
from consensus.core import NEVER, NodeId
from consensus.marks import sometimes

QUIET_ROUNDS: Final = 8
"""Enough for `attendance` to judge the members, and for the switches of the schedule to take place."""
ROUNDS_OF_A_WRITE: Final = 3
"""A write needs the leaders of the present round and the next, or of the next two if it just misses a block."""
REPORTS_BEFORE_SILENCE: Final = 3
"""A member is silent when this many of its reports have not come."""


class Rest:
    """See the module docstring. Times in microseconds."""

    def __init__(self, ledger: Ledger, pacemaker: Pacemaker, attendance: Attendance, leader: Leader) -> None:
        self._ledger = ledger
        self._timing = timing = ledger.timing
        self._pacemaker = pacemaker
        self._attendance = attendance
        self._leader = leader
        self.report_interval = max(2 * timing.idle, timing.round) // REPORTS_BEFORE_SILENCE
        """The usual rounds reach a dead member's turn after about two idle waits, so its silence must show no later."""
        self._reports: dict[NodeId, Needs] = {}
        self._heard_at: dict[NodeId, int] = {}
        self.silent: list[NodeId] = list(ledger.peers)

        self.is_calm = False
        self.rests = False
        """Whether this member rests in the present round, or has done so until its time was over."""
        self.due_round = 0
        """The latest round in which that time was over."""
        self._round = 0
        """The round at the latest call of `look`."""
        self._troubled_round = 0
        self._alert_round = 0
        """Q4 applies up to this round."""

    @property
    def is_waiting(self) -> bool:
        """Whether this member expects no block at present."""
        return self.rests and self.due_round < self._round

    @property
    def deadline(self) -> int:
        """When the present rest is over."""
        return self._pacemaker.idle_until if self.is_waiting else NEVER

    @property
    def is_watchful(self) -> bool:
        """Whether `look` must be called after every input. Otherwise once in a `report_interval` is enough."""
        return self.is_calm or self._round <= self._alert_round

    def heard(self, sender: NodeId, report: Needs, now: int) -> None:
        self._reports[sender], self._heard_at[sender] = report, now

    def look(self, wants_blocks: bool, now: int) -> None:
        """Begin or end a rest. `wants_blocks`: this member has a reason to, besides those that this class looks for."""
        round = self._pacemaker.round
        is_new_round, self._round = round != self._round, round

        heard_since = now - self._silence_limit()
        silent = [peer for peer in self._ledger.peers if self._heard_at.get(peer, -NEVER) < heard_since]
        has_changed, self.silent = silent != self.silent, silent
        if wants_blocks or has_changed or self._is_troubled(now):
            self._troubled_round = round
        self.is_calm = round >= self._troubled_round + QUIET_ROUNDS

        if not self.is_calm or not self._are_peers_calm(now):
            self._stop_resting(is_new_round, now)
        elif is_new_round:
            self._begin_resting()
        has_block = self._ledger.state.safety.voted_round >= round
        if self.is_waiting and (has_block or now >= self._pacemaker.idle_until):
            self.due_round = round
            self._wake(now)

        tip = self._tip()
        if round <= self._alert_round and tip is not None and self._leader(tip, round) in silent:
            self._pacemaker.hurry(now)

    def idle_wait(self, usual: int) -> int:
        """Return how long this node waits before it proposes an empty block, if it leads (Q3, Q4)."""
        if self.is_waiting and all(report.rests and report.due_round < self._round for report in self._present_reports()):
            return self._timing.rest
        if self._pacemaker.round <= self._alert_round and self._is_any_leader_silent():
            sometimes("a leader hurries on to the turn of a silent member")
            return 0
        return usual

    # ------------------------------------------------------------------------------------------- the round's time

    def _begin_resting(self) -> None:
        sometimes("a member lets the leader rest")
        if self.silent:
            sometimes("a member rests while another one is dark")
        self.rests = True
        self._pacemaker.rest()
        self._attendance.move_deadline(self._pacemaker.deadline)

    def _stop_resting(self, is_new_round: bool, now: int) -> None:
        if not self.rests:
            return
        if self.is_waiting and not is_new_round:
            sometimes("a rest ends early")
            self._wake(now)
        self.rests = False
        self._alert_round = self._round + len(self._ledger.committee.members)

    def _wake(self, now: int) -> None:
        self._pacemaker.wake(now)
        self._attendance.move_deadline(self._pacemaker.idle_until + self._pacemaker.duration)

    # ------------------------------------------------------------------------------------------------- the others

    def _silence_limit(self) -> int:
        return max(REPORTS_BEFORE_SILENCE * self.report_interval, self._ledger.waits.round)

    def _present_reports(self) -> list[Needs]:
        return [report for peer, report in self._reports.items() if peer not in self.silent]

    def _are_peers_calm(self, now: int) -> bool:
        # A peer in another round has missed something, or this node has. At first, its reports may just be late.
        may_be_late = now - self._pacemaker.entered <= self._silence_limit()
        return all(report.is_calm and (may_be_late or report.round == self._round) for report in self._present_reports())

    def _is_any_leader_silent(self) -> bool:
        members = self._ledger.committee.members
        tip = self._tip()
        return tip is not None and any(members[number] in self.silent for number in tip.schedule)

    # ------------------------------------------------------------------------------------- reasons to want blocks

    def _tip(self) -> Block | None:
        placed = self._ledger.tree.get(self._ledger.state.high_qc.block)
        return None if placed is None else placed.block

    def _is_troubled(self, now: int) -> bool:
        ledger = self._ledger
        committed = ledger.tree.committed.block
        if committed.on_demand is None or self._timing.rest <= self._timing.idle:
            return True

        # The replicas compare their states some blocks after the last write.
        has_work = ledger.payloads.waiting or ledger.tree.last_index > committed.marked[1]
        is_behind = ledger.state.forgot or ledger.lacks_state or ledger.state.high_qc.round > committed.round + QUIET_ROUNDS
        has_failed_round = self._pacemaker.given_up > 0 or self._pacemaker.deadline == NEVER
        if has_work or is_behind or has_failed_round or ledger.journal.stalled(now, ledger.waits.round):
            return True

        tip = self._tip() or committed
        if any(self._leader(tip, self._round + ahead) in self.silent for ahead in range(ROUNDS_OF_A_WRITE)):
            return True
        return not all(self._has_settled(committed, number) for number in range(len(ledger.committee.members)))

    def _has_settled(self, block: Block, number: int) -> bool:
        """Whether the schedule treats a member as it should, and nothing that is counted in blocks needs to run out for it."""
        failures, exile_blocks = 1, self._timing.exile
        if block.rotation is not None:
            failures = block.rotation.failures[number]
            exile_blocks = rotation.exile_blocks(block.rotation, failures)

        last_active, last_skipped = block.standing[number]
        if self._ledger.committee.members[number] not in self.silent:
            # The members of a new cluster never start together. The first writes let the exile of a latecomer run out.
            has_only_started_late = last_skipped <= QUIET_ROUNDS and last_active > last_skipped
            # A single failure stays on record during a rest. It would cost five minutes of blocks to clear it, while it only
            # makes a second exile longer.
            return (number in block.schedule or has_only_started_late) and failures <= 1
        if number in block.schedule:
            return False

        # Its exile runs out now, so that it leads as soon as it is back. The longest one never would: the member's reserved
        # rounds renew it.
        return failures == rotation.MAX_FAILURES or not last_skipped or block.height > last_skipped + exile_blocks
