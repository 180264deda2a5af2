"""Tests on a virtual clock how long a cut or fault waits for a failover, and what the verdict makes of it."""

import random
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from drilled_systems import Memory
from trio.testing import MockClock

from sim.check.history import Operation
from sim.check.reasons import in_words
from sim.check.run.decision import decide
from sim.drill.failovers import Failovers, OwnFailovers
from sim.drill.faults import Faults
from sim.drill.live import Live
from sim.drill.outages import Outages
from sim.drill.system_drill import ObserverView
from sim.drill.systems.failover_check import check_failovers, served_without
from sim.drill.systems.failovers import LeaderlessFailovers, SystemFailovers
from sim.drill.timetable import Timetable
from sim.faults.effects import CutEffects, LinkEffects
from sim.scenario import scenario as scenarios
from sim.scenario.scenario import ClusterShape, PowerCut, ScenarioError, ScenarioFault, deal

ISOLATE = ScenarioFault(1, 2, "partition", shape="leader", wait_for_failover_s=30)
KILL = ScenarioFault(1, 2, "kill", node="leader", wait_for_failover_s=30)
PAUSE = replace(KILL, kind="pause")
DARK = PowerCut(1, 2, "leader", wait_for_failover_s=30)
NEVER = 1e9

Plan = PowerCut | ScenarioFault


@dataclass
class Store:
    """Plays the world and its observer. n1 leads; from `failover_s` on, n2 says so too. Every node acknowledges writes all the
    time, as followers do that pass them on."""

    failover_s: float = NEVER
    count: int = 3
    own: ClusterShape | None = None
    """If it is given, the nodes are Ridethrough's."""
    spans: list[tuple[float, float]] = field(default_factory=list)
    recovered = takes_writes = True
    recovery_s = 60.0

    def __post_init__(self) -> None:
        self.nodes = [SimpleNamespace(id=node, domain=at, lies="") for node, at in deal(self.count, self.count).items()]
        self.world, self.subject = self, SimpleNamespace(system=Memory())
        self.will_not_recover = False
        self.to_follow: dict[str, str] = {}
        self.failovers: list[Any] = []
        self._begin = trio.current_time()

    def now(self) -> int:
        return round((trio.current_time() - self._begin) * 1e6)

    @property
    def leader(self) -> str:
        return "n2" if self.now() >= self.failover_s * 1e6 else "n1"

    def role(self, node: str) -> str:
        return "leader" if node in ("n1", self.leader) else "follower"

    async def _act(self, *_: object, **__: object) -> int:
        return self.now()

    begin_on_links = heal = kill = start = begin_on_node = end_on_node = restore = _act

    async def cut(self, *_: object) -> CutEffects:
        return CutEffects(self.now())

    async def effects(self, label: str) -> LinkEffects:
        return LinkEffects({}, [])

    async def _write(self, failovers: Failovers) -> None:
        while True:
            sent_us = self.now()
            await trio.sleep(0.05)
            if self.own is None or self.leader == "n2":
                for node in self.nodes:
                    failovers.add(Operation("write", "c", sent_us, self.now(), "ok", node=node.id))

    async def drill(self, *plans: Plan) -> Store:
        """Carries out the plans. `spans` then has the seconds at which each began and ended, in the order of their beginnings."""
        live, world = Live(), self.world
        failovers: Failovers = SystemFailovers(self, live)  # type: ignore[arg-type]
        if self.leader is None:
            failovers = LeaderlessFailovers(self, live)  # type: ignore[arg-type]
        if self.own is not None:
            failovers = OwnFailovers(world, live, self.own, lambda: self.leader)  # type: ignore[arg-type]
        timetable, view = Timetable(plans, failovers), ObserverView(self)  # type: ignore[arg-type]
        faults = Faults(world=world, view=view, live=live, seed=1, timetable=timetable)  # type: ignore[arg-type]
        outages = Outages(world, view, live, random.Random(1), timetable)  # type: ignore[arg-type]
        async with trio.open_nursery() as load:
            load.start_soon(self._write, failovers)
            async with trio.open_nursery() as nursery:
                for number, plan in enumerate(plans, 1):
                    if isinstance(plan, PowerCut):
                        nursery.start_soon(outages.run, plan)
                    else:
                        nursery.start_soon(faults.run, number, plan)
            load.cancel_scope.cancel()
        spans_us = [(cut["at_us"], cut["restored_at_us"]) for cut in outages.records]
        spans_us += [(fault["at_us"], fault["until_us"]) for fault in faults.final_records()]
        self.spans = sorted((begin / 1e6, end / 1e6) for begin, end in spans_us)
        return self

    def lasted(self, *spans: tuple[float, float]) -> bool:
        return self.spans == [pytest.approx(span, abs=0.2) for span in spans]

    def verdict(self) -> tuple[str, Sequence[str]]:
        """Returns the text of the check, and the reasons why the run is void."""
        decision = decide(check_failovers(self.failovers))
        texts = [check.detail for check in decision.checks] + [in_words(check.why) for check in decision.not_made]
        return "".join(texts), [in_words(reason) for reason in decision.void]


