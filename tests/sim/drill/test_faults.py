"""Tests which links and nodes a scenario's fault affects, and when it counts as effective."""

import random
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio.testing
from virtual_drills import KV
from virtual_drills import made as scenario

from node.admin.errors import ClusterError
from sim.check.reasons import because, in_words
from sim.check.records import nodes_of
from sim.drill.faults import Faults, change_members
from sim.drill.judge import check_reads, faults_without_effect, inactive_byzantine_nodes
from sim.drill.live import Live
from sim.drill.view import ClientView
from sim.faults.catalogue import IN_SCENARIOS
from sim.faults.effects import LinkEffects
from sim.faults.fault_keys import FaultKeys
from sim.faults.node_faults import last_event
from sim.faults.shapes import Pair
from sim.scenario.scenario import ScenarioError, ScenarioFault, deal
from sim.scenario.targets import NoTarget, directions
from sim.virtual.drills.drill_world import VirtualNode


class Switch:
    """Replaces a cluster of five nodes in three domains. Records the calls and returns the given counts."""

    def __init__(self, counts: dict[str, int], sender: str = "n2", receiver: str = "n1") -> None:
        self.counts = counts
        self.by_direction: list[dict[str, str | int]] = [{"sender": sender, "receiver": receiver, **counts}] if counts else []
        self.nodes = [VirtualNode(node, domain) for node, domain in deal(5, 3).items()]
        self.calls: list[tuple[str, dict[str, Any]]] = []

    def now(self) -> int:
        return int(trio.current_time() * 1e6)

    def called(self, op: str, **arguments: Any) -> int:
        self.calls.append((op, arguments))
        return self.now()

    async def begin_on_links(self, label: str, pairs: Sequence[Pair], kind: str, keys: FaultKeys, seed: int) -> int:
        return self.called(kind, label=label, pairs=pairs)

    async def heal(self, label: str) -> int:
        return self.called("heal", label=label)

    async def effects(self, label: str) -> LinkEffects:
        return LinkEffects(self.counts, self.by_direction)

    async def begin_on_node(self, node: str, kind: str, keys: FaultKeys) -> int:
        return self.called(kind, node=node)

    async def end_on_node(self, node: str, kind: str) -> int:
        return self.called(last_event(kind), node=node)

    async def kill(self, node: str) -> int:
        return self.called("kill", node=node)

    async def start(self, node: str) -> int:
        return self.called("start", node=node)

    async def throttled_us(self, node: str) -> int:
        return 1


class Supply(Switch):
    """The same, with power cuts: a node without power has no process, and a new one when the power is back."""

    def __init__(self, live: Live) -> None:
        super().__init__({})
        self.live = live
        self.begun: set[str] = set()
        """Operations that have begun a fault of the present process of n1."""

    async def cut(self, at_s: float, dark_s: float) -> None:
        """Cut the power of n1 and n2."""
        await trio.sleep(at_s)
        self.live.dark["A"], self.live.cuts = "n1, n2", self.live.cuts + 1
        self.begun.clear()
        await trio.sleep(dark_s)
        del self.live.dark["A"]

    def called(self, op: str, **arguments: Any) -> int:
        needed = {"resume": "pause", "start": "kill"}.get(op)
        if "A" in self.live.dark or (needed and needed not in self.begun):
            raise ClusterError(f"{op} is not possible")
        self.begun.add(op)
        return super().called(op, **arguments)


class Led:
    """Replaces a client that knows the leader."""

    leader: str | None = "n2"
    writes = None


class Operator(Led):
    """Replaces a client that may change the members. `on_change` is called when it does."""

    def __init__(self, on_change: Callable[[], None] = lambda: None) -> None:
        self.members = ["n1", "n2", "n3", "n4", "n5"]
        self.on_change = on_change

    async def status(self, node: str) -> dict[str, Any]:
        return {"role": "leader", "members_settled": True, "members": self.members}

    async def change_members(self, names: Sequence[str], seen: Sequence[str]) -> None:
        self.on_change()
        self.members = list(names)


def faults(switch: Any, seed: int = 1) -> Faults:
    return Faults(world=switch, view=ClientView(Led()), live=Live(), seed=seed)  # type: ignore[arg-type]


def plan(kind: str, **keys: Any) -> ScenarioFault:
    return ScenarioFault(at_s=1, for_s=4, kind=kind, **keys)


