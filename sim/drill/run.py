"""Runs a scenario, with real processes or in a simulation, and returns the verdict."""

import contextlib
import math
import multiprocessing
import secrets
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from dataclasses import asdict, dataclass, field, fields, replace
from pathlib import Path
from typing import Any, Final, Literal

from node import ranking
from node.admin.errors import ClusterError
from node.io import private_files
from node.io.client.types import ClientError
from node.io.durable_file import is_vacant
from node.ranking.answering.ranker import SKETCHED_ITEMS
from node.ranking.compiling.groups import OF_NEW_CLUSTERS, Group
from sim import invocation
from sim.check.assertable import Assertable
from sim.check.run.stalls import stalls_before_abort
from sim.check.verdict import PASSED, Check, RunVerdict, exit_code, sentence
from sim.drill.drawing import draw_messages
from sim.drill.judge import judge
from sim.drill.live import Live, Watcher
from sim.drill.program import Drill, DrillOrder
from sim.drill.ridethrough_drill import RidethroughDrill
from sim.drill.settings import check_settings
from sim.drill.systems.plan import Subject, fit
from sim.drill.world import DrillWorld
from sim.exception_groups import leaves
from sim.linux import require_linux
from sim.local.folder.layout import NAMESPACES, NETWORKS, RELAY
from sim.local.folder.layout import load as load_cluster
from sim.local.network.links import LinksError
from sim.report.html import render
from sim.report.service import of_worst_period
from sim.scenario import scenario as scenarios
from sim.scenario.from_python import AnyScenario, file_value
from sim.scenario.rules import check_own_nodes
from sim.scenario.scenario import Scenario, ScenarioError, with_machine
from sim.scenario.tables import placement_of, tolerates_byzantine
from sim.scenario.targets import NoTarget
from sim.scenario.writing import to_toml
from sim.systems.system import System
from sim.values import plain
from sim.virtual.drills.drill_world import VirtualDrillWorld
from sim.workload import movielens
from sim.workload.stream import MIN_ITEMS, Stream
from sim.workload.synthetic import synthetic
lazy from sim.drill import real_worlds

LOCAL: Final = "local"
VIRTUAL: Final = "virtual"
WORLDS: Final = (LOCAL, VIRTUAL)
"""Where a scenario can run: `local` is real processes on this machine, `virtual` a simulation."""
LANES: Final = "lanes.html"
"""The page of `draw`."""
SCENARIO_FILE: Final = "scenario.toml"
MAX_SEED: Final = 2**32 - 1
SYNTHETIC_EVENTS: Final = 20_000
MOST_SYNTHETIC_EVENTS: Final = 2_000_000
SPARE_S: Final = 15
"""Cuts wait for recoveries and failovers, so they may end later than planned."""


def run(
    scenario: Scenario,
    seed: int,
    folder: Path,
    *,
    world: str = LOCAL,
    links: str = RELAY,
    against: Path | None = None,
    train: bool = False,
    before: Path | None = None,
    stream: Stream | None = None,
    subject: Subject | None = None,
    command: str = "",
    watcher: Watcher = lambda live: None,
    say: Callable[[str], None] = lambda message: None,
) -> RunVerdict:
    """Run a scenario, check the run and return the verdict. `folder` must exist; all files are written there.

    `against`: folder of a local cluster that is already running, or None to start a new one. `train`: whether the load may
    change the data that this cluster has. `before`: a checkout of another version, which the real nodes run until a fault of kind
    `upgrade`. `stream`: training data; required for the ranking model, otherwise None.
    `subject`: another program that the nodes run, to which the scenario has been fitted.
    `links`: how real processes are connected, `relay` (through `sim.local.network.relay`) or `namespaces`
    (network namespaces of Linux). `command`: the command line that reproduces the run. `watcher` receives the progress of the
    run, `say` that of the checks.

    Raises ScenarioError if this kind of cluster cannot run the scenario, ClusterError if the run failed, OSError if its files
    cannot be read or its results cannot be written, and HistoryError if the recorded requests and answers cannot be read back.
    """
    if (scenario.workload.machine == "ranking") != (stream is not None):
        raise ScenarioError("a ranking machine needs training data, and no other machine can use it")
    command = command or f"{invocation.command('drill')} run {scenario.name} --seed {seed} --world {world}"
    if stream is not None:
        # After an installation, the nodes would otherwise compile the model while the drill waits for them.
        # No drill removes items, so only a large catalogue needs more than the basic loops.
        ranking.warm(groups=OF_NEW_CLUSTERS if len(stream.catalogue) >= SKETCHED_ITEMS else [Group.BASIC])
    order = DrillOrder(scenario=scenario, stream=stream, folder=folder, seed=seed, command=command, watcher=watcher)
    if world == VIRTUAL and subject is None:
        made = VirtualDrillWorld(scenario, seed, folder, trace_messages=stream is None)
        run_program(RidethroughDrill, made, order)
        draw(made, scenario, seed, command, folder)
        return judge(folder, scenario, stream, say, made.signatures)

    if subject is not None:
        run_program(real_worlds.SystemDrill, real_worlds.SystemDrillWorld(subject, scenario, folder), order)
        return real_worlds.judge_system(folder, scenario, say)
    if against is None:
        run_program(RidethroughDrill, real_worlds.started(scenario, folder, links, before), order)
        return judge(folder, scenario, stream, say)

    first_snapshot = real_worlds.snapshot_to_keep(against)
    run_program(RidethroughDrill, real_worlds.attached(against, folder), replace(order, keeps_data=not train))
    return judge(folder, scenario, stream, say, first_snapshot=first_snapshot)


