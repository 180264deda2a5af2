"""Searches for a linearization of one cell (a register, or one key of a store): breadth first, with one layer per return.

The search graph is that of Wing and Gong (1993), with Lowe's just-in-time linearization and memory of configurations (2017). A
configuration consists of the cell's state and the set of pending operations that are already linearized. When an operation
returns, every configuration that does not contain it yet must linearize it now. Other pending operations can be linearized before
it, or at a later return. A layer is the set of configurations that are possible after one return. If a layer is empty, the
history up to this return has no linearization, but the history up to the previous return has one. This return is the point of
failure.

The following rules keep layers small without changing the result. Configuration A is "better" than B if every
continuation of B is also possible from A.

- *Immediate reads*: a pending read of the cell's current value is linearized immediately. It changes nothing, so this is
  better.
- *Hidden changes*: when a write W is linearized, all other pending writes become *optional*, and so do all pending
  appends that did not report the value's new length. An optional operation may have taken effect just before W, where no
  operation could observe it, or it may take effect later. The search does not decide this until it must, which is
  better. One cas (compare-and-set) whose expected value was there before W can be hidden, too. Only one per W,
  because a cas changes the value.
- *No unobserved steps*: if no pending operation can observe a change and a write follows directly, the change is skipped.
  The write makes it a hidden change, which is better.
- *Dead values* (`cells.States`): all values that no later operation observes are one state, or one for each length if
  appends report lengths. If there are no such appends and no failed cas, a write or append that leads to this state is
  linearized only when it returns, because it is legal in every state. A cas may come earlier, while its expected value
  is there.
- *Operations without an answer* are optional from the start. They are dropped once their value is dead.
- *Twins*: of two identical pending operations, the one that returns first is linearized first. They can be exchanged.
- *Dominated configurations*: a configuration is dropped if the same layer contains a better one.

The number of configurations can still grow exponentially with concurrency (deciding linearizability is NP-complete:
Gibbons and Korach 1997). So the width of layers is limited, first to a small number. If the search succeeds, the history
is linearizable. If it fails and no configuration was cut off, the history is not linearizable. Otherwise the limit is
raised.
"""

import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from node.system import resident_bytes as resident_bytes
from sim.check.general.cells import DEAD, FOREVER, IS_APPEND, IS_CAS, IS_MISMATCH, IS_READ, IS_WRITE, Cell, Step

WIDTHS: Final = (400, 8_000, 120_000, 600_000)
"""Limits for the width of layers, tried in this order."""
PATHS: Final = 4_000_000
"""Maximum number of steps of paths (`Link`) that one pass stores. If there are more, the search still gives a verdict, but no
order of the operations that proves it."""
PAIRWISE: Final = 32
"""If at most this many configurations have the same state, every pair of them is compared."""

type Config = tuple[int, int, int]
"""(linearized, optional, state). The first two are bit masks over the pending operations."""
Link = tuple[Any, int, int, int]
"""Last step of a path through the search graph: (previous link or None, number of the linearized operation, position of
the return for which it was linearized, number of the cas hidden before it or -1)."""
type Layer = dict[Config, Link | None]
"""Configurations, each with the end of a path that leads to it. None if the path is empty, or if there are too many links to
store."""


@dataclass(slots=True)
class SearchResult:
    """Result of a search."""

    linearizable: bool | None
    """None if undecided."""
    configurations: int
    reason: str = ""
    failed: Step | None = None
    """If not linearizable: the operation at whose return the search failed."""
    position: int = 0
    """Position of that return among the events of the cell."""
    links: list[Link | None] = field(default_factory=list)
    """If linearizable: the end of one linearization. Otherwise the ends of the partial ones before the failure. Empty if there
    were too many links to store."""


@dataclass(slots=True)
class Budget:
    """Limits of a search. `deadline`: seconds on `time.monotonic`. `memory`: resident memory of this process in bytes."""

    deadline: float
    memory: int = 1_600_000_000

    def spent(self) -> str:
        """Return which limit is exceeded, or an empty string."""
        if time.monotonic() > self.deadline:
            return "the time limit is exceeded"
        resident = resident_bytes()
        if resident > self.memory:
            return f"the memory limit is exceeded: {resident / 1e9:.1f} GB are in use, {self.memory / 1e9:.1f} GB are allowed"
        return ""


