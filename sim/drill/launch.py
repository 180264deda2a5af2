"""From what a user asks for to a finished drill with its report. `run_drill` and `ridethrough drill run` both go this way."""

from __future__ import annotations

import secrets
import shlex
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any, Final, Literal

from sim import invocation
from sim.check.verdict import PASSED, Check, exit_code, sentence
from sim.drill import run as drills
from sim.drill.live import Live, Watcher
from sim.local.folder.layout import NAMESPACES, NETWORKS, RELAY
from sim.local.folder.layout import load as load_cluster
from sim.local.network import namespaces
from sim.report.html import render
from sim.scenario import scenario as scenarios
from sim.scenario.scenario import Scenario, ScenarioError, with_machine
from sim.workload import movielens
from sim.workload.stream import Stream
from sim.workload.synthetic import synthetic

MAX_SEED: Final = 2**32 - 1


@dataclass(slots=True, frozen=True)
class DrillResult:
    """A finished drill."""

    passed: bool
    """No check failed, and the run is not void."""
    summary: str
    """The verdict in a sentence."""
    checks: Mapping[str, Check] = field(repr=False)
    """By name."""
    void_reasons: tuple[str, ...]
    """Why the run proves nothing, for example because a fault had no effect."""
    acknowledged_writes: int
    seed: int
    folder: Path
    report: Path
    """The HTML page."""
    command: str
    """The shell command that repeats the run."""
    verdict: Mapping[str, Any] = field(repr=False)
    """All figures, as in `verdict.json` (docs/reference/run-folder.md)."""

    @property
    def failed(self) -> list[Check]:
        """The checks that failed."""
        return [check for check in self.checks.values() if not check.passed]

    def __bool__(self) -> bool:
        """`passed`, so that `assert run_drill(...)` means what it says."""
        return self.passed


@dataclass(slots=True, frozen=True)
class DrillOptions:
    """The options of `ridethrough drill run` that influence a run."""

    protocol: str | None = None
    machine: str | None = None
    world: str = drills.LOCAL
    links: str = RELAY
    against: Path | None = None
    before: Path | None = None
    ratings: Path | None = None
    synthetic: bool = False

    def words(self) -> list[str]:
        """Returns them for a command line, without those that have their default."""
        words = []
        for option in fields(self):
            value = getattr(self, option.name)
            if value != option.default:
                words += [f"--{option.name}"] if value is True else [f"--{option.name}", str(value)]
        return words


@dataclass(slots=True, frozen=True)
class PreparedDrill:
    """A drill whose input is checked and whose folder exists."""

    scenario: Scenario
    options: DrillOptions
    seed: int
    stream: Stream | None
    folder: Path
    command: str
    warnings: tuple[str, ...]

    def run(self, watcher: Watcher = lambda live: None, say: Callable[[str], None] = lambda words: None) -> DrillResult:
        """Run it, check it and write the report. For arguments and exceptions, see `sim.drill.run`."""
        options = self.options
        verdict = drills.run(
            self.scenario, self.seed, self.folder, world=options.world, links=options.links, against=options.against,
            before=options.before, stream=self.stream, command=self.command, watcher=watcher, say=say,
        )  # fmt: skip
        checks = {row["name"]: Check(row["name"], row["passed"], row["detail"], row["counted"]) for row in verdict["checks"]}
        return DrillResult(
            exit_code(verdict) == PASSED, sentence(verdict), checks, tuple(verdict["void_reasons"]), verdict["acked_updates"],
            self.seed, self.folder, render(self.folder), self.command, verdict,
        )  # fmt: skip


def run_drill(
    scenario: str | Path | None = None,
    *,
    protocol: str | None = None,
    machine: str | None = None,
    seed: int | None = None,
    world: Literal["local", "virtual"] = "local",
    links: Literal["relay", "namespaces"] = "relay",
    against: str | Path | None = None,
    before: str | Path | None = None,
    ratings: str | Path | None = None,
    synthetic: bool = False,
    out: str | Path | None = None,
    progress: Callable[[str], None] = lambda line: None,
) -> DrillResult:
    """Run a drill, check it and write its report. The arguments are the options of `ridethrough drill run`.

    `scenario`: a name from `ridethrough drill list`, or a TOML file. `progress`, such as `print`, receives a line for each
    warning and each event.

    A failed check is a result, not an exception. Raises ScenarioError or DataError for bad input, and ClusterError, LinksError
    or OSError if the run was not possible."""
    cluster, checkout, data, folder = (None if path is None else Path(path) for path in (against, before, ratings, out))
    options = DrillOptions(protocol, machine, world, links, cluster, checkout, data, synthetic)
    drill = prepare(None if scenario is None else str(scenario), options, seed, folder)
    for warning in drill.warnings:
        progress(warning)
    return drill.run(event_lines(progress))


