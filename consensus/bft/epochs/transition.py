"""Carries a node from one epoch to the next. This is the core's interface to the other modules of this package.

A change of the committee takes these steps at a node:

1. The operator asks for the next roster (`Transition.request`), and `change` collects the consents of a quorum.
2. A leader puts them into a block, which ends the epoch. The certificate of that block's checkpoint is the *handover*.
3. When the node has the handover, the core calls `Transition.leave`, makes all its parts anew with `settings_of_newest_epoch`,
   and calls `Transition.take_over` on the new `Transition`.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from consensus.bft import disagreement
from consensus.bft.committee import Committee
from consensus.bft.epochs.change import Change
from consensus.bft.epochs.last_blocks import LastBlocks
from consensus.bft.epochs.lineage import Lineage
from consensus.bft.epochs.news import News
from consensus.bft.messages import (
    Batch,
    BatchRequest,
    BlockRequest,
    Blocks,
    Certificates,
    ChangeConsent,
    CheckpointVote,
    Handler,
    Handover,
    Needs,
    NewsRequest,
    Presence,
    ReadReply,
    ReadRequest,
    RollCall,
    Timeout,
    Vote,
)
from consensus.bft.roster import Roster, RosterKeyring
from consensus.bft.signing import Keyring
from consensus.bft.storage import records
from consensus.bft.storage.ledger import Ledger
from consensus.bft.storage.sync import Responder
from consensus.bft.timing import Timing
from consensus.core import NEVER, NodeId, Out, Record, Refusal, RefusalCode
from consensus.marks import sometimes

NAME_THEIR_EPOCH: Final = frozenset((Vote, Timeout, Certificates, CheckpointVote, RollCall, NewsRequest, Needs))
"""The messages by which a node notices that their sender is in another epoch."""
FROM_ANY_NODE: Final = frozenset((BatchRequest, BlockRequest, ReadRequest, NewsRequest, Presence, Handover))
"""The messages that are accepted from nodes outside the committee."""
FOR_FOLLOWERS: Final = FROM_ANY_NODE | {Batch, Blocks, Certificates, ReadReply, RollCall}
"""The messages that a follower accepts. None of them makes it sign for the log."""
HANGS_AFTER_US: Final = 10_000_000
"""A handover that takes longer than this is reported. With a state of 100 MB, it takes 2 to 4 s."""


@dataclass(slots=True)
class Readiness:
    """What the replica has told the core about this node's ability to work. It outlasts an epoch."""

    resigned: bool = False
    """While this is true, this node proposes nothing and answers no roll call."""
    backlog: int = 0
    """How many delivered entries are not applied yet."""


def settings_of_newest_epoch(lineage: Lineage, own_keyring: Keyring, timing: Timing) -> tuple[Committee, Keyring, Timing]:
    """Return what the core's parts are made from in the newest epoch, which must not be the first one."""
    # The members' settings say only how the first chain begins. Every later chain begins like that of a new cluster.
    timing = replace(timing, switch_height=1, probation_from_start=1)
    keyring = RosterKeyring(lineage.newest, lineage.verify, own_keyring)
    return lineage.committee(lineage.epoch), keyring, timing