def run_program[AnyWorld: DrillWorld](
    kind: type[Drill[AnyWorld]], running: AbstractContextManager[AnyWorld], order: DrillOrder
) -> None:
    """Run the scenario on a cluster. Raises KeyboardInterrupt after an interruption, and ClusterError if the run failed."""
    order.watcher(Live())
    drill: Drill[AnyWorld] | None = None
    try:
        with running as cluster:
            drill = kind(cluster, order)
            drill.run()
    except BaseException as error:
        found = list(leaves(error))
        # A nursery wraps an interrupt in an exception group, which the caller does not expect.
        if any(isinstance(leaf, KeyboardInterrupt) for leaf in found):
            raise KeyboardInterrupt from None
        # An OSError means, for example, that the disk is full.
        known = [leaf for leaf in found if isinstance(leaf, ClientError | ClusterError | LinksError | NoTarget | OSError)]
        if len(known) < len(found):
            raise
        hints = [*drill.hints(), *stalls_before_abort(order.folder, drill.cluster.begin_us)] if drill else []
        message = "; ".join([str(known[0]), *hints])
        raise ClusterError(f"the run was not possible: {message}") from None


def draw(cluster: VirtualDrillWorld, scenario: Scenario, seed: int, command: str, folder: Path) -> None:
    """Write a page with every message of a simulated drill to the run's folder, if the cluster has recorded them."""
    if cluster.trace is None:
        return
    shape = scenario.cluster
    options = {"scenario": scenario.name, "nodes": shape.nodes, "domains": shape.domains, "workload": asdict(scenario.workload)}
    draw_messages(folder / LANES, cluster, cluster.simulation.history, command, options)


# From what a user asks for to a drill with its report. `run_drill` and `ridethrough drill run` both go this way.


@dataclass(slots=True, frozen=True, repr=False)
class DrillResult(Assertable):
    """A finished drill."""

    passed: bool
    """No check failed, and the run is not void."""
    summary: str
    """The verdict in a sentence, and the worst period if service clearly fell."""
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
    verdict: RunVerdict = field(repr=False)
    """All figures, as in `verdict.json` (docs/reference/run-folder.md)."""

    @property
    def not_made(self) -> dict[str, str]:
        """The checks that had nothing to check, do not apply, or could not be made, as on a busy machine: name -> why."""
        return {check["name"]: check["reason"] for check in self.verdict.get("not_made", ())}

    @property
    def failed(self) -> list[Check]:
        """The checks that failed."""
        return [check for check in self.checks.values() if not check.passed]

    def _explain(self) -> str:
        if self.failed:
            return f"FAILED: {', '.join(check.name for check in self.failed)}: {self.failed[0].detail}"
        return f"PASSED: {self.summary}" if self.passed else f"VOID: {'; '.join(self.void_reasons)}"


@dataclass(slots=True, frozen=True, kw_only=True)
class DrillOptions:
    """The options of `ridethrough drill run` that influence a run."""

    protocol: str | None = None
    machine: str | None = None
    world: str = LOCAL
    links: str = RELAY
    against: Path | None = None
    train: bool = False
    before: Path | None = None
    ratings: Path | None = None
    synthetic: bool = False
    system: str | System | type[System] | None = None
    kill_only: bool = False
    allow_stale_reads: bool = False

    def arguments(self) -> list[str]:
        """Returns them for a command line, without those that have their default."""
        arguments = []
        for option in fields(self):
            value, flag = getattr(self, option.name), f"--{option.name.replace('_', '-')}"
            if value != option.default:
                arguments += [flag] if value is True else [flag, str(value)]
        return arguments