def event_lines(show: Callable[[str], None]) -> Watcher:
    """Returns a watcher that calls `show` once for each event of a run."""
    shown = 0

    def watch(live: Live) -> None:
        nonlocal shown
        for note in live.notes[shown:]:
            shown += 1
            show(f"{live.seconds:6.1f} s  {note}")

    return watch


def prepare(name: str | None, options: DrillOptions, seed: int | None, out: Path | None) -> PreparedDrill:
    """Check the input, load the data and make the folder. Raises ScenarioError, DataError, LinksError or ClusterError."""
    name = name if name is not None else "bft" if options.protocol == "bft" else "default"
    seed = secrets.randbits(32) if seed is None else seed
    if not 0 <= seed <= MAX_SEED:
        raise ScenarioError(f"the seed must be from 0 to {MAX_SEED}, not {seed}")
    text = scenarios.source(name)
    scenario = _load_scenario(name, options)
    warnings = []
    if scenario.workload.machine == "ranking" and options.ratings is None and not options.synthetic and not movielens.installed():
        options = replace(options, synthetic=True)
        warnings.append(f"the model learns from synthetic data, because {movielens.NOT_INSTALLED}")
    stream = _load_stream(name, scenario, options, seed)
    if options.ratings is not None or options.synthetic:
        # The published figures are valid only for the complete MovieLens data set.
        scenario = scenarios.without_reference(scenario)
    if impossible := scenarios.why_unsatisfiable(scenario):
        warnings.append(f"this run cannot pass: {impossible}")
    folder = make_folder(out, f"{scenario.name}-{seed}", {"scenario.toml": text})
    command = f"{invocation.command('drill')} {shlex.join(['run', name, '--seed', str(seed), *options.words()])}"
    return PreparedDrill(scenario, options, seed, stream, folder, command, tuple(warnings))


def make_folder(out: Path | None, label: str, files: Mapping[str, str]) -> Path:
    """Make the folder for results, `out` or else `runs/<time>-<label>`, with these files (name -> text). Raises ScenarioError."""
    folder = out or Path("runs") / f"{time.strftime('%Y%m%d-%H%M%S')}-{label}"
    try:
        if folder.exists() and any(folder.iterdir()):
            raise ScenarioError(f"{folder} is not empty; give another --out")
        folder.mkdir(parents=True, exist_ok=True)
        for name, text in files.items():
            (folder / name).write_text(text, encoding="utf-8")
    except OSError as error:
        why = (error.strerror or str(error)).lower()
        raise ScenarioError(f"{folder} cannot hold the results: {why}; give another --out") from None
    return folder


def _load_scenario(name: str, options: DrillOptions) -> Scenario:
    """Returns the scenario with the changes that the options ask for."""
    for option, value, known in (("world", options.world, drills.WORLDS), ("links", options.links, NETWORKS)):
        if value not in known:
            raise ScenarioError(f"{option} is {' or '.join(known)}, not {value!r}")
    if options.before is not None:
        if options.world != drills.LOCAL or options.against is not None:
            raise ScenarioError("--before needs real processes that the drill starts; leave out --world and --against")
        if not (options.before / "node").is_dir():
            raise ScenarioError(f"--before: {options.before} contains no version of this project; name a checkout")
    scenario = scenarios.load(name)
    if options.protocol is not None:
        scenario = scenarios.with_protocol(scenario, options.protocol)
    if options.machine is not None:
        scenario = with_machine(scenario, options.machine)
    _check_world(scenario, options.world, options.links)
    if options.against is None:
        return scenario
    if options.world == drills.VIRTUAL or options.links != RELAY:
        raise ScenarioError("--against uses a running cluster as it is; leave out --world and --links")
    made = load_cluster(options.against)
    return scenarios.on_cluster(scenario, len(made.nodes), len(made.domains), made.protocol, made.machine)


def _check_world(scenario: Scenario, world: str, links: str) -> None:
    if world == drills.VIRTUAL:
        if links != RELAY:
            raise ScenarioError("--links is only for --world local")
    elif links == NAMESPACES:
        delays = [str(place) for place, fault in enumerate(scenario.faults, 1) if fault.kind == "delay"]
        if delays:
            raise ScenarioError(
                f"[[faults]] number {', '.join(delays)}: delays are not possible with --links namespaces; use --links relay"
            )
        namespaces.check()


def _load_stream(name: str, scenario: Scenario, options: DrillOptions, seed: int) -> Stream | None:
    """Returns the training data of the ranking model; None for a scenario with another state machine."""
    if options.ratings is not None and options.synthetic:
        raise ScenarioError("give --ratings or --synthetic, not both")
    if scenario.workload.machine == "ranking":
        return synthetic(seed=seed) if options.synthetic else movielens.load(options.ratings)
    if options.ratings is not None or options.synthetic:
        raise ScenarioError(f"{name} has no ranking model in this run; --ratings and --synthetic are training data for one")
    return None
