"""The worker process that tests a mutant, a copy of the source with one safeguard removed (`sim.selfcheck.mutants.catalogue`).
Each seed determines one test run. A seed *catches* the mutant if its run shows that the safeguard is missing (`is_caught`).

The worker reads one order as JSON from standard input. It applies the mutants before it imports anything that they may change.
Then it prints one line of JSON for each seed. The order has these keys:

- `protocol`; `mutants`: the names of the mutants to apply. An empty list stands for the unchanged source.
- `watched`: names of random mutants (each changes one randomly chosen condition). They are not applied; the output says which
  values these conditions had.
- `runs`: a list of `[name, focus, seeds]`, where `focus` is a table that restricts what is drawn from the seeds (see `plan_of`).
- `stop`: end after this many seeds that caught the mutant (0: never). `purpose`: see `is_caught`.
- `patience`: limit on the processor time of each seed, in seconds. After `MOST_HANGS` seeds that reach it, no more are run.
- `scopes`: if no seed caught the mutant, search each scope of `sim.explore.exhaust` (a small cluster whose reachable states are
  all visited) for this many seconds (0: do not search).
- `search`: usually empty. `random` or `guided` measures how long this kind of exploration needs to catch the mutant. The output
  then consists of the rows of `sim.selfcheck.mutants.searches`, which also describes `first`, `budget` and `corpus`.

A line of the output has these keys:

- `focus`: the name of the focus. `seed`: the seed, or the name of the scope that was searched. `outcome`: `ok`, `violation`,
  `liveness` (no progress), `crash`, `hangs`, or `error` (the test harness failed).
- `oracle`: the check that failed. `text`: the error. `crash`: the exception in a node, if there was one.
- `details`: counters of the run. `trace_hash`: hash of all messages and answers. `cpu_s`: processor time in seconds.
- `values`: `[file, span, value]` for each value of a watched condition.

If a mutant cannot be applied, the only output is `{error}`.
"""

from __future__ import annotations

import json
import resource
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, Final
from zlib import crc32

from sim.explore.time_limit import Hung, limited
from sim.selfcheck.mutants.catalogue import ANY, EXPLORE, LIVENESS, MutantError, instrument_of
from sim.selfcheck.mutants.conditions import noted
from sim.selfcheck.mutants.import_hook import activate, watch

RANDOM: Final = "random"
GUIDED: Final = "guided"
"""The two kinds of exploration that `search` can name."""

if TYPE_CHECKING:
    from sim.faults.fault import Fault
    from sim.virtual.plan import Plan
    from sim.virtual.world import World

HANGS: Final = "hangs"
"""The outcome of a seed that did not end in time."""
ERROR: Final = "error"
"""The outcome of a seed that the test harness could not finish."""
MOST_HANGS: Final = 2
"""After this many seeds that hang, a mutant is not run any further: it would take minutes and show nothing new."""
MEMORY: Final = 4 << 30
"""Limit on the memory of a worker process, in bytes. A mutant may allocate without end."""


def plan_of(focus: dict[str, Any], seed: int, protocol: str = "raft") -> Plan:
    """Returns the plan for a seed: the description of one simulated run. `focus`: a table of `focus.toml` that restricts the
    plan; an empty one restricts nothing. Raises FaultError.

    The keys `kinds`, `without`, `nodes` and `members` of a focus have the same meaning as in `sim.explore.swarm.Options`. The
    tables `plan`, `settings`, `timing`, `weather` and `load` override fields of the plan. `faults` replaces the schedule by
    faults that happen again and again. Each entry has a `kind`, the approximate time from one beginning to the next (`every`),
    the approximate duration (`lasts`), both in microseconds, and `params`. If a parameter is a list, one of its values is drawn.
    """
    import dataclasses

    from sim.explore.swarm import MIXED_SHARE, Options, draw

    options = Options(
        protocol=protocol,
        nodes=focus.get("nodes", Options().nodes if protocol == "raft" else 0),
        kinds=tuple(focus.get("kinds", ())),
        without=tuple(focus.get("without", ())),
        members=focus.get("members", False),
    )
    plan = draw(seed, options, 0.0 if focus else MIXED_SHARE)
    if focus:  # it names the unusual quorums that it wants; its faults might leave no others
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
    from sim.faults.fault import Fault
    from sim.virtual.streams import Streams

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


def is_caught(row: dict[str, Any], purpose: str) -> bool:
    """Whether a seed caught the mutant. `row`: the result of the seed. `purpose`: the purpose of the removed safeguard, `safety`,
    `liveness` or `any`.

    The mutant is caught if a check reported a violation. For a safeguard of liveness, a run without progress also counts, unless
    a node raised an exception. An exception alone does not count. For a random mutant (`any`), every run that did not pass
    counts, because `ridethrough partition explore` would report it.
    """
    if purpose == ANY:
        return bool(row["outcome"] != "ok")
    return row["outcome"] == "violation" or (row["outcome"] == "liveness" and purpose == LIVENESS and not row["crash"])