async def test_a_partition_blocks_the_directions_of_its_shape_and_is_healed_after_its_time(
    autojump_clock: trio.testing.MockClock,
) -> None:
    switch = Switch({"dropped_bytes": 7})
    made = faults(switch)
    await made.run(1, plan("partition", shape="leader:out"))
    assert switch.calls == [
        ("partition", {"label": "fault 1", "pairs": [("n2", "n1"), ("n2", "n3"), ("n2", "n4"), ("n2", "n5")]}),
        ("heal", {"label": "fault 1"}),
    ]
    record = made.records[0]
    assert record["until_us"] - record["at_us"] == pytest.approx(4_000_000)
    assert record["pairs"] == ["n2>n1", "n2>n3", "n2>n4", "n2>n5"]
    assert (record["bit"], record["progress"], record["leader"]) == (True, True, "n2")


@pytest.mark.parametrize(
    ("made", "counts", "bit"),
    [
        (plan("partition", shape="leader:out"), {}, False),
        (plan("partition", shape="leader:out"), {"connections_killed": 3}, False),
        (plan("partition", shape="leader:out"), {"dropped_packets": 1}, True),
        (plan("partition", shape="leader:in"), {"dropped_packets": 1}, False),
        (plan("delay", delay_ms=3), {"delayed_bytes": 9}, True),
        (plan("delay", delay_ms=3), {}, False),
        (plan("rate", kbytes_per_s=3), {"dropped_packets": 9}, True),
    ],
)
async def test_a_fault_counts_as_effective_only_if_data_was_lost_or_delayed(
    autojump_clock: trio.testing.MockClock, made: ScenarioFault, counts: dict[str, int], bit: bool
) -> None:
    made_faults = faults(Switch(counts))
    await made_faults.run(1, made)
    await made_faults.collect()
    assert made_faults.records[0]["bit"] is bit


async def test_a_pause_of_the_leader_stops_the_leader_for_the_given_time(autojump_clock: trio.testing.MockClock) -> None:
    switch = Switch({})
    made = faults(switch)
    await made.run(1, plan("pause", node="leader"))
    assert switch.calls == [("pause", {"node": "n2"}), ("resume", {"node": "n2"})]
    assert made.records[0]["counts"]["paused_us"] == pytest.approx(4_000_000)
    assert made.records[0]["bit"]


@pytest.mark.parametrize("node", ["follower", "any"])
async def test_a_follower_or_any_node_is_a_member_that_has_its_files_and_power(
    autojump_clock: trio.testing.MockClock, node: str
) -> None:
    live = Live(outside={"n1"}, damaged={"n3": "erase"}, dark={"C": "n5"})
    for seed in range(10):
        made = Faults(world=Switch({}), view=ClientView(Led()), live=live, seed=seed)  # type: ignore[arg-type]
        await made.run(1, plan("kill", node=node))
        assert made.records[0]["node"] in ({"n4"} if node == "follower" else {"n2", "n4"})
    live.outside.add("n4")
    live.damaged["n2"] = "erase"
    made = Faults(world=Switch({}), view=ClientView(Led()), live=live, seed=1)  # type: ignore[arg-type]
    await made.run(1, plan("kill", node=node))
    (reason,) = faults_without_effect(made.final_records(), 1)
    assert "that runs, so the fault kill cannot" in in_words(reason.why)


@pytest.mark.parametrize(
    ("node", "count", "among"),
    [("minority", 2, 5), ("majority", 3, 5), ("all", 5, 5), ("A", 2, 2), ("A, n3", 3, 3), ("byzantine", 1, 1)],
)
async def test_a_fault_takes_several_nodes_and_gives_all_back(autojump_clock, node, count, among):
    switch = Switch({})
    switch.nodes[0] = VirtualNode("n1", "A", "silent")
    made = faults(switch)
    await made.run(1, plan("pause", node=node))
    paused, resumed = ({keys["node"] for op, keys in switch.calls if op == wanted} for wanted in ("pause", "resume"))
    assert paused == resumed == set(nodes_of(made.records[0]))
    assert len(paused) == count
    assert paused <= set(list(deal(5, 3))[:among])


