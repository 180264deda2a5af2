"""How a member comes to consent to the next committee (E1 in `lineage`).

The member's operator gives it the roster. The member then calls the roll of that roster again and again, and consents only while

- every new member answers with a signature of its key, and has caught up with the log (`news`),
- those who answer in this way are a quorum of the next committee, and
- a quorum of the present committee answers too, and has had the same snapshot in a `dry_run`.

A member that is silent, or has forgotten what it signed, does not count. So the epoch ends only if this committee could hand
over, and the next one could go on at once.

A consent expires after some blocks, and the member renews it as long as all this holds. So there is one way to give a change
up: the operator withdraws the request, and waits for these blocks.

Nothing here is stored. After a restart, the operator must ask again.
"""

from collections import deque
from typing import Any, Final

from consensus.bft.block import Block, Ending, SignedConsent
from consensus.bft.epochs.dry_run import LEAD_BLOCKS, DryRuns, Proof, decode_results, encode_results
from consensus.bft.epochs.lineage import Lineage
from consensus.bft.messages import ChangeConsent, Presence, Rejected, RollCall
from consensus.bft.roster import Roster, RosterKeyring, Verify
from consensus.bft.signing import Keyring, change_statement, presence_statement
from consensus.bft.storage.ledger import Ledger
from consensus.core import NEVER, NodeId, Out
from consensus.marks import sometimes

CONSENT_ENTRIES: Final = 1 << 14
CONSENT_BLOCKS: Final = 16
MAX_CONSENT_BLOCKS: Final = 256
"""A consent expires after `CONSENT_ENTRIES` log entries, or after twice the blocks of the last second, but within these bounds.
With fewer blocks, the consent of a distant member would expire on its way. An idle log gets hardly any entries, but blocks."""
RENEWALS: Final = 4
"""A member renews its consent this often within its lifetime. Under load, it could expire between two roll calls."""
ROLL_CALL_US: Final = 500_000
IDLE_US: Final = 150_000
"""During a change, roll calls and empty blocks follow each other at least this quickly, even if the settings allow a long time.
Dry runs and the end of a consent wait for blocks."""
PROOF_OUTLASTS_US: Final = 10_000_000
"""If the next committee is not ready for this long, it takes a new dry run. A shorter wait needs none, because the dry run
itself may have made a node fall behind."""
MAX_LAG_US: Final = 1_000_000
"""A node has caught up if it has applied what was committed this long ago. The time grows while the whole cluster is slow."""
_DIGEST_BYTES: Final = 32

SILENT: Final = "silent"
BEHIND: Final = "behind"
WRONG_KEY: Final = "wrong_key"
"""The reasons for which a member of the next committee does not count."""


class _Request:
    """The operator's request for a roster, and what has come of it so far."""

    def __init__(self, roster: Roster, until: int, verify: Verify) -> None:
        self.roster = roster
        self.digest = roster.digest()
        self.until = until
        self.keyring = RosterKeyring(roster, verify)
        self.calls: deque[tuple[int, Block]] = deque()
        """(time, committed block) of the recent roll calls, oldest first."""
        self.awaited: set[NodeId] = set()
        """Who has yet to answer the latest call. Further answers are ignored, because each costs a verification."""
        self.answers: dict[NodeId, tuple[int, int]] = {}
        """Member -> (time of its latest answer, the index that it had applied)."""
        self.wrong_keys: set[NodeId] = set()
        self.proof: Proof | None = None
        """None until the next committee is ready."""
        self.ready_at = 0
        """The time of the latest roll call at which the next committee was ready."""
        self.consents: dict[NodeId, SignedConsent] = {}
        """The latest verified consent of each member of the present committee."""
        self.renew_height = NEVER
        """The committed height at which this member renews its consent; NEVER while it does not consent."""


