"""`Request`: the options of a campaign, including plugins. A plan is drawn from a seed and a request, and `play` runs it."""

import sys
import traceback
from dataclasses import dataclass, field, replace
from typing import Final

from node.io.config import plugins
from node.io.config.plugins import PluginError
from sim.explore import hidden_forks
from sim.explore.client_seeds import draw_for_project_client, has_project_client
from sim.explore.failover_seeds import has_failover, with_failover
from sim.explore.idle_seeds import is_idle, with_demand, with_idle_cluster
from sim.explore.machines import usual_machine
from sim.explore.slow_seeds import draw_slow_world, is_slow_world, suits_slow_worlds
from sim.explore.swarm import Options, draw, drawable, usual_nodes
from sim.explore.time_limit import Hung
from sim.faults.fault import FaultError
from sim.faults.slowdown import SLOWDOWN
from sim.virtual import subjects
from sim.virtual.determinism.timeline import Timeline
from sim.virtual.faults import catalogue
from sim.virtual.faults.kind import Kind
from sim.virtual.oracles.byzantine import AGREEMENT
from sim.virtual.plan import UNSUITED, Plan, with_project_client
from sim.virtual.records.result import CRASH, VIOLATION, RunResult
from sim.virtual.records.trace import Trace
from sim.virtual.walks.run import run_walk
from sim.virtual.world import World, observed

HARNESS: Final = "harness"
"""Used in place of a check's name (`RunResult.oracle`) if an exception came from the test harness (the simulator, a fault or a
check) and not from a node."""


