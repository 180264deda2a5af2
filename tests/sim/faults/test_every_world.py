"""Tests that each kind of [[faults]] is complete, and that every world carries it out or refuses it. Each message names the step
of "A new fault" (docs/explanation/architecture.md) that is missing."""

import contextlib
import dataclasses
import inspect
from itertools import product
from pathlib import Path
from random import Random

import pytest

from node import kv
from node.admin.errors import ClusterError
from sim.check.reasons import because, in_words
from sim.dashboard.board import describe
from sim.drill.run import DrillOptions, for_own_nodes
from sim.drill.systems.plan import Subject, fit
from sim.drill.systems.world import SystemDrillWorld
from sim.faults import shaping
from sim.faults.catalogue import IN_SCENARIOS
from sim.faults.entry import Drawn
from sim.faults.fault_keys import FaultKeys
from sim.faults.node_faults import first_event, last_event
from sim.local.network import namespaces
from sim.local.supervisor import node_faults as local_node_faults
from sim.scenario import scenario
from sim.scenario.scenario import ScenarioError
from sim.script.cluster import ScriptedCluster
from sim.script.virtual_cluster import VirtualCluster
from sim.systems.ridethrough import Ridethrough
from sim.virtual.drills import node_faults as virtual_node_faults

DOCS = Path(__file__).parents[3] / "docs/reference"
DEFAULTS = dataclasses.asdict(FaultKeys())
KEYS = set(DEFAULTS)
OF_RUNNING_NODES = {name for name, kind in IN_SCENARIOS.items() if kind.hits_running_node}
OF_LINKS = {name for name, kind in IN_SCENARIOS.items() if kind.hits_links}
SLOWING_LINKS = {name for name in OF_LINKS if IN_SCENARIOS[name].harm != "cuts"}
WITH_ANY_PROGRAM = {name for name, kind in IN_SCENARIOS.items() if kind.any_program}
BEGUN_AND_ENDED = sorted(OF_RUNNING_NODES | OF_LINKS)


def drawn_keys(name: str) -> list[dict[str, float]]:
    """Returns every combination of keys that `drill explore` may draw."""
    drawn = IN_SCENARIOS[name].drawn
    choices = drawn.choices if isinstance(drawn, Drawn) else {}
    return [dict(zip(choices, values, strict=True)) for values in product(*choices.values())]


def test_the_keys_of_entries_are_exactly_those_of_fault_keys() -> None:
    listed = {key for kind in IN_SCENARIOS.values() for key in kind.keys}

    assert not listed - KEYS, "step 1: add these keys to FaultKeys in sim/faults/fault_keys.py"
    assert not KEYS - listed, "step 2: list these keys in `keys` of their entry in sim/faults/catalogue.py"


@pytest.mark.parametrize("name", IN_SCENARIOS)
def test_an_entry_draws_valid_keys_and_can_say_why_it_had_no_effect(name: str) -> None:
    kind = IN_SCENARIOS[name]

    for keys in drawn_keys(name) if isinstance(kind.drawn, Drawn) else ():
        assert set(keys) <= set(kind.keys), "step 2: `drawn` has a key that is not in `keys`"
        unmet = [need.message for need in kind.needs if not need.is_met(FaultKeys(**keys))]
        assert not unmet, "step 2: give `Drawn` the values from which each needed key is chosen"
    assert in_words(because(kind.why_no_effect or "node_dark")), "step 2: `why_no_effect` is a code of sim/check/reasons.py"


@pytest.mark.parametrize("name", BEGUN_AND_ENDED)
def test_an_entry_says_what_it_does_to_a_quorum_and_how_it_is_shown(name: str) -> None:
    kind = IN_SCENARIOS[name]
    event, fields = first_event(name, FaultKeys())

    if kind.hits_links:
        assert kind.harm == "cuts" or kind.slows, "step 2: the `harm` of a fault of links is `cuts` or `Slows`"
        assert describe({"event": name, "pairs": [["n1", "n2"]]}), "step 2: give the entry `shown`"
        assert not any(f"{{{key}" in kind.shown for key in KEYS), "step 2: the events of links have no keys for `shown`"
    else:
        assert kind.harm not in ("cuts", "none"), "step 2: the `harm` of a fault of a node is `stops`, `stalls` or `Slows`"
        assert all([kind.state, kind.shown, kind.shown_at_end]), "step 2: give the entry `state`, `shown` and `shown_at_end`"
        assert describe({"event": event, "node": "n1", **fields}) == ("bad", kind.shown.format(node="n1", **DEFAULTS))
        assert describe({"event": last_event(name), "node": "n1"}) == ("good", kind.shown_at_end.format(node="n1", **DEFAULTS))


