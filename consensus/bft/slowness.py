"""Finds the members that are much slower as leaders than the others, for alarms. The protocol itself never uses the result: no
other member could verify it.

A leader that proposes just before the time-out never loses a turn, although every write waits for it. So a node measures two
times for each block that had work to do:

wait      from when this node was in the round and knew of work, until it had the block
duration  the same, but from the block before if there was work all along

A wait does not count in either if it may be the leader's pause to collect batches (`pacing`).

A member is slow if its usual wait is at least `LEAST_WAIT_US`, and `FACTOR` times both the usual duration of the others and this
node's round trip to a quorum. A busy machine or a wide network lengthens these times, and so the bound. The wait begins only when
a quorum has voted for the block before, so that a slow member does not blame the one after it.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from consensus.bft.block import Block
from consensus.bft.committee import Committee
from consensus.bft.pacemaker import Pacemaker
from consensus.bft.pacing import Pacing
from consensus.bft.timing import Timing
from consensus.core import NodeId

FACTOR: Final = 4
LEAST_WAIT_US: Final = 20_000
KEPT_TURNS: Final = 32
"""A member is judged by this many of its latest turns."""
KEPT_US: Final = 60_000_000
"""Older turns do not count."""
LEAST_TURNS: Final = 8
"""A member with fewer turns is not judged."""
OUTLIERS: Final = 3
"""This many of the longest times of a member do not count, because every machine stalls now and then."""


class Slowness:
    """See the module docstring. Times in microseconds."""

    def __init__(self, node: NodeId, committee: Committee, timing: Timing, pacemaker: Pacemaker, pacing: Pacing) -> None:
        self._pacing = pacing
        self._node = node
        self._linger = timing.linger
        self._may_be_slow = max(committee.stop, 1)
        self._pacemaker = pacemaker
        self._turns: dict[NodeId, deque[tuple[int, int, int]]] = {
            member: deque(maxlen=KEPT_TURNS) for member in committee.members
        }
        """Member -> (when, wait, duration) of its latest turns."""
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
            self._turns[block.author].append((now, wait - pause, now - began - pause))
        self._last_round, self._last_at = block.round, now

    def slow(self, now: int) -> list[NodeId]:
        """Return the slow members. These are at most as many as may fail, or one."""
        waits: dict[NodeId, int] = {}
        durations: list[int] = []
        for member, turns in self._turns.items():
            recent = [turn for turn in turns if now - turn[0] <= KEPT_US]
            if len(recent) >= LEAST_TURNS:
                waits[member] = _usual([turn[1] for turn in recent])
                durations.append(_usual([turn[2] for turn in recent]))
            elif recent:
                # It may be as far away as one that is judged already.
                durations.append(min([turn[2] for turn in recent]))
        if len(durations) <= self._may_be_slow:
            return []
        slowest_of_the_others = sorted(durations, reverse=True)[self._may_be_slow]
        round_trips = sorted(self._round_trips) or [0]
        bound = max(FACTOR * slowest_of_the_others, FACTOR * round_trips[len(round_trips) // 2], LEAST_WAIT_US)
        return [member for member, wait in waits.items() if wait >= bound]


def _usual(times: list[int]) -> int:
    """Return the mean without the outliers. A median would miss a member that is very late in every third turn."""
    counted = sorted(times)[:-OUTLIERS]
    return sum(counted) // len(counted)