@dataclass(slots=True, frozen=True, kw_only=True)
class PreparedDrill:
    """A drill whose input is checked and whose folder exists."""

    scenario: Scenario
    options: DrillOptions
    seed: int
    stream: Stream | None
    folder: Path
    command: str
    warnings: tuple[str, ...]
    subject: Subject | None = None

    def run(self, watcher: Watcher = lambda live: None, say: Callable[[str], None] = lambda message: None) -> DrillResult:
        """Run it, check it and write the report. For arguments and exceptions, see the function `run`."""
        options = self.options
        verdict = run(
            self.scenario, self.seed, self.folder, world=options.world, links=options.links, against=options.against,
            train=options.train, before=options.before, stream=self.stream, subject=self.subject, command=self.command,
            watcher=watcher, say=say,
        )  # fmt: skip
        checks = {row["name"]: Check(**row) for row in verdict["checks"]}
        return DrillResult(
            passed=exit_code(verdict) == PASSED,
            summary=f"{sentence(verdict)} {of_worst_period(verdict)}".strip(),
            checks=checks,
            void_reasons=tuple(verdict["void_reasons"]),
            acknowledged_writes=verdict["acked_updates"],
            seed=self.seed,
            folder=self.folder,
            report=render(self.folder),
            command=self.command,
            verdict=verdict,
        )


def run_drill(
    scenario: AnyScenario | None = None,
    *,
    protocol: str | Callable[..., object] | None = None,
    machine: str | Callable[..., object] | None = None,
    system: str | System | type[System] | None = None,
    kill_only: bool = False,
    seed: int | None = None,
    world: Literal["local", "virtual"] = "local",
    links: Literal["relay", "namespaces"] = "relay",
    against: str | Path | None = None,
    before: str | Path | None = None,
    ratings: str | Path | None = None,
    synthetic: bool = False,
    out: str | Path | None = None,
    progress: Callable[[str], None] = lambda line: None,
    allow_stale_reads: bool = False,
    train: bool = False,
) -> DrillResult:
    """Run a drill, check it and write its report. The arguments are the options of `ridethrough drill run`.

    `scenario`: a name from `ridethrough drill list`, a TOML file, a `Scenario`, or a dict with the tables of such a file.
    `protocol`, `machine`: a built-in name, `module:Class`, or the class. `progress`, such as `print`, receives a line for each
    warning and each event. `system`: a shipped name, `module:Class`, or such a class or object.

    A failed check is a result, not an exception. Raises ScenarioError, DataError or SystemUnavailable for bad input, and
    ClusterError, LinksError or OSError if the run was not possible."""
    cluster, checkout, data, folder = (None if path is None else Path(path) for path in (against, before, ratings, out))
    is_real = world == LOCAL
    options = DrillOptions(
        protocol=file_value(protocol, "cluster.protocol", other_processes=is_real),
        machine=file_value(machine, "workload.machine", other_processes=is_real),
        world=world,
        links=links,
        against=cluster,
        train=bool(train),
        before=checkout,
        ratings=data,
        synthetic=bool(synthetic),
        system=system,
        kill_only=bool(kill_only),
        allow_stale_reads=bool(allow_stale_reads),
    )
    given = None if scenario is None else scenarios.name_or_tables(scenario, other_processes=is_real)
    return carry_out(given, options, seed, folder, progress)


def carry_out(
    name: str | dict[str, Any] | None, options: DrillOptions, seed: int | None, out: Path | None, progress: Callable[[str], None]
) -> DrillResult:
    """Prepare a drill and run it. Unlike with `prepare`, this process stays in its namespaces. Raises like `run_drill`."""

    def drill(show: Callable[[str], None]) -> DrillResult:
        prepared = prepare(name, options, seed, out)
        for warning in prepared.warnings:
            show(warning)
        return prepared.run(event_lines(show))

    return drill(progress) if options.system is None else _in_fork(drill, progress)


def _in_fork(drill: Callable[[Callable[[str], None]], DrillResult], progress: Callable[[str], None]) -> DrillResult:
    """The drill of a system changes the namespaces of its process, which the caller must be spared. `progress` is called here."""
    require_linux("testing another program")
    lines, sender = multiprocessing.Pipe(duplex=False)

    def pass_on() -> None:
        with lines:
            while (line := lines.recv()) is not None:
                progress(line)

    listener = threading.Thread(target=pass_on, daemon=True)
    listener.start()
    try:
        return real_worlds.in_isolation(lambda _: drill(sender.send))
    finally:
        with sender, contextlib.suppress(OSError):
            sender.send(None)
        listener.join()


