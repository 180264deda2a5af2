"""Finds the members whose turns as leaders cost much time, for alarms. The protocol itself never uses the result: no other member
could verify it. An honest member that is slow gives up its turns (`health`), but a Byzantine one does not.

A leader that proposes just before the time-out never loses a turn, although every write waits for it. So a node measures two
times for each block that had work to do:

wait      from when this node was in the round and knew of work, until it had the block
duration  the same, but from the block before if there was work all along

A wait does not count in either if it may be the leader's pause to collect batches (`pacing`).

A turn is *late* if its wait is at least `Timing.margin`, and `FACTOR` times both the usual duration of the others and this node's
round trip to a quorum. A busy machine or a wide network lengthens these times, and so the bound. The wait begins only when a
quorum has voted for the block before, so that a slow member does not blame the one after it.

A member is slow if its late turns take `COST_PERCENT` of the time in which the cluster has work, and `FACTOR` times as long as
those of the others. It makes no difference how many punctual turns lie between them.
"""

from collections import deque
from dataclasses import dataclass
from typing import Final

from consensus.bft.block import Block
from consensus.bft.committee import Committee
from consensus.bft.pacemaker import Pacemaker
from consensus.bft.timing import Timing
from consensus.bft.tuning.pacing import Pacing
from consensus.core import NEVER, NodeId

FACTOR: Final = 4
COST_PERCENT: Final = 20
KEPT_TURNS: Final = 32
"""This many of a member's latest turns are kept, and as many of its latest long waits."""
KEPT_US: Final = 60_000_000
"""Older turns do not count."""
LEAST_TURNS: Final = 8
"""A member with fewer late turns is not slow."""
OUTLIERS: Final = 3
"""This many of the longest durations of a member are not usual, because every machine stalls now and then."""


@dataclass(slots=True)
class _Wait:
    """A wait for a block. `worked_before`: the sum of the durations of all earlier blocks."""

    ended_at: int
    length: int
    worked_before: int


class Slowness:
    """See the module docstring. Times in microseconds."""

    def __init__(self, node: NodeId, committee: Committee, timing: Timing, pacemaker: Pacemaker, pacing: Pacing) -> None:
        self._pacing = pacing
        self._node = node
        self._linger = timing.linger
        self._may_be_slow = max(committee.stop, 1)
        self._pacemaker = pacemaker
        self._turns: dict[NodeId, deque[tuple[int, int]]] = {member: deque(maxlen=KEPT_TURNS) for member in committee.members}
        """Member -> (when, duration) of its latest turns."""
        self._long_waits: dict[NodeId, deque[_Wait]] = {member: deque(maxlen=KEPT_TURNS) for member in committee.members}
        self._margin = timing.margin
        self._worked = 0
        """The sum of the durations of all blocks."""
        self._round_trips: deque[int] = deque(maxlen=KEPT_TURNS)
        """How long this node's latest blocks took to get their certificates."""
        self._last_round = 0
        self._last_at = 0

    def saw_block(self, block: Block, parent: Block, committed: Block, now: int) -> None:
        """Note that a valid block has arrived, or that this node has made it. `committed`: the last committed block."""
        pacemaker = self._pacemaker
        if block.round != pacemaker.round or block.round == self._last_round:
            return
        follows = parent.round == self._last_round == block.round - 1 and parent.round > 0
        if follows and parent.author == self._node:
            # The votes for a block with entries may have gone to the next leader first, and that one may be slow (`voter`).
            detour = self._linger if parent.payload or parent.mark else 0
            self._round_trips.append(pacemaker.entered - self._last_at - detour)
        if follows and block.index > committed.index and pacemaker.busy_since <= now:
            began = self._last_at if parent.index > committed.index else pacemaker.busy_since
            wait = now - pacemaker.busy_since
            # Each leader computes its pause from its own measurements, so allow for a longer one than this node would make.
            pause = wait if 2 * wait <= 3 * self._pacing.expected_pause() else 0
            self._turns[block.author].append((now, now - began - pause))
            if wait - pause >= self._margin:
                self._long_waits[block.author].append(_Wait(now, wait, self._worked))
            self._worked += now - began
        self._last_round, self._last_at = block.round, now

    def forget(self, known_slow: list[NodeId]) -> None:
        """Forget the waits that these members explain, so that the alarm ends when the probes clear them (`health`). If this node
        is one of them, no leader is to blame for what has arrived late."""
        for member, waits in self._long_waits.items():
            if member in known_slow or self._node in known_slow:
                waits.clear()

    def slow(self, now: int) -> list[NodeId]:
        """Return the slow members."""
        bound = self._bound(now)
        late = {
            member: [wait for wait in waits if wait.length >= bound and now - wait.ended_at <= KEPT_US]
            for member, waits in self._long_waits.items()
        }
        return [member for member, waits in late.items() if len(waits) >= LEAST_TURNS and self._costs_much(member, late)]

    def _costs_much(self, member: NodeId, late: dict[NodeId, list[_Wait]]) -> bool:
        """Judge the time in which a member has had its last `LEAST_TURNS` late turns. `late`: those of all members."""
        since = late[member][-LEAST_TURNS].worked_before
        costs = {name: sum([wait.length for wait in waits if wait.worked_before >= since]) for name, waits in late.items()}
        if 100 * costs[member] < COST_PERCENT * (self._worked - since):
            return False
        return costs[member] >= FACTOR * self._worst_of_the_others(list(costs.values()))

    def _bound(self, now: int) -> int:
        """Return the wait from which a turn is late; NEVER if too few members have led lately."""
        durations: list[int] = []
        for turns in self._turns.values():
            recent = [duration for when, duration in turns if now - when <= KEPT_US]
            if len(recent) >= LEAST_TURNS:
                durations.append(_usual(recent))
            elif recent:
                # It may be as far away as one that is judged already.
                durations.append(min(recent))
        if len(durations) <= self._may_be_slow:
            return NEVER
        round_trips = sorted(self._round_trips) or [0]
        return FACTOR * max(self._worst_of_the_others(durations), round_trips[len(round_trips) // 2])

    def _worst_of_the_others(self, times: list[int]) -> int:
        """Return the longest of the members' times, without those of as many members as may be slow."""
        return sorted(times, reverse=True)[self._may_be_slow]


def _usual(times: list[int]) -> int:
    """Return the mean without the outliers."""
    counted = sorted(times)[:-OUTLIERS]
    return sum(counted) // len(counted)
