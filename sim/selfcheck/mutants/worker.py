"""The process in which a mutant runs. `run_order` starts it with an `Order`, and yields its results.

The worker applies the mutants before it imports anything that they may change. That is why the simulator and the other tools are
imported only inside of functions here. It runs its seeds one after the other, so the results do not depend on how many workers
run in parallel.

It reads the order as JSON from standard input, and prints one `Row` of JSON for each seed. If a mutant cannot be applied, the
only output is `{error}`.
"""

import dataclasses
import json
import queue
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import IO, Any, Final
from zlib import crc32

from node import system
from sim.explore.time_limit import Hung, limited
from sim.installation import ROOT
from sim.selfcheck.mutants.catalogue import (
    EXPLORE,
    LIVENESS,
    SAFETY,
    TWINS,
    MutantError,
    focus_of,
    instrument_of,
    machine_of,
    pick,
)
from sim.selfcheck.mutants.import_hook import activate
from sim.selfcheck.mutants.reach import has_run
lazy from consensus.wire import encode
lazy from sim.explore.exhaust.scopes import SCOPES
lazy from sim.explore.exhaust.search import Search
lazy from sim.explore.guided import starters
lazy from sim.explore.guided.corpus import load
lazy from sim.explore.guided.search import Guide
lazy from sim.explore.lockstep import byzzfuzz, twins
lazy from sim.explore.lockstep.campaign import FuzzTask, TwinsTask, player_of
lazy from sim.explore.lockstep.lockstep import CRASH, TERMINATION
lazy from sim.explore.machines import preload
lazy from sim.explore.request import Request
lazy from sim.explore.swarm import Options, draw, usual_nodes
lazy from sim.explore.walks.search import walk_seed
lazy from sim.faults.fault import Fault
lazy from sim.virtual import plan as plans
lazy from sim.virtual import subjects
lazy from sim.virtual.determinism.streams import Streams
lazy from sim.virtual.plan import Plan
lazy from sim.virtual.world import World, observed

RANDOM: Final = "random"
GUIDED: Final = "guided"
"""The two kinds of exploration that `Order.search` can name."""
HANGS: Final = "hangs"
"""The outcome of a seed that did not end in time."""
ERROR: Final = "error"
"""The outcome of a seed that the test harness could not finish."""
MAX_HANGS: Final = 2
"""After this many seeds that hang, a mutant is not run any further: it would take minutes and show nothing new."""
MEMORY_BYTES: Final = 4 << 30
"""Limit on the memory of a worker process, in bytes. A mutant may allocate without end."""
TIMEOUT_S: Final = 20.0
"""The usual limit on the CPU time of one seed. Most take less than a second."""
NO_LIMIT_S: Final = 1e9
"""As a number of seconds."""
_ORDER: Final = 0
"""The seed that shuffles the scenarios of Twins. It is also the default of `ridethrough partition twins`."""