class Change:
    """See the module docstring. Without a `lineage`, no change can be requested. Times in microseconds."""

    def __init__(self, ledger: Ledger, keyring: Keyring, lineage: Lineage | None) -> None:
        self._ledger = ledger
        self._node = ledger.node
        self._committee = ledger.committee
        self._keyring = keyring
        self._lineage = lineage
        self._request: _Request | None = None
        self.dry_runs = DryRuns(ledger)
        self._called_at: dict[NodeId, int] = {}
        """Member -> when it has last called the roll."""
        self._unequal_snapshots = (-1, "")
        """The entry at which a dry run has last found equal states with different snapshots, and the explanation."""
        self.deadline = NEVER
        """When to call `call_roll`."""
        self.consents_end = 0
        """When the block at this height is committed, all consents that this member has signed have expired."""
        self._hurries_until = 0
        """Until this height is committed, a change is being prepared or given up."""

    def restarted(self, height: int) -> None:
        """Note that this member has forgotten its consents, which it signed at this height at the latest."""
        self.consents_end = height + MAX_CONSENT_BLOCKS

    @property
    def needs_blocks(self) -> bool:
        """Whether a change is being prepared or given up."""
        return self._request is not None or self._ledger.tree.committed.block.height < self._hurries_until

    def idle_wait(self, configured: int) -> int:
        """Return how long a leader with nothing to propose waits."""
        return min(configured, IDLE_US) if self._ledger.tree.committed.block.height < self._hurries_until else configured

    def _hurry(self, until: int) -> None:
        height = self._ledger.tree.committed.block.height
        self._hurries_until = max(self._hurries_until, min(until, height + MAX_CONSENT_BLOCKS))

    @property
    def wanted(self) -> Roster | None:
        """The roster that the operator has asked for, or None."""
        return None if self._request is None else self._request.roster

    def want(self, roster: Roster | None, until: int, now: int) -> None:
        """Work towards this roster until the time `until`. None withdraws the request, so that its consent expires."""
        if roster is None:
            self._request, self.deadline = None, NEVER
            self._hurries_until = max(self._hurries_until, self.consents_end)
        elif self._request is not None and self._request.roster == roster:
            self._request.until = until
        else:
            assert self._lineage is not None
            self._request, self.deadline = _Request(roster, until, self._lineage.verify), now

    # -------------------------------------------------------------------------------------------- the roll call

    def call_roll(self, applied: int | None, now: int, out: Out) -> None:
        """Call the roll, and renew this member's consent if the earlier answers allow it. `applied`: as in `answer`."""
        request = self._request
        if request is None or now >= request.until:
            self.want(None, now, now)
            return
        waits, committed = self._ledger.waits, self._ledger.tree.committed.block
        self.deadline = now + min(waits.resend, waits.stretched(ROLL_CALL_US))
        self._hurry(committed.height + CONSENT_BLOCKS)
        request.calls.append((now, committed))
        while request.calls[0][0] < now - self._max_lag():
            request.calls.popleft()
        if applied is not None:
            request.answers[self._node] = (now, applied)

        call = RollCall(self._committee.epoch, request.digest)
        if not self._obstacles(request, now):
            self._seek_proof(request, call, now)
        others = [name for name in dict.fromkeys((*request.roster.names, *self._committee.members)) if name != self._node]
        request.awaited = set(others)
        out.now += [(name, call) for name in others]

        request.renew_height = NEVER
        if self._may_consent(request, now):
            self._consent(request, committed, out)

    def _seek_proof(self, request: _Request, call: RollCall, now: int) -> None:
        """Judge the dry runs so far, now that the next committee is ready. Let `call` ask for one if they prove nothing."""
        height = self._ledger.tree.committed.block.height
        if request.proof is None or now - request.ready_at > self._ledger.waits.stretched(PROOF_OUTLASTS_US):
            request.proof = Proof(self._committee.quorum, since=request.calls[0][1].height)
        request.ready_at = now

        proof = request.proof
        proof.note(self._node, list(self.dry_runs.results))
        heard = [name for name, (answered_at, _) in request.answers.items() if answered_at >= now - self._max_lag()]
        proof.judge([name for name in self._committee.members if name in heard], height, now)
        if proof.holds or proof.disagreement:
            self._unequal_snapshots = (proof.unequal_snapshots_at, proof.disagreement)

        if not proof.holds:
            call.dry_run_height = height + LEAD_BLOCKS
            call.dry_run_since = proof.asks_since
            self.dry_runs.ask(call.dry_run_since, call.dry_run_height, now)

    def answer(self, sender: NodeId, call: RollCall, applied: int | None, now: int, out: Out) -> None:
        """Answer a member's roll call. `applied`: the last entry that this node has applied, or None if it could not work as a
        member now."""
        if applied is None or len(call.roster) != _DIGEST_BYTES:
            return
        self._called_at[sender] = now
        self._hurry(self._ledger.tree.committed.block.height + CONSENT_BLOCKS)
        if call.dry_run_height and self._ledger.is_member and self._is_change_requested(now):
            self.dry_runs.ask(call.dry_run_since, call.dry_run_height, now)
        signature = self._keyring.sign(presence_statement(self._committee, call.roster))
        out.now.append((sender, Presence(call.roster, applied, signature, encode_results(self.dry_runs.results))))

    def _is_change_requested(self, now: int) -> bool:
        """Whether an honest operator wants a change. Byzantine members alone must not make this one hash its state."""
        callers = [name for name, called_at in self._called_at.items() if called_at >= now - self._max_lag()]
        return self._request is not None or len(callers) >= self._committee.honest

    def on_presence(self, sender: NodeId, message: Presence, now: int, out: Out) -> None:
        """Note the answer of a member of this committee or the next."""
        request = self._request
        if request is None or message.roster != request.digest or sender not in request.awaited:
            return
        request.awaited.discard(sender)

        keyring = self._keyring if sender in self._committee.members else request.keyring
        if not keyring.verify(sender, presence_statement(self._committee, request.digest), message.signature):
            request.wrong_keys.add(sender)
            return
        request.wrong_keys.discard(sender)
        request.answers[sender] = (now, message.applied)
        if request.proof is not None:
            request.proof.note(sender, decode_results(message.dry_runs))

    def _max_lag(self) -> int:
        waits = self._ledger.waits
        return max(waits.stretched(MAX_LAG_US), 2 * waits.resend)

    def _unready(self, request: _Request, now: int) -> dict[NodeId, str]:
        """Return the members of the next committee that do not count, each with the reason."""
        due_index = request.calls[0][1].index if request.calls else 0
        reasons = {}
        for name in request.roster.names:
            answered_at, applied = request.answers.get(name, (-NEVER, 0))
            if name in request.wrong_keys:
                reasons[name] = WRONG_KEY
            elif answered_at < now - self._max_lag():
                reasons[name] = SILENT
            elif applied < due_index:
                reasons[name] = BEHIND
        return reasons

    def _obstacles(self, request: _Request, now: int) -> list[NodeId]:
        """Return the members because of which this one does not consent."""
        unready = list(self._unready(request, now))
        if len(request.roster.members) - len(unready) < request.roster.quorum:
            return unready
        return [name for name in unready if name not in self._committee.members]

    # ------------------------------------------------------------------------------------------------- consents

    def committed(self, now: int, out: Out) -> None:
        """Do what is due at the block that has just been committed."""
        self.dry_runs.committed(now)
        request, committed = self._request, self._ledger.tree.committed.block
        if request is None or committed.height < request.renew_height:
            return
        if now < request.until and self._may_consent(request, now):
            self._consent(request, committed, out)

    def _may_consent(self, request: _Request, now: int) -> bool:
        if self._ledger.state.forgot or self._obstacles(request, now):
            return False
        return request.proof is not None and request.proof.holds

    def _consent(self, request: _Request, committed: Block, out: Out) -> None:
        sometimes("a member consents to the next committee")
        recent_blocks = committed.height - request.calls[0][1].height
        blocks = min(max(2 * recent_blocks, CONSENT_BLOCKS), MAX_CONSENT_BLOCKS)
        last_index, last_height = committed.index + CONSENT_ENTRIES, committed.height + blocks
        request.renew_height = committed.height + blocks // RENEWALS
        self.consents_end = max(self.consents_end, last_height)

        signature = self._keyring.sign(change_statement(self._committee, request.digest, last_index, last_height))
        request.consents[self._node] = SignedConsent(self._node, last_index, last_height, signature)
        message = ChangeConsent(self._committee.epoch, request.digest, last_index, last_height, signature)
        out.now += [(peer, message) for peer in self._ledger.peers]

    def on_consent(self, sender: NodeId, message: ChangeConsent, now: int, out: Out) -> None:
        """Keep a member's consent, if it is to the roster that this one wants. Raises Rejected if it is invalid."""
        self._hurry(message.last_height)
        request = self._request
        if request is None or (message.epoch, message.roster) != (self._committee.epoch, request.digest):
            return
        statement = change_statement(self._committee, request.digest, message.last_index, message.last_height)
        if not self._keyring.verify(sender, statement, message.signature):
            raise Rejected("a consent with an invalid signature")
        request.consents[sender] = SignedConsent(sender, message.last_index, message.last_height, message.signature)

    def ending(self, parent: Block) -> Ending | None:
        """Return what a child of `parent` needs to end the epoch, or None if it cannot."""
        request = self._request
        if request is None or parent.ending is not None:
            return None
        consents = self._valid_consents(request, parent)
        return Ending(request.roster, tuple(consents)) if len(consents) >= self._committee.quorum else None

    def _valid_consents(self, request: _Request, parent: Block) -> list[SignedConsent]:
        given = [request.consents[name] for name in self._committee.members if name in request.consents]
        return [consent for consent in given if consent.covers(parent.index + 1, parent.height + 1)]

    # --------------------------------------------------------------------------------------------------- status

    def unequal_snapshots(self) -> str:
        """Return what a dry run has found, if it showed a fault of the machine that no later checkpoint has disproved."""
        index, explanation = self._unequal_snapshots
        return explanation if index > self._ledger.transfer.checkpoints.index else ""

    def progress(self, now: int) -> dict[str, Any] | None:
        """Return how far the requested change is, for the node's status. None if there is no request."""
        request = self._request
        if request is None:
            return None
        consents = self._valid_consents(request, self._ledger.tree.committed.block)
        return {
            "roster": request.digest.hex(),
            "members": list(request.roster.names),
            "unready": self._unready(request, now),
            "waits_for": self._obstacles(request, now),
            "proven": request.proof is not None and request.proof.holds,
            "disagreement": None if request.proof is None else request.proof.disagreement or None,
            "consents": [consent.member for consent in consents],
        }
