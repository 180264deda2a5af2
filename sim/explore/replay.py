"""Runs one plan with a trace of all events, describes it in words, and writes the results to a folder."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

from node.io import private_files
from node.wording import counted
from sim import invocation
from sim.check.history import encode_operation
from sim.explore.coverage import counted_as
from sim.explore.request import Request, options_of_mutants
from sim.explore.worker import run_plan
from sim.faults.aimed import attacks
from sim.faults.fault import Fault
from sim.report import lanes, perfetto, terminal
from sim.report.facts import RunFacts, Violation
from sim.virtual import plan as plans
from sim.virtual.faults import catalogue
from sim.virtual.plan import Plan, unusual
from sim.virtual.records.caveats import CAVEATS
from sim.virtual.records.result import CRASH, LIVENESS, OK, VIOLATION, RunResult
from sim.virtual.records.trace import Trace
from sim.virtual.world import World

SEEDS_FOLDER: Final = "partition-seeds-"
"""Prefix of the temporary folder in which `ridethrough partition replay N --mutant NAME` stores the plan of seed N, as
`seed-N.json`."""
FAILURES: Final = {VIOLATION: "violation", CRASH: "crash", LIVENESS: "liveness failure"}
"""Outcome of a run -> what it is called in a sentence."""


@dataclass(slots=True)
class TracedRun:
    """A run with its trace. `world` is the simulated world after the run. It is None if it could not be created, if the run was
    abandoned, and for a walk."""

    request: Request
    result: RunResult
    trace: Trace
    world: World | None
    command: str
    """The shell command that replays the run."""

    def facts(self) -> RunFacts:
        """Returns what reports show about the run in addition to its trace."""
        result, plan = self.result, self.result.plan
        violation = None
        if result.outcome != OK:
            text = "\n".join([result.text, *last_attack(result), *walk_lines(result)])
            violation = Violation(result.oracle, result.at, text, result.nodes)
        options = {name: value for name, value in asdict(plan).items() if name not in ("schedule", "walk")}
        if plan.walk is not None:
            options = {name: options[name] for name in ("seed", "protocol", "nodes", "timing")}
        return RunFacts(
            seed=plan.seed,
            command=self.command,
            nodes=plan.node_names,
            domains=dict(self.world.power.paths) if self.world else plan.power_paths,
            options=options,
            outcome=result.outcome,
            violation=violation,
            marks=result.marks,
            effects=result.by_number,
            trace_hash=result.trace_hash,
        )

    def as_json(self) -> dict[str, Any]:
        result = self.result
        row = {name: getattr(result, name) for name in ("outcome", "oracle", "text", "nodes", "at", "trace_hash")}
        row["virtual_us"] = result.at
        names = ("messages", "dropped", "turns", "operations", "acknowledged", "recovery_us", "failovers_us")
        row |= {name: getattr(result, name) for name in (*names, "bites", "details", "marks", "notes", "lost")}
        row["last_attack"] = result.steps
        row["walk"] = result.walk
        return {"seed": result.plan.seed, **row, "moments": len(self.trace.moments), "replay": self.command}


def replay_line(request: Request, seed: int) -> str:
    """Returns the shell command that replays the run of a seed."""
    words, as_mutants = request.plan_options(), options_of_mutants()
    if as_mutants and "--protocol" not in words:
        # With --mutant alone, a seed stands for the plan that the command `mutants` draws.
        words = ["--protocol", request.options.protocol, *words]
    return invocation.line("partition", "replay", str(seed), *words, *as_mutants)


def as_command(line: str, command: str) -> str:
    """Returns a line of `replay_line` or `plan_line` with another command in place of `replay`."""
    program = invocation.command("partition")
    return line.replace(f"{program} replay", f"{program} {command}", 1)


def plan_line(request: Request, path: Path) -> str:
    """Returns the shell command that replays a saved plan."""
    what, words, as_mutants = str(path), request.replay_options(), options_of_mutants()
    if as_mutants and path.parent.name.startswith(SEEDS_FOLDER):
        # The file is temporary, but its seed gives the same plan.
        what = path.stem.removeprefix("seed-")
        if request.on_crash == "stop":  # with a seed and a mutant, this is not the default
            words += ["--on-crash", "stop"]
    return invocation.line("partition", "replay", what, *words, *as_mutants)


def replay(request: Request, plan: Plan, command: str) -> TracedRun:
    """Run a plan with a trace. The run is abandoned if it takes too long. Raises PluginError or FaultError if the plan cannot be
    run."""
    trace = Trace()
    result, world = run_plan(request, plan, trace)
    return TracedRun(request, result, trace, world, command)


def write(folder: Path, run: TracedRun, more: Sequence[str] = ()) -> Path:
    """Write all results of a run to a folder. Returns the path of the report, or of the plan if there is no world. `more`:
    additional lines for `plan.txt`. Raises OSError."""
    private_files.make_folder(folder)
    plan = run.result.plan
    private_files.write_text(folder / "plan.json", plans.dumps(plan) + "\n")
    private_files.write_text(folder / "result.json", json.dumps(run.as_json(), indent=1) + "\n")
    text = [*more, *describe_plan(plan), *verdict_lines(run.result), run.command]
    private_files.write_text(folder / "plan.txt", "\n".join(text) + "\n")
    if run.world is None and plan.walk is None:
        return folder / "plan.json"
    facts = run.facts()
    history = run.world.history if run.world else []
    with open(folder / "history.jsonl", "w", encoding="utf-8", newline="\n", opener=private_files.opener) as file:
        file.writelines(encode_operation(operation) + "\n" for operation in history)
    with open(folder / "trace.txt", "w", encoding="utf-8", newline="\n", opener=private_files.opener) as file:
        file.writelines(line + "\n" for line in terminal.lines(run.trace, facts))
    perfetto.write(folder / "trace.json.gz", run.trace, history, facts, plan.schedule)
    return lanes.render(folder / "report.html", run.trace, history, plan.schedule, facts)


def verdict_lines(result: RunResult) -> list[str]:
    """Returns the outcome of a run as text, with the error if it failed, or with what it has tolerated."""
    if result.outcome == OK:
        caveats = [
            f"  However, {caveat.what}. {caveat.why}".rstrip() for name, caveat in CAVEATS.items() if result.notes.get(name)
        ]
        return [*walk_lines(result), f"PASSED: the run passed every check. It ended after {seconds(result.at)}.", *caveats]
    text = [f"  {line}" for line in result.text.splitlines()]
    return [*last_attack(result), *walk_lines(result), f"FAILED: the run ended in a {describe_failure(result)}:", *text]


def last_attack(result: RunResult) -> list[str]:
    """Returns what the fault `aimed` and the members did before a failure."""
    return ["This happened in the last attack:", *(f"  {step}" for step in result.steps)] if result.steps else []


def walk_lines(result: RunResult) -> list[str]:
    """Returns the steps of a walk, if its run had a trace."""
    heading = "These are all steps of the walk. A message that nobody receives here is lost."
    return [heading, *(f"  {line}" for line in result.walk)] if result.walk else []


def describe_failure(result: RunResult) -> str:
    """Returns how and when a run failed, for example `violation at 4.333964 s, found by the oracle "raft log"`."""
    where = "" if result.plan.walk is None else " of a walk"
    return f"{FAILURES[result.outcome]} at {result.at / 1e6:.6f} s{where}{found_by(result.outcome, result.oracle)}"


def found_by(outcome: str, oracle: str) -> str:
    """Returns the words that name an oracle after a failure, or nothing if its name would only repeat the outcome."""
    return "" if oracle == outcome else f', found by the oracle "{oracle}"'


# --------------------------------------------------------------------------------------------------------------- plans in words


def seconds(us: int) -> str:
    """Returns a time in microseconds as text, in seconds."""
    return f"{us / 1e6:.3f} s"


def describe_fault(fault: Fault) -> str:
    """Returns one line with a fault's time, kind and parameters."""
    kind = catalogue.KINDS.get(fault.kind)
    title = kind.title if kind else "unknown kind of fault"
    params = _assignments({key: value for key, value in fault.params.items() if (fault.kind, key) != (attacks.KIND, "attacks")})
    when = f"{fault.at / 1e6:8.3f} to {fault.until / 1e6:.3f} s"
    return f"{when}  #{fault.number} {counted_as(fault)}: {title}" + (f" ({params})" if params else "")


