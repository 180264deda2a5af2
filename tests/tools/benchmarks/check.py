"""Benchmark: how fast client histories are checked for linearizability. Replies of this project's nodes name a log index, so a
long history (1,000,000 operations) can be checked in the order of the log. For short ones, the general checker searches for a
valid order.

The long history comes from a simulated log. Clients write to a key-value store, with several commands per log entry. Linearizable
queries are answered from its state. Operations overlap in time, as those of concurrent clients do. The nodes' own code produces
entries, results and chain values (hashes over the log). The same history is then corrupted in several ways, one at a time, and
each corruption must be detected. The functions `stale_read` to `forked_chain` each make one corruption. They return the changed
operations, by their number in the history.
"""

import gc
import resource
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, replace
from random import Random
from typing import Any, Final, TypedDict

from consensus.core import EntryKind, encode_entry
from node import kv
from node.kv import KvMachine
from node.state.blocks import commands_group, encode_block, open_group
from sim import native
from sim.bench.machine import HostDescription, environment
from sim.check.formats import convert
from sim.check.general import Outcome, check_history
from sim.check.general.simulate import KV, Shape, mutate, simulate
from sim.check.history import Operation
from sim.check.run.acknowledged_writes import collector_paused, replay_history
from sim.check.run.linear import Finding, check_chains_agree, check_real_time, check_unique_places
from sim.check.run.replicated import NodeState

COMMANDS: Final = 16
"""Commands per log entry."""
GROUPS: Final = 4
"""Number of client sessions that the commands of one entry come from."""
MEAN_US: Final = 200
"""Microseconds between two entries, on the history's clock."""
SPREAD_US: Final = 4_000
"""Maximum microseconds from an operation's invocation until it takes effect, and from then until its return."""


@dataclass(slots=True)
class Made:
    """A history, and the log entries that it was generated from."""

    entries: list[bytes]
    operations: list[Operation]