def search(cell: Cell, budget: Budget) -> SearchResult:
    """Search for a linearization of a cell's history. The layers are narrow at first, and are widened until the result is certain
    or a limit is reached: that of the budget, or the last of `WIDTHS`."""
    visited = 0
    for width in WIDTHS:
        one_pass = _Pass(cell, budget, width)
        found = one_pass.run()
        visited += found.configurations
        found.configurations = visited
        if found.linearizable is not False or not one_pass.truncated:
            return found
    return SearchResult(None, visited, f"more than {WIDTHS[-1]:,} configurations at once")


class _Spent(Exception):
    """A limit of the budget is exceeded. The text says which one."""


class _Pass:
    """One pass over a cell with one layer width."""

    def __init__(self, cell: Cell, budget: Budget, width: int) -> None:
        self.cell, self.budget, self.width = cell, budget, width
        self.truncated = False
        """True if a layer was too wide, so that configurations were dropped."""
        self.visited = 0
        """Number of configurations visited."""
        self.next_budget_check = 2_000
        self.paths = PATHS
        self.bits: dict[int, int] = {}
        """Operation -> its bit. The entry stays when the operation is no longer pending, but the bit may then be reused."""
        self.spare: list[int] = []
        """Bits of operations that are no longer pending, for reuse."""
        self.top = 0
        """Number of different bits used so far."""
        self.readers: dict[int, int] = {}
        """State -> bits of the pending reads that expect it. `setters` is the same for cas, `excluders` for mismatches (cas that
        failed, because the cell was in another state)."""
        self.setters: dict[int, int] = {}
        self.excluders: dict[int, int] = {}
        self.mismatches = 0
        self.hideable = 0
        """Bits of pending writes, and of pending appends that did not report the value's new length. A later write can hide
        them."""
        self.appends = 0
        self.open_ended = 0
        """Bits of pending operations that never return."""
        self.changes: dict[int, Step] = {}
        """Bit -> step, for all pending operations that can change the cell."""
        self.expiring: list[tuple[int, int, Step]] = []
        """(position, bit, step) of operations that never return. After that position nothing can observe their effect. Sorted,
        the earliest position last."""
        self.cached_steps: list[tuple[int, int, int, int, Step, int]] | None = None
        """Result of `_steps`, until `changes` is modified."""

    def run(self) -> SearchResult:
        """Read the events of the cell in order, and compute a layer at each return. Returns the result for this layer
        width."""
        frontier: Layer = {(0, 0, self.cell.start): None}
        try:
            for step in self.cell.events:
                if step.number not in self.bits:
                    self._invoke(step)
                    continue
                before = frontier
                frontier = self._return(step, step.returned, frontier)
                if not frontier:
                    links = list(before.values()) if self.paths else []
                    return SearchResult(False, self.visited, failed=step, position=step.returned, links=links)
        except _Spent as spent:
            return SearchResult(None, self.visited, str(spent))
        return SearchResult(True, self.visited, links=list(frontier.values())[:1] if self.paths else [])

    # Adding and removing pending operations.

    def _invoke(self, step: Step) -> None:
        bit = self.spare.pop() if self.spare else 1 << self.top
        if bit == 1 << self.top:
            self.top += 1
        self.bits[step.number] = bit
        kind = step.kind
        if kind == IS_READ:
            self.readers[step.state] = self.readers.get(step.state, 0) | bit
            return
        if kind == IS_MISMATCH:
            self.excluders[step.state] = self.excluders.get(step.state, 0) | bit
            self.mismatches |= bit
            return
        if kind == IS_CAS:
            self.setters[step.state] = self.setters.get(step.state, 0) | bit
        elif step.length < 0:
            self.hideable |= bit
        if kind == IS_APPEND:
            self.appends |= bit
        self.changes[bit] = step
        self.cached_steps = None
        if step.returned == FOREVER:
            self.open_ended |= bit
            if step.useful != FOREVER:
                self.expiring.append((step.useful, bit, step))
                self.expiring.sort(key=lambda item: -item[0])

    def _remove(self, step: Step) -> None:
        bit = self.bits[step.number]
        self.spare.append(bit)
        for masks in (self.readers, self.setters, self.excluders):
            if masks.get(step.state, 0) & bit:
                masks[step.state] &= ~bit
                if not masks[step.state]:
                    del masks[step.state]
        self.mismatches &= ~bit
        self.hideable &= ~bit
        self.appends &= ~bit
        self.open_ended &= ~bit
        if self.changes.pop(bit, None) is not None:
            self.cached_steps = None

    def _steps(self) -> list[tuple[int, int, int, int, Step, int]]:
        """Return (bit, kind, state before, state after, step, bits of twins that return earlier) of the pending changes."""
        if self.cached_steps is None:
            twins: dict[tuple[int, ...], int] = {}
            self.cached_steps = []
            for bit, step in sorted(self.changes.items(), key=lambda item: (item[1].returned, item[1].number)):
                what = (step.kind, step.state, step.result, step.text, step.length)
                self.cached_steps.append((bit, step.kind, step.state, step.result, step, twins.get(what, 0)))
                twins[what] = twins.get(what, 0) | bit
        return self.cached_steps

    # Computing one layer.

    def _return(self, target: Step, position: int, frontier: Layer) -> Layer:
        """Compute the next layer: the configurations that remain possible after `target` has returned at `position`.
        `frontier` is the layer before."""
        forgotten = 0
        while self.expiring and self.expiring[-1][0] < position:
            _, bit, step = self.expiring.pop()
            forgotten |= bit
            self._remove(step)
        bit = self.bits[target.number]
        keep = ~(bit | forgotten)
        until, inert = self.cell.states.until, self.cell.inert
        # Appends without an answer are always optional. Do not mark them: their bits are reused once they are dropped.
        answered_appends = self.appends & ~self.open_ended
        readers, excluders, mismatches = self.readers, self.excluders, self.mismatches
        after: Layer = {}
        waiting: list[tuple[Config, bool, Link | None]] = []
        self.next_budget_check -= len(frontier)  # a wide layer takes time even if nothing is left to linearize
        if self.visited >= self.next_budget_check:
            self._check_budget()
        for (done, optional, state), link in frontier.items():
            done &= ~forgotten
            if until[state] < position:
                state = self._die(state)
            done |= readers.get(state, 0)
            if mismatches:
                done |= mismatches & ~excluders.get(state, 0)
            if inert and state == DEAD:
                optional |= answered_appends & ~done
            if done & bit:
                after.setdefault((done & keep, optional & keep, state), link)
                continue
            if optional & bit:
                after.setdefault((done & keep, optional & keep, state), link)
            waiting.append(((done, optional, state), False, link))
        if waiting:
            self._expand(target, position, waiting, after)
        self._remove(target)
        if len(after) > 1:
            after = self._undominated(after)
            if len(after) > self.width:
                self.truncated = True
                after = self._best(after)
        return after

    def _die(self, state: int) -> int:
        """Return the dead state that replaces a state which no later operation can observe."""
        states = self.cell.states
        return states.dead(states.length[state])

    def _expand(self, target: Step, position: int, waiting: list[tuple[Config, bool, Link | None]], after: Layer) -> None:
        """Linearize `target` in every way that is not worse than another. Adds the resulting configurations to `after`."""
        bit = self.bits[target.number]
        keep = ~bit
        seen: set[tuple[Config, bool]] = set()
        while waiting:
            config, after_unobserved, link = waiting.pop()
            key = (config, after_unobserved)
            if key in seen:
                continue
            seen.add(key)
            self.visited += 1
            self.next_budget_check -= len(self.changes) // 50  # a visit looks at all of these, and there can be thousands
            if self.visited >= self.next_budget_check:
                self._check_budget()
            for number, hidden, following, unobserved in self._changes_from(config, after_unobserved, bit, position):
                path: Link | None = None
                if self.paths:
                    self.paths -= 1
                    path = (link, number, position, hidden)
                done, optional, state = following
                if done & bit:
                    after.setdefault((done & keep, optional & keep, state), path)
                else:
                    waiting.append((following, unobserved, path))

    def _changes_from(
        self, config: Config, after_unobserved: bool, bit: int, position: int
    ) -> Iterator[tuple[int, int, Config, bool]]:
        """Yield the pending changes that may come next. Each is (its number, number of the cas hidden before it or -1,
        configuration after it, whether no operation observed it).

        `after_unobserved`: no operation observed the last change, so no write may follow. `bit`: the operation that returns at
        `position`.
        """
        states, texts, inert = self.cell.states, self.cell.texts, self.cell.inert
        until, lengths = states.until, states.length
        readers, setters, mismatches = self.readers, self.setters, self.mismatches
        appends, open_ended = self.appends, self.open_ended
        done, optional, state = config
        undone, droppable = ~done, optional | open_ended
        # What a write can hide: writes and appends, which all become optional, and one cas.
        hideable = (optional | self.hideable) & undone & ~open_ended
        hideable_cas = setters.get(state, 0) & undone & ~droppable
        for own_bit, kind, required, new_state, step, twins in self._steps():
            if done & own_bit:
                continue
            # An identical operation that returns earlier is linearized first, unless it is optional and this one is not.
            if twins & undone and (droppable & own_bit or twins & undone & ~optional):
                continue
            new_optional, hidden = optional, 0
            if kind == IS_WRITE:
                if after_unobserved:
                    continue
                new_optional, hidden = hideable, hideable_cas
            elif kind == IS_CAS:
                if required != state:
                    continue
            else:
                if step.length >= 0 and lengths[state] + len(texts[step.text]) != step.length:
                    continue
                new_state = states.grow(state, step.text, texts)
            if until[new_state] < position:
                new_state = states.dead(lengths[new_state])
            new_done = done | own_bit | readers.get(new_state, 0)
            if mismatches:
                new_done |= mismatches & ~self.excluders.get(new_state, 0)
            new_optional &= ~new_done
            if inert and new_state == DEAD:
                new_optional |= appends & ~new_done & ~open_ended
            unobserved = False
            if not new_done & bit:
                # See "Dead values" at the top of this module.
                if inert and new_state == DEAD and (kind != IS_CAS or droppable & own_bit):
                    continue
                # A write cannot hide an append with a known length, so the write must stay possible after it.
                unobserved = new_done == done | own_bit and not setters.get(new_state, 0) & ~new_done and step.length < 0
                if unobserved and not appends & ~new_done:
                    continue
            if not hidden:
                yield step.number, -1, (new_done, new_optional, new_state), unobserved
            while hidden:
                hidden_bit = hidden & -hidden
                hidden ^= hidden_bit
                yield step.number, self.changes[hidden_bit].number, (new_done, new_optional | hidden_bit, new_state), unobserved

    def _check_budget(self) -> None:
        """Raises _Spent if a limit of the budget is exceeded."""
        self.next_budget_check = self.visited + 4_000
        reason = self.budget.spent()
        if reason:
            raise _Spent(reason)

    def _undominated(self, layer: Layer) -> Layer:
        """Drop configurations for which the layer contains a better one.

        If many configurations have the same state, only better ones that differ in one operation are looked for. This may
        keep too many configurations, but never drops too many.
        """
        open_ended = self.open_ended
        groups: dict[int, list[Config]] = {}
        for config in layer:
            groups.setdefault(config[2], []).append(config)
        worse: set[Config] = set()
        flips = list(self.changes) if any(len(group) > PAIRWISE for group in groups.values()) else []
        for group in groups.values():
            if len(group) > PAIRWISE:
                for config in group:
                    done, optional, state = config
                    for bit in flips:
                        if bit & optional or (bit & open_ended and not bit & done):
                            continue
                        other = (done & ~bit, optional if bit & open_ended else optional | bit, state)
                        if other in layer:
                            worse.add(config)
                            break
                continue
            for config in group:
                done, optional, _ = config
                free = optional | (open_ended & ~done)
                for other in group:
                    if other is not config and not ((done ^ other[0]) | (optional ^ other[1])) & ~free and config not in worse:
                        worse.add(other)
        if self.cell.inert and DEAD in groups and len(layer) <= 4 * PAIRWISE:
            # From a dead value, every continuation starts with a write, and a write is legal in every state.
            for config in layer:
                if config[2] == DEAD:
                    continue
                free = config[1] | (open_ended & ~config[0])
                for other in groups[DEAD]:
                    if not ((config[0] ^ other[0]) | (config[1] ^ other[1])) & ~free:
                        worse.add(other)
        return {config: link for config, link in layer.items() if config not in worse} if worse else layer

    def _best(self, layer: Layer) -> Layer:
        """Keep the most promising configurations: those that have used few operations without an answer, that have many optional
        operations, and whose value later operations observe."""
        open_ended = self.open_ended

        def promise(item: tuple[Config, Link | None]) -> int:
            done, optional, state = item[0]
            return (done & open_ended).bit_count() - optional.bit_count() + (state == DEAD)

        return dict(sorted(layer.items(), key=promise)[: self.width])
