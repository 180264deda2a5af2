"""The timers of the current round. In each round, one member, the leader, may propose a block. If that takes too long, the
members give up the round.

A leader may let only some members see that its round has ended. So after two thirds of the time-out, members show the certificate
to the next leader, which then still has time to propose. If the next leader collects the votes and proposes nothing, the members
send their votes to all after 20 ms.
"""

from typing import Final

from consensus.bft.policy.waits import Waits
from consensus.core import NEVER
from consensus.marks import sometimes

_MAX_DOUBLINGS: Final = 20


class Pacemaker:
    """See the module docstring. A round ends with a certificate: a quorum has voted for its block (quorum certificate) or has
    given up the round (timeout certificate). The current round is the one after the highest certificate. Times in microseconds.

    A round lasts as long as the cluster needs at present (`waits`). In case that is too short, each round given up since the last
    commit doubles the duration of the next one, up to a bound.
    """

    __slots__ = (
        "_timing", "_waits", "busy_since", "deadline", "entered", "given_up", "hasty", "idle_until", "resend_at", "resends",
        "round", "view_changes",
    )  # fmt: skip

    def __init__(self, waits: Waits) -> None:
        self._timing = waits.timing
        self._waits = waits
        self.round = 1
        self.entered = 0
        self.busy_since = NEVER
        """Since when there has been something to propose or to commit in this round."""
        self.idle_until = 0
        """Until when the leader may wait if there is nothing of the kind."""
        self.given_up = 0
        """Rounds given up since the last commit."""
        self.view_changes = 0
        """Rounds that a quorum has given up since the start."""
        self.hasty = 0
        """Rounds that this node has given up too early since its last vote: a quorum voted for their blocks."""
        self.deadline = NEVER
        """When this node gives up the round; NEVER if it has done so already."""
        self.resend_at = NEVER
        """When this node resends its messages of this round."""
        self.resends = 0
        """How often it has done so."""

    @property
    def duration(self) -> int:
        """How long the leader of this round may take, in microseconds."""
        usual, doublings = self._waits.round, self.given_up + self.hasty
        if not doublings:
            return usual
        longer = usual << min(doublings, _MAX_DOUBLINGS)
        return min(longer, max(self._waits.stretched(self._timing.backoff_most), usual))

    def enter(self, round: int, busy: bool, now: int) -> None:
        """Begin `round`. `busy`: there is something to propose or to commit. If not, the leader may wait for `Timing.idle`
        first."""
        self.round = round
        self.entered = now
        self.busy_since = now if busy else NEVER
        self.idle_until = now + self._timing.idle
        self.deadline = now + self.duration + (0 if busy else self._timing.idle)
        self.resend_at = now + self._waits.resend
        self.resends = 0

    def follow_waits(self, now: int) -> None:
        """Give the current round the duration that `waits` has just changed to, unless this node has given it up."""
        self.resend_at = min(self.resend_at, now + self._waits.resend)
        if self.deadline != NEVER:
            began = min(self.busy_since, self.idle_until)
            self.deadline = max(began + self.duration, now + 1)

    def hurry(self, now: int) -> None:
        """Bring the deadline forward, because there are client commands for the leader to propose now."""
        self.busy_since = min(self.busy_since, now)
        if self.deadline != NEVER:
            self.deadline = min(self.deadline, now + self.duration)

    def rest(self) -> None:
        """Let the leader of this round wait for `Timing.rest`, and not only for `Timing.idle` (`demand.rest`)."""
        self.idle_until = self.entered + self._timing.rest
        self.deadline = self.idle_until + self.duration

    def wake(self, now: int) -> None:
        """End a rest. The leader's time begins now, and so do the growing pauses between the copies of its block."""
        self.idle_until = min(self.idle_until, max(self.entered + self._timing.idle, now))
        self.resends = 0
        if self.deadline != NEVER:
            self.deadline = min(self.deadline, self.idle_until + self.duration)

    def gave_up(self) -> None:
        """Note that this node has given up the round. It has no deadline then, and resends its timeout message until the round
        ends."""
        self.deadline = NEVER

    def resent(self, now: int) -> None:
        """Set the time of the next resend."""
        self.resend_at = now + self._waits.resend
        self.resends += 1

    def failed(self) -> None:
        """Count a round that a quorum has given up."""
        self.view_changes += 1
        self.given_up += 1

    def was_hasty(self) -> None:
        """Count a round that this node gave up although a quorum voted for its block. This node then waits longer.

        Otherwise a healthy node could give up every round before the leader proposes, and never vote. A Byzantine member can
        cause this by sending client commands to this node only: the node then expects a block, but the leader knows of nothing to
        order.
        """
        sometimes("a node gives up a round, but a quorum votes for its block")
        self.hasty += 1

    def voted(self) -> None:
        """Reset `hasty`, because this node keeps up with the others."""
        self.hasty = 0

    def committed(self) -> None:
        """Reset the count of rounds given up since the last commit."""
        self.given_up = 0