@pytest.mark.parametrize(
    ("carried_out", "wanted", "step"),
    [
        (virtual_node_faults.BEGIN, OF_RUNNING_NODES, "step 3: add it to BEGIN in sim/virtual/drills/node_faults.py"),
        (local_node_faults.BEGIN, OF_RUNNING_NODES, "step 3: add it to BEGIN in sim/local/supervisor/node_faults.py"),
        (shaping.BEGIN, SLOWING_LINKS, "step 3: add it to BEGIN in sim/faults/shaping.py"),
        (
            SystemDrillWorld.NODE_FAULTS,
            OF_RUNNING_NODES & WITH_ANY_PROGRAM,
            "step 3: add it to NODE_FAULTS in sim/drill/systems/world.py, or remove `any_program` from its entry",
        ),
        (
            namespaces.PACKETS_TO_DROP,
            SLOWING_LINKS & WITH_ANY_PROGRAM,
            "step 3: add it to PACKETS_TO_DROP in sim/local/network/namespaces.py, or remove `any_program` from its entry",
        ),
    ],
    ids=["virtual nodes", "local nodes", "relay and virtual links", "nodes of another program", "namespaces"],
)
def test_a_world_carries_out_exactly_the_kinds_that_the_catalogue_gives_it(carried_out, wanted, step) -> None:
    assert not wanted - set(carried_out), step
    assert not set(carried_out) - wanted, "step 2: this world has a kind that no entry in sim/faults/catalogue.py gives it"


@pytest.mark.parametrize("name", sorted(SLOWING_LINKS & set(shaping.BEGIN)))
def test_a_shaper_has_a_fault_from_its_beginning_until_it_is_lifted(name: str) -> None:
    counted = set()
    shaper = shaping.Shaper(lambda label, size: counted.add(label))
    direction = shaping.ShapedDirection(shaper=shaper, label="it", rng=Random(1), now_us=0)

    shaping.BEGIN[name](direction, FaultKeys(**drawn_keys(name)[0]))
    assert shaper.active, "step 3: links bypass a shaper unless `Shaper.active` knows of the fault"

    # A hundred packets in a second, so that even a light loss hits one.
    sent_us = range(0, 1_000_000, 10_000)
    due_us = [shaper.due(shaping.SEGMENT_BYTES, now=at_us, stalls={}, back=None) for at_us in sent_us]
    assert sum(due_us) > sum(sent_us), "step 3: `Shaper.due` must delay some data"
    assert counted == {"it"}, "step 3: `Shaper.due` must count the data that it delays, or a drill is void"

    shaper.lift("it")
    assert not shaper.active, "step 3: `Shaper.lift` must end the fault"


def with_fault(name: str) -> scenario.Scenario:
    """Returns a scenario with one fault. Its keys are not checked, because a world refuses a kind whatever they are."""
    plain = scenario.load({"seconds": 1, "workload": {"machine": "kv"}})
    return dataclasses.replace(plain, faults=(scenario.ScenarioFault(1, 1, name),))


@pytest.mark.parametrize("name", sorted(set(IN_SCENARIOS) - WITH_ANY_PROGRAM))
def test_a_drill_of_another_program_refuses_every_other_kind(name: str) -> None:
    with pytest.raises(ScenarioError, match="not possible with another program"):
        fit(with_fault(name), Subject("it", Ridethrough()))


@pytest.mark.parametrize("name", sorted(OF_LINKS - WITH_ANY_PROGRAM))
def test_a_drill_in_namespaces_refuses_every_other_fault_of_links(name: str) -> None:
    with pytest.raises(ScenarioError, match=f"{name} .*--links relay"):
        for_own_nodes(with_fault(name), DrillOptions(links="namespaces"), "it")


@pytest.mark.parametrize("name", BEGUN_AND_ENDED)
def test_scripts_have_a_documented_method_with_the_keys_of_the_kind(name: str) -> None:
    assert hasattr(ScriptedCluster, name), f"step 4: add the method `{name}` to ScriptedCluster in sim/script/cluster.py"

    arguments = inspect.signature(getattr(ScriptedCluster, name)).parameters
    assert set(drawn_keys(name)[0]) <= set(arguments), "step 4: name the method's arguments like the keys"
    page = (DOCS / "local-cluster.md").read_text(encoding="utf-8")
    assert f"`{name}(" in page, "step 5: add the method to the table of faults in docs/reference/local-cluster.md"


@pytest.mark.simulation
@pytest.mark.parametrize(("name", "key"), [(name, key) for name in BEGUN_AND_ENDED for key in drawn_keys(name)[0]])
def test_a_script_handles_or_refuses_a_zero(name: str, key: str) -> None:
    """Step 4. A zero that gets through usually divides something, or makes a timer repeat for ever at one instant."""
    keys = {**drawn_keys(name)[0], key: 0}
    with VirtualCluster(nodes=2, domains=2, machine="kv", seed=1) as cluster, cluster.client() as client:
        with contextlib.suppress(ClusterError):
            getattr(cluster, name)("n1", **keys)

        assert client.submit(kv.put(b"key", b"value")).index > 0


@pytest.mark.parametrize("key", sorted(KEYS))
def test_the_page_of_scenarios_has_the_key(key: str) -> None:
    page = (DOCS / "scenario-format.md").read_text(encoding="utf-8")
    assert f"| `{key}` |" in page, "step 5: add the key to the table of [[faults]] in docs/reference/scenario-format.md"
