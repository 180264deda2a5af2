"""Runs one plan with a trace of all events, describes it in words, and writes the results to a folder."""

from __future__ import annotations

import json
import shlex
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

from sim import invocation
from sim.check.history import encode_operation
from sim.explore.coverage import counted_as
from sim.explore.request import Request, options_of_mutants
from sim.explore.worker import run_plan
from sim.faults.fault import Fault
from sim.report import lanes, perfetto, terminal
from sim.report.facts import RunFacts, Violation
from sim.virtual import plan as plans
from sim.virtual.faults import catalogue
from sim.virtual.plan import Plan, unusual
from sim.virtual.result import OK, RunResult
from sim.virtual.trace import Trace
from sim.virtual.world import World

SEEDS_FOLDER: Final = "partition-seeds-"
"""Prefix of the temporary folder in which `ridethrough partition replay N --mutant NAME` stores the plan of seed N, as
`seed-N.json`."""


@dataclass(slots=True)
class TracedRun:
    """A run with its trace. `world` is the simulated cluster after the run. It is None if it could not be created or the run was
    abandoned."""

    request: Request
    result: RunResult
    trace: Trace
    world: World | None
    command: str
    """The shell command that replays the run."""

    def facts(self) -> RunFacts:
        """Returns what reports show about the run in addition to its trace."""
        result, plan, world = self.result, self.result.plan, self.world
        violation = None
        if result.outcome != OK:
            violation = Violation(result.oracle, result.at, result.text, result.nodes)
        options = {name: value for name, value in asdict(plan).items() if name != "schedule"}
        return RunFacts(
            seed=plan.seed,
            command=self.command,
            nodes=world.names if world else [],
            domains=dict(world.power.paths) if world else {},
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
        names = ("messages", "dropped", "turns", "operations", "acknowledged", "recovery_us")
        row |= {name: getattr(result, name) for name in (*names, "bites", "details", "marks", "notes", "lost")}
        return {"seed": result.plan.seed, **row, "moments": len(self.trace.moments), "replay": self.command}


def replay_line(request: Request, seed: int) -> str:
    """Returns the shell command that replays the run of a seed."""
    words, as_mutants = request.plan_options(), options_of_mutants()
    if as_mutants and "--protocol" not in words:
        # With --mutant alone, a seed stands for the plan that the command `mutants` draws.
        words = ["--protocol", request.options.protocol, *words]
    return f"{invocation.command('partition')} {shlex.join(['replay', str(seed), *words, *as_mutants])}"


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
    return f"{invocation.command('partition')} {shlex.join(['replay', what, *words, *as_mutants])}"


def replay(request: Request, plan: Plan, command: str) -> TracedRun:
    """Run a plan with a trace. The run is abandoned if it takes too long. Raises SubjectError or FaultError if the plan cannot be
    run."""
    trace = Trace()
    result, world = run_plan(request, plan, trace)
    return TracedRun(request, result, trace, world, command)


def write(folder: Path, run: TracedRun, more: Sequence[str] = ()) -> Path:
    """Write all results of a run to a folder. Returns the path of the report, or of the plan if there is no world. `more`:
    additional lines for `plan.txt`. Raises OSError."""
    folder.mkdir(parents=True, exist_ok=True)
    plan = run.result.plan
    (folder / "plan.json").write_text(plans.dumps(plan) + "\n", encoding="utf-8")
    (folder / "result.json").write_text(json.dumps(run.as_json(), indent=1) + "\n", encoding="utf-8")
    text = [*more, *describe_plan(plan), *verdict_lines(run.result), run.command]
    (folder / "plan.txt").write_text("\n".join(text) + "\n", encoding="utf-8")
    if run.world is None:
        return folder / "plan.json"
    facts, history = run.facts(), run.world.history
    with (folder / "history.jsonl").open("w", encoding="utf-8") as file:
        file.writelines(encode_operation(operation) + "\n" for operation in history)
    with (folder / "trace.txt").open("w", encoding="utf-8") as file:
        file.writelines(line + "\n" for line in terminal.lines(run.trace, facts))
    perfetto.write(folder / "trace.json.gz", run.trace, history, facts, plan.schedule)
    return lanes.render(folder / "report.html", run.trace, history, plan.schedule, facts)


def verdict_lines(result: RunResult) -> list[str]:
    """Returns the outcome of a run as text, with the error if it failed."""
    if result.outcome == OK:
        return [f"ok after {result.at / 1e6:.3f} s: {result.operations} operations, {result.messages} messages"]
    first, *rest = result.text.splitlines() or [""]
    return [f"{result.outcome} at {result.at / 1e6:.6f} s, {result.oracle}: {first}", *(f"  {line}" for line in rest)]


# --------------------------------------------------------------------------------------------------------------- plans in words


def seconds(us: int) -> str:
    """Returns a time in microseconds as text, in seconds."""
    return f"{us / 1e6:.3f} s"


def describe_fault(fault: Fault) -> str:
    """Returns one line with a fault's time, kind and parameters."""
    kind = catalogue.KINDS.get(fault.kind)
    title = kind.title if kind else "unknown kind of fault"
    params = ", ".join(f"{key} {_value(key, value)}" for key, value in fault.params.items())
    when = f"{fault.at / 1e6:8.3f} to {fault.until / 1e6:.3f} s"
    return f"{when}  #{fault.number} {counted_as(fault)}: {title}" + (f" ({params})" if params else "")


def _value(key: str, value: Any) -> str:
    if isinstance(value, list):
        return "[" + " ".join(_value(key, one) for one in value) + "]"
    return f"{value:,}" if type(value) is int else str(value)


def describe_plan(plan: Plan) -> list[str]:
    """Returns a description of a plan, one line per topic. Settings with default values are left out."""
    lines = [
        f"seed {plan.seed}, {plan.protocol} with {plan.machine}: {plan.nodes} nodes, {plan.clients} clients, faults for "
        f"{seconds(plan.duration)}"
        + (
            f", then {seconds(plan.quorum)} with only a majority healthy"
            if plan.quorum
            else ", no phase with only a majority healthy"
        )
    ]
    usual = Plan(plan.seed)
    tables = {"weather": unusual(plan.weather), "load": unusual(plan.load), "timing": plan.timing, "settings": plan.settings}
    for name, values in tables.items():
        if values:
            lines.append(f"{name}: {', '.join(f'{key} {value}' for key, value in values.items())}")
    for name in ("founders", "witnesses", "votes", "drift", "coded", "committee", "over_budget", "oracles"):
        if getattr(plan, name) != getattr(usual, name):
            lines.append(f"{name.replace('_', ' ')}: {getattr(plan, name)}")
    if not plan.schedule:
        lines.append("no faults")
    lines += [describe_fault(fault) for fault in plan.schedule]
    return lines