def _row(outcome: str, oracle: str, text: str, crash: str = "") -> dict[str, Any]:
    return {"outcome": outcome, "oracle": oracle, "text": text[:400], "crash": crash, "details": {}, "trace_hash": ""}


def run_seed(protocol: str, focus: dict[str, Any], seed: int, patience: float) -> dict[str, Any]:
    """Run one seed, for at most `patience` seconds of processor time. Returns a row of the output."""
    simulated = instrument_of(focus) == EXPLORE
    return _timed(seed, patience, lambda: _run_simulation(protocol, focus, seed) if simulated else _run_lockstep(focus, seed))


def _timed(seed: int | str, patience: float, run: Callable[[], dict[str, Any]]) -> dict[str, Any]:
    began = time.process_time()
    try:
        with limited(patience):
            row = run()
    except Hung as limit:
        row = _row(HANGS, "", f"more than {limit}")
    except Exception as error:
        # The test harness itself failed. This counts as caught only for a random mutant (`is_caught`).
        row = _row(ERROR, type(error).__name__, str(error))
    return {"seed": seed, **row, "values": list(noted()), "cpu_s": round(time.process_time() - began, 3)}


def _run_simulation(protocol: str, focus: dict[str, Any], seed: int) -> dict[str, Any]:
    from sim.virtual.world import observed

    world = observed(plan_of(focus, seed, protocol), on_crash="go_on")
    sent = _hash_messages(world)
    result = world.run()
    writes = sum(done.op == "write" and done.outcome == "ok" for done in world.history)
    row = _row(result.outcome, result.oracle, result.text, world.core_error)
    row["details"] = {**result.details, "run: acknowledged writes": writes}
    row["trace_hash"] = f"{result.trace_hash}-{sent[0]:08x}"
    return row


def _hash_messages(world: World) -> list[int]:
    """Returns a list whose only item will be a checksum of the content of all messages that the nodes send. `Result.trace_hash`
    only covers when they arrive."""
    from consensus.wire import encode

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


def _run_lockstep(focus: dict[str, Any], seed: int) -> dict[str, Any]:
    from sim.selfcheck.mutants import lockstep

    outcome, oracle, text, details = lockstep.play(focus, seed)
    row = _row(outcome, oracle, text, text if outcome == "crash" else "")
    row["details"] = details
    return row


def _search(name: str, seconds: float) -> dict[str, Any]:
    """Search a scope of `sim.explore.exhaust` for at most this time."""
    from sim.explore.exhaust.scopes import SCOPES
    from sim.explore.exhaust.search import Search

    found = Search(SCOPES[name]).run(seconds)
    row = _row("violation" if found.violation else "ok", f"exhaust {name}" if found.violation else "", found.violation)
    row["details"] = {"states": found.states}
    return row


def _scopes(protocol: str) -> list[str]:
    from sim.explore.exhaust.scopes import SCOPES

    return [name for name, scope in SCOPES.items() if scope.protocol.name == protocol]


def run(order: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Run an order in this process. Yields a row for each seed, then for each scope. Raises MutantError if a mutant cannot be
    applied."""
    activate(*order["mutants"])
    if order["search"]:
        from sim.selfcheck.mutants.searches import searches

        guided = order["search"] == GUIDED
        limits = order["first"], order["stop"], order["budget"], order["patience"], order["corpus"]
        yield from searches(order["protocol"], partial(is_caught, purpose=order["purpose"]), guided, *limits)
        return
    watch(*order["watched"])
    caught = hung = 0
    for name, focus, seed in ((name, focus, seed) for name, focus, numbers in order["runs"] for seed in numbers):
        row = run_seed(order["protocol"], focus, seed, order["patience"])
        yield {"focus": name, **row}
        caught += is_caught(row, order["purpose"])
        hung += row["outcome"] == HANGS
        if hung >= MOST_HANGS or (order["stop"] and caught >= order["stop"]):
            return
    seconds = order["scopes"]
    if seconds and not caught:
        for name in _scopes(order["protocol"]):
            yield {"focus": "", **_timed(name, 2 * seconds, partial(_search, name, seconds))}


def main() -> None:
    """Read an order from standard input and run it."""
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY, MEMORY))
    try:
        for row in run(json.loads(sys.stdin.readline())):
            print(json.dumps(row), flush=True)
    except MutantError as error:
        print(json.dumps({"error": str(error)}), flush=True)


if __name__ == "__main__":
    main()
