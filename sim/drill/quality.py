"""Did the run make the model rank worse? One model repeats the commands in the cluster's log. Another one has the same settings,
and learns the training data undisturbed."""

from collections.abc import Iterator, Sequence
from typing import Final

from node.limits import DEFAULT, Limits
from node.ranking import RankingMachine, commands
from node.state.state import ReplicatedState
from sim.check.audit.audit import ArchivedLog
from sim.check.verdict import Quality
from sim.scenario.scenario import Scenario
from sim.workload.quality import Exam, FullRanking, Lesson, Questions, Tally, prequential
from sim.workload.stream import Stream

REFERENCE: Final = {"hr_at_10": 0.6675, "ndcg_at_10": 0.4076}
"""Published results of the factors alone on MovieLens ml-latest-small, among 100 sampled films, with floating point and an update
after every interaction."""


class _Recording(RankingMachine):
    """Notes the commands that reach the machine. If a client sent one twice, `ReplicatedState` passes it on only once."""

    def __init__(self) -> None:
        super().__init__()
        self.commands: list[bytes] = []

    def apply(self, commands: Sequence[bytes]) -> list[bytes]:
        self.commands += commands
        return super().apply(commands)


class Replays:
    """The two ways to train the model. `log`: the agreed log. `stream`: the training data that was sent. `batch`: how many of its
    interactions were in a command. `limits`: those at the beginning of the log."""

    def __init__(self, log: ArchivedLog, stream: Stream, batch: int, limits: Limits = DEFAULT) -> None:
        self.stream = stream
        self._batch = batch
        machine = _Recording()
        state = ReplicatedState(machine, limits)
        for entry in log:
            state.apply(entry)
        self._lessons: list[Lesson] = []
        self._settings: list[bytes] = []
        for command in machine.commands:
            kind, *fields = commands.decode(command)
            self._lessons.append((list(zip(*fields[:2], strict=True)) if kind == commands.Kind.OBSERVE else [], command))
            if kind == commands.Kind.CONFIGURE:
                self._settings.append(command)

    def of_cluster(self, *exams: Exam) -> list[Tally]:
        """Return the results of the cluster's model."""
        return prequential(RankingMachine(), self._lessons, *exams)

    def undisturbed(self, *exams: Exam, frozen: range = range(0)) -> list[Tally]:
        """Return the results of the undisturbed model. It does not learn from the interactions at the positions `frozen`."""
        machine, stream = RankingMachine(), self.stream
        machine.apply([*self._settings, *stream.catalogue_commands()])

        def lessons() -> Iterator[Lesson]:
            for part, then in (
                (stream.head(frozen.start), commands.freeze()),
                (stream.head(frozen.stop).tail(frozen.start), commands.unfreeze()),
                (stream.tail(frozen.stop), commands.unfreeze()),
            ):
                yield from ((rows, commands.observe(rows)) for rows in part.batches(self._batch))
                yield [], then

        return prequential(machine, lessons(), *exams)


def measure_quality(replays: Replays, scenario: Scenario) -> dict[str, Quality]:
    """Return the measures of quality under their keys in the verdict."""
    stream, last = replays.stream, scenario.evaluate_last
    questions = Questions(stream, last=last)
    results = (replay(questions, FullRanking.of(stream, last)) for replay in (replays.of_cluster, replays.undisturbed))
    sampled, full = zip(*results, strict=True)
    qualities = {}
    for name, reference in REFERENCE.items():
        with_cuts, without = (getattr(tally, name) for tally in sampled)
        qualities[name] = Quality(with_cuts, without, reference if scenario.compare_with_reference else None)
        if full[0].events:
            qualities[f"full_{name}"] = Quality(*(getattr(tally, name) for tally in full))
    return qualities
