"""Replays the log that the nodes agreed on, and compares the result with what each client was told.

The entries are read from the nodes' disks and applied one by one to a fresh state, or to a snapshot if the beginning of the log
is gone. Then these rules must hold:

- Every acknowledged write is in the log at the position named in its reply, with the same bytes and the same result.
- Every answer to a query equals, byte for byte, the answer of the replayed state at the index that the reply names. When
  time is short, a node may answer a simpler query instead.
- Every chain value in a reply equals that of the log. A chain value is a hash over all entries up to an index.
- No command takes effect twice, and no refused command takes effect at all.
"""

import contextlib
import gc
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from sim.check.history import Operation
from sim.check.run.linear import Collector, Finding, Positions, describe


@dataclass(slots=True)
class Effect:
    """A command that took effect when its log entry was applied."""

    session: int
    """The client's session. (session, seq) identifies the command, also if the client sends it again."""
    seq: int
    place: int
    """Position of the command within its log entry."""
    command: bytes
    result: bytes


class ReplayState(Protocol):
    """Interface that the replay needs from a replicated state. `sim.check.run.replicated` implements it with the nodes' own
    code."""

    @property
    def chain(self) -> bytes:
        """Chain value at the last applied entry."""

    def restore(self, chunks: list[bytes], expected: tuple[int, bytes]) -> None:
        """Replace the state by a snapshot. Raises ValueError unless it is one with the `expected` index and chain value."""

    def apply(self, entry: bytes) -> Sequence[Effect]:
        """Apply the next encoded entry. Returns the commands that took effect, in order."""

    def query(self, query: bytes) -> bytes:
        """Answer a query from the current state. Raises ValueError if there is no answer."""

    def cheaper(self, query: bytes) -> bytes | None:
        """Return the simpler query that a node may answer instead when time is short, or None."""

    def digest(self) -> bytes:
        """Return a hash of the current state."""


@dataclass(slots=True)
class Replay:
    """Result of a replay. `findings` are the results of its checks. Other checks use the remaining fields."""

    last_index: int
    """The last entry that the replay applied."""
    findings: list[Finding]
    acked_updates: int
    """Number of acknowledged writes that were looked for in the log."""
    acked_updates_lost: int
    """Number of acknowledged writes that are not in the log at the position in their reply, or took effect more than once."""
    positions: Positions
    """Log position at which each command took effect."""
    digests: dict[int, bytes] = field(default_factory=dict)
    """Index -> hash of the state, for the requested indexes."""
    chains: dict[int, bytes] = field(default_factory=dict)
    """Index -> chain value, for the requested indexes."""
    first_index: int = 1
    """The replay began with the state before this entry."""
    earlier_writes: int = 0
    earlier_answers: int = 0
    """Numbers of acknowledged writes and answered queries that were not checked, because they came before that state."""

    @property
    def left_out(self) -> int:
        """Number of operations that were not checked."""
        return self.earlier_writes + self.earlier_answers


def replay_history(
    entries: Iterable[bytes], state: ReplayState, operations: Sequence[Operation], digests_at: Iterable[int] = (), after: int = 0
) -> Replay:
    """Apply the log to a state and compare the history with it.

    `state`: that after the entry with the index `after`. `entries`: the encoded entries that follow. `digests_at`: indexes at
    which to record the hash of the state (digest) and the chain value. The result has one finding for each of `writes_in_log`,
    `results_match`, `exactly_once`, `refused_stay_out`, `answers_match` and `chain_values_match`.
    """
    with collector_paused():
        run = _Run(state, operations, sorted({index for index in digests_at if index >= after}), after)
        last = after
        for last, entry in enumerate(entries, after + 1):
            run.step(last, entry)
        return run.finish(last)


def without_replay(operations: Sequence[Operation], last_index: int) -> Replay:
    """Return the result for a log that ends with this entry, and cannot be replayed at all."""
    succeeded = [operation.op for operation in operations if operation.outcome == "ok"]
    return Replay(
        last_index=0,
        findings=[],
        acked_updates=0,
        acked_updates_lost=0,
        positions={},
        first_index=last_index + 2,  # not even the state after the last entry is known
        earlier_writes=succeeded.count("write"),
        earlier_answers=succeeded.count("query"),
    )