class Transition:
    """Begins and ends the epoch of `ledger`. Without a `lineage`, that epoch is the only one. Times in microseconds."""

    def __init__(
        self, ledger: Ledger, keyring: Keyring, lineage: Lineage | None, readiness: Readiness, responder: Responder
    ) -> None:
        self._ledger = ledger
        self._epoch = ledger.committee.epoch
        self._lineage = lineage
        self._readiness = readiness
        self.change = Change(ledger, keyring, lineage)
        self.last_blocks = LastBlocks(ledger, responder)
        self.news = News(ledger, lineage, self.last_blocks)
        self._ended_at = NEVER
        """Since when this process knows that the end of the epoch is committed."""

    def handlers(self) -> dict[type, Handler]:
        """Return the handlers of the messages that only a committee which can change needs."""
        if self._lineage is None:
            return {}
        return {
            RollCall: self._on_roll_call,
            Presence: self.change.on_presence,
            ChangeConsent: self.change.on_consent,
            NewsRequest: self.news.on_request,
            BlockRequest: self.last_blocks.on_block_request,
            BatchRequest: self.last_blocks.on_batch_request,
        }

    def start(self, now: int, out: Out) -> None:
        """Do what is due when the core starts."""
        tree = self._ledger.tree
        height = (tree.get(self._ledger.state.high_qc.block) or tree.committed).block.height
        if height:
            self.change.restarted(height)
        self.fetch_first_state(now, out)
        self.committed(now, out)

    def committed(self, now: int, out: Out) -> None:
        """Do what is due after a commit."""
        self.change.committed(now, out)
        self.last_blocks.expire(now)
        if self._ledger.has_ended:
            self._ended_at = min(self._ended_at, now)

    def members_at(self, index: int) -> Sequence[NodeId]:
        """Return the members of the committee that orders log entry `index`."""
        if self._lineage is None:
            return self._ledger.committee.members
        return self._lineage.roster_at(index).names

    def all_records(self) -> list[Record]:
        """Return the journal records of all handovers so far."""
        if self._lineage is None:
            return []
        return [(records.HANDOVER, handover) for handover in self._lineage.handovers]

    # ------------------------------------------------------------------------------------------ begin the epoch

    def take_over(self, ended: Ledger, handover: bytes, now: int, out: Out) -> list[Record]:
        """Go on from the ledger of the previous epoch, and tell both committees that `handover` has ended it. Return the records
        that must be in the journal before this node signs anything in the new epoch (E4 in `lineage`)."""
        self._ledger.take_over(ended)
        self.last_blocks.keep(ended, now)
        out.certified = self._ledger.committee.start_index
        self.news.announce(out)
        return [(records.HANDOVER, handover)]

    def fetch_first_state(self, now: int, out: Out) -> None:
        """Begin to fetch the state with which the epoch began, if this node lacks it (E5)."""
        lineage = self._lineage
        if lineage is None or not self._ledger.lacks_state:
            return
        handover = lineage.beginning(self._epoch)
        assert handover is not None
        self._ledger.fetch_first_state(handover, lineage.roster(self._epoch - 1).names, now, out)

    # ------------------------------------------------------------------------------ agree on the next committee

    def request(self, wanted: Roster | None, until: int, now: int) -> None:
        """Work towards the committee `wanted` until the time `until` (E1). None withdraws the request. Raises ValueError if this
        node must not consent to that committee."""
        if self._lineage is None:
            raise ValueError("this core was made without a lineage, so its committee cannot change")
        if wanted is not None:
            self._lineage.check_successor(wanted)
            if not self._ledger.is_member:
                raise ValueError(f"{self._ledger.node} is not in the committee of epoch {self._epoch}, so it has no say")
        self.change.want(wanted, until, now)

    def call_roll(self, now: int, out: Out) -> None:
        """Ask the members of both committees whether they are ready. Call this at `change.deadline`."""
        self.change.call_roll(self._applied_if_working(), now, out)

    def _on_roll_call(self, sender: NodeId, message: RollCall, now: int, out: Out) -> None:
        self.change.answer(sender, message, self._applied_if_working(), now, out)

    def _applied_if_working(self) -> int | None:
        """Return the last entry that this node has applied, or None if it could not work as a member now."""
        ledger = self._ledger
        if ledger.state.forgot or self._readiness.resigned or ledger.lacks_state or ledger.journal.full:
            return None
        return max(0, ledger.delivered_index - self._readiness.backlog)

    # -------------------------------------------------------------------------------------------- end the epoch

    def refusal(self) -> Refusal:
        """Return the answer to a client's write, on a follower or after the end of the epoch."""
        if not self._ledger.is_member:
            return Refusal(RefusalCode.NO_QUORUM, f"{self._ledger.node} is not in the committee of epoch {self._epoch}")
        return Refusal(RefusalCode.BUSY, f"the committee of epoch {self._epoch} is handing over to the next one")

    def why_handover_hangs(self, now: int) -> str:
        """Return a sentence for the operator if the epoch has ended, and the next one has not begun in time."""
        ledger = self._ledger
        if now - self._ended_at < ledger.waits.stretched(HANGS_AFTER_US):
            return ""
        index, quorum = ledger.tree.committed.block.index, ledger.committee.quorum
        signed = ledger.transfer.checkpoints.hashes_at(index)
        missing = [member for member in ledger.committee.members if member not in signed]

        lines = [f"writes have stopped, because epoch {self._epoch} has ended, and no quorum has signed its last snapshot"]
        if len(signed) >= quorum:
            lines.append(f"The reason is that {disagreement.explain(index, signed, quorum)}")
        if len(disagreement.largest_group(signed)) + len(missing) >= quorum:
            lines.append(f"It waits for {', '.join(missing)}. Check that they run, and that their disks have space")
        else:
            lines.append("The members cannot sign again, so the cluster needs `recover`")
        return ". ".join(lines)

    def leave(self) -> bytes:
        """Add the next epoch to the lineage, and return the handover. It must be the ledger's newest checkpoint certificate."""
        sometimes("a node enters the next epoch")
        assert self._lineage is not None
        handover = self._ledger.transfer.checkpoints.encoded()
        self._lineage.extend(handover)
        return handover
