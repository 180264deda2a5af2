"""The search through all runs of a small cluster.

A state of the cluster consists of the states of its nodes, the messages sent so far, the limits on what may still happen (how
many more time-outs, restarts and so on), and the history (who has led, and what was committed). From each state, the search tries
everything that can happen next: a message arrives, a deadline passes, a write finishes, a process restarts. A message may arrive
at any time after it was sent, in any order, several times or never. `history.py` lists the properties that must hold.

State A *covers* state B if everything that can happen after B can also happen after A. That is so if their nodes and histories
are the same, in A at least the same messages were sent, and the limits of A are at least as high. Three rules keep the number of
states small, and none of them misses a violation:

- A state is skipped if a visited one covers it.
- A node may answer a message without changing its own state. Such answers are sent immediately, because the state after them
  covers the state before them.
- Steps of a node that nobody else notices are not tried alone, but together with its next step that others notice (`moves`).

For Raft, a test compares the results with those of a search without these rules. If a member is Byzantine, everything that it can
send now is added at once. That covers all states in which it sends less, because later events never take any of it away."""

import time
from array import array
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from consensus.core import NodeId
from sim.check.assertable import Assertable
from sim.explore.exhaust.history import BEGINNING, Histories, Violation
from sim.explore.exhaust.moves import BadMove, Inputs, Left, Move, Moves, OutOfTime
from sim.explore.exhaust.node_table import SYNC, TIMEOUT, NodeTable, bits
from sim.explore.exhaust.scopes import Scope

REPORT_EVERY: Final = 5_000
"""The progress is reported each time the search has met this many more states."""

Limits = tuple[tuple[int, ...], tuple[int, ...]]
"""How many more times something may happen: (time-outs), (leaders that step down because they hear from nobody, restarts,
commands, changes of the members, reads, snapshots). The time-outs are limited together, or for each node."""
type State = tuple[tuple[int, ...], int, Limits, int]
"""(number of each node's state, the messages that were sent, the limits, number of the history). Messages are a set of
numbers, as the bits of an integer."""
Path = list[tuple[int, Inputs]]
"""Moves of nodes: (position of the node in `Scope.members`, what happens to it)."""


@dataclass(slots=True, frozen=True, repr=False)
class Exploration(Assertable):
    """The result of a search. `states`: how many were visited. `complete`: whether all states of the scope are visited or
    covered. `violation`: the property that does not hold, or empty. `events`: a short run that leads to the violation, as
    text."""

    scope: str
    states: int
    complete: bool
    seconds: float
    violation: str = ""
    events: tuple[str, ...] = ()

    @property
    def passed(self) -> bool:
        """Whether the search has covered its whole scope without finding a violation."""
        return self.complete and not self.violation

    def _explain(self) -> str:
        if self.violation:
            return f"FAILED: {self.scope}: {self.violation}"
        if not self.complete:
            return f"VOID: {self.scope}: the time ran out after {self.states:,} states"
        return f"PASSED: {self.scope}: no violation in all {self.states:,} states"


class ScopeError(ValueError):
    """The cluster of a scope cannot be prepared."""


