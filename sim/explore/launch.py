"""A campaign with one call. `ridethrough partition explore` runs the same campaigns, and also prints and writes reports."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from node.io.config import plugins
from sim.engine import EngineError
from sim.explore import campaign as campaigns
from sim.explore import worker
from sim.explore.campaign import Progress
from sim.explore.replay import replay_line
from sim.explore.request import Request, check
from sim.explore.summary import EXIT_OK
from sim.explore.swarm import Options, usual_nodes
from sim.faults.fault import FaultError
from sim.virtual.plan import Plan


@dataclass(slots=True, frozen=True)
class Failure:
    """A seed whose run failed."""

    seed: int
    outcome: str
    """`violation` (a wrong result), `liveness` (no progress) or `crash`."""
    oracle: str
    """The check that reported it."""
    text: str
    replay: str
    """The shell command that repeats the run."""
    plan: Plan = field(repr=False)


@dataclass(slots=True, frozen=True)
class CampaignResult:
    """A finished campaign."""

    passed: bool
    """No seed failed, and the campaign is not void."""
    seeds: int
    """How many were run."""
    failures: tuple[Failure, ...]
    void_reasons: tuple[str, ...]
    """Why the campaign proves nothing, for example because no fault had an effect."""
    seconds: float
    digest: str
    """A hash of all runs. The same code and arguments give the same one, with any number of processes."""
    faults: Mapping[str, int] = field(repr=False)
    """Label of a fault -> how often it had an effect."""
    figures: Mapping[str, Any] = field(repr=False)
    """Everything, as `explore --json` prints it."""

    def __bool__(self) -> bool:
        """`passed`, so that `assert run_campaign(...)` means what it says."""
        return self.passed


def run_campaign(
    seeds: int = 100,
    *,
    first: int = 0,
    protocol: str = "raft",
    machine: str = "kv",
    nodes: int | None = None,
    clients: int = Options().clients,
    faults: Sequence[str] = (),
    without: Sequence[str] = (),
    oracles: Sequence[str] = (),
    themes: Sequence[str] = (),
    plugin_faults: Sequence[str] = (),
    members: bool = False,
    over_budget: bool = False,
    minutes: float = 0.0,
    stop_after: int = 0,
    jobs: int | None = None,
    engine: str | None = None,
    progress: Callable[[Progress], None] = lambda progress: None,
) -> CampaignResult:
    """Simulate a run for each of `seeds` seeds, and check each. The arguments are the options of `ridethrough partition explore`.

    Your own protocol, machine, oracle, theme or fault is named as `module:Name`. `progress` is called several times a second.

    A failed seed is a result, not an exception. Raises FaultError or SubjectError for bad input, and EngineError if the workers
    cannot be reached or one dies."""
    for name, value, least in (("seeds", seeds, 1), ("first", first, 0), ("nodes", nodes, 1), ("jobs", jobs, 1)):
        if value is not None and value < least:
            raise FaultError(f"{name} must be at least {least}, not {value}")
    options = Options(
        protocol, machine, nodes or usual_nodes(protocol), clients, _names(faults), _names(without), over_budget, members,
        _names(oracles), _names(themes),
    )  # fmt: skip
    request = Request(options, faults=_names(plugin_faults))
    plugins.search_current_folder()
    check(request)
    campaign = campaigns.Campaign(request, seeds, first, minutes, stop_after, campaigns.usually_complete(request, seeds))
    with worker.start(request, seeds, jobs, engine) as running:
        summary = campaigns.run(campaign, running, progress)
    if summary.interrupted:
        raise KeyboardInterrupt
    if summary.died:
        raise EngineError(summary.died)
    replays = {run.plan.seed: replay_line(request, run.plan.seed) for run in summary.failures}
    failures = [
        Failure(run.plan.seed, run.outcome, run.oracle, run.text, replays[run.plan.seed], run.plan) for run in summary.failures
    ]
    return CampaignResult(
        summary.exit_code() == EXIT_OK, summary.seeds, tuple(failures), tuple(summary.void()), summary.wall_s, summary.digest(),
        summary.faults(), summary.as_json(replays, {}),
    )  # fmt: skip


def _names(given: Sequence[str]) -> tuple[str, ...]:
    """A single name may stand without a list."""
    return (given,) if isinstance(given, str) else tuple(given)
