"""Tests which domain a scenario's power cut affects when some nodes are Byzantine."""

import random
from collections.abc import Iterator
from typing import Any

import pytest
import trio.testing

from sim.drill.live import Live
from sim.drill.outages import Outages
from sim.drill.view import ClientView
from sim.faults.effects import CutEffects
from sim.scenario.scenario import PowerCut
from sim.scenario.targets import NoTarget
from sim.virtual.drills.drill_world import VirtualNode


class Switch:
    """Replaces a cluster of four nodes, of which n2 in domain B is Byzantine. Records the calls."""

    def __init__(self) -> None:
        self.nodes = [VirtualNode(f"n{place}", "ABCD"[place - 1], "late" if place == 2 else "") for place in range(1, 5)]
        self.calls: list[tuple[str, str]] = []

    def now(self) -> int:
        return int(trio.current_time() * 1e6)

    def called(self, op: str, domain: str) -> int:
        self.calls.append((op, domain))
        return self.now()

    async def cut(self, domain: str, trap: bool, seed: int) -> CutEffects:
        return CutEffects(self.called("cut", domain))

    async def restore(self, domain: str) -> int:
        return self.called("restore", domain)

    async def battery(self, domain: str, on: bool) -> None:
        self.called("battery", domain)


def outages_with(switch: Switch, leaders: list[str], monkeypatch: pytest.MonkeyPatch) -> Outages:
    """Returns the code that executes power cuts. `leaders`: the leader at each question; the last one stays."""
    names: Iterator[str] = iter(leaders)

    async def leader_of(client: Any) -> str:
        return next(names, leaders[-1])

    monkeypatch.setattr(ClientView, "find_leader", leader_of)
    return Outages(switch, ClientView(None), Live(), random.Random(1))  # type: ignore[arg-type]


def cut(domain: str) -> PowerCut:
    return PowerCut(at_s=0, dark_s=1, domain=domain, after_recovery=False)


async def test_a_cut_of_the_leader_waits_until_an_honest_node_leads(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    switch = Switch()
    made = outages_with(switch, ["n2", "n2", "n3"], monkeypatch)
    await made.run(cut("leader"))
    assert switch.calls == [("cut", "C"), ("restore", "C")]
    assert made.records[0]["leader_domain"] is True
    with pytest.raises(NoTarget, match="all recent leaders were in domains with a Byzantine node"):
        await outages_with(switch, ["n2"], monkeypatch).run(cut("leader"))


async def test_untouched_chooses_only_domains_of_honest_nodes_but_any_domain_can_be_cut_by_name(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    switch = Switch()
    made = outages_with(switch, ["n1"], monkeypatch)
    for domain in ("untouched", "untouched", "untouched", "B"):
        await made.run(cut(domain))
    assert [domain for op, domain in switch.calls if op == "cut"] == ["C", "D", "A", "B"]


async def test_a_cut_of_all_domains_is_one_operation_and_each_domain_is_restored_separately(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    switch = Switch()
    made = outages_with(switch, ["n2"], monkeypatch)
    await made.run(cut("all"))
    assert switch.calls == [("cut", "all"), *(("restore", domain) for domain in "ABCD")]
    assert made.records[0]["nodes"] == ["n1", "n2", "n3", "n4"]
    assert len(made.end_times) == 1


async def test_a_drill_that_is_cancelled_leaves_no_domain_on_battery(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    switch = Switch()
    with trio.move_on_after(1):
        await outages_with(switch, ["n1"], monkeypatch).run(PowerCut(at_s=2, dark_s=1, domain="B", battery_s=2))
    assert switch.calls == [("battery", "B"), ("battery", "B")]


async def test_a_cut_is_noted_with_its_own_time_and_before_the_alarms_that_it_causes(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    live = Live()

    class Slow(Switch):
        """Like real processes: it waits for the trap, cuts, and then takes time to count the losses."""

        async def cut(self, domain: str, trap: bool, seed: int) -> CutEffects:
            live.note(self.now(), "alarm before")
            await trio.sleep(0.1)
            effects = await super().cut(domain, trap, seed)
            await trio.sleep(0.2)
            live.note(self.now(), "alarm after")
            await trio.sleep(0.2)
            return effects

    async def leader_of(client: Any) -> str:
        return "n1"

    monkeypatch.setattr(ClientView, "find_leader", leader_of)
    await Outages(Slow(), ClientView(None), live, random.Random(1)).run(cut("C"))  # type: ignore[arg-type]
    assert [str(note).strip() for note in live.notes] == [
        "0.0 s  alarm before",
        "0.1 s  cut C: 0 unsynced bytes dropped",
        "0.3 s  alarm after",
        "1.5 s  restored C",
    ]
