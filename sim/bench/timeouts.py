"""Measures election time-outs: short ones end an outage sooner, but cause elections although the leader is alive.
Each time-out is kept from growing, because the result would otherwise be that of another one."""

from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

from node.io.config.config import RAFT, Timing
from sim.bench.loads import Load
from sim.bench.statistics import percentile
from sim.bench.systems import cluster
from sim.bench.systems.system import data_folder
from sim.report import plots

HEARTBEATS: Final = Timing().election_ms / Timing().heartbeat_ms
"""How many heartbeats a leader sends during one time-out. The same for all measured time-outs."""
FULL_LOAD: Final = 1000
"""Updates in flight."""
OUTAGE_S: Final = 3.0
"""Least seconds of load in which an outage is measured. The leader is killed in the middle."""
OUTAGE_TIMEOUTS: Final = 5
"""The load continues for at least this many time-outs after the leader's death, because several elections may fail."""
HOUR_S: Final = 3600


@dataclass(frozen=True, slots=True)
class TimeoutEffects:
    """The effects of one election time-out, in all repetitions together."""

    election_ms: int
    full_load_s: float
    """How long the cluster was under full load with a leader that was alive."""
    false_elections: int
    """How many new terms began in that time."""
    outages_ms: tuple[float, ...]
    """For how long no update was acknowledged after each death of a leader, shortest first."""

    @property
    def per_hour(self) -> float:
        """False elections per hour. If none was seen: an upper bound of this rate, with 95 % confidence (the "rule of three")."""
        return (self.false_elections or 3) * HOUR_S / self.full_load_s

    def row(self) -> tuple[str, ...]:
        median, worst = percentile(self.outages_ms, 0.5), percentile(self.outages_ms, 0.99)
        rate = f"{'' if self.false_elections else 'below '}{self.per_hour:,.0f}"
        return str(self.election_ms), rate, str(self.false_elections), f"{median:.0f}", f"{worst:.0f}", str(len(self.outages_ms))

    def as_json(self) -> dict[str, Any]:
        return {**asdict(self), "false_elections_per_hour": self.per_hour}


COLUMNS: Final = ("time-out ms", "false elections/h", "seen", "outage p50 ms", "p99 ms", "leaders killed")


def measure(
    timeouts: Sequence[int], seconds: float, repeat: int, folder: Path | None, say: Callable[[str], None]
) -> list[TimeoutEffects]:
    """Measure each time-out (in ms) `repeat` times: put three nodes under full load for `seconds`, count the new terms, and then
    kill the leader. `say` receives progress messages. Raises BenchError, ClientError."""
    elections = dict.fromkeys(timeouts, 0)
    outages: dict[int, list[float]] = {election: [] for election in timeouts}
    for repetition in range(1, repeat + 1):
        for election in timeouts:
            say(f"{repetition} of {repeat}: {election} ms")
            timing = {"election_ms": election, "heartbeat_ms": max(1, round(election / HEARTBEATS)), "longest_ms": 0}
            with data_folder(folder) as home, cluster.running(home, 3, 256, RAFT, timing) as running:
                before = running.term()
                running.measure(Load(FULL_LOAD), 0.0, seconds)
                elections[election] += running.term() - before
                outage_s = max(OUTAGE_S, 2 * OUTAGE_TIMEOUTS * election / 1000)
                killed = running.measure(Load(FULL_LOAD, failover=True), 0.5, outage_s)
                gap = killed.recorder.longest_gap
                if killed.recorder.gap_is_open:
                    say(f"the outage had not ended after {gap:.1f} s, when the load ended; it counts as that long")
                outages[election].append(gap * 1000)
    return [
        TimeoutEffects(election, seconds * repeat, elections[election], tuple(sorted(outages[election]))) for election in timeouts
    ]


def plot(results: Sequence[TimeoutEffects], path: Path, caption: str) -> None:
    """Draw the 99th percentile of the outages against the false elections. Raises OSError, and ValueError if the type of
    the file is unknown."""
    with plots.plotting(path, 4.5, 3.6, caption) as canvas:
        axes = canvas.subplots()
        for seen, marker, label in ((True, "o", "measured"), (False, "v", "none seen: at most")):
            shown = [result for result in results if bool(result.false_elections) == seen]
            places = [(result.per_hour, percentile(result.outages_ms, 0.99)) for result in shown]
            if places:
                rates, outages = zip(*places, strict=True)
                axes.scatter(rates, outages, marker=marker, s=14, label=label)
            for result, place in zip(shown, places, strict=True):
                axes.annotate(f"{result.election_ms} ms", place, xytext=(4, 3), textcoords="offset points", fontsize=7)
        axes.set_xscale("log")
        axes.set_ylim(bottom=0)
        axes.set_xlabel("false elections per hour of full load")
        axes.set_ylabel("write outage after the leader's death, p99 in ms")
        plots.legend(canvas, axes, 2)