@dataclass(slots=True, frozen=True)
class Request:
    """All options except the seed. For a given version of the code, a request and a seed determine the plan and the whole run. A
    request can be sent to other processes."""

    options: Options = field(default_factory=Options)
    plugins: tuple[str, ...] = ()
    """Modules to import before anything runs."""
    faults: tuple[str, ...] = ()
    """Additional kinds of faults: `module:name` of a `sim.virtual.faults.kind.Kind`."""
    on_crash: str = "stop"
    """If a node raises an exception: `stop` ends the run, `go_on` ends only that node's process."""
    project_client: bool = False
    """Use the project's real client in every run, not only in a few (`sim.explore.client_seeds`)."""
    exact_nodes: bool = False
    """Whether the user has named the usual number of nodes. Walks then have no other (`sim.explore.walks.search`)."""

    @property
    def unsuited(self) -> tuple[str, ...]:
        """The kinds of faults that a run with the project's client cannot have."""
        return UNSUITED if self.project_client else ()

    @property
    def drawn_from(self) -> Options:
        """The options from which plans are drawn: `options`, without the faults that the project's client cannot have."""
        return replace(self.options, without=(*self.options.without, *self.unsuited))

    @property
    def usual_machine(self) -> str:
        """The machine that these options have if none is named."""
        options = self.options
        has_own_code = bool(self.plugins or self.faults or options.oracles or options.themes)
        return usual_machine(options.protocol, has_own_code or self.project_client)

    def with_machine(self, machine: str | None) -> Request:
        """Returns the request with this machine, or for None with the usual one."""
        return replace(self, options=replace(self.options, machine=self.usual_machine if machine is None else machine))

    def plan(self, seed: int) -> Plan:
        """Returns the plan for a seed. Raises FaultError for an unknown kind of fault."""
        if self.has_only_slow_worlds or (self._shares_seeds and is_slow_world(seed) and suits_slow_worlds(self.options)):
            return draw_slow_world(seed, self.options)
        if not self._shares_seeds:
            plan = self.uniform_plan(seed)
            return with_demand(plan) if plan.protocol == "bft" and not self.modules() else plan

        plan = draw_for_project_client(seed, self.options) if has_project_client(seed) else self.uniform_plan(seed)
        if has_failover(seed):
            plan = with_failover(plan)
        if plan.protocol != "bft":
            return plan
        return with_idle_cluster(plan) if is_idle(seed) and not plan.project_client else with_demand(plan)

    def uniform_plan(self, seed: int) -> Plan:
        """Like `plan`, but all seeds have the same kind of client, so that their plans can exchange faults and links."""
        if self.project_client:
            return draw_for_project_client(seed, self.options)
        return draw(seed, self.options)

    @property
    def has_only_slow_worlds(self) -> bool:
        """Whether every seed is a slow world (`sim.explore.slow_seeds`)."""
        return self.options.kinds == (SLOWDOWN,) and suits_slow_worlds(self.options)

    @property
    def _shares_seeds(self) -> bool:
        """Whether some seeds get the project's client or a failover. Chosen faults and a user's own code may not expect that."""
        options = self.options
        chooses_faults = options.kinds or options.without or options.members or options.over_budget
        return options.protocol in ("raft", "bft") and not chooses_faults and not self.modules()

    def suited(self, plan: Plan) -> Plan:
        """Returns the plan, with the project's client if every run is to have it."""
        return with_project_client(plan) if self.project_client else plan

    def modules(self) -> tuple[str, ...]:
        """Returns the modules outside this project that influence a run."""
        options = self.options
        specs = (*self.faults, *options.oracles, *options.themes, options.protocol, options.machine)
        found = [*self.plugins, *(spec.partition(":")[0] for spec in specs if ":" in spec)]
        return tuple(dict.fromkeys(found))

    def plan_options(self) -> list[str]:
        """Returns the command-line options that, together with a seed, determine a plan and its run. Defaults are left out."""
        options = self.options
        usual = Options(machine=self.usual_machine, nodes=0 if self.exact_nodes else usual_nodes(options.protocol))
        words: list[str] = []
        for name in ("protocol", "machine", "nodes", "clients"):
            value = getattr(options, name)
            if value and value != getattr(usual, name):
                words += [f"--{name}", str(value)]
        for flag, values in (
            ("--fault", options.kinds),
            ("--without", options.without),
            ("--oracle", options.oracles),
            ("--theme", options.themes),
        ):
            for value in values:
                words += [flag, value]
        if options.over_budget:
            words.append("--over-budget")
        if options.members:
            words.append("--members")
        return words + self.replay_options()

    def replay_options(self) -> list[str]:
        """Returns the options of `plan_options` that a saved plan does not contain."""
        words: list[str] = []
        for spec in self.faults:
            words += ["--plugin-fault", spec]
        for module in self.plugins:
            words += ["--plugin", module]
        if self.project_client:
            words.append("--project-client")
        if self.on_crash != "stop":
            words += ["--on-crash", self.on_crash.replace("_", "-")]
        return words


_prepared: set[tuple[tuple[str, ...], tuple[str, ...]]] = set()
"""(plugins, faults) of the requests for which `prepare` has done its work in this process."""


def prepare(request: Request) -> None:
    """Import plugins and register their faults, once per process. Raises PluginError or FaultError if one cannot be used."""
    key = (request.plugins, request.faults)
    if key in _prepared:
        return
    for name in request.plugins:
        plugins.import_module(name, f"--plugin {name}".rstrip())
    for spec in request.faults:
        kind = plugins.load(spec, "fault")
        if not isinstance(kind, Kind):
            raise PluginError(f"--plugin-fault {spec}: expected a sim.virtual.faults.kind.Kind, found a {type(kind).__name__}")
        catalogue.enter(kind)
    _prepared.add(key)


