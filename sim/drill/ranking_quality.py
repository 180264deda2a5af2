"""Measures whether power cuts made the model rank worse. Trains one model in the order of the cluster's log, and another one in
the original order of the training data. Compares how well both rank."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from node.ranking import RankingMachine, RankingSettings, commands
from node.state.state import ReplicatedState
from sim.check.audit.audit import ArchivedLog
from sim.check.verdict import Quality
from sim.scenario.scenario import Scenario
from sim.workload.quality import Questions, evaluate, prequential
from sim.workload.stream import Pair, Stream

REFERENCE: Final = {"hr_at_10": 0.6675, "ndcg_at_10": 0.4076}
"""Published results of this model on MovieLens ml-latest-small, with floating point and an update after every interaction."""


class _Recorder:
    """A state machine that only records the commands that take effect, in order."""

    def __init__(self) -> None:
        self.commands: list[bytes] = []

    def check(self, command: bytes) -> str | None:
        return None

    def apply(self, batch: Sequence[bytes]) -> list[bytes]:
        self.commands += batch
        return [b""] * len(batch)

    def query(self, query: bytes) -> bytes:
        return b""

    def digest(self) -> bytes:
        return b""

    def snapshot(self) -> list[bytes]:
        return []

    def restore(self, chunks: Sequence[bytes]) -> None:
        self.commands = []


def _observed_batches(log: ArchivedLog) -> list[list[Pair]]:
    """Returns the interactions (user, item) of each OBSERVE command (which trains the model) that took effect, in log order. If a
    client sent a command twice, `ReplicatedState` applies it only once."""
    recorder = _Recorder()
    state = ReplicatedState(recorder)
    for entry in log:
        state.apply(entry)
    settings = RankingSettings()
    decoded = (commands.decode(command, settings) for command in recorder.commands)
    return [list(zip(fields[1], fields[2], strict=True)) for fields in decoded if fields[0] == commands.Kind.OBSERVE]


def measure_quality(log: ArchivedLog, stream: Stream, scenario: Scenario, sent: int) -> tuple[Quality, Quality]:
    """Returns the quality of the model's rankings as two measures. HR@10 is how often the right item is among the first ten.
    NDCG@10 also counts how high it stands there.

    `log`: the agreed log of the cluster. `stream`: the training data. `sent`: how many of its interactions were sent. For
    comparison, they are also learned in their original order, always `scenario.writes.batch` at a time.
    """
    head = stream.head(sent)
    questions = Questions(head, last=scenario.evaluate_last)
    machine = RankingMachine()
    machine.apply(head.catalogue_commands())
    with_cuts = prequential(machine, _observed_batches(log), questions)
    without = evaluate(RankingMachine(), head, questions, batch=scenario.writes.batch)
    compare = scenario.compare_with_reference
    return (
        Quality(with_cuts.hr_at_10, without.hr_at_10, REFERENCE["hr_at_10"] if compare else None),
        Quality(with_cuts.ndcg_at_10, without.ndcg_at_10, REFERENCE["ndcg_at_10"] if compare else None),
    )