@pytest.mark.parametrize("plan", [ISOLATE, KILL, PAUSE, DARK])
async def test_the_leader_stays_away_until_its_successor_has_served_for_a_while(autojump_clock: MockClock, plan: Plan) -> None:
    store = await Store(failover_s=11).drill(plan)
    assert store.lasted((1, 13.1))
    text, void = store.verdict()
    assert text.startswith("n2 took over from n1 10.")
    assert not void


async def test_an_early_failover_does_not_shorten_the_fault(autojump_clock: MockClock) -> None:
    assert (await Store(failover_s=2).drill(replace(ISOLATE, for_s=8))).spans == [(1, 9)]


@pytest.mark.parametrize("plan", [ISOLATE, KILL, PAUSE, DARK])
@pytest.mark.parametrize("limit_s", [0, 30])
async def test_writes_that_followers_pass_on_are_no_failover_and_the_run_is_void(
    autojump_clock: MockClock, plan: Plan, limit_s: float
) -> None:
    store = await Store().drill(replace(plan, wait_for_failover_s=limit_s))
    assert store.lasted((1, 3 + limit_s))
    [reason] = store.verdict()[1]
    assert "no failover was tested" in reason
    assert f"no other node took over from n1 and acknowledged a write within {2 + limit_s:.1f} s" in reason


async def test_a_node_that_is_left_over_as_a_leader_is_no_successor(autojump_clock: MockClock) -> None:
    store = await Store(failover_s=0.5).drill(KILL)  # n2 is killed, and n1 still claims the lead
    assert store.verdict()[1]


async def test_later_cuts_and_faults_keep_their_distance_and_planned_overlaps_stay(autojump_clock: MockClock) -> None:
    overlapping = ScenarioFault(2, 0.5, "pause", node="n3")
    adjacent = ScenarioFault(3, 1, "partition", shape="follower")
    last = ScenarioFault(20, 1, "kill", node="n3")
    store = await Store(failover_s=11).drill(ISOLATE, overlapping, adjacent, PowerCut(6, 1, "C"), last)
    assert store.lasted((1, 13.1), (2, 2.5), (13.1, 14.1), (16.1, 17.1), (30.1, 31.1))
    assert store.spans[2][0] >= store.spans[0][1]


@pytest.mark.parametrize(
    ("count", "plans", "why", "is_void"),
    [
        (1, [DARK], "there was no other node", False),
        (2, [ISOLATE], "the other nodes were no majority", True),
        (3, [replace(ISOLATE, shape="leader-link")], "n1 led, and still reached a majority", True),
        (3, [DARK, ScenarioFault(2, 5, "kill", node="n3")], "no majority, because of another cut or fault", False),
        (3, [ScenarioFault(1, 2, "kill", node="n1")], "no other node took over", False),
    ],
)
async def test_nobody_waits_for_a_failover_that_cannot_come(
    autojump_clock: MockClock, count: int, plans: list[Plan], why: str, is_void: bool
) -> None:
    store = await Store(count=count).drill(*plans)
    assert store.spans[0] == (1, 3)
    text, void = store.verdict()
    assert text.startswith("no failover was tested")
    assert why in text
    assert bool(void) is is_void


