"""Repeats the experiment of figure 16 in the Raft paper: how long a cluster has no leader after a crash of the leader,
depending on the range of the election timeouts.

Source: D. Ongaro and J. Ousterhout, "In Search of an Understandable Consensus Algorithm", USENIX ATC 2014, section 9.3.
Five servers have logs of different length, so some cannot win. The leader sends a heartbeat to all servers at the same time, and
crashes at a random moment before the next one.
"""

import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from io import StringIO
from statistics import fmean, median
from typing import Any, Final

from consensus.core import EntryKind, NodeId, encode_entry
from consensus.raft import RaftCore, Timing, records
from consensus.raft.messages import AppendEntries, RequestVoteReply
from sim.bench.reproduce.comparison import Reproduction, Tolerance, near
from sim.bench.reproduce.plain_raft import intercept
from sim.report import plots, simulated
from sim.virtual.cores import FaultlessDriver

NAME: Final = "elections"
CRASHED: Final = "n5"
FOLLOWERS: Final = ("n1", "n2", "n3", "n4")
LIMIT_US: Final = 10_000_000
"""A trial ends after this time without a leader."""
REQUEST_US: Final = 2_500
"""How long a message is under way, give or take a fifth. The paper does not say it. This value was chosen so that the median for
timeouts of 150 to 155 ms is the published one; the paper's other results were not used for it."""


@dataclass(frozen=True, slots=True)
class Setup:
    """Settings of an experiment. Election timeouts are drawn from [`shortest_ms`, `longest_ms`). `broadcast_us`: time from the
    sending of a request until its answer arrives, including the receiver's write to disk. `plain`: Raft as in the paper, without
    this project's additions."""

    shortest_ms: int
    longest_ms: int
    trials: int
    plain: bool = True
    broadcast_us: int = 15_000

    @property
    def timeouts(self) -> str:
        return f"{self.shortest_ms}-{self.longest_ms} ms"


@dataclass(frozen=True, slots=True)
class Trial:
    """Result of a trial. `leaderless_us`: microseconds from the crash until there is a new leader. `terms`: how many new terms
    began until then."""

    leaderless_us: int
    terms: int


@dataclass(frozen=True, slots=True)
class PublishedFigure:
    """A number that the paper reports, in milliseconds."""

    statistic: str
    text: str
    tolerance: Tolerance


STATISTICS: Final[Mapping[str, Callable[[Sequence[float]], float]]] = {
    "median": median, "mean": fmean, "worst": max, "best": min,
}  # fmt: skip
PUBLISHED: Final[Mapping[Setup, Sequence[PublishedFigure]]] = {
    Setup(150, 150, 100): [PublishedFigure("best", "over 10,000", Tolerance(LIMIT_US / 1000))],
    Setup(150, 155, 1000): [PublishedFigure("median", "287", near(287, 0.2))],
    Setup(150, 200, 1000): [PublishedFigure("worst", "513", near(513, 0.35))],
    Setup(12, 24, 1000): [PublishedFigure("mean", "35", near(35, 0.2)), PublishedFigure("worst", "152", near(152, 0.35))],
}
"""The numbers that the paper reports. The worst of 1,000 trials differs by up to a third from one seed to the next, so its
tolerance is wider."""


class NarrowRandom(random.Random):
    """With this generator, a core draws its timeouts from [t, t + share * t) instead of [t, 2t)."""

    getrandbits = random.Random.getrandbits  # keeps `randrange` unchanged, which the core uses for retries

    def __init__(self, seed: int, share: float) -> None:
        super().__init__(seed)
        self._share = share

    def random(self) -> float:
        return super().random() * self._share


