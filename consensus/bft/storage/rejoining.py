"""How a member whose disk was lost, damaged or restored from a copy signs again under its own key.

Such a member has *forgotten* what it signed. It cannot ask the others: they may hide its votes, or show it old checkpoints and
certificates, which are all valid. It needs proof of the present, and gets it from a *nonce*: a batch that it makes after the
loss, and that nobody can have guessed.

J1  A member that has forgotten signs no vote, timeout, proposal or checkpoint, and resends none. Its answer counts for no
    read barrier. This is in its journal, so it outlasts restarts.
J2  It has a nonce ordered like any other batch. Nonces are never taken from the disk, which may be an old copy: each start
    draws a new one.
J3  It resumes when it has committed a block with the nonce. Let k be the round of that block, or of a later committed one.
    The member records a certificate of round k or higher, and then k. From then on it signs only in rounds above k, and only
    checkpoints of such rounds.

Proof that the member keeps the rules in `rules` as if it had forgotten nothing: Let R be the last round that it entered before
the loss. It has signed nothing in a later round, and has seen no certificate of round R or higher. Unless R is 1, a quorum had
voted in round R - 1 or given it up, before the loss. The quorum that certified the nonce's block voted after the loss, because
the block's digest depends on the nonce. The two quorums share an honest member. By S1, its vote for that block is of a round
above R - 1. So k >= R. (That member may have forgotten in between, too. It has then rejoined earlier, and keeps S1 by induction.)

- S1 and S4 hold, because all new signatures are of rounds above R.
- S3 holds, and so does the proof in `reads`, because the recorded certificate is higher than all forgotten ones.
- A vote promises that the voter stores the block. A block of a round up to k is the committed block of round k, or one of its
  ancestors, or will never be committed. The member has the first two kinds again, or a certified state that covers them.
- Its forgotten checkpoint votes are for blocks that were committed before round R, so it signs no checkpoint twice.

The proof counts the member as honest throughout. So any number of members may forget without harm to safety, but each is missing
from all quorums until it has rejoined. The proof requires that the process from before the loss has ended.
"""

from collections.abc import Callable

from consensus.bft.block import batch_digest
from consensus.bft.storage import records
from consensus.bft.storage.ledger import Ledger
from consensus.bft.storage.mempool import Mempool
from consensus.bft.timing import SafetyViolation
from consensus.core import Out
from consensus.marks import sometimes

type Nonces = Callable[[], tuple[int, bytes]]
"""Returns a nonce: (kind, payload) of a valid batch that nobody can have seen or guessed. It must never return the same batch
twice, not even after a restart."""


class Rejoining:
    """Carries out J2 and J3 of the module docstring. The parts that sign keep J1 (`PersistentState.forgot`)."""

    def __init__(self, ledger: Ledger, mempool: Mempool, nonces: Nonces | None) -> None:
        self._ledger = ledger
        self._mempool = mempool
        self._nonces = nonces
        self._nonce = b""
        """Digest of the nonce that waits to be ordered; empty if there is none."""
        self._fresh_round = 0
        """Round of a committed block that contains the nonce or follows it; 0 until there is one."""
        self._ticket = 0
        """Number of the journal write that says that this member has rejoined."""

    @property
    def unfinished(self) -> bool:
        """Whether this member is silent, or would be silent again after a power cut."""
        return self._ledger.state.forgot or self._ledger.journal.durable < self._ticket

    def persisted(self, out: Out) -> None:
        """Report the end of `unfinished`, once the journal says that this member has rejoined."""
        if 0 < self._ticket <= self._ledger.journal.durable:
            self._ticket = 0
            out.changed = True

    def begin_again(self) -> None:
        """Called when a running member finds that it has forgotten. A nonce from before that proves nothing."""
        self._nonce, self._fresh_round = b"", 0

    def advance(self, now: int, out: Out) -> bool:
        """Take the next step of a member that has forgotten. Return whether it may sign again. Raises ValueError if the core has
        no source of nonces."""
        ledger = self._ledger
        if not self._fresh_round:
            if not ledger.payloads.is_ordered(self._nonce):
                self._offer_nonce(now, out)
                return False
            self._fresh_round = ledger.tree.committed.block.round
        state = ledger.state
        # The block of an installed state is committed, although this node may not have seen its certificate.
        if state.high_qc.round < self._fresh_round:
            return False
        # A new epoch commits blocks without its first state. The operator must not give up the next disk before this one has it.
        if ledger.lacks_state:
            return False
        sometimes("a member that has forgotten what it signed rejoins")
        state.forgot = False
        state.rejoined_round = self._fresh_round
        # In this order, a power cut between the two records leaves the member silent.
        ledger.journal.record(out, now, state.last_signed.record(), records.rejoined(state.rejoined_round))
        self._ticket = ledger.journal.ticket
        return True

    def _offer_nonce(self, now: int, out: Out) -> None:
        """Send a new nonce to all members, unless one still waits to be ordered. The mempool resends that one."""
        ledger = self._ledger
        if ledger.payloads.is_queued(ledger.node, self._nonce):
            return
        if self._nonces is None:
            raise ValueError(f"{ledger.node} has forgotten what it signed, and cannot rejoin: its core was made without `nonces`")
        if ledger.journal.full:
            return
        if self._nonce:
            # The others may have ordered the last nonce in a block that this node will never see. They would not order it again.
            sometimes("a new nonce is drawn: an installed state may have skipped the last one")
        kind, payload = self._nonces()
        digest = batch_digest(kind, payload)
        if ledger.payloads.known(digest):
            raise SafetyViolation(f"{ledger.node}: a nonce was drawn twice")
        refusal = self._mempool.propose([(kind, payload)], now, out)
        self._nonce = digest if refusal is None else b""