Row = dict[str, Any]
"""The result of a seed, or of the search of a scope:

- `focus`: the name of the focus. `seed`: the seed, or the name of the scope. `outcome`: `ok`, `violation`, `liveness` (no
  progress), `crash`, `hangs`, or `error` (the test harness failed).
- `oracle`: the check that failed. `text`: the error. `crash`: the exception in a node, if there was one.
- `details`: counters of the run. `trace_hash`: hash of all messages and answers. `cpu_s`: CPU time in seconds.
- `ran`: whether the code that the mutants change has run in this worker so far (`sim.selfcheck.mutants.reach`).

With `Order.search`, the rows are those of `_explorations`."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Order:
    """What a worker is to do."""

    protocol: str
    mutants: Sequence[str] = ()
    """Names of the mutants to apply together. Without any, the unchanged source runs."""
    runs: Mapping[str, Sequence[int]] = field(default_factory=dict)
    """Name of a focus -> the seeds to run with it. An empty name restricts nothing."""
    stop: int = 0
    """End after this many seeds that caught the mutant (0: never)."""
    purpose: str = SAFETY
    """See `is_caught`."""
    budget: float = NO_LIMIT_S
    """End after this many seconds; with `search`, of CPU time."""
    timeout_s: float = TIMEOUT_S
    """Limit on the CPU time of one seed."""
    scope_s: float = 0.0
    """If no seed caught the mutant, search each scope of `sim.explore.exhaust` for this many seconds (0: do not search)."""
    search: str = ""
    """`random` or `guided`: instead of all that, measure how long this kind of exploration needs to catch the mutant."""
    first: int = 0
    """With `search`: the number of the first run."""
    corpus: str = ""
    """With `search`: a folder of plans that guided searches run first; may be empty."""


def is_caught(row: Row, purpose: str) -> bool:
    """Whether a seed caught the mutant. `row`: the result of the seed. `purpose`: the purpose of the removed safeguard, `safety`
    or `liveness`.

    The mutant is caught if a check reported a violation. For a safeguard of liveness, a run without progress also counts, unless
    a node raised an exception. An exception alone does not count.
    """
    return row["outcome"] == "violation" or (row["outcome"] == "liveness" and purpose == LIVENESS and not row["crash"])


def run_order(order: Order, program: Sequence[str] = ("sim.selfcheck.mutants.worker",)) -> Generator[Row]:
    """Carry out an order in a new process, and yield its results. Raises MutantError if a mutant cannot be applied or the process
    fails. `program`: the module that the process runs, and its arguments. It must call `main`."""
    command = [sys.executable, "-m", *program]
    # A pipe that nobody reads could fill up and block the worker.
    errors = tempfile.TemporaryFile("w+", encoding="utf-8", errors="replace")  # noqa: SIM115
    worker = subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, text=True)
    assert worker.stdin is not None
    assert worker.stdout is not None
    lines: queue.SimpleQueue[str] = queue.SimpleQueue()
    reader = threading.Thread(target=_read_lines, args=(worker.stdout, lines), daemon=True)
    until = time.monotonic() + (NO_LIMIT_S if order.search else order.budget)
    try:
        worker.stdin.write(json.dumps(asdict(order), default=list) + "\n")
        worker.stdin.close()
        reader.start()
        while True:
            try:
                line = lines.get(timeout=max(0.01, until - time.monotonic()))
            except queue.Empty:
                return
            if not line:
                break
            row = json.loads(line)
            if "error" in row:
                raise MutantError(row["error"])
            yield row
            if time.monotonic() > until:
                return
        if (code := worker.wait()) != 0:
            errors.seek(0)
            how = f"was killed by signal {-code} ({signal.strsignal(-code)})" if code < 0 else "failed"
            raise MutantError(f"{', '.join(order.mutants) or 'the control'}: the worker {how}:\n{errors.read()[-2000:]}")
    finally:
        worker.kill()
        worker.wait()
        if reader.ident is not None:
            reader.join()
        worker.stdout.close()
        errors.close()


def _read_lines(stream: IO[str], lines: queue.SimpleQueue[str]) -> None:
    for line in stream:
        lines.put(line)
    lines.put("")


# ---------------------------------------------------------------------------------------------------------------- in the worker


def main(more_fields: Callable[[], Row] = dict) -> None:
    """Carry out the order on standard input. `more_fields` is called after each seed, and its result is added to the row."""
    system.limit_memory(MEMORY_BYTES)
    try:
        order = Order(**json.loads(sys.stdin.readline()))
        finder = activate(*order.mutants)
        for row in _carry_out(order):
            print(json.dumps({**row, **more_fields(), "ran": has_run(finder.files if finder else ())}), flush=True)
    except MutantError as error:
        print(json.dumps({"error": str(error)}), flush=True)


def _carry_out(order: Order) -> Iterator[Row]:
    """Yields a row for each seed, then for each scope. Raises MutantError."""
    if order.search:
        yield from _explorations(order)
        return
    caught = hung = 0
    for name, seeds in order.runs.items():
        focus = focus_of(order.protocol, name)
        run = partial(_simulate, order.protocol) if instrument_of(focus) == EXPLORE else run_lockstep
        load = partial(_import_instrument, order.protocol, focus)
        _preload(focus)
        for seed in seeds:
            row = _timed(seed, order.timeout_s, partial(run, focus, seed), load)
            yield {"focus": name, **row}
            caught += is_caught(row, order.purpose)
            hung += row["outcome"] == HANGS
            if hung >= MAX_HANGS or (order.stop and caught >= order.stop):
                return
    if order.scope_s and not caught:
        for name, scope in SCOPES.items():
            if scope.protocol.name == order.protocol:
                yield {"focus": "", **_timed(name, 2 * order.scope_s, partial(_search, name, order.scope_s))}


def _preload(focus: dict[str, Any]) -> None:
    """Load the ranking model if the focus needs it. A mutant of its loops compiles them, which takes longer than a seed may."""
    if "machine" in focus:
        preload(machine_of(focus))


def _import_instrument(protocol: str, focus: dict[str, Any]) -> None:
    """Import the code that runs the seeds of this focus."""
    if instrument_of(focus) == EXPLORE:
        import_module("sim.explore.request")
        subjects.protocol(protocol)
    else:
        import_module("sim.explore.lockstep.campaign")


def _row(outcome: str, oracle: str, text: str, crash: str = "") -> Row:
    return {"outcome": outcome, "oracle": oracle, "text": text[:400], "crash": crash, "details": {}, "trace_hash": ""}


def _timed(seed: int | str, timeout_s: float, run: Callable[[], Row], load: Callable[[], None] = lambda: None) -> Row:
    """Call `load`, which imports what `run` needs, and then `run`. A mutant may make either of them fail or hang."""
    began = time.process_time()
    try:
        # A short limit must not interrupt an import. A module that has registered only some of its messages cannot be imported
        # again, so all later seeds would fail.
        with limited(TIMEOUT_S):
            load()
        with limited(timeout_s):
            row = run()
    except Hung as limit:
        row = _row(HANGS, "", f"more than {limit}")
    except Exception as error:
        # The test harness itself failed. This does not count as caught.
        row = _row(ERROR, type(error).__name__, str(error))
    return {"seed": seed, **row, "cpu_s": round(time.process_time() - began, 3)}


# --------------------------------------------------------------------------------------------------------------- simulated runs


def plan_of(focus: dict[str, Any], seed: int, protocol: str = "raft") -> Plan:
    """Returns the plan for a seed. `focus`: a table of `focus.toml` that restricts the plan; an empty one restricts nothing.
    Raises FaultError.

    The keys `machine`, `kinds`, `without`, `nodes` and `members` have the same meaning as in `sim.explore.swarm.Options`. The
    tables `plan`, `settings`, `timing`, `weather` and `load` override fields of the plan. `faults` replaces the schedule by
    faults that happen again and again. Each entry has a `kind`, the approximate time from one beginning to the next (`every`),
    the approximate duration (`lasts`), both in microseconds, and `params`. If a parameter is a list, one of its values is drawn.
    With `project_client`, the plan is drawn as for the option `--project-client`. If the only kind is `slowdown`, it is a slow
    world (`sim.explore.slow_seeds`).
    """
    options = Options(
        protocol=protocol,
        machine=machine_of(focus),
        nodes=focus.get("nodes", Options().nodes if protocol == "raft" else 0),
        kinds=tuple(focus.get("kinds", ())),
        without=tuple(focus.get("without", ())),
        members=focus.get("members", False),
    )
    restricts = bool(focus.keys() - {"title", "machine", "project_client"})
    request = Request(options, project_client=focus.get("project_client", False))
    if restricts and not request.project_client and not request.has_only_slow_worlds:
        plan = draw(seed, options, mixed_share=0.0, pulses_share=0.0, committee_share=0.0)
    else:
        plan = request.plan(seed)
    if restricts:  # it names the unusual quorums that it wants; its faults might leave no others
        timing = {name: value for name, value in plan.timing.items() if name != "commit_domains"}
        plan = dataclasses.replace(plan, witnesses=0, votes=1, timing=timing)
    plan = dataclasses.replace(
        plan,
        settings={**plan.settings, **focus.get("settings", {})},
        timing={**plan.timing, **focus.get("timing", {})},
        weather=dataclasses.replace(plan.weather, **_tuples(focus.get("weather", {}))),
        load=dataclasses.replace(plan.load, **_tuples(focus.get("load", {}))),
        **_tuples(focus.get("plan", {})),
    )
    if "faults" in focus:
        schedule = _schedule(focus["faults"], plan)
    else:  # a shorter run keeps only the faults that end in time
        schedule = tuple(fault for fault in plan.schedule if fault.until <= plan.duration)
    return dataclasses.replace(plan, schedule=schedule)


def _schedule(templates: list[dict[str, Any]], plan: Plan) -> tuple[Fault, ...]:
    rng = Streams(plan.seed).fresh("focus")
    faults: list[Fault] = []
    for template in templates:
        every, lasts = template["every"], template["lasts"]
        at = 300_000 + rng.randrange(every)
        while at < plan.duration:
            params = {
                key: rng.choice(value) if isinstance(value, list) else value for key, value in template.get("params", {}).items()
            }
            until = min(at + lasts // 2 + rng.randrange(lasts), plan.duration)
            faults.append(Fault(len(faults), template["kind"], at, until, params))
            at += every // 2 + rng.randrange(every)
    return tuple(sorted(faults, key=lambda fault: fault.at))


def _tuples(values: dict[str, Any]) -> dict[str, Any]:
    return {key: tuple(value) if isinstance(value, list) else value for key, value in values.items()}


def _simulate(protocol: str, focus: dict[str, Any], seed: int) -> Row:
    world = observed(plan_of(focus, seed, protocol), on_crash="go_on")
    sent = _hash_messages(world)
    result = world.run()
    writes = sum(done.op == "write" and done.outcome == "ok" for done in world.history)
    row = _row(result.outcome, result.oracle, result.text, world.core_error)
    row["details"] = {**result.details, "run: acknowledged writes": writes}
    row["trace_hash"] = f"{result.trace_hash}-{sent[0]:08x}"
    return row


def _hash_messages(world: World) -> list[int]:
    """Returns a list whose only item will be a checksum of the content of all messages that the nodes send.
    `RunResult.trace_hash` only covers when they arrive."""
    total = [0]

    def watched(send: Callable[[Any], None]) -> Callable[[Any], None]:
        def hash_and_send(messages: Any) -> None:
            for _, message in messages:
                total[0] = crc32(encode(message), total[0])
            send(messages)

        return hash_and_send

    for host in world.hosts.values():
        for name in ("to_peers", "to_clients", "bulk_to_peers"):
            setattr(host.sender, name, watched(getattr(host.sender, name)))
    return total


# ----------------------------------------------------------------------------------------------------------- Twins and ByzzFuzz


def _task(focus: dict[str, Any]) -> TwinsTask | FuzzTask:
    """The table `shape` of the focus has the fields of its tool's class `Shape`. For Twins, a seed is a position in the shuffled
    list of scenarios, so no scenario repeats. For ByzzFuzz, it is the tool's own seed."""
    shape = focus.get("shape", {})
    try:
        if instrument_of(focus) == TWINS:
            return TwinsTask(twins.Shape(**shape), _ORDER)
        return FuzzTask(byzzfuzz.Shape(**shape))
    except TypeError as error:
        raise MutantError(f"shape of {instrument_of(focus)}: {error}") from None