def event_lines(show: Callable[[str], None]) -> Watcher:
    """Returns a watcher that calls `show` once for each event of a run."""
    shown = 0

    def watch(live: Live) -> None:
        nonlocal shown
        for note in live.notes[shown:]:
            shown += 1
            show(str(note))

    return watch


def prepare(name: str | dict[str, Any] | None, options: DrillOptions, seed: int | None, out: Path | None) -> PreparedDrill:
    """Check the input, load the data and make the folder. `name`: see `name_or_tables`. Raises ScenarioError, DataError,
    LinksError, ClusterError or SystemUnavailable."""
    if name is None:
        if options.system is not None:
            name = "durability"
        elif options.protocol is not None and tolerates_byzantine(options.protocol):
            name = "bft"
        else:
            name = "default"
    seed = secrets.randbits(32) if seed is None else plain(seed)
    if not isinstance(seed, int) or not 0 <= seed <= MAX_SEED:
        raise ScenarioError(f"the seed must be from 0 to {MAX_SEED}, not {seed!r}")
    file = name if isinstance(name, str) else None
    text = scenarios.source(name) if isinstance(name, str) else to_toml(name)
    check_options(options)
    scenario = scenarios.load(name)
    name = file or scenario.name
    if options.system is None:
        scenario = for_own_nodes(scenario, options, name)
    warnings: list[str] = []
    subject = None
    if options.system is not None:
        subject = real_worlds.subject_of(options.system, scenario, file or SCENARIO_FILE, options.kill_only)
        subject = replace(subject, allow_stale_reads=options.allow_stale_reads)
        options = replace(options, system=subject.name)
        scenario, warnings = fit(scenario, subject)
        if subject.no_loss and scenario.cuts:
            warnings.append(f"cuts only kill, and drop no unsynced data: {subject.no_loss}")
    else:
        warnings = check_settings(scenario, name, virtual=options.world == VIRTUAL)
    if scenario.workload.machine == "ranking" and options.ratings is None and not options.synthetic and not movielens.installed():
        options = replace(options, synthetic=True)
        warnings.append(f"the model learns from synthetic data, because {movielens.NOT_INSTALLED}")
    with _compiling_model() if scenario.workload.machine == "ranking" else contextlib.nullcontext():
        stream = _load_stream(name, scenario, options, seed)
    if options.ratings is not None or options.synthetic:
        # The published figures are valid only for the complete MovieLens data set.
        scenario = scenarios.without_reference(scenario)
    if impossible := scenarios.why_unsatisfiable(scenario, _load_s(scenario, stream), virtual=options.world == VIRTUAL):
        raise ScenarioError(f"{name}: no run can pass: {impossible}")
    label = scenario.name if subject is None else scenarios.name_of(f"{scenario.name}-{subject.name}")
    folder = make_folder(out, f"{label}-{seed}", {SCENARIO_FILE: text})
    file = file or str(folder / SCENARIO_FILE)
    command = invocation.line("drill", "run", file, "--seed", str(seed), *options.arguments())
    return PreparedDrill(
        scenario=scenario,
        options=options,
        seed=seed,
        stream=stream,
        folder=folder,
        command=command,
        warnings=tuple(warnings),
        subject=subject,
    )


@contextlib.contextmanager
def _compiling_model() -> Iterator[None]:
    """Compile what every drill needs of the model while the block runs. If that refuses its input, nothing waits."""
    compiling = threading.Thread(target=ranking.warm, kwargs={"groups": [Group.BASIC]}, daemon=True)
    compiling.start()
    yield
    compiling.join()


def _load_s(scenario: Scenario, stream: Stream | None) -> float:
    """Returns after how many seconds the training data runs out."""
    if stream is None:
        return math.inf
    writes = scenario.writes
    return (min(writes.interactions or len(stream), len(stream)) - writes.before) / writes.batch / writes.per_s


def make_folder(out: Path | None, label: str, files: Mapping[str, str]) -> Path:
    """Make the folder for results, `out` or else `runs/<time>-<label>`, with these files (name -> text). Raises ScenarioError."""
    folder = out or Path("runs") / f"{time.strftime('%Y%m%d-%H%M%S')}-{label}"
    try:
        if not is_vacant(folder):
            raise ScenarioError(f"{folder} is not {'empty' if folder.is_dir() else 'a directory'}; give another --out")
        private_files.make_folder(folder)
        for name, text in files.items():
            private_files.write_text(folder / name, text)
    except OSError as error:
        why = (error.strerror or str(error)).lower()
        raise ScenarioError(f"{folder} cannot hold the results: {why}; give another --out") from None
    return folder