async def test_overlapping_faults_take_different_nodes_until_none_is_left(autojump_clock):
    made = faults(Switch({}))
    async with trio.open_nursery() as nursery:
        for number, node in enumerate(("majority", "all", "any"), 1):
            nursery.start_soon(made.run, number, ScenarioFault(at_s=number, for_s=4, kind="kill", node=node))
        nursery.start_soon(made.run, 4, ScenarioFault(at_s=9, for_s=1, kind="pause", node="all"))
    first, second, third, later = made.final_records()
    assert sorted(nodes_of(first) + nodes_of(second)) == nodes_of(later) == list(deal(5, 3))
    assert (third["bit"], nodes_of(third)) == (False, [])


async def test_a_fault_during_another_does_not_wait_for_a_leader(autojump_clock):
    leaderless = Led()
    leaderless.leader = None
    made = Faults(world=Switch({}), view=ClientView(leaderless), live=Live(dark={"A": "n1, n2"}), seed=1)
    began_us = Switch({}).now()
    await made.run(1, plan("pause", node="any"))
    assert made.records[0]["at_us"] - began_us < 1_100_000


@pytest.mark.parametrize("dark_s", [1, 9])
@pytest.mark.parametrize("kind", ["throttle", "hang", "pause", "kill"])
async def test_the_power_of_a_node_may_fail_during_a_fault_of_its_process_or_disk(
    autojump_clock: trio.testing.MockClock, kind: str, dark_s: float
) -> None:
    live = Live()
    supply = Supply(live)
    made = Faults(world=supply, view=ClientView(Led()), live=live, seed=1)  # type: ignore[arg-type]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(supply.cut, 2.01, dark_s)
        await made.run(1, plan(kind, node="n1", share=0.5 if kind == "throttle" else 0))
    (record,) = made.records
    assert record["bit"]
    assert record["until_us"] - record["at_us"] == pytest.approx(4_000_000, rel=0.01)


@pytest.mark.parametrize("kind", ["throttle", "hang"])
async def test_a_fault_of_a_node_without_power_has_no_effect_and_does_not_end_the_drill(
    autojump_clock: trio.testing.MockClock, kind: str
) -> None:
    live = Live()
    supply = Supply(live)
    made = Faults(world=supply, view=ClientView(Led()), live=live, seed=1)  # type: ignore[arg-type]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(supply.cut, 0, 9)
        await made.run(1, plan(kind, node="n1", share=0.5 if kind == "throttle" else 0))
    (reason,) = faults_without_effect(made.records, 1)
    assert reason.why == because("no_effect", fault=f"fault 1 ({kind} n1)", why=because("node_dark"))
    assert made.end_times


async def test_an_operation_that_fails_although_there_is_power_ends_the_drill(autojump_clock: trio.testing.MockClock) -> None:
    made = Faults(world=Supply(Live(dark={"A": "n1, n2"})), view=ClientView(Led()), live=Live(), seed=1)  # type: ignore[arg-type]
    with pytest.raises(ClusterError, match="kill is not possible"):
        await made.run(1, plan("kill", node="n1"))


@pytest.mark.parametrize(("kind", "ability"), [("upgrade", "Upgrades"), ("hostile", "Attacks")])
async def test_a_fault_that_the_world_cannot_carry_out_ends_the_drill(
    autojump_clock: trio.testing.MockClock, kind: str, ability: str
) -> None:
    with pytest.raises(ScenarioError, match=f"this world lacks: {ability}"):
        await faults(Switch({})).run(1, plan(kind, node="n1"))


async def test_a_node_counts_as_removed_before_the_cluster_is_asked_to_remove_it(autojump_clock: trio.testing.MockClock) -> None:
    removed: set[str] = set()
    operator = Operator(lambda: seen.append(set(removed)))
    seen: list[set[str]] = []
    await change_members(operator, ["n1", "n2", "n4", "n5"], removed)  # type: ignore[arg-type]
    assert seen == [{"n3"}]


async def test_a_removed_node_that_runs_again_after_a_power_cut_can_return(autojump_clock: trio.testing.MockClock) -> None:
    class Running(Switch):
        def called(self, op: str, **arguments: Any) -> int:
            self.calls.append((op, arguments))
            raise ClusterError("node n5 is already running")

    switch, live = Running({}), Live()
    made = Faults(world=switch, view=ClientView(Operator()), live=live, seed=1)  # type: ignore[arg-type]
    await made.run(1, plan("members", members=("n1", "n2", "n3")))
    assert live.outside == made.removed == {"n4", "n5"}
    await made.run(2, plan("members", members=("n1", "n2", "n5")))
    assert live.outside == {"n3", "n4"}
    assert switch.calls[0] == ("start", {"node": "n5"})
    assert [record["bit"] for record in made.records] == [True, True]