@pytest.mark.parametrize("plan", [PowerCut(1, 2, "all"), ScenarioFault(1, 2, "partition", shape="follower")])
async def test_a_fault_that_is_not_about_the_leader_says_nothing_of_failovers(autojump_clock: MockClock, plan: Plan) -> None:
    assert (await Store().drill(plan)).verdict() == ("", [])


@pytest.mark.parametrize(
    ("protocol", "failover_s", "end_s"),
    [("raft", 2.9, 3), ("raft", 7, 7), ("bft", NEVER, 3), ("sim.examples.fixed_leader:FixedLeader", NEVER, 3)],
)
async def test_our_own_nodes_wait_only_for_an_election_that_is_late(
    autojump_clock: MockClock, protocol: str, failover_s: float, end_s: float
) -> None:
    store = await Store(failover_s, own=ClusterShape(nodes=3, protocol=protocol)).drill(DARK)
    assert store.spans == [(1, pytest.approx(end_s, abs=0.06 * (end_s > 3)))]


@pytest.mark.parametrize(
    ("table", "words"),
    [
        ('[[cuts]]\ndark_s = 1\ndomain = "all"', "leaves no node to take over"),
        ('[[faults]]\nfor_s = 9\nkind = "hang"\nnode = "leader"', "wait_for_failover_s is only for partition, kill, pause"),
    ],
)
def test_the_key_is_refused_where_it_could_have_no_effect(table: str, words: str, tmp_path: Path) -> None:
    (tmp_path / "it.toml").write_text(f"{table}\nat_s = 1\nwait_for_failover_s = 5\n")
    with pytest.raises(ScenarioError, match=words):
        scenarios.load(str(tmp_path / "it.toml"))


class WithoutLeads(Store):
    """Its adapter does not say who leads. Only n1 acknowledges writes, and from `failover_s` on also n2."""

    leader = None

    def role(self, node: str) -> str:
        return "serving"

    async def _write(self, failovers: Failovers) -> None:
        while True:
            sent_us = self.now()
            await trio.sleep(0.05)
            for node in ("n1", "n2") if self.now() >= self.failover_s * 1e6 else ("n1",):
                failovers.add(Operation("write", "c", sent_us, self.now(), "ok", node=node))


async def test_without_a_leader_cuts_and_faults_keep_their_times(autojump_clock: MockClock) -> None:
    plans = [ScenarioFault(1, 3, "kill", node="n1"), PowerCut(5, 1, "untouched"), ScenarioFault(7, 1, "partition", shape="one")]
    store = await WithoutLeads().drill(*plans)
    assert store.lasted((1, 4), (5, 6), (7, 8))
    assert store.verdict() == ("", [])


N1_ALONE = ScenarioFault(1, 2, "partition", pairs=("n1>n2", "n2>n1", "n1>n3", "n3>n1"), wait_for_failover_s=30)


@pytest.mark.parametrize("plan", [N1_ALONE, replace(KILL, node="n1"), replace(DARK, domain="A")])
async def test_without_a_leader_a_node_stays_away_until_the_others_serve(autojump_clock: MockClock, plan: Plan) -> None:
    store = await WithoutLeads(failover_s=11).drill(plan)
    assert store.lasted((1, 13.1))
    assert store.verdict()[0].startswith("without n1, n2 acknowledged a write 10.")
    assert served_without(store.failovers) == ["n1"]


async def test_it_is_said_if_the_others_never_serve(autojump_clock: MockClock) -> None:
    store = await WithoutLeads().drill(N1_ALONE)
    assert "no other node acknowledged a write within 32." in store.verdict()[0]
    assert served_without(store.failovers) == []


class SlowToRecover(WithoutLeads):
    @property
    def takes_writes(self) -> bool:
        return not 2e6 <= self.now() < 12e6


@pytest.mark.parametrize("second", [PowerCut(4, 2, "A"), ScenarioFault(4, 2, "pause", node="n1", after_recovery=True)])
async def test_what_follows_a_wait_for_the_recovery_keeps_its_distance(autojump_clock: MockClock, second: Plan) -> None:
    kill = ScenarioFault(1, 1, "kill", node="n2")
    store = await SlowToRecover().drill(kill, second, replace(kill, at_s=4.5), replace(kill, at_s=9))
    assert store.lasted((1, 2), (12, 14), (12.5, 13.5), (17, 18))