def _assignments(values: Mapping[str, Any]) -> str:
    return ", ".join(f"{key}={value}" for key, value in values.items())


def describe_plan(plan: Plan) -> list[str]:
    """Returns a description of a plan. Settings with default values are left out."""
    if plan.walk is not None:
        cores = counted(plan.nodes, "bare core")
        return [f"Seed {plan.seed} takes a walk of {counted(len(plan.walk), 'step')} over {cores} of {plan.protocol}."]
    repair = f"Then a majority of the nodes is repaired, and {seconds(plan.quorum)} later the rest."
    lines = [
        f"Seed {plan.seed} runs {plan.protocol} with the state machine {plan.machine}, on {counted(plan.nodes, 'node')} with "
        f"{counted(plan.clients, 'client')}.",
        f"Faults may occur for {seconds(plan.duration)}. {repair if plan.quorum else 'Then everything is repaired.'}",
    ]
    usual = Plan(plan.seed)
    names = ("founders", "witnesses", "votes", "drift", "coded", "committee", "over_budget", "oracles")
    tables = {
        "network (weather)": unusual(plan.weather),
        "clients (load)": unusual(plan.load),
        "protocol (timing)": plan.timing,
        "nodes (settings)": plan.settings,
        "cluster": {name: getattr(plan, name) for name in names if getattr(plan, name) != getattr(usual, name)},
    }
    if any(tables.values()):
        lines.append("These values of the plan differ from the defaults (times are in microseconds):")
        lines += [f"  {name:17}  {_assignments(values)}" for name, values in tables.items() if values]
    lines.append(f"The plan has {counted(len(plan.schedule), 'fault')}:" if plan.schedule else "The plan has no faults.")
    for fault in plan.schedule:
        lines.append(describe_fault(fault))
        if fault.kind == attacks.KIND:
            lines += [f"    {line}" for line in attacks.describe(attacks.read(fault.params["attacks"]))]
    return lines
