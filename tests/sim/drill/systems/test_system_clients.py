"""Tests the parts of a drill of another system that need no process: the fit of scenarios, and the calls."""

import threading
from pathlib import Path
from typing import Any

import pytest
from drilled_systems import Memory

from node.admin.errors import ClusterError
from sim.bench.system_table import Row, cells, notes
from sim.check.general import CAS, READ, WRITE, Op
from sim.check.general.operations import without_unseen
from sim.drill.run import run_drill
from sim.drill.systems.connection import CallFailed, NodeConnection
from sim.drill.systems.plan import Subject, fit
from sim.scenario.scenario import ScenarioError, load
from sim.systems.system import Node, Refused

NODES = [Node(number, "127.0.0.1", (1,), Path(), Path()) for number in (1, 2)]


class Led(Memory):
    nodes = 3

    def leads(self, connection: Any) -> bool:
        return bool(connection == "n1")


class Single(Memory):
    nodes = 1


def test_a_scenario_for_the_ranking_model_gets_the_nodes_of_the_system_and_a_key_value_load() -> None:
    fitted, changes = fit(load("quick"), Subject("it", Single()))
    assert (fitted.cluster.nodes, fitted.cluster.domains, fitted.workload.machine) == (1, 1, "kv")
    assert changes == ["a key-value load replaces the scenario's (ranking)", "it runs on 1 node, not on the scenario's 3"]


@pytest.mark.parametrize(
    ("name", "subject", "words"),
    [
        ("isolation", Subject("it", Single()), "this system has one node"),
        ("isolation", Subject("it", Led(), no_network="no nft"), "needs network namespaces: no nft"),
        ("isolation", Subject("it", Memory()), "add the method `leads`"),
        ("leader-dark", Subject("it", Memory()), "add the method `leads`"),
        ("blackout", Subject("it", Single()), "needs more power domains"),
        ("battery", Subject("it", Led()), "runs on battery"),
        ("hostile", Subject("it", Led()), "not possible with another program"),
        ("bft-liar", Subject("it", Led()), "Ridethrough's own"),
    ],
)
def test_what_does_not_apply_is_refused(name: str, subject: Subject, words: str) -> None:
    with pytest.raises(ScenarioError, match=words):
        fit(load(name), subject)


def test_the_control_needs_a_system() -> None:
    with pytest.raises(ScenarioError, match="--kill-only needs --system"):
        run_drill("durability", kill_only=True)


async def test_a_call_that_hangs_is_abandoned_and_its_connection_is_not_used_again() -> None:
    connection, release = NodeConnection(Memory(), NODES[0]), threading.Event()
    first = await connection.call(lambda _: threading.get_ident())
    with pytest.raises(CallFailed, match="no answer") as failure:
        await connection.call(lambda _: release.wait(), 0.01)
    assert not failure.value.refused
    assert await connection.call(lambda _: threading.get_ident()) != first
    release.set()
    connection.close()


@pytest.mark.parametrize(("error", "refused"), [(Refused("full"), True), (OSError("reset"), False), (SystemExit(1), False)])
async def test_only_a_refusal_has_certainly_had_no_effect(error: BaseException, refused: bool) -> None:
    def call(_: object) -> None:
        raise error

    with pytest.raises(CallFailed) as failure:
        await NodeConnection(Memory(), NODES[0]).call(call)
    assert failure.value.refused == refused


async def test_a_client_that_returns_bytes_is_named_instead_of_the_program() -> None:
    system: Any = Memory()
    system.values["k"] = b"v"
    connection = NodeConnection(system, NODES[0])
    with pytest.raises(ClusterError, match=r"Memory\.read must return a str or None, not b'v'"):
        await connection.read("k")
    connection.close()


def test_only_unknown_changes_that_nobody_saw_are_left_out_of_the_search() -> None:
    ops = [Op(WRITE, "k", 1, 0, None, value) for value in ("read", "expected", "unseen")]
    ops += [Op(READ, "k", 2, 1, 2, "read"), Op(CAS, "k", 2, 3, 4, "new", "expected")]
    assert [op.value for op in without_unseen(ops)] == ["read", "expected", "read", "new"]


def test_the_table_tells_a_documented_loss_from_a_broken_promise_and_claims_nothing_unmeasured() -> None:
    documented, broken = (
        Row(system="it", nodes=3, acknowledged=9, lost=2, promises_durability=promise) for promise in (False, True)
    )
    assert (documented.broke_promise, broken.broke_promise) == (False, True)
    assert cells(documented)[3:] == ("2 of 9 (documented)", "not across cuts", "not measured", "not measured")
    assert cells(Row(system="it", nodes=1))[3:5] == ("not measured", "not measured")
    assert notes([Row(system="it", not_run="no etcd")]) == ["it was not run: no etcd"]