def run_lockstep(focus: dict[str, Any], seed: int) -> Row:
    """Run a seed of a focus whose `instrument` is `twins` or `byzzfuzz`."""
    task = _task(focus)
    played = player_of(task).play(task.number(seed))
    outcome = {"": "ok", CRASH: "crash", TERMINATION: "liveness"}.get(played.oracle, "violation")
    row = _row(outcome, played.oracle, played.text, played.text if outcome == "crash" else "")
    row["details"] = {
        "lies: somebody lied": int(played.lied),
        "links: cut": played.counts.cut,
        "run: committed before the links were healed": played.counts.early,
        "run: pieces of evidence": played.evidence,
    }
    return row


def lockstep_words(focus: dict[str, Any], seed: int) -> list[str]:
    """Returns the arguments for `ridethrough partition` that replay a seed with full output."""
    task = _task(focus)
    shape = asdict(task.shape)
    command = [instrument_of(focus)]
    for name in ("nodes", "rounds", "twins", "stop", "lie", "sides", "scope"):
        if name in shape:
            command += [f"--{name}", str(shape[name])]
    if not shape.get("deaf", True):
        command.append("--plain")
    option = "--scenario" if instrument_of(focus) == TWINS else "--seed"
    return [*command, option, str(task.number(seed))]


