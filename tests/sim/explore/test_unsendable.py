"""Tests that each world reports what a plugin's core cannot send or store, as the protocol's error."""

import re
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import unsendable
from virtual_drills import made, run

from consensus import wire
from node.admin.errors import ClusterError
from node.effects import Effects
from node.io.server.recovery import explain
from node.replica.output_check import ProtocolError, RealMessageCheck
from sim.conformance.protocol_bench import Bench
from sim.drill.program import DrillOrder
from sim.drill.ridethrough_drill import RidethroughDrill
from sim.examples.fixed_leader import Append
from sim.explore.exhaust.protocol import plugin
from sim.explore.exhaust.scopes import PLUGIN_SCOPES, with_protocol
from sim.explore.exhaust.search import Search
from sim.explore.request import Request, play
from sim.explore.swarm import Options
from sim.virtual.drills.drill_world import VirtualDrillWorld
from sim.virtual.records.result import CRASH, OK, RunResult

pytestmark = pytest.mark.simulation

NEGATIVE = "Append.commit_index is -1 (int), but an int must be from 0 to 2**63 - 1"
MISTAKES = {
    "NegativeIndex": NEGATIVE,
    "TupleOfEntries": "(tuple), but the declared type is list",
    "SendsToItself": "Append is for 'n1' (str), but the receiver must be another member (n2, n3)",
    "ForgetsTheReceiver": "hold pairs (receiver, message)",
    "RecordsText": "a record of `out.records`: its kind is 1 and its data 'entry' (str), but the data must be bytes",
    "LargeKindInState": "a record of `state_records()`: its kind is 256 (int), but a kind is an int from 0 to 255",
}


def first_seed(name: str) -> RunResult:
    request = Request(Options(protocol=f"{unsendable.__name__}:{name}", nodes=3))
    return play(request, request.plan(0))[0]


@pytest.mark.parametrize("name", MISTAKES)
def test_the_first_seed_names_the_mistake_and_blames_the_node(name: str) -> None:
    result = first_seed(name)
    assert (result.outcome, result.oracle) == (CRASH, "crash")
    assert re.match(r"n\d: ProtocolError: ", result.text)
    assert MISTAKES[name] in result.text


def test_the_manual_shows_the_real_error() -> None:
    page = (Path(__file__).parents[3] / "docs/reference/plugins.md").read_text(encoding="utf-8")
    assert first_seed("NegativeIndex").text.partition(":")[2] in page


@pytest.mark.medium
def test_simulated_nodes_do_not_share_a_message() -> None:
    assert first_seed("ClearsWhatItReceives").outcome == OK


@pytest.mark.parametrize("name", ["NegativeIndex", "TupleOfEntries", "RecordsText"])
def test_the_exhaustive_search_and_the_conformance_suite_name_it_too(name: str) -> None:
    scope = with_protocol(replace(PLUGIN_SCOPES["elections"], proposals=1), plugin(f"{unsendable.__name__}:{name}"))
    assert MISTAKES[name] in Search(scope).run(300).violation

    def replicate() -> None:
        bench = Bench(getattr(unsendable, name))
        bench.propose(bench.hosts["n1"], b"x")
        bench.run(100_000)

    with pytest.raises(AssertionError, match=re.escape(MISTAKES[name])):
        replicate()


SCENARIO = """seconds = 1
[cluster]
nodes = 3
protocol = "unsendable:NegativeIndex"
[workload]
machine = "kv"
"""


@pytest.mark.medium
def test_a_virtual_drill_that_cannot_begin_says_why(tmp_path: Path) -> None:
    with pytest.raises(ClusterError, match=re.escape(f"ProtocolError: cannot send a message: {NEGATIVE}")):
        run(made(tmp_path, SCENARIO), tmp_path / "run")


async def test_a_drill_shows_the_reason_of_a_real_node_that_has_stopped(tmp_path: Path) -> None:
    scenario = made(tmp_path, SCENARIO)
    order = DrillOrder(scenario=scenario, stream=None, folder=tmp_path, seed=1, command="", watcher=lambda live: None)
    drill = RidethroughDrill(VirtualDrillWorld(scenario, 1, tmp_path, trace_messages=False), order)

    async def events() -> AsyncIterator[dict[str, Any]]:
        yield {"event": "exit", "node": "n2", "code": 1, "tail": ["an earlier event " * 30, f"ridethrough: {NEGATIVE}"]}

    await drill._record_events(events(), lambda row: None)
    assert drill.hints() == [f"n2 ended unexpectedly (code 1): {NEGATIVE}"]


def test_a_real_node_stops_for_a_message_that_no_peer_could_read() -> None:
    effects = Effects()
    effects.peers.append(("n2", Append(0, -1, [])))
    with pytest.raises(ProtocolError) as raised:
        RealMessageCheck("n1", ["n1", "n2"]).check(effects)
    assert explain(raised.value) == f"the protocol cannot send a message: {NEGATIVE}"


@pytest.mark.parametrize(
    ("dest", "entries", "words"),
    [("n2", (), "(tuple)"), ("n2", [bytes(wire.MAX_FRAME_BYTES)], "send it in parts"), ("n9", [], "another member")],
    ids=["changed", "too long", "no member"],
)
def test_a_real_node_survives_a_message_that_is_lost_or_changed_and_says_so_once(
    dest: str, entries: list[bytes], words: str
) -> None:
    effects = Effects()
    effects.peers += [(dest, Append(0, 0, entries))] * 2
    RealMessageCheck("n1", ["n1", "n2"]).check(effects)
    ((name, fields),) = effects.events
    assert name == "bad_message"
    assert words in fields["reason"]
    assert len(effects.peers) == 2
