"""Asks the other members what entries have meant, after a start with other code for a user's machine.

A follower learns that an entry is committed a moment after the client does. So if a cluster stops, a majority may have the last
entries in their logs without having applied them. With new code, they would give these entries a new meaning, and outvote the
one node that has acknowledged the old one. So they first fetch that node's checks (`node.storage.replay_checks`).

They do not wait for a member that cannot be the only one to know. With Raft, that is one which has not led since the entry was
made. A BFT client needs the same result from several members, so there it is any set of fewer members than that.

A node without any check cannot tell whether its code is new, so it asks, too. But its peers may run 0.8.0, which does not
answer. So it waits for them only briefly, unless some of them turn out to have checks."""

from collections import Counter
from contextlib import suppress
from dataclasses import replace
from typing import Final

from consensus.core import NEVER, NodeId
from consensus.quorum import is_quorum
from node.effects import Effects
from node.protocol import Checks, ChecksWanted
from node.replica.digests import DigestWatch
from node.storage.replay_checks import NO_STATE, Check, CheckTable, decode_leader, encode_leader

ASK_US: Final = 100_000
"""Time between two requests. Peers that are still starting miss the first ones."""
BRIEF_WAIT_US: Final = 3 * ASK_US
"""How long an entry waits if nobody is known to have checks. The peer that has sent it is running, and answers at once."""
MINORITY_WAIT_US: Final = 10 * ASK_US
"""How long a BFT member waits for a few silent peers. Then it takes the word of the others, although one of them may lie."""
MAX_CHECKS: Final = 1024
"""An answer has at most so many checks."""


def answer(table: CheckTable, request: ChecksWanted, applied_index: int, last_index: int) -> Checks:
    """Return the answer to a peer's request. `applied_index`: the last entry that this node has applied. `last_index`: where its
    log ended at its start."""
    checks = table.after(request.index)
    complete = len(checks) <= MAX_CHECKS
    reached_index = applied_index if complete else checks[MAX_CHECKS - 1].index
    leaders = [encode_leader(leader, term) for leader, term in table.leaders.items()]
    return Checks([check.encode() for check in checks[:MAX_CHECKS]], reached_index, complete, last_index, leaders)


class PeerChecks:
    """The checks that peers have sent, and whether an entry must wait for more of them."""

    def __init__(self, digests: DigestWatch, own: CheckTable, last_index: int, needed: int, *, has_checks: bool) -> None:
        """`digests` knows the members. `last_index`: where this node's log ended at its start. `needed`: how many peers must say
        the same, so that one of them is honest. `has_checks`: whether this node has any."""
        self.deadline = 0
        """When `ask` is due."""
        self.has_waited_for_minority = False
        """Whether an entry has waited for `MINORITY_WAIT_US`."""
        self._leaders = dict(own.leaders)  # also those that peers have known
        self._digests = digests
        self._last_index = last_index
        self._needed = needed
        self._has_checks = has_checks
        self._with_checks: dict[NodeId, None] = {}  # the peers that have sent any
        self._checks: dict[NodeId, dict[int, Check]] = {}  # from each peer's last answer
        self._reached: dict[NodeId, int] = {}  # a peer has applied the entries up to here, and sent the checks that it has
        self._complete: dict[NodeId, bool] = {}
        self._log_ends: dict[NodeId, int] = {}  # from each peer's first answer, so that new writes do not prolong the search

    @property
    def silent(self) -> list[NodeId]:
        """The peers that have not sent all their checks."""
        node = self._digests.node
        return [member for member in self._digests.members if member != node and not self._complete.get(member)]

    @property
    def expects_checks(self) -> bool:
        """Whether the cluster is known to keep checks."""
        return self._has_checks or len(self._with_checks) >= self._needed

    @property
    def last_old_index(self) -> int:
        """No later entry was acknowledged before this node started, because a quorum has each such entry in its log. NEVER until
        a quorum has answered."""
        if not is_quorum(self._digests.quorums, [self._digests.node, *self._log_ends]):
            return NEVER
        credible = sorted(self._log_ends.values(), reverse=True)[self._needed - 1 :]
        return max([self._last_index, *credible])

    def ask(self, applied_index: int, now: int, effects: Effects) -> None:
        """Ask all peers for their checks, unless all have sent them."""
        if not self.silent:
            self.deadline = NEVER
            return
        self.deadline = now + ASK_US
        node = self._digests.node
        effects.peers += [(member, ChecksWanted(applied_index)) for member in self._digests.members if member != node]

    def receive(self, sender: NodeId, message: Checks) -> None:
        """Note a peer's answer."""
        if sender not in self._digests.members:
            return
        with suppress(ValueError):  # a Byzantine peer may send anything
            self._checks[sender] = {check.index: check for check in map(Check.decode, message.checks[:MAX_CHECKS])}
            self._reached[sender], self._complete[sender] = message.reached_index, message.complete
            if self._needed == 1:  # nobody lies
                for leader, term in map(decode_leader, message.leaders):
                    self._leaders[leader] = max(term, self._leaders.get(leader, 0))
            if message.checks:
                self._with_checks[sender] = None
            self._log_ends.setdefault(sender, max(message.last_index, message.reached_index))

    def note_older_release(self, sender: NodeId, applied_index: int) -> None:
        """Note that a peer which has no checks has applied the entries up to `applied_index`."""
        if sender in self._digests.members:
            self._reached[sender] = applied_index
            self._log_ends.setdefault(sender, applied_index)

    def check_of(self, index: int) -> Check | None:
        """Return the check on which enough peers agree, with a hash of the state if they agree on that, too."""
        claims = [checks[index] for checks in self._checks.values() if index in checks]
        with_state = [claim for claim in claims if claim.state != NO_STATE]
        without_state = [replace(claim, state=NO_STATE) for claim in claims]
        if self._does_without_minority and len({(claim.chain, claim.results) for claim in claims}) == 1:
            return self._agreed(with_state) or without_state[0]
        return self._agreed(with_state) or self._agreed(without_state)

    @property
    def _does_without_minority(self) -> bool:
        """Whether this node goes by its peers' answers, because too few are silent to have convinced a client by themselves."""
        return self.has_waited_for_minority and len(self.silent) < self._needed

    def _agreed(self, claims: list[Check]) -> Check | None:
        counts = Counter((claim.chain, claim.results, claim.state) for claim in claims)
        return next((claim for claim in claims if counts[claim.chain, claim.results, claim.state] >= self._needed), None)

    def may_know_more(self, applied_index: int) -> bool:
        """Whether a peer may have acknowledged an entry after `applied_index`."""
        if not self.expects_checks:
            return False
        return bool(self.silent) or any(checks and max(checks) > applied_index for checks in self._checks.values())

    def awaited(self, term: int) -> list[NodeId]:
        """Return the silent peers that may have acknowledged an entry of `term`."""
        # A leader that has committed anything is known to a member of each quorum. Other protocols than Raft record no leaders.
        if not self._leaders or self.last_old_index == NEVER:
            return self.silent
        return [peer for peer in self.silent if self._leaders.get(peer, 0) >= term]

    def must_wait(self, index: int, term: int) -> bool:
        """Whether a peer that has not answered may have acknowledged entry `index`, for which this node has no check."""
        if index > self.last_old_index or not self.awaited(term) or self.check_of(index) is not None:
            return False
        if self._does_without_minority and not any(index in checks for checks in self._checks.values()):
            return False
        # If running peers have applied it and kept no check, the digests will show whether this node agrees with them.
        return sum(reached >= index for reached in self._reached.values()) < self._needed