def make_history(operations: int, seed: int, *, sessions: int = 64, keys: int = 10_000) -> Made:
    """Returns a linearizable history. About half of its operations are queries. One write in 1,000 has no answer. `sessions`:
    number of clients. `keys`: number of keys."""
    random = Random(seed)
    uniform = random.random
    state = NodeState(KvMachine())
    entries: list[bytes] = []
    made: list[Operation] = []

    def append(kind: int, payload: bytes) -> list[Any]:
        entries.append(encode_entry(len(entries) + 1, 1, kind, payload))
        return list(state.apply(entries[-1]))

    append(EntryKind.NOOP, b"")
    names = [f"client-{number}" for number in range(sessions)]
    append(EntryKind.BLOCK, encode_block([open_group(name, 1) for name in names]))
    session_of = [(len(entries) << 20) + place for place in range(sessions)]
    seqs = [0] * sessions
    key_bytes = [b"key-%d" % number for number in range(keys)]
    queries = [kv.get(key) for key in key_bytes]
    now = 1_000_000
    while len(made) < operations:
        now += MEAN_US
        groups = []
        who: list[int] = []
        for session in random.sample(range(sessions), GROUPS):
            commands = [_draw_write(uniform, key_bytes) for _ in range(COMMANDS // GROUPS)]
            who += [session] * len(commands)
            first = seqs[session] + 1
            seqs[session] += len(commands)
            groups.append(commands_group(session_of[session], first - 1, range(first, first + len(commands)), commands))
        effects = append(EntryKind.BLOCK, encode_block(groups))
        index, chain = len(entries), state.chain
        for session, effect in zip(who, effects, strict=True):
            begin, end = now - int(uniform() * SPREAD_US), now + 1 + int(uniform() * SPREAD_US)
            client, number = names[session], (effect.session, effect.seq)
            if uniform() < 0.001:
                made.append(Operation("write", client, begin, None, "unknown", *number, command=effect.command))
                continue
            made.append(
                Operation(
                    "write", client, begin, end, "ok", *number, index, effect.place, chain, effect.command, None,
                    effect.result,
                )
            )  # fmt: skip
        for _ in range(COMMANDS):
            session = int(uniform() * sessions)
            query = queries[int(uniform() * keys)]
            begin, end = now - int(uniform() * SPREAD_US), now + 1 + int(uniform() * SPREAD_US)
            made.append(
                Operation(
                    "query", names[session], begin, end, "ok", None, None, index, None, chain, None, query,
                    state.query(query), "linearizable", None, 0, "fresh", "model", "n1",
                )
            )  # fmt: skip
    del made[operations:]
    return Made(entries, made)


def _draw_write(uniform: Callable[[], float], keys: Sequence[bytes]) -> bytes:
    """Draw a command that changes a key: 60 % put, 20 % append and 20 % compare-and-set. `uniform` returns random numbers from 0
    to 1."""
    key, value = keys[int(uniform() * len(keys))], b"value-%d" % int(uniform() * 1000)
    draw = uniform()
    if draw < 0.6:
        return kv.put(key, value)
    return kv.append(key, b"+") if draw < 0.8 else kv.cas(key, None, value)


def check_by_index(made: Made) -> list[Finding]:
    """Run all checks by log index: replayed results, real-time order, unique places in the log, chain values."""
    with collector_paused():
        replay = replay_history(made.entries, NodeState(KvMachine()), made.operations)
        return [
            *replay.findings,
            check_real_time(made.operations, replay.positions),
            check_unique_places(made.operations),
            check_chains_agree(made.operations),
        ]


def _silent(text: str) -> None:
    pass


def _pick(made: Made, random: Random, wanted: Callable[[Operation], bool]) -> int:
    while True:
        number = random.randrange(len(made.operations))
        if wanted(made.operations[number]):
            return number


def _answered(op: str) -> Callable[[Operation], bool]:
    return lambda operation: operation.op == op and operation.outcome == "ok"


def stale_read(made: Made, random: Random) -> dict[int, Operation]:
    """A query returns the result of an old state, which was already outdated when the query was invoked."""
    number = _pick(made, random, lambda o: o.op == "query" and (o.index or 0) > 200 + 2 * SPREAD_US // MEAN_US)
    operation = made.operations[number]
    old = next(
        other
        for other in made.operations
        if other.op == "query" and (operation.index or 0) - 200 < (other.index or 0) < (operation.index or 0) - 100
    )
    return {number: replace(operation, index=old.index, chain=old.chain, query=old.query, result=old.result)}


def wrong_value(made: Made, random: Random) -> dict[int, Operation]:
    """A query returns a value that its key did not have at that time."""
    number = _pick(made, random, _answered("query"))
    return {number: replace(made.operations[number], result=b"\x91\xc4\x05bogus")}


def swapped_places(made: Made, random: Random) -> dict[int, Operation]:
    """Two writes report each other's places in the log."""
    one = _pick(made, random, _answered("write"))
    other = _pick(made, random, lambda o: _answered("write")(o) and o.index != made.operations[one].index)
    first, second = made.operations[one], made.operations[other]
    return {
        one: replace(first, index=second.index, place=second.place, chain=second.chain),
        other: replace(second, index=first.index, place=first.place, chain=first.chain),
    }


def lost_write(made: Made, random: Random) -> dict[int, Operation]:
    """An acknowledged write is missing from the log."""
    number = _pick(made, random, _answered("write"))
    operation = made.operations[number]
    return {number: replace(operation, seq=(operation.seq or 0) + 10_000_000)}


def late_invocation(made: Made, random: Random) -> dict[int, Operation]:
    """The recorded invocation of a write is later than the return of a query that saw the write."""
    number = _pick(made, random, _answered("write"))
    operation = made.operations[number]
    invoke = operation.invoke + 10 * SPREAD_US
    return {number: replace(operation, invoke=invoke, returned=invoke + 1)}


def forked_chain(made: Made, random: Random) -> dict[int, Operation]:
    """One reply has a different chain value than the others for the same log entry."""
    number = _pick(made, random, _answered("write"))
    return {number: replace(made.operations[number], chain=bytes(31) + b"\x01")}


Corruption = Callable[[Made, Random], dict[int, Operation]]
"""Returns the changed operations: number in the history -> operation."""

CORRUPTIONS: Final[tuple[Corruption, ...]] = (stale_read, wrong_value, swapped_places, lost_write, late_invocation, forked_chain)


class Detection(TypedDict):
    """Whether a corruption was found, and by which checks."""

    corruption: str
    found: bool
    by: list[str]
    example: str


class ByIndex(TypedDict):
    operations: int
    entries: int
    generate_s: float
    check_s: float
    check_cpu_s: float
    operations_per_second: int
    peak_rss_bytes: int
    passed: bool
    checks: list[dict[str, Any]]
    """The fields of each `Finding`."""
    corruptions: list[Detection]


class Agreement(TypedDict):
    operations: int
    by_index_s: float
    general_s: float
    agree: bool


class CheckResult(TypedDict):
    environment: HostDescription
    seed: int
    by_index: ByIndex
    general: list[dict[str, Any]]
    """The fields of each `GeneralFigures`."""
    agreement: Agreement


def measure_by_index(operations: int, seed: int, say: Callable[[str], None] = _silent) -> ByIndex:
    """Generate a history, check it, then corrupt it in several ways and check it each time. Returns the results of all checks,
    how long the first two steps took, and the largest memory of this process until then. `say` receives progress messages."""
    say(f"making a history of {operations:,} operations, seed {seed}")
    began = time.perf_counter()
    made = make_history(operations, seed)
    generated = time.perf_counter() - began
    say("checking it")
    began, began_cpu = time.perf_counter(), time.process_time()
    findings = check_by_index(made)
    checked, checked_cpu = time.perf_counter() - began, time.process_time() - began_cpu
    peak = peak_bytes()
    found: list[Detection] = []
    for place, corrupt in enumerate(CORRUPTIONS):
        say(f"checking it with a corruption: {corrupt.__name__.replace('_', ' ')}")
        changed = corrupt(made, Random(seed + place))
        kept = {number: made.operations[number] for number in changed}
        for number, operation in changed.items():
            made.operations[number] = operation
        failing = [finding for finding in check_by_index(made) if not finding.passed]
        for number, operation in kept.items():
            made.operations[number] = operation
        found.append(
            {
                "corruption": corrupt.__name__,
                "found": bool(failing),
                "by": [finding.name for finding in failing],
                "example": failing[0].examples[0] if failing else "",
            }
        )
    return {
        "operations": len(made.operations),
        "entries": len(made.entries),
        "generate_s": round(generated, 3),
        "check_s": round(checked, 3),
        "check_cpu_s": round(checked_cpu, 3),
        "operations_per_second": round(len(made.operations) / checked),
        "peak_rss_bytes": peak,
        "passed": all(finding.passed for finding in findings),
        "checks": [asdict(finding) for finding in findings],
        "corruptions": found,
    }


def peak_bytes() -> int:
    """Returns the largest resident memory of this process so far, in bytes."""
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return peak if sys.platform == "darwin" else peak * 1024


@dataclass(slots=True, kw_only=True)
class GeneralFigures:
    """Results of the general checker for one history."""

    history: str
    mutated: bool
    """Whether one answer was changed, so that the checker may reject the history."""
    clients: int
    operations: int
    cells: int
    """Number of registers or keys, each of which is checked on its own."""
    verdict: str
    seconds: float
    configurations: int
    methods: list[str]


SHAPES: Final[tuple[tuple[str, Shape], ...]] = (
    ("register, cas, 5 values", Shape(2, 200)),
    ("register, cas, 5 values", Shape(5, 200)),
    ("register, cas, 5 values", Shape(10, 200)),
    ("register, cas, 5 values", Shape(20, 200)),
    ("register, cas, 5 values", Shape(30, 200)),
    ("register, unique writes", Shape(50, 20_000, values=0, mix={"read": 1, "write": 1})),
    ("kv, 10 keys", Shape(10, 2_000, keys=10, mix=KV)),
    ("kv, 10 keys", Shape(50, 2_000, keys=10, mix=KV)),
    ("kv, appends, 1 key", Shape(50, 2_000, mix={"read": 1, "append": 1})),
)


def measure_general(seed: int, budget_s: float) -> list[GeneralFigures]:
    """Run the general checker on simulated histories with different numbers of clients, each once unchanged and once with one
    answer changed. Each check may take `budget_s` seconds."""
    rows = []
    for name, shape in SHAPES:
        ops = simulate(shape, seed)
        for mutated, history in ((False, ops), (True, mutate(ops, seed))):
            verdict = check_history(history, budget_s)
            rows.append(
                GeneralFigures(
                    history=f"{name}, mutated" if mutated else name,
                    mutated=mutated,
                    clients=shape.clients,
                    operations=verdict.operations,
                    cells=len(verdict.cells),
                    verdict=verdict.outcome.value,
                    seconds=round(verdict.seconds, 4),
                    configurations=sum(cell.configurations for cell in verdict.cells),
                    methods=sorted({cell.method for cell in verdict.cells}),
                )
            )
    return rows


def agreement(seed: int, operations: int = 2_000) -> Agreement:
    """Check a short history by log index and by the general search. Returns the seconds of each, and whether they agree."""
    made = make_history(operations, seed, sessions=16, keys=40)
    began = time.perf_counter()
    by_index = all(finding.passed for finding in check_by_index(made))
    middle = time.perf_counter()
    general = check_history(convert(made.operations), 60.0)
    end = time.perf_counter()
    return {
        "operations": operations,
        "by_index_s": round(middle - began, 4),
        "general_s": round(end - middle, 4),
        "agree": by_index == (general.outcome is Outcome.LINEARIZABLE),
    }


def run(operations: int = 1_000_000, seed: int = 1, budget_s: float = 10.0, say: Callable[[str], None] = _silent) -> CheckResult:
    """Run all measurements. Returns the results and the environment. `say` receives progress messages."""
    by_index = measure_by_index(operations, seed, say)
    gc.collect()
    say("checking small histories by search")
    return {
        "environment": {**environment(), "modules": "native" if native.active() else "interpreted"},
        "seed": seed,
        "by_index": by_index,
        "general": [asdict(row) for row in measure_general(seed, budget_s)],
        "agreement": agreement(seed),
    }


def failures(result: CheckResult) -> Sequence[str]:
    """Returns a description of each wrong result: a valid history rejected, a corruption not detected, or two checkers that
    disagree."""
    problems = []
    if not result["by_index"]["passed"]:
        problems.append("the check by log index rejects a correct history")
    problems += [
        f"the corruption {row['corruption']} was not detected" for row in result["by_index"]["corruptions"] if not row["found"]
    ]
    if not result["agreement"]["agree"]:
        problems.append("the check by search and the check by log index disagree")
    problems += [
        f"{row['history']} was found {row['verdict']}"
        for row in result["general"]
        if row["verdict"] == Outcome.NOT.value and not row["mutated"]
    ]
    return problems