def check(request: Request) -> None:
    """Raise PluginError or FaultError, with a message for the user, if this request cannot be run."""
    prepare(request)
    options = request.options
    if options.nodes < 0 or options.clients < 1:
        raise FaultError("a run needs at least one node and one client")
    is_bft = options.protocol == "bft"
    if options.members and (options.themes or not (is_bft or subjects.abilities(options.protocol).changes_members)):
        raise FaultError("--members needs a protocol that has `change_members`, and is impossible with --theme")
    if options.members and is_bft and options.over_budget:
        raise FaultError("--members: with the protocol bft, every committee stays within its tolerance; leave out --over-budget")
    check_plan(request, request.plan(0))
    possible = drawable(request.drawn_from)
    for kind in options.bare_kinds:
        if kind not in possible:
            raise FaultError(f"--fault {kind}: this fault is impossible with the other options")


def check_plan(request: Request, plan: Plan) -> None:
    """Raise PluginError or FaultError if the plan cannot be run."""
    for fault in plan.schedule:
        if fault.kind in request.unsuited:
            raise FaultError(f"fault {fault.number}: {fault.kind} is impossible with --project-client")
    least = subjects.protocol(plan.protocol).least
    if plan.nodes < least:
        raise PluginError(f"nodes: {plan.protocol} needs at least {least} nodes, not {plan.nodes}")
    try:
        observed(plan)
    except PluginError, FaultError:
        raise
    except Exception as error:
        brought = [*request.modules(), *(spec for spec in (plan.protocol, plan.machine) if ":" in spec), *plan.oracles]
        if not brought:
            raise
        raise PluginError(
            f"the simulation cannot be created with the given plugins ({', '.join(dict.fromkeys(brought))}): "
            f"{type(error).__name__}: {error}"
        ) from error


def create_world(request: Request, plan: Plan, trace: Trace | None = None, timeline: Timeline | None = None) -> World:
    """Returns the world in which `World.run` carries out a plan. `trace`: records every event.
    `timeline`: see `World`. Raises PluginError and FaultError if the plan cannot be run."""
    prepare(request)
    return observed(request.suited(plan), trace, request.on_crash, timeline)


def play(
    request: Request, plan: Plan, trace: Trace | None = None, timeline: Timeline | None = None
) -> tuple[RunResult, World | None]:
    """Run a plan. Returns its result and the simulated cluster. If the test harness raises an exception, the result describes it,
    and the cluster may be None. A walk has none. `trace`, `timeline`: see `create_world`. Raises PluginError and FaultError if
    the plan cannot be run."""
    if plan.walk is not None:
        prepare(request)
        return run_walk(plan, trace), None
    world: World | None = None
    try:
        world = create_world(request, plan, trace, timeline)
        result = world.run()
        if result.oracle == CRASH and world.protocol.byzantine and plugins.is_plugin(plan.protocol):
            _look_for_a_fork(result)
    except PluginError, FaultError:
        raise
    except Hung as limit:
        limit.cause = world.network.describe_storm() if world else ""
        raise
    except Exception as error:
        result = harness_failed(plan, error, world)
    return result, world


def _look_for_a_fork(crashed: RunResult) -> None:
    """Turn a crash into a violation of agreement if a fork is behind it."""
    if fork := hidden_forks.find(crashed.plan):
        crashed.text = f"{fork}\nThe protocol itself noticed that first: {crashed.text}"
        crashed.outcome, crashed.oracle, crashed.exception = VIOLATION, AGREEMENT, ""


def harness_failed(plan: Plan, error: Exception, world: World | None) -> RunResult:
    """Returns the result of a run that ended with an exception of the harness. Exceptions of nodes are handled by the world."""
    where = "".join(traceback.format_tb(error.__traceback__)[-2:])
    text = f"{type(error).__name__}: {error}\n{where}".rstrip()
    return RunResult(plan, CRASH, HARNESS, text, at=world.timeline.now if world else 0, exception=type(error).__name__)


def options_of_mutants() -> list[str]:
    """Returns the options for the mutants that this process runs (changes of the source, see `sim.selfcheck.mutants.catalogue`).
    Without them, a failing run would be repeated with the unchanged code and pass."""
    return [word for finder in sys.meta_path for name in getattr(finder, "mutants", ()) for word in ("--mutant", name)]
