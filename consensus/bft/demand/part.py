"""The core's interface to this package. A member sends all that the package has to say in one message, `Needs`: at once if
something has changed, and regularly in any case. That makes up for lost messages, and shows that the member is alive."""

from consensus.bft.block import Block, SignedNumber
from consensus.bft.chain import Leader
from consensus.bft.demand.disk_trials import DiskTrials
from consensus.bft.demand.leftovers import drop_leftovers
from consensus.bft.demand.requests import CheckpointRequests
from consensus.bft.demand.rest import Rest
from consensus.bft.demand.switch import Consents
from consensus.bft.epochs.change import Change
from consensus.bft.epochs.transition import Readiness
from consensus.bft.messages import Needs, Rejected
from consensus.bft.pacemaker import Pacemaker
from consensus.bft.storage.ledger import Ledger
from consensus.bft.storage.sync import Responder
from consensus.bft.tuning.attendance import Attendance
from consensus.bft.tuning.health import Health
from consensus.core import NEVER, NodeId, Out


class Demand:
    """See the module docstring. It does nothing if `Timing.on_demand_height` is 0. Times in microseconds."""

    def __init__(
        self, *, ledger: Ledger, pacemaker: Pacemaker, attendance: Attendance, health: Health, change: Change,
        readiness: Readiness, responder: Responder, leader: Leader,
    ) -> None:  # fmt: skip
        self._ledger = ledger
        self._pacemaker = pacemaker
        self._health = health
        self._change = change
        self._readiness = readiness
        self._responder = responder
        self._consents = Consents(ledger)
        self._requests = CheckpointRequests(ledger)
        self._rest = Rest(ledger, pacemaker, attendance, leader)
        self._disk_trials = DiskTrials(ledger, health)

        self._takes_part = ledger.is_member and ledger.timing.on_demand_height > 0
        self._has_switched = False
        self._sent: Needs | None = None
        self._send_at = 0
        self.deadline = NEVER
        """When to call `update`."""
        self.is_watchful = False
        """Whether `update` must also be called after every input."""

    @property
    def expects_blocks(self) -> bool:
        """Whether it is a fault if no block is committed for a while. A follower cannot tell whether the members rest."""
        if self._ledger.is_member:
            return not self._rest.is_waiting
        return self._ledger.tree.committed.block.on_demand is None

    def start(self, now: int, out: Out) -> None:
        if self._ledger.tree.committed.block.on_demand is not None:
            # The journal may begin before the newest certified checkpoint, and no later one may come for hours.
            self._ledger.prune(now, out)
        self._update_soon(now)

    def request_checkpoint(self, index: int, now: int) -> None:
        self._requests.want(index)
        self._update_soon(now)

    def _update_soon(self, now: int) -> None:
        if self._takes_part:
            self.deadline = now

    def on_needs(self, sender: NodeId, message: Needs, now: int, out: Out) -> None:
        """Raises Rejected if the message is invalid."""
        if message.epoch != self._ledger.committee.epoch:
            raise Rejected("needs of another epoch")
        if message.consent and self._ledger.tree.committed.block.on_demand is None:
            self._consents.add(SignedNumber(sender, message.consent_height, message.consent))

        if message.request:
            if self._requests.add(SignedNumber(sender, message.request_index, message.request)):
                self._update_soon(now)
            # The sender has missed the votes. A checkpoint that it has not reached would make it fetch the whole state.
            if message.request_index <= self._ledger.transfer.checkpoints.index <= message.committed_index:
                self._responder.show_checkpoint(sender, now, out)

        self._rest.heard(sender, message, now)
        if sender in self._rest.silent:
            self._update_soon(now)

    def committed(self, is_catching_up: bool, now: int, out: Out) -> None:
        """Do what is due after a commit."""
        ledger = self._ledger
        if ledger.tree.committed.block.on_demand is None:
            return
        if not self._has_switched:
            self._has_switched = out.changed = True  # `CoreView.checkpoint_obstacle` is gone
            self._update_soon(now)

        leads = ledger.is_member and not (self._readiness.resigned or self._health.stands_aside)
        if not leads and not is_catching_up:
            drop_leftovers(ledger, now)

    def update(self, now: int, out: Out) -> None:
        """Renew what this member has signed, begin or end a rest, and tell the others."""
        self._consents.renew()
        self._requests.renew(now)

        is_checkpoint_due = bool(self._requests.for_child(self._ledger.tree.committed.block))
        if is_checkpoint_due:
            self._pacemaker.hurry(now)
        # The turns of a member that does not lead must time out before a write has to wait for that.
        gives_up_turns = self._readiness.resigned or self._health.stands_aside
        self._rest.look(is_checkpoint_due or gives_up_turns or self._change.needs_blocks, now)
        self._disk_trials.update(self._rest.rests, now, out)

        self._report(now, out)
        self.deadline = min(self._send_at, self._rest.deadline)
        self.is_watchful = self._rest.is_watchful or is_checkpoint_due

    def _report(self, now: int, out: Out) -> None:
        ledger, rest = self._ledger, self._rest
        needs = Needs(
            epoch=ledger.committee.epoch,
            round=self._pacemaker.round,
            committed_index=ledger.tree.committed.block.index,
            is_calm=rest.is_calm,
            rests=rest.rests,
            due_round=rest.due_round,
        )
        consent, request = self._consents.own(), self._requests.own()
        if consent is not None:
            needs.consent_height, needs.consent = consent.number, consent.signature
        if request is not None:
            needs.request_index, needs.request = request.number, request.signature
        if now < self._send_at and not _has_news(needs, self._sent):
            return

        interval = rest.report_interval
        if consent is not None or request is not None:
            interval = min(interval, ledger.waits.resend)
        self._sent, self._send_at = needs, now + max(interval, 1)
        out.now += [(peer, needs) for peer in ledger.peers]

    # ----------------------------------------------------------------------------------------------- for a leader

    def signatures(self, parent: Block) -> tuple[SignedNumber, ...]:
        """Return the consents or the requests for a checkpoint that a child of `parent` should contain, if any."""
        if not self._takes_part or parent.ending is not None:
            return ()
        if parent.on_demand is None:
            return self._consents.for_child(parent, self._rest.silent)
        return self._requests.for_child(parent)

    def idle_wait(self, parent: Block, usual: int) -> int:
        """Return how long a leader without batches waits before it proposes a child of `parent`."""
        return 0 if self._requests.for_child(parent) else self._rest.idle_wait(usual)

    # --------------------------------------------------------------------------------------------- for the status

    def checkpoint_obstacle(self) -> str:
        """Return `CoreView.checkpoint_obstacle`."""
        committed = self._ledger.tree.committed.block
        if committed.on_demand is not None:
            return ""
        if committed.ending is not None:
            return "the committee is changing"
        if not self._takes_part:
            return "not every member has consented to checkpoints on request"

        missing = self._consents.missing(committed, self._rest.silent)
        if not missing:
            return "the members are switching to checkpoints on request"
        return f"checkpoints on request need the consent of {', '.join(missing)}, which may be down or run an older release"


def _has_news(needs: Needs, sent: Needs | None) -> bool:
    if sent is None or needs.consent != sent.consent or needs.request != sent.request:
        return True
    return needs.is_calm != sent.is_calm or needs.rests != sent.rests or needs.due_round != sent.due_round