# --------------------------------------------------------------------------------------------------------------------- searches


def _search(name: str, seconds: float) -> Row:
    """Search a scope of `sim.explore.exhaust` for at most this time."""
    found = Search(SCOPES[name]).run(seconds)
    outcome, oracle = ("violation", f"exhaust {name}") if found.violation else ("ok", "")
    row = _row(outcome, oracle, found.violation)
    row["details"] = {"states": found.states}
    return row


def _explorations(order: Order) -> Iterator[Row]:
    """Run one exploration after another; each ends when it catches the mutant. The last one ends with `order.stop` or
    `order.budget`. Each uses new run numbers, and nothing that earlier ones learned. Like a campaign, each guided one begins with
    the same plans (`sim.explore.guided.starters`). A run that reaches `order.timeout_s` ends all of them, without a row.

    Yields a row for each: `cpu_s`, its CPU time in seconds; `runs`, the number of its runs; `oracle`, the check that caught the
    mutant, empty if the time was up before; `plan`, the plan of that run as JSON text."""
    guided = order.search == GUIDED
    # These searches ignore the mutant's focus, except for its machine.
    focus = focus_of(order.protocol, pick(order.mutants)[0].focus if order.mutants else "")
    _preload(focus)
    options = Options(protocol=order.protocol, machine=machine_of(focus), nodes=usual_nodes(order.protocol))
    request = Request(options, on_crash="go_on")
    known = load(Path(order.corpus), request) if order.corpus else []
    number, caught = order.first, 0
    began = time.process_time()
    while True:
        start, begun = number, time.process_time()
        guide = Guide(request, start, known, starters=starters.load(request) if guided else ())
        while True:
            plan = guide.plans(range(number, number + 1))[0] if guided else request.plan(number)
            number += 1
            world = observed(plan, on_crash=request.on_crash)
            try:
                with limited(order.timeout_s):
                    result = world.run()
            except Hung:
                return  # the run cannot be continued, and neither can a search that depends on its result
            if result.passed and not guided and (failure := walk_seed(request, plan.seed).failure) is not None:
                result, plan = failure, failure.plan
            now = time.process_time()
            row = {"cpu_s": now - begun, "runs": number - start, "oracle": "", "plan": ""}
            if is_caught({"outcome": result.outcome, "crash": world.core_error}, order.purpose):
                yield {**row, "oracle": result.oracle, "plan": plans.dumps(plan)}
                caught += 1
                break
            if now - began >= order.budget:
                yield row
                return
            if guided:
                guide.add(result)
        if now - began >= order.budget or caught == order.stop:
            return


if __name__ == "__main__":
    main()
