"""Judges a finished run of the ranking machine by the manual's promises (`sim.virtual.oracles.ranking_reference`).

It replays the committed log, and judges each answer that a client got at the index that the answer names. Clients seldom ask for
the right thing at the right moment, so it also sends queries of its own to the replayed machine. At the end, it tries the
promises about learning on a copy of the state (`sim.virtual.oracles.ranking_trials`)."""

from collections import Counter
from collections.abc import Callable, Sequence
from random import Random
from typing import Final

import msgpack

from consensus import marks
from node.machine import QueryError
from node.ranking import RankingMachine, queries
from sim.check.history import Operation
from sim.check.run.replicated import NodeState
from sim.virtual.base_world import BaseWorld
from sim.virtual.oracles.oracle import Violation, committed
from sim.virtual.oracles.ranking_reference import PUBLISH, SNAPSHOTS, BrokenPromise, Reference, Rows, rows_of
from sim.virtual.oracles.ranking_trials import Trials
from sim.virtual.records.result import ANSWERS_JUDGED, CHECKS_OF

SNAPSHOT_SHARE: Final = 0.03
"""Share of the commands after which a snapshot begins, unless one is under way."""
SNAPSHOT_COMMANDS: Final = 12
"""A snapshot is read after this many further commands."""
VERSIONS_SHARE: Final = 0.05
"""Share of the commands after which all versions are read. Reading completes their copies, so it must be rare."""


class JudgedMachine(RankingMachine):
    """A ranking machine that is compared with the reference after each command. Raises BrokenPromise from `verify`, because the
    replicated state would take an exception of `apply` for a crash. `probe`: returns a random query."""

    def __init__(self, reference: Reference, rng: Random, probe: Callable[[], bytes]) -> None:
        super().__init__()
        self._reference = reference
        self._rng = rng
        self._probe = probe
        self._broken: BrokenPromise | None = None
        self._begun: tuple[Callable[[], Sequence[bytes]], bytes] | None = None
        """A snapshot that has not been read yet, and the digest at its beginning."""
        self._commands_since = 0

    def apply(self, commands: Sequence[bytes]) -> list[bytes]:
        results: list[bytes] = []
        for command in commands:
            fields = msgpack.unpackb(command)
            live = {table: self._live_rows(table) for table in ("users", "items")} if fields[0] == PUBLISH else {}
            results += super().apply([command])
            if self._broken is None:
                try:
                    self._reference.apply(fields, msgpack.unpackb(results[-1]), live)
                    self._examine()
                except BrokenPromise as broken:
                    self._broken = broken
        return results

    def verify(self) -> None:
        """Raise the first BrokenPromise, if there was one."""
        if self._broken is not None:
            raise self._broken

    def _live_rows(self, table: str) -> Rows:
        rows: Rows = {}
        first = 0
        while True:
            answer = msgpack.unpackb(self.query(queries.rows(table, "live", first, details=True)))
            rows |= rows_of(answer)
            first = answer[7]
            if first == answer[0]:
                return rows

    def _examine(self) -> None:
        self._ask(self._probe())
        if self._rng.random() < VERSIONS_SHARE:
            self._examine_versions()
        self._commands_since += 1
        if self._commands_since >= SNAPSHOT_COMMANDS:
            self._finish_snapshot()
        if self._begun is None and self._rng.random() < SNAPSHOT_SHARE:
            self._begun = self.freeze_lazily(), self.digest()
            self._commands_since = 0

    def _ask(self, query: bytes) -> None:
        """Judge the answer to a query, and the one that an overloaded node would give instead."""
        for asked in (query, self.cheaper(query)):
            if asked is None:
                continue
            try:
                answer = self.query(asked)
            except QueryError:
                continue
            self._reference.judge(msgpack.unpackb(query), msgpack.unpackb(answer))
            if asked is not query:
                self._reference.judge_fallback(msgpack.unpackb(query), msgpack.unpackb(answer))

    def finish(self) -> None:
        """Make the checks that follow the last command."""
        self.verify()
        self._finish_snapshot()
        self._examine_versions()
        snapshot = list(self.freeze_lazily()())
        self._reference.judge_snapshot(b"".join(snapshot))
        Trials(snapshot, self._reference, self._rng).run()

    def _examine_versions(self) -> None:
        """Judge the statistics, and the rows of every version."""
        self._ask(queries.stats())
        for version in ("live", *self._reference.versions):
            for table in ("users", "items"):
                self._ask(queries.rows(table, version, details=True))

    def _finish_snapshot(self) -> None:
        """Read the snapshot that is under way. It must restore the state at its beginning."""
        if self._begun is None:
            return
        (chunks, digest), self._begun = self._begun, None
        what = f"a snapshot that was read {self._commands_since} commands after its beginning"
        restored = RankingMachine()
        try:
            restored.restore(chunks())
        except ValueError as error:
            raise BrokenPromise(SNAPSHOTS, f"{what} cannot be restored: {error}") from error
        self._reference.expect(SNAPSHOTS, f"the digest of {what}", restored.digest().hex(), digest.hex())


def judge_run(world: BaseWorld, oracle: str) -> None:
    """Judge a finished run, and count the comparisons in its notes. Raises Violation in the name of `oracle`."""
    checked: Counter[str] = Counter()
    # Marks are to show what the nodes have reached, not what this replay provokes.
    reached = marks.reached()
    try:
        _replay(world, Reference(checked), oracle)
    finally:
        marks.restore(reached)
        world.notes.update({CHECKS_OF + promise: count for promise, count in checked.items()})


def _replay(world: BaseWorld, reference: Reference, oracle: str) -> None:
    answers: dict[int | None, list[Operation]] = {}
    for operation in world.history:
        if operation.op == "query" and operation.outcome == "ok":
            answers.setdefault(operation.index, []).append(operation)
    rng = world.streams.fresh("ranking oracle")
    machine = JudgedMachine(reference, rng, world.machine.workload("oracle", rng).query)
    state = NodeState(machine, world.first_limits)
    index = 0
    try:
        _judge(world, answers.get(0, []), reference, machine)
        for index, entry in enumerate(committed(world) or (), 1):
            state.apply(entry)
            machine.verify()
            _judge(world, answers.get(index, []), reference, machine)
        machine.finish()
    except BrokenPromise as broken:
        raise Violation(f"{oracle}: {broken.promise}", f"at index {index}, {broken}") from None


def _judge(world: BaseWorld, answers: list[Operation], reference: Reference, machine: RankingMachine) -> None:
    for operation in answers:
        assert operation.query is not None
        assert operation.result is not None
        reference.judge(msgpack.unpackb(operation.query), msgpack.unpackb(operation.result))
        world.count(ANSWERS_JUDGED)
        if operation.source != "model" and operation.result != machine.query(operation.query):
            reference.judge_fallback(msgpack.unpackb(operation.query), msgpack.unpackb(operation.result))
            world.count("ranking answers under overload")