@contextlib.contextmanager
def collector_paused() -> Iterator[None]:
    """Disable the garbage collector inside the `with` block.

    Checks create no reference cycles, and the collector would scan millions of operations again and again.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


class _Run:
    """A replay in progress. Call `step` for each entry, then `finish`."""

    def __init__(self, state: ReplayState, operations: Sequence[Operation], wanted: list[int], after: int) -> None:
        """`wanted`: indexes at which to record the digest and chain value, sorted. `after`: see `replay_history`."""
        self.state = state
        self.after = after
        self.earlier_answers = 0
        self.wanted = wanted[::-1]
        self.digests: dict[int, bytes] = {}
        self.chain_values: dict[int, bytes] = {}
        self.positions: Positions = {}
        self.repeated: dict[tuple[int, int], int] = {}
        """(session, seq) -> how often the command took effect, if more than once."""
        self.writes: dict[tuple[int, int], Operation] = {}
        self.namesakes: dict[tuple[int, int], list[Operation]] = {}
        """Further writes with a (session, seq) that is already in `writes`. There should be none."""
        self.answered: dict[int, list[Operation]] = {}
        """Index -> queries that were answered from the state at this index. Removed once they are checked."""
        self.chained: dict[int, list[Operation]] = {}
        """Index -> operations whose replies named the chain value at this index. Removed once they are checked."""
        writes, answered, chained = self.writes, self.answered, self.chained
        for operation in operations:
            outcome, index = operation.outcome, operation.index
            if operation.op == "write":
                session, seq = operation.session, operation.seq
                if session is not None and seq is not None:
                    name = (session, seq)
                    if writes.setdefault(name, operation) is not operation:
                        self.namesakes.setdefault(name, []).append(operation)
            elif operation.op == "query" and outcome == "ok" and operation.result is not None:
                assert index is not None
                if index < after:
                    self.earlier_answers += 1
                elif index in answered:
                    answered[index].append(operation)
                else:
                    answered[index] = [operation]
            if outcome == "ok" and index is not None and index >= after and operation.chain is not None:
                if index in chained:
                    chained[index].append(operation)
                else:
                    chained[index] = [operation]
        self.present = Collector("writes_in_log")
        self.results = Collector("results_match")
        self.once = Collector("exactly_once")
        self.refused = Collector("refused_stay_out")
        self.answers = Collector("answers_match")
        self.chains = Collector("chain_values_match")
        self.matched: set[tuple[int, int]] = set()
        """(session, seq) of the acknowledged writes that were found where their replies said."""
        self._check_replies(after)

    def step(self, index: int, entry: bytes) -> None:
        """Apply entry `index` and compare its effects with the history."""
        writes, positions, matched, namesakes = self.writes, self.positions, self.matched, self.namesakes
        same = 0
        effects = self.state.apply(entry)
        self.once.counted += len(effects)
        for effect in effects:
            name = (effect.session, effect.seq)
            place = effect.place
            known = len(positions)
            first = positions.setdefault(name, (index, place))
            if len(positions) == known:
                times = self.repeated[name] = self.repeated.get(name, 1) + 1
                self.once.problem(
                    f"command {effect.session}:{effect.seq} took effect {times} times: at entry {first[0]} place "
                    f"{first[1]}, and again at entry {index} place {place}"
                )
                continue
            operation = writes.get(name)
            if operation is None:
                continue
            if (
                operation.result == effect.result
                and operation.index == index
                and operation.place == place
                and operation.outcome == "ok"
                and operation.command == effect.command
            ):
                # Fast path for correct writes, which are nearly all of a long history. `_compare` would find no problem.
                matched.add(name)
                same += 1
            else:
                self._compare(operation, index, effect)
            if namesakes and name in namesakes:
                for other in namesakes[name]:
                    self._compare(other, index, effect)
        self.results.counted += same
        self._check_replies(index)

    def _compare(self, operation: Operation, index: int, effect: Effect) -> None:
        """Compare a write with its effect in entry `index`."""
        if operation.outcome == "refused":
            self.refused.problem(f"{describe(operation)} was refused, but took effect at entry {index} place {effect.place}")
            return
        if effect.command != operation.command:
            self.present.problem(
                f"{describe(operation)}: the log has another command with its sequence number, at entry {index} place "
                f"{effect.place} ({len(effect.command)} bytes, not its {len(operation.command or b'')})"
            )
            return
        if operation.outcome != "ok":
            return
        if (operation.index, operation.place) != (index, effect.place):
            self.present.problem(f"{describe(operation)} took effect at entry {index} place {effect.place}")
            return
        self.matched.add((effect.session, effect.seq))
        self.results.counted += 1
        if effect.result != operation.result:
            self.results.problem(
                f"{describe(operation)} was told {_short(operation.result)}, the log has {_short(effect.result)}"
            )

    def _check_replies(self, index: int) -> None:
        """Check all answers to queries and all chain values that name this index, and record the digest if it is wanted. Called
        right after the entry was applied."""
        for operation in self.answered.pop(index, ()):
            self.answers.counted += 1
            assert operation.query is not None
            try:
                expected: bytes | None = self.state.query(operation.query)
                reason = ""
            except ValueError as error:
                expected, reason = None, str(error)
            if expected != operation.result and operation.source != "model":
                instead = self.state.cheaper(operation.query)
                expected = expected if instead is None else self.state.query(instead)
            if expected != operation.result:
                gives = f"no answer ({reason})" if expected is None else _short(expected)
                self.answers.problem(f"{describe(operation)} was told {_short(operation.result)}, the log has {gives}")
        claims = self.chained.pop(index, ())
        if claims:
            chain = self.state.chain
            self.chains.counted += len(claims)
            for operation in claims:
                if operation.chain != chain:
                    assert operation.chain is not None
                    self.chains.problem(
                        f"{describe(operation)} was told chain value {operation.chain.hex()[:16]}..., the log has "
                        f"{chain.hex()[:16]}..."
                    )
        while self.wanted and self.wanted[-1] == index:
            self.wanted.pop()
            self.digests[index] = self.state.digest()
            self.chain_values[index] = self.state.chain

    def finish(self, last: int) -> Replay:
        """Find what the log lacks, and return all results. `last`: index of the last entry."""
        acked = lost = earlier = 0
        matched, repeated, namesakes = self.matched, self.repeated, self.namesakes
        for name, write in self.writes.items():
            if name in matched and not repeated and not namesakes:
                acked += 1
                self.present.counted += 1
                continue
            for operation in (write, *namesakes.get(name, ())):
                if operation.outcome == "refused":
                    self.refused.counted += 1
                if operation.outcome != "ok":
                    continue
                # An earlier write that the replay has found has taken effect again, or elsewhere than its reply said.
                if name not in self.positions and 0 < (operation.index or 0) <= self.after:
                    earlier += 1
                    continue
                acked += 1
                self.present.counted += 1
                if name not in self.positions:
                    self.present.problem(
                        f"{describe(operation)} was acknowledged, but is not in the log (entries {self.after + 1}..{last})"
                    )
                if name in repeated or name not in matched:
                    lost += 1
        for collector, left in ((self.answers, self.answered), (self.chains, self.chained)):
            for index in sorted(left):
                for operation in left[index]:
                    collector.counted += 1
                    collector.problem(f"{describe(operation)} names an entry after the end of the log at {last}")
        findings = [self.present, self.results, self.once, self.refused, self.answers, self.chains]
        return Replay(
            last_index=last,
            findings=[collector.finding() for collector in findings],
            acked_updates=acked,
            acked_updates_lost=lost,
            positions=self.positions,
            digests=self.digests,
            chains=self.chain_values,
            first_index=self.after + 1,
            earlier_writes=earlier,
            earlier_answers=self.earlier_answers,
        )


def _short(data: bytes | None) -> str:
    if data is None:
        return "nothing"
    text = data[:16].hex()
    return f"{text}{'...' if len(data) > 16 else ''} ({len(data)} bytes)"
