"""What a single node may do next, without the steps that nobody else notices.

A step is *silent* if the node sends no message that was not sent before, wins no election, applies no new entry, begins no
read and violates no property. Examples: it starts a write, or counts a vote that is not the last one. A *move* is any number
of silent steps of a node, followed by one that is not silent. The search tries only moves, so its states do not contain the
silent steps.

This misses no violation. Take any run. A silent step changes only the state of its own node, and the messages that it needs stay
available, since a message may arrive at any time. So the step can as well happen later, directly before the node's next step that
is not silent. If there is none, the step can be left out, because properties are violated only by steps that are not silent. The
changed run consists of moves, and it violates the same property."""

import math
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from consensus.core import NodeId
from sim.explore.exhaust.history import Histories, Violation
from sim.explore.exhaust.node_table import (
    CHANGE,
    INSTALL,
    PROPOSAL,
    READ,
    RESTART,
    SILENCE,
    SNAPSHOT,
    SYNC,
    TIMEOUT,
    NodeTable,
    bits,
)

Left = tuple[int, ...]
"""How often each of the inputs in `_LIMITED` may still happen (see `node_table`)."""
Inputs = tuple[str | int, ...]
"""What happens to a node, first to last. Each item is the number of a message or a constant of `node_table`. An item that begins
with CHANGE or SNAPSHOT also contains the wanted members or an index."""
type Situation = tuple[int, int, Left, int]
"""All that a node's next move depends on: (number of its state, the messages that were sent by it or to it, what may still
happen, number of the history: who has led, and what was committed)."""

_LIMITED: Final = {TIMEOUT: 0, SILENCE: 1, RESTART: 2, PROPOSAL: 3, CHANGE: 4, READ: 5, SNAPSHOT: 6}
"""Input -> its position in `Left`."""


@dataclass(slots=True, frozen=True)
class Move:
    """A move of a node. `inputs`: what happens to the node. `state`, `left` and `history`: their values after the move, as in
    `Situation`. `sent`: the messages that the node sends and that were not sent before, as bits."""

    inputs: Inputs
    state: int
    sent: int
    left: Left
    history: int


class BadMove(Exception):
    """A node can violate a property. `inputs`: what must happen to it."""

    def __init__(self, violation: str, inputs: Inputs) -> None:
        super().__init__(violation)
        self.inputs = inputs


class OutOfTime(Exception):
    """The deadline has passed before all moves of a node were found."""


class Moves:
    """Finds the moves of nodes, and remembers them."""

    def __init__(self, table: NodeTable, histories: Histories, changes: Sequence[Sequence[NodeId]] = ()) -> None:
        """`changes`: the sets of members that operators may ask for."""
        self._table, self._histories = table, histories
        self._changes = [CHANGE + ", ".join(members) for members in changes]
        self.deadline = math.inf
        """By the monotonic clock. A core that counts repeated messages has endless silent steps, and only this ends them."""
        self._moves: dict[Situation, list[Move]] = {}
        self._explored: dict[Situation, tuple[dict[tuple[int, Left], Inputs], list[Move]]] = {}

    def of(self, member: int, situation: Situation) -> list[Move]:
        """Return all moves of a node, except those that another one covers. `member`: its position among the members. Raises
        BadMove and OutOfTime.

        Suppose two moves differ only in the state to which they lead the node. If silent steps lead from the first of these
        states to the second, the second move is left out: whatever can follow it can also follow the first move."""
        known = self._moves.get(situation)
        if known is None:
            alike: dict[tuple[int, Left, int], list[Move]] = {}
            for move in self._explore(member, situation)[1]:
                alike.setdefault((move.sent, move.left, move.history), []).append(move)
            known = []
            for (sent, left, history), moves in alike.items():
                covered: set[int] = set()
                for move in moves if len(moves) > 1 else ():
                    if move.state not in covered:
                        try:
                            reached, _ = self._explore(member, (move.state, situation[1] | sent, left, history))
                        except BadMove as bad:
                            raise BadMove(str(bad), (*move.inputs, *bad.inputs)) from None
                        covered |= {other.state for other in moves if other is not move and (other.state, left) in reached}
                known += [move for move in moves if move.state not in covered]
            self._moves[situation] = known
        return known

    def _explore(self, member: int, situation: Situation) -> tuple[dict[tuple[int, Left], Inputs], list[Move]]:
        """Return two things: a table of what silent steps can reach, and all moves. The table: (state, what may still happen) ->
        the inputs that lead there."""
        if situation in self._explored:
            return self._explored[situation]
        node, messages, left, history = situation
        table, name = self._table, self._table.members[member]
        inbox = [*bits(messages & table.sent_to[member])]
        silent: dict[tuple[int, Left], Inputs] = {(node, left): ()}
        moves: dict[tuple[int, int, Left, int], Move] = {}
        todo = [(node, left)]
        for state, rest in todo:  # the loop appends to this list
            if time.monotonic() > self.deadline:
                raise OutOfTime
            for what in self._inputs(state, rest, inbox):
                step = table.step(state, what)
                inputs = (*silent[state, rest], what)
                try:
                    after = self._histories.after(history, name, table.facts[state], step, table.facts[step.state])
                except Violation as violation:
                    raise BadMove(str(violation), inputs) from None
                spent = _spend(rest, what)
                sent = step.sent & ~messages
                if sent or after != history:
                    moves.setdefault((step.state, sent, spent, after), Move(inputs, step.state, sent, spent, after))
                elif (step.state, spent) not in silent:
                    silent[step.state, spent] = inputs
                    todo.append((step.state, spent))
        self._explored[situation] = silent, [*moves.values()]
        return self._explored[situation]

    def _inputs(self, state: int, left: Left, inbox: Sequence[int]) -> Iterator[str | int]:
        """Yield everything that can happen to a node in this state."""
        timeouts, silences, restarts, proposals, changes, reads, snapshots = left
        facts = self._table.facts[state]
        if restarts:
            yield RESTART
        if facts.writes:
            yield SYNC
        if self._table.waits(state):
            return
        yield from inbox
        if timeouts:
            yield TIMEOUT
        if silences and facts.leads:
            yield SILENCE
        if proposals and facts.leads:
            yield PROPOSAL
        if changes and facts.leads:
            yield from self._changes
        if reads and facts.leads:  # each copy of a follower's request would start another round, without end
            yield READ
        if snapshots:
            yield from (f"{SNAPSHOT}{index}" for index in facts.uncovered)
        if facts.fetches:
            yield INSTALL


def _spend(left: Left, what: str | int) -> Left:
    """Return what may still happen after this input."""
    if isinstance(what, str):
        for begins, place in _LIMITED.items():
            if what.startswith(begins):
                return (*left[:place], left[place] - 1, *left[place + 1 :])
    return left
