"""How a member comes to consent to the next committee (E1 in `lineage`).

The member's operator gives it the roster. The member then calls the roll of that roster again and again, and consents only while

- every new member answers with a signature of its key, and has caught up with the log (`news`), and
- those who answer in this way are a quorum of the next committee.

A member that is silent, has forgotten what it signed, or runs a release that knows no roll call, does not count. So the epoch
ends only if the next committee could go on at once.

Nothing here is stored. After a restart, the operator must ask again.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Final

from consensus.bft.block import Block, Ending, SignedConsent
from consensus.bft.epochs.lineage import Lineage
from consensus.bft.messages import ChangeConsent, Presence, Rejected, RollCall
from consensus.bft.roster import Roster, RosterKeyring, Verify
from consensus.bft.signing import Keyring, change_statement, presence_statement
from consensus.bft.storage.ledger import Ledger
from consensus.core import NEVER, NodeId, Out
from consensus.marks import sometimes

CONSENT_ENTRIES: Final = 1 << 14
CONSENT_BLOCKS: Final = 256
"""A consent expires after so many log entries, or so many blocks. An idle log gets hardly any entries, but it gets blocks."""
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
        self.calls: deque[tuple[int, int]] = deque()
        """(time, committed index) of the recent roll calls, oldest first."""
        self.awaited: set[NodeId] = set()
        """Who has yet to answer the latest call. Further answers are ignored, because each costs a verification."""
        self.answers: dict[NodeId, tuple[int, int]] = {}
        """Member -> (time of its latest answer, the index that it had applied)."""
        self.wrong_keys: set[NodeId] = set()
        self.consents: dict[NodeId, SignedConsent] = {}
        """The latest verified consent of each member of the present committee."""


class Change:
    """See the module docstring. Without a `lineage`, no change can be requested. Times in microseconds."""

    def __init__(self, ledger: Ledger, keyring: Keyring, lineage: Lineage | None) -> None:
        self._ledger = ledger
        self._node = ledger.node
        self._committee = ledger.committee
        self._keyring = keyring
        self._lineage = lineage
        self._request: _Request | None = None
        self.deadline = NEVER
        """When to call `call_roll`."""

    @property
    def wanted(self) -> Roster | None:
        """The roster that the operator has asked for, or None."""
        return None if self._request is None else self._request.roster

    def want(self, roster: Roster | None, until: int, now: int) -> None:
        """Work towards this roster until the time `until`. None withdraws the request, but not the consents that were sent."""
        if roster is None:
            self._request, self.deadline = None, NEVER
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
        self.deadline = now + self._ledger.waits.resend
        committed = self._ledger.tree.committed.block
        request.calls.append((now, committed.index))
        while request.calls[0][0] < now - self._max_lag():
            request.calls.popleft()
        if applied is not None:
            request.answers[self._node] = (now, applied)
        others = [name for name in request.roster.names if name != self._node]
        request.awaited = set(others)
        call = RollCall(self._committee.epoch, request.digest)
        out.now += [(name, call) for name in others]
        if not self._ledger.state.forgot and not self._obstacles(request, now):
            self._consent(request, committed, out)

    def answer(self, sender: NodeId, call: RollCall, applied: int | None, out: Out) -> None:
        """Answer a member's roll call. `applied`: the last entry that this node has applied, or None if it could not work as a
        member now."""
        if applied is not None and len(call.roster) == _DIGEST_BYTES:
            signature = self._keyring.sign(presence_statement(self._committee, call.roster))
            out.now.append((sender, Presence(call.roster, applied, signature)))

    def on_presence(self, sender: NodeId, message: Presence, now: int, out: Out) -> None:
        """Note the answer of a member of the next committee."""
        request = self._request
        if request is None or message.roster != request.digest or sender not in request.awaited:
            return
        request.awaited.discard(sender)
        if request.keyring.verify(sender, presence_statement(self._committee, request.digest), message.signature):
            request.wrong_keys.discard(sender)
            request.answers[sender] = (now, message.applied)
        else:
            request.wrong_keys.add(sender)

    def _max_lag(self) -> int:
        waits = self._ledger.waits
        return max(waits.stretched(MAX_LAG_US), 2 * waits.resend)

    def _unready(self, request: _Request, now: int) -> dict[NodeId, str]:
        """Return the members of the next committee that do not count, each with the reason."""
        due_index = request.calls[0][1] if request.calls else 0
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

    def _consent(self, request: _Request, committed: Block, out: Out) -> None:
        sometimes("a member consents to the next committee")
        last_index, last_height = committed.index + CONSENT_ENTRIES, committed.height + CONSENT_BLOCKS
        signature = self._keyring.sign(change_statement(self._committee, request.digest, last_index, last_height))
        request.consents[self._node] = SignedConsent(self._node, last_index, last_height, signature)
        message = ChangeConsent(self._committee.epoch, request.digest, last_index, last_height, signature)
        out.now += [(peer, message) for peer in self._ledger.peers]

    def on_consent(self, sender: NodeId, message: ChangeConsent, now: int, out: Out) -> None:
        """Keep a member's consent, if it is to the roster that this one wants. Raises Rejected if it is invalid."""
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
            "consents": [consent.member for consent in consents],
        }