def run_trial(setup: Setup, seed: int) -> Trial:
    """Crash the leader of a cluster once. The trial itself plays the leader: it sends one heartbeat, and then nothing."""
    rng = random.Random(seed)
    shortest = setup.shortest_ms * 1000
    spread = (setup.longest_ms - setup.shortest_ms) / setup.shortest_ms
    timing = Timing(heartbeat=shortest // 2, election=shortest, longest=0)
    cores = {name: RaftCore(name, (*FOLLOWERS, CRASHED), NarrowRandom(rng.getrandbits(60), spread), timing) for name in FOLLOWERS}
    for length, core in enumerate(cores.values(), 1):
        core.recover(journal(length), None)
    sync_us = setup.broadcast_us - 2 * REQUEST_US

    def route(sender: NodeId, receiver: NodeId, message: Any) -> int | None:
        if receiver == CRASHED or (setup.plain and intercept(cluster, cores, sender, receiver, message)):
            return None
        delay = REQUEST_US
        if setup.plain and type(message) is RequestVoteReply:
            delay += sync_us
        return int(delay * rng.uniform(0.8, 1.2))

    # In the paper, a candidate requests votes without waiting for its own disk. This project's cores wait. So for plain Raft,
    # writes to disk take no time here, and `route` adds the time of the voter's write to the delay of its reply.
    cluster = FaultlessDriver(cores, route, 0 if setup.plain else sync_us)
    for name in FOLLOWERS:
        cluster.send(CRASHED, name, AppendEntries(1, 1, 1, 1, 0, []))
    crash = rng.randrange(timing.heartbeat)
    cluster.timeline.run_until(crash + LIMIT_US, lambda: any(core.leading for core in cores.values()))
    return Trial(cluster.now - crash, max(core.term for core in cores.values()) - 1)


def journal(length: int) -> list[tuple[int, bytes]]:
    """Returns the journal of a server in term 1 whose log has `length` entries."""
    entries = [encode_entry(index, 1, EntryKind.NOOP, b"") for index in range(1, length + 1)]
    return [records.hard_state(1, CRASHED), *((records.ENTRY, entry) for entry in entries)]


def run_trials(setup: Setup, seed: int) -> list[float]:
    """Returns the times without a leader in milliseconds, sorted."""
    return sorted(run_trial(setup, seed * 1_000_003 + trial).leaderless_us / 1000 for trial in range(setup.trials))


def reproduce(
    seed: int, published: Mapping[Setup, Sequence[PublishedFigure]] = PUBLISHED
) -> tuple[list[Reproduction], dict[str, list[float]]]:
    """Returns the comparisons, and the curves for the plot: label -> times. Each setup has two curves: Raft as in the paper, and
    this project's Raft."""
    rows: list[Reproduction] = []
    curves: dict[str, list[float]] = {}
    for setup, figures in published.items():
        times = curves[f"{setup.timeouts}, as in the paper"] = run_trials(setup, seed)
        own = curves[f"{setup.timeouts}, with pre-votes"] = run_trials(replace(setup, plain=False), seed)
        for figure in figures:
            rows += compare(setup, figure, times, own, partial(run_trials, seed=seed))
    return rows, curves


def compare(
    setup: Setup,
    figure: PublishedFigure,
    times: Sequence[float],
    own: Sequence[float],
    repeat: Callable[[Setup], Sequence[float]],
) -> tuple[Reproduction, Reproduction]:
    """Compare a published number (`figure`) with the results of plain Raft (`times`) and of this project's Raft (`own`). `repeat`
    measures again with another setup. It is used for results outside the tolerance, to confirm that the duration of a
    broadcast explains them."""
    statistic = STATISTICS[figure.statistic]
    setting = f"{setup.timeouts}, {figure.statistic} of {setup.trials:,}"
    row = Reproduction(
        experiment=NAME,
        setting=setting,
        variant="as in the paper",
        published=figure.text,
        ours=statistic(times),
        tolerance=figure.tolerance,
    )
    if not row.within:
        faster = statistic(repeat(replace(setup, broadcast_us=12_000)))
        if faster in figure.tolerance:
            reason = f'the paper says "roughly 15 ms" for a broadcast; with 12 ms the result is {faster:,.0f}'
            row = replace(row, reason=reason)
    with_pre_votes = replace(row, variant="with pre-votes", ours=statistic(own), reason="")
    if with_pre_votes.within or not row.accounted_for:
        return row, with_pre_votes
    if with_pre_votes.ours < row.ours:
        return row, replace(with_pre_votes, reason="pre-votes and quick retries end split votes sooner")
    # A candidacy with pre-votes has two round trips and two writes to disk, the paper's has one of each.
    halved = statistic(repeat(replace(setup, plain=False, broadcast_us=setup.broadcast_us // 2)))
    if halved <= figure.tolerance.high:
        reason = (
            "each candidacy takes twice as long, because a pre-vote and the candidate's own write to disk come first; with"
            f" disks so fast that it takes as long as in the paper, the result is {halved:,.0f}"
        )
        return row, replace(with_pre_votes, reason=reason)
    return row, with_pre_votes


def draw(curves: Mapping[str, Sequence[float]], limit: float) -> str:
    """Returns an SVG picture like figure 16 of the paper. `curves`: label -> times in milliseconds, sorted. A time of `limit` or
    more means that the trial ended without a leader. Every second curve is dashed and has the colour of the curve before it.
    Raises ValueError if there are no curves."""
    if not curves:
        raise ValueError("there are no curves to draw")
    picture, least = StringIO(), max(1, min(times[0] for times in curves.values()))
    with plots.plotting(picture, 6.5, 3.6, simulated.NOTE) as canvas:
        axes = canvas.subplots()
        for place, (label, times) in enumerate(curves.items()):
            style = "--" if place % 2 else "-"
            axes.plot(*distribution(times, least, limit), style, color=plots.colour(place // 2), label=label)
        axes.set(xscale="log", xlabel="time without a leader, ms", ylabel="trials with a new leader")
        axes.xaxis.set_major_formatter("{x:,g}")
        axes.yaxis.set_major_formatter("{x:.0%}")
        axes.grid()
        handles, labels = axes.get_legend_handles_labels()
        canvas.legend(handles[::2] + handles[1::2], labels[::2] + labels[1::2], loc="outside upper center", ncols=2)
    return picture.getvalue()


def distribution(times: Sequence[float], least: float, limit: float) -> tuple[list[float], list[float]]:
    """Returns the points of a cumulative distribution: times, and the share of the trials that had a leader by then. If
    none had one, the curve begins at `least`."""
    ended = [time for time in times if time < limit]
    points = [(ended[0] if ended else least, 0.0), *((time, count / len(times)) for count, time in enumerate(ended, 1))]
    if len(ended) < len(times):
        points.append((limit, points[-1][1]))
    return [time for time, _ in points], [share for _, share in points]