def check_options(options: DrillOptions) -> None:
    """Raise ScenarioError if the options do not fit together, and ClusterError if this system cannot have real processes."""
    for option, value, known in (("world", options.world, WORLDS), ("links", options.links, NETWORKS)):
        if value not in known:
            raise ScenarioError(f"{option} is {' or '.join(known)}, not {value!r}")
    if options.world == LOCAL:
        require_linux("a drill in the world 'local'")
    if options.system is not None:
        links = RELAY if options.links == NAMESPACES else options.links  # a system gets namespaces without asking
        rest = replace(options, system=None, kill_only=False, allow_stale_reads=False, links=links)
        if others := [word for word in rest.arguments() if word[:2] == "--"]:
            raise ScenarioError(f"--system runs another program as real processes; leave out {', '.join(others)}")
        return
    if options.allow_stale_reads:
        raise ScenarioError("--allow-stale-reads needs --system; Ridethrough's own reads each state their consistency")
    if options.kill_only:
        raise ScenarioError("--kill-only needs --system; for Ridethrough as a black box, give --system ridethrough")
    if options.train and options.against is None:
        raise ScenarioError("--train needs --against; a drill always trains the model of a cluster that it starts")
    if options.before is not None:
        if options.world != LOCAL or options.against is not None:
            raise ScenarioError("--before needs real processes that the drill starts; leave out --world and --against")
        if not (options.before / "node").is_dir():
            raise ScenarioError(f"--before: {options.before} contains no version of this project; name a checkout")


def for_own_nodes(scenario: Scenario, options: DrillOptions, name: str) -> Scenario:
    """Returns the scenario for the protocol, machine and cluster of the options. Raises ScenarioError."""
    if options.protocol is not None:
        scenario = scenarios.with_protocol(scenario, options.protocol)
    if options.machine is not None:
        scenario = with_machine(scenario, options.machine)
    check_own_nodes(scenario, name)
    _check_world(scenario, options.world, options.links)
    if options.against is None:
        return scenario
    if options.world == VIRTUAL or options.links != RELAY:
        raise ScenarioError("--against uses a running cluster as it is; leave out --world and --links")
    if scenario.cluster.regions:
        raise ScenarioError(f"{name} has [cluster] regions, so it needs a cluster of its own; leave out --against")
    made = load_cluster(options.against)
    placement = placement_of({place.id: place.domain for place in made.nodes})
    return scenarios.on_cluster(scenario, len(made.nodes), len(made.domains), made.protocol, made.machine, placement)


def _check_world(scenario: Scenario, world: str, links: str) -> None:
    if world == VIRTUAL:
        if links != RELAY:
            raise ScenarioError("--links is only for --world local")
    elif links == NAMESPACES:
        if scenario.cluster.regions:
            raise ScenarioError("[cluster] regions is not possible with --links namespaces; use --links relay")
        for place, fault in enumerate(scenario.faults, 1):
            if fault.entry.hits_links and not fault.entry.any_program:
                raise ScenarioError(
                    f"[[faults]] number {place}: {fault.kind} is not possible with --links namespaces; use --links relay"
                )
        real_worlds.namespaces.check()


def _events_for(scenario: Scenario) -> int:
    """Returns how many synthetic interactions a scenario gets: enough to outlast its cuts and faults."""
    writes = scenario.writes
    end_s = max([*(cut.end_s for cut in scenario.cuts), *(fault.end_s for fault in scenario.faults)], default=0)
    if writes.before + end_s * writes.per_s * writes.batch <= SYNTHETIC_EVENTS:
        return SYNTHETIC_EVENTS
    return min(writes.before + int((end_s + SPARE_S) * writes.per_s * writes.batch), MOST_SYNTHETIC_EVENTS)


def _load_stream(name: str, scenario: Scenario, options: DrillOptions, seed: int) -> Stream | None:
    """Returns the training data of the ranking model; None for a scenario with another state machine."""
    if options.ratings is not None and options.synthetic:
        raise ScenarioError("give --ratings or --synthetic, not both")
    if scenario.workload.machine == "ranking":
        stream = synthetic(events=_events_for(scenario), seed=seed) if options.synthetic else movielens.load(options.ratings)
        if (items := len(stream.catalogue)) < MIN_ITEMS:
            raise ScenarioError(f"{stream.report}; there are {items} items, and the check of ranking quality needs {MIN_ITEMS}")
        return stream
    if options.ratings is not None or options.synthetic:
        raise ScenarioError(f"{name} has no ranking model in this run; --ratings and --synthetic are training data for one")
    return None