async def test_random_targets_depend_on_the_seed_and_the_number_of_the_fault(autojump_clock: trio.testing.MockClock) -> None:
    async def drawn(seed: int, number: int) -> list[str]:
        made = faults(Switch({}), seed)
        await made.run(number, plan("partition", shape="bridge"))
        pairs: list[str] = made.records[0]["pairs"]
        return pairs

    assert await drawn(1, 1) == await drawn(1, 1)
    assert len({tuple(await drawn(seed, number)) for seed in range(4) for number in (1, 2)}) > 3


def test_directions_may_name_the_leader_and_the_clients() -> None:
    given = plan("partition", pairs=("leader>outside", "n1>leader", "n2>leader"))
    domains = deal(5, 3)
    assert directions(given, domains, "n2", random.Random(1)) == [("n2", "outside"), ("n1", "n2")]
    with pytest.raises(NoTarget, match="there is no leader"):
        directions(given, domains, None, random.Random(1))


def test_a_delay_without_a_shape_affects_every_link_between_nodes() -> None:
    found = directions(plan("delay", delay_ms=1), deal(5, 3), "n1", random.Random(1))
    assert len(found) == len(set(found)) == 20


def record(**changes: Any) -> dict[str, Any]:
    base = {"label": "fault 1", "kind": "partition", "what": "bridge", "bit": True, "at_us": 1, "until_us": 2}
    return {**base, **changes}


def test_a_fault_without_effect_or_a_missing_one_makes_the_run_void() -> None:
    assert list(faults_without_effect([record(), record()], 2)) == []
    (reason,) = faults_without_effect([record(), record(bit=False)], 2)
    assert "fault 1 (partition bridge) had no effect" in in_words(reason.why)
    (reason,) = faults_without_effect([record(), record()], 3)
    assert reason.why == because("faults_missing", happened=2, planned=3)


def test_only_reads_with_consistency_any_must_be_answered(tmp_path: Path) -> None:
    from sim.check.history import Operation

    def read(consistency: str, outcome: str) -> Operation:
        return Operation("query", "c", 1, 2, outcome, consistency=consistency, query=b"")

    mixed = scenario(tmp_path, KV.format(nodes=3) + "\n[[cuts]]\nat_s = 1\ndark_s = 1\ndomain = 'A'")
    fine = check_reads([read("any", "ok"), read("linearizable", "failed")], mixed)
    assert (fine.passed, fine.counted) == (True, 1)
    assert not check_reads([read("any", "failed"), read("any", "ok")], mixed).passed
    # If there was none, the check proves nothing, unless the scenario has no such reads.
    assert check_reads([read("linearizable", "ok")], mixed).needs_count
    strict = replace(mixed, workload=replace(mixed.workload, any=0.0, linearizable=1.0))
    assert not check_reads([read("linearizable", "ok")], strict).needs_count


def test_a_byzantine_node_that_never_lied_makes_a_run_void() -> None:
    liars = {"n2": "equivocate", "n3": "late"}
    lies = {"n2": {"Vote": 3}, "n3": {}}
    (reason,) = inactive_byzantine_nodes(liars, lies)
    assert reason.why == because("never_lied", node="n3", strategy="late")


@pytest.mark.parametrize(("kind", "keys"), [("partition", {"shape": "bridge"}), ("kill", {"node": "n1"})])
async def test_a_fault_is_noted_before_the_alarms_that_it_causes(
    kind: str, keys: dict[str, str], autojump_clock: trio.testing.MockClock
) -> None:
    live = Live()

    class Alarming(Switch):
        def called(self, op: str, **arguments: Any) -> int:
            if op == kind:
                live.note(self.now(), "alarm")
            return super().called(op, **arguments)

    await Faults(world=Alarming({}), view=ClientView(Led()), live=live, seed=1).run(1, plan(kind, **keys))  # type: ignore[arg-type]
    assert [note.text.split()[0] for note in live.notes] == [kind, "alarm", "end"]


def test_each_kind_of_fault_has_a_handler() -> None:
    handlers = Faults(world=Switch({}), view=ClientView(Led()), live=Live(), seed=1).handlers  # type: ignore[arg-type]
    assert set(handlers) == set(IN_SCENARIOS), "a kind with a course of its own needs a handler in sim/drill/faults.py"
