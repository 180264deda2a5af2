"""Tests the checks of a drill of another system on small histories: each passes only where it could have failed."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgpack
import pytest
from drilled_systems import Memory

from node import kv
from node.kv.machine import OK
from sim.check.history import SYSTEM, Operation
from sim.check.reasons import in_words
from sim.check.run.decision import decide
from sim.check.verdict import Check, Result, Void
from sim.drill.judge import RecordedRun
from sim.drill.systems.adapter_errors import AdapterErrors
from sim.drill.systems.blinded import weigh_adapter_errors
from sim.drill.systems.connection import CallFailed, NodeConnection
from sim.drill.systems.judge import _check_recovery
from sim.drill.systems.kept import KeptWrites
from sim.drill.systems.read_back import Agreement, ReadBack
from sim.drill.systems.reads import LINEARIZABLE, check_reads
from sim.systems.etcd import Etcd, EtcdSerializable
from sim.systems.system import Node, declares_own_copy

NODES = ("n1", "n2", "n3")
N1_CUT_OFF = {"kind": "partition", "label": "fault 1", "at_us": 100, "until_us": 200, "pairs": ["n2>n1", "n3>n1"]}


def write(node: str, at_us: int, value: str, outcome: str = "ok", client: str = "c", key: str = "r") -> Operation:
    command, result = kv.put(key.encode(), value.encode()), msgpack.packb([OK])
    return Operation("write", client + node, at_us, at_us + 1, outcome, command=command, result=result, node=node)


def read(node: str, at_us: int, value: str | None) -> Operation:
    """None: no answer."""
    made = Operation("query", node, at_us, at_us + 1, "failed", query=kv.get(b"r"), consistency="linearizable", node=node)
    if value is not None:
        made.outcome, made.result, made.source = "ok", msgpack.packb([value.encode()]), SYSTEM
    return made


def run_of(operations: Sequence[Operation], system: dict[str, Any] | None = None, **more: Any) -> RecordedRun:
    about = {"durable": True, "linearizable": True, **(system or {})}
    facts: Any = {"nodes": dict.fromkeys(NODES), "cuts": [], "faults": [], "begin_us": 0, "system": about, **more}
    return RecordedRun(facts, list(operations), {}, {}, {})


def outcomes(results: Iterable[Result]) -> dict[str, bool | None]:
    """None: not made."""
    return {one.name: one.passed if isinstance(one, Check) else None for one in results if not isinstance(one, Void)}


def kept(changes: Sequence[Operation], readings: Sequence[ReadBack], obstacle: str = "", **system: Any) -> dict[str, bool | None]:
    read_back = {node: found.record() for node, found in zip(NODES, readings, strict=True)}
    operations = [write("n1", 0, "v", client="writer-", key="a"), *changes]
    agreement = Agreement(obstacle=obstacle, in_touch=True).record()
    return outcomes(KeptWrites(run_of(operations, system, read_back=read_back, agreement=agreement)).checks())


def reading(value: str = "2", missing: Sequence[str] = ()) -> ReadBack:
    return ReadBack(missing=list(missing), complete=True, current=True, overwritten={"r": value})


OVERWRITES = [write("n1", 10, "1"), write("n1", 20, "2"), write("n1", 30, "3", "unknown"), write("n1", 40, "4", "refused")]


@pytest.mark.parametrize(("final", "holds"), [("1", False), ("2", True), ("3", True), ("4", False)])
def test_a_key_must_end_with_its_last_acknowledged_value_or_an_unknown_one(final: str, holds: bool) -> None:
    assert kept(OVERWRITES, [reading(final)] * 3, linearizable=False)["overwrites_kept"] is holds


def test_equal_replicas_count_only_if_each_was_really_read() -> None:
    assert kept(OVERWRITES, [reading()] * 3)["replicas_complete"] is None
    assert kept(OVERWRITES, [reading()] * 3, reads_own_copy=True)["replicas_complete"] is True
    standby = ReadBack(missing=["a"], refuses=True)
    assert kept(OVERWRITES, [reading(), reading(), standby], reads_own_copy=True)["replicas_complete"] is None


def test_nothing_passes_if_the_nodes_never_agree() -> None:
    found = kept(OVERWRITES, [reading(), reading(), reading(missing=["a"])], "they differ")
    assert found == {"writes_kept": None, "overwrites_kept": None, "replicas_complete": False}


def test_a_subclass_that_reads_in_another_way_does_not_inherit_the_declaration() -> None:
    class Proxied(Etcd):
        def connect(self, node: Node) -> Any:
            raise OSError

    assert [declares_own_copy(kind()) for kind in (EtcdSerializable, Proxied, Memory)] == [True, False, False]


BEFORE = [write("n1", 10, "old"), *(read(node, 20, "old") for node in NODES)]
CHANGE = [write("n2", 120, "new"), read("n2", 130, "new")]


@pytest.mark.parametrize(
    ("during", "outcome"),
    [
        ([*CHANGE, read("n1", 150, None)], True),
        ([*CHANGE, read("n1", 150, "old")], False),
        ([*CHANGE, read("n1", 110, "old")], None),
        ([read("n1", 150, "old"), read("n2", 150, "old")], None),
        ([write("n2", 120, "new"), read("n1", 150, None), read("n2", 250, "new")], None),
    ],
    ids=["silent", "stale", "asked too early", "nothing changed", "no answer anywhere"],
)
def test_linearizability_holds_only_if_a_stale_read_was_possible(during: list[Operation], outcome: bool | None) -> None:
    results = list(check_reads(run_of([*BEFORE, *during], faults=[N1_CUT_OFF])))
    assert outcomes(results) == {LINEARIZABLE: outcome}
    assert bool(decide(results).void) == (outcome is None)


def refusal(node: str, at_us: int) -> Operation:
    return replace(read(node, at_us, None), outcome="refused")


KILL = {"kind": "kill", "label": "fault 2", "node": "n1", "pairs": []}


@pytest.mark.parametrize(
    ("before", "faults", "asked", "outcome"),
    [
        ([read("n1", 90, None)], [], read("n1", 150, None), None),
        ([refusal("n1", 90)], [], refusal("n1", 150), None),
        ([], [{**KILL, "at_us": 50, "until_us": 60}], read("n1", 150, None), None),
        ([], [{**KILL, "at_us": 110, "until_us": 190}], read("n1", 150, None), None),
        ([read("n1", 90, "old")], [{**KILL, "at_us": 50, "until_us": 60}], read("n1", 150, None), True),
        ([], [], refusal("n1", 150), True),
    ],
    ids=["down", "recovering", "not back", "killed meanwhile", "back in time", "refuses when cut off"],
)
def test_silence_counts_only_if_the_node_was_working(before, faults, asked, outcome) -> None:
    run = run_of([*BEFORE, *before, *CHANGE, asked], faults=[N1_CUT_OFF, *faults])
    assert outcomes(check_reads(run)) == {LINEARIZABLE: outcome}


def test_the_refusal_of_a_standby_counts_if_standbys_never_read() -> None:
    operations = [write("n2", 10, "old"), read("n2", 20, "old"), refusal("n1", 20), *CHANGE, refusal("n1", 150)]
    run = run_of(operations, faults=[N1_CUT_OFF], adapter_errors=[{"refusal": True, "nodes": ["n1"]}])
    assert outcomes(check_reads(run)) == {LINEARIZABLE: True}


@pytest.mark.parametrize(("value", "holds"), [("old", True), ("invented", False)])
def test_allowed_stale_reads_must_still_return_what_was_written(value: str, holds: bool) -> None:
    run = run_of([*BEFORE, *CHANGE, read("n1", 150, value)], {"stale_reads_allowed": True}, faults=[N1_CUT_OFF])
    assert outcomes(check_reads(run)) == {LINEARIZABLE: None, "reads_were_written": holds}


@pytest.mark.parametrize(
    ("agreement", "recovery_s", "outcome"),
    [(Agreement(late=["n1"]), None, None), (Agreement(late=["n1"]), 5, False), (Agreement(failures=["n1"]), None, False)],
)
def test_only_a_stated_time_makes_a_slow_recovery_a_failure(agreement: Agreement, recovery_s: int, outcome: bool | None) -> None:
    run = run_of([], {"recovery_s": recovery_s}, surprises=[], load_end_us=0, duration_s=9)
    *void, result = _check_recovery(run, agreement)
    assert outcomes([result]) == {"all_recovered": outcome}
    assert not isinstance(result, Check) or result.delays
    assert ("set `recovery_s`" in "".join(in_words(one.why) for one in void)) == (outcome is None)


class Faulty(Memory):
    def read(self, connection: Any, key: str) -> str | None:
        if key == "down":
            raise ConnectionError("reset")
        return None if key == "fine" else connection + 1

    def write(self, connection: Any, key: str, value: str) -> Any:
        return False

    def leads(self, connection: Any) -> Any:
        return "follower"


def connect() -> tuple[NodeConnection, AdapterErrors]:
    errors = AdapterErrors(Faulty())
    return NodeConnection(Faulty(), Node(1, "127.0.0.1", (1,), Path(), Path()), errors), errors


@pytest.mark.parametrize(("key", "worked", "outcome"), [("down", True, True), ("down", False, None), ("bug", True, None)])
async def test_a_bug_or_a_method_that_never_works_blinds_a_check(key: str, worked: bool, outcome: bool | None) -> None:
    connection, errors = connect()
    if worked:
        await connection.read("fine")
    with pytest.raises(CallFailed):
        await connection.read(key)
    results = list(weigh_adapter_errors([Check(LINEARIZABLE, True, "", 1), Check("writes_kept", True, "", 1)], errors.records()))
    assert outcomes(results) == {LINEARIZABLE: outcome, "writes_kept": True}
    assert bool(decide(results).void) == (outcome is None)
    assert [(error["method"], error["count"]) for error in errors.records()] == [("read", 1)]


async def test_a_write_that_returns_false_is_not_blamed_on_the_system() -> None:
    connection, errors = connect()
    await connection.write("k", "v")
    connection.close()
    assert outcomes(weigh_adapter_errors([Check("writes_kept", False, "", 1)], errors.records())) == {"writes_kept": None}


async def test_the_name_of_a_role_is_no_claim_to_lead() -> None:
    with pytest.raises(CallFailed, match="must return True or False, not 'follower'"):
        await connect()[0].leads()