class Search:
    """Searches one scope. `watch` is called from time to time with the number of states so far."""

    def __init__(self, scope: Scope, watch: Callable[[int], None] = lambda states: None) -> None:
        self.scope = scope
        self.table = NodeTable(
            protocol=scope.protocol,
            members=scope.members,
            slow_disks=scope.slow_disks,
            restarts=scope.restarts > 0,
            founders=scope.founders,
            witnesses=scope.witnesses,
            priorities=scope.priorities,
        )
        self.histories = Histories()
        self._watch = watch
        self._members = scope.members
        self._moves = Moves(self.table, self.histories, scope.changes)
        self._visited: dict[tuple[tuple[int, ...], int], list[tuple[Limits, int]]] = {}
        """(states of the nodes, history) -> (limits, messages) of each visited state that no other covers."""

    def run(self, seconds: float) -> Exploration:
        """Visit all states, or as many as possible within this time, but stop at the first violation. States that take fewer
        moves to reach come first. Raises ScopeError."""
        began = time.monotonic()
        self._moves.deadline = began + seconds
        try:
            first = self.first()
        except Violation as violation:
            events = ("the start of the members, and the election with which the scope begins",)
            return Exploration(self.scope.name, 0, False, time.monotonic() - began, str(violation), events)
        self._is_new(first)
        parents, causes = array("q", [-1]), Path([(0, ())])
        frontier = [(first, 0)]

        def found(complete: bool, violation: str = "", events: tuple[str, ...] = ()) -> Exploration:
            return Exploration(self.scope.name, len(parents), complete, time.monotonic() - began, violation, events)

        while frontier:
            following: list[tuple[State, int]] = []
            for state, place in frontier:
                if (state[2], state[1]) not in self._visited[state[0], state[3]]:
                    continue  # a state that covers this one was met in the meantime
                for member in range(len(self._members)):
                    try:
                        moves = self._moves.of(member, self._situation(state, member))
                    except OutOfTime:
                        return found(False)
                    except BadMove as bad:
                        path = [*_path(parents, causes, place), (member, bad.inputs)]
                        return found(False, str(bad), tuple(self._explain(path)))
                    for move in moves:
                        after = self._after(state, member, move)
                        unsafe = self.table.relayed(after[1])[1]
                        if unsafe:
                            path = [*_path(parents, causes, place), (member, move.inputs)]
                            return found(False, unsafe, tuple(self._explain(path)))
                        if self._is_new(after):
                            parents.append(place)
                            causes.append((member, move.inputs))
                            following.append((after, len(parents) - 1))
                            if not len(parents) % REPORT_EVERY:
                                self._watch(len(parents))
                if time.monotonic() - began > seconds:
                    return found(False)
            frontier = following
        elected = {leader for leaders, _, _ in self.histories.known for _, leader in leaders}
        never = [name for name in self.scope.electable if name not in elected]
        return found(True, f"{never[0]} is elected in no run, although nothing needs to go wrong" if never else "")

    def _is_new(self, state: State) -> bool:
        """Remember a state, unless one that was met before covers it. Returns whether it was remembered."""
        nodes, messages, limits, history = state
        known = self._visited.setdefault((nodes, history), [])
        for other, sent in known:
            if not messages & ~sent and _at_most(limits, other):
                return False
        known[:] = [(other, sent) for other, sent in known if sent & ~messages or not _at_most(other, limits)]
        known.append((limits, messages))
        return True

    # -------------------------------------------------------------------------------------------------- states

    def first(self) -> State:
        """Start all nodes, and hold the election that the scope begins with. Raises ScopeError if that is impossible, and
        Violation."""
        scope, nodes, messages, history = self.scope, list[int](), 0, BEGINNING
        for name, disk in scope.disks.items():
            step = self.table.first(name, disk.journal(), disk.meta(scope.founders or self._members))
            if step.error:
                raise ScopeError(f"scope {scope.name}: {name} cannot start: {step.error}")
            nodes.append(step.state)
            messages |= step.sent
            facts = self.table.facts[step.state]
            # A node may know which of its entries are committed.
            history = self.histories.after(history, name, facts, step, facts)
        each = scope.timeouts
        timeouts = tuple(each.get(name, 0) for name in self._members) if isinstance(each, Mapping) else (each,)
        limits = timeouts, (scope.silences, scope.restarts, scope.proposals, len(scope.changes), scope.reads, scope.snapshots)
        messages |= self.table.relayed(messages)[0]
        if scope.leader is not None:
            messages, history = self._elect(scope.leader, nodes, messages, history)
        for sender, receiver in scope.snapshot_requests:
            if not {sender, receiver} <= {*self._members}:
                raise ScopeError(f"scope {scope.name}: snapshot_requests: {sender} and {receiver} must both have a disk")
            messages |= self.table.snapshot_request(sender, receiver)
        return tuple(nodes), messages, limits, history

    def _elect(self, leader: NodeId, nodes: list[int], messages: int, history: int) -> tuple[int, int]:
        """Hold an election during which messages from and to absent members do not arrive. Changes `nodes`, and returns the
        messages that may still arrive, and the history. Raises ScopeError and Violation."""
        if leader not in self._members:
            raise ScopeError(f"scope {self.scope.name}: the leader {leader} is not a member")
        table, facts, absent = self.table, self.table.facts, self.scope.absent
        chosen = place = self._members.index(leader)
        delivered = 0
        what: str | int = TIMEOUT
        while True:
            before = facts[nodes[place]]
            step = table.step(nodes[place], what)
            nodes[place] = step.state
            messages |= step.sent
            history = self.histories.after(history, self._members[place], before, step, facts[step.state])
            if facts[nodes[chosen]].leads:
                return messages & ~delivered, history
            if facts[step.state].writes:
                what = SYNC
                continue
            for what in bits(messages & ~delivered):
                sender, receiver, _ = table.messages[what]
                if sender not in absent and receiver not in absent:
                    break
            else:
                raise ScopeError(f"scope {self.scope.name}: {leader} cannot be elected")
            delivered |= 1 << what
            place = self._members.index(receiver)

    def _situation(self, state: State, member: int) -> tuple[int, int, Left, int]:
        """Return the part of a state on which the next move of a member depends."""
        nodes, messages, (timeouts, others), history = state
        return nodes[member], messages & self.table.known_to[member], (timeouts[member % len(timeouts)], *others), history

    def _after(self, state: State, member: int, move: Move) -> State:
        """Return the state after a move. It also contains all answers that nodes can send without a change of their own state."""
        nodes, messages, (timeouts, _), _ = state
        nodes = (*nodes[:member], move.state, *nodes[member + 1 :])
        place = member % len(timeouts)
        limits = (*timeouts[:place], move.left[0], *timeouts[place + 1 :]), move.left[1:]
        messages |= move.sent
        before = 0
        while messages != before:
            before = messages
            messages |= self.table.relayed(messages)[0]
            for receiver, node in enumerate(nodes):
                messages |= self.table.answers(node, messages & self.table.sent_to[receiver])
        return nodes, messages, limits, move.history

    # --------------------------------------------------------------------------------------------- explanation

    def _explain(self, path: Path) -> Iterator[str]:
        """Yield the events of a run as text: the given moves, and those answers that they need."""
        table = self.table
        first, messages, _, _ = self.first()
        nodes = [*first]
        answers: dict[int, tuple[int, int]] = {}
        """Message -> (who sent it as an answer, the message that was answered)."""

        def tell(who: int, what: str | int) -> Iterator[str]:
            if not isinstance(what, int):
                yield f"{self._members[who]}: {what}"
                return
            if what in answers:
                yield from tell(*answers.pop(what))
            sender, _, message = table.messages[what]
            yield f"{self._members[who]} receives from {sender}: {message}"

        for who, inputs in path:
            for what in inputs:
                yield from tell(who, what)
                step = table.step(nodes[who], what)
                nodes[who] = step.state
                messages |= step.sent
            before = 0
            while messages != before:
                before = messages
                messages |= table.relayed(messages)[0]
                for receiver, node in enumerate(nodes):
                    for received in bits(messages & table.sent_to[receiver]):
                        for sent in bits(table.answers(node, 1 << received) & ~messages):
                            answers[sent] = receiver, received
                            messages |= 1 << sent


def _at_most(some: Limits, others: Limits) -> bool:
    """Whether each limit of `some` is at most as high as that of `others`."""
    return all(one <= other for mine, its in zip(some, others, strict=True) for one, other in zip(mine, its, strict=True))


def _path(parents: array[int], causes: Path, place: int) -> Path:
    """Return the moves that lead to state number `place`."""
    found = []
    while place > 0:
        found.append(causes[place])
        place = parents[place]
    return found[::-1]
