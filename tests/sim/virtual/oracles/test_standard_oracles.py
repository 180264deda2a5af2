"""Tests of the oracles for all protocols. Each must report a violation, and accept correct behaviour that looks similar."""

import functools
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from node.protocol import Answer, Code, Consistency, DigestReport, Query, QueryRefused
from sim.virtual.determinism.timeline import Timeline
from sim.virtual.oracles.oracle import Violation
from sim.virtual.oracles.standard import (
    MAX_OVERDUE_TURNS,
    BusyLoop,
    ClosedConnections,
    DivergenceIsFound,
    FatalEntry,
    IdleSessions,
    QueriesInTime,
)
from sim.virtual.records.damage import DamageRecord

TTL = 1_000_000
"""After this many idle microseconds, a session expires."""


def world() -> Any:
    """Returns the parts of a simulated cluster that these oracles use."""
    made = SimpleNamespace(
        timeline=Timeline(), damage=DamageRecord(), budget=2, settings=SimpleNamespace(session_ttl=TTL), hosts={}
    )
    for name in ("n1", "n2", "n3", "n4", "n5"):
        state = SimpleNamespace(applied_index=0, sessions=SimpleNamespace(last_used=dict))
        replica = SimpleNamespace(state=state)
        made.hosts[name] = SimpleNamespace(name=name, applied=0, replica=replica)
    return made


# ----------------------------------------------------------------------------------------------- queries in time

TIMEOUT_US = 100_000


class Queries:
    """Shows the oracle the queries and replies on one connection to a node whose queue has two places."""

    def __init__(self) -> None:
        self.world = world()
        self.world.settings = SimpleNamespace(refuse_late=True, model=0, queries_in_queue=2)
        clock = SimpleNamespace(read=lambda now: now)
        self._host = SimpleNamespace(name="n1", life=1, clock=clock, paused_until=0, running=True, lied=False)
        self.world.hosts = {"n1": self._host}
        self._connection = Mock(closed=False, life=1)
        self.oracle = QueriesInTime(self.world)

    def arrives(self, request: int) -> None:
        self._show(Query(request=request, query=b"", consistency=Consistency.ANY, max_age=0, timeout_us=TIMEOUT_US))

    def answers(self, request: int) -> None:
        self._show(Answer(request, 1, b"", 0, "fresh", b""))

    def refuses(self, request: int) -> None:
        self._show(QueryRefused(request, Code.BUSY, "", None))

    def _show(self, message: Any) -> None:
        self.oracle.queried(self._host, self._connection, message)


def test_a_query_may_be_refused_while_copies_of_queries_fill_the_queue() -> None:
    node = Queries()
    for request in (1, 1, 2, 2):
        node.arrives(request)

    node.refuses(1)
    node.refuses(2)
    node.answers(1)

    with pytest.raises(Violation, match="only 0 others wait"):
        node.refuses(2)


def test_a_late_answer_to_the_second_copy_of_a_query_is_a_violation() -> None:
    node = Queries()
    node.arrives(1)
    node.arrives(1)
    node.answers(1)

    node.world.timeline.run(TIMEOUT_US + 7)

    with pytest.raises(Violation, match="7 us after its deadline"):
        node.answers(1)


def test_each_copy_of_a_query_has_its_own_deadline() -> None:
    node = Queries()
    node.arrives(1)
    node.world.timeline.run(TIMEOUT_US // 2)
    node.arrives(1)

    node.world.timeline.run(TIMEOUT_US + 1)
    node.refuses(1)
    node.world.timeline.run(10 * TIMEOUT_US)

    with pytest.raises(Violation, match="has not replied"):
        node.oracle.finished()


# ------------------------------------------------------------------------------------------------- idle sessions


def idle(seconds: float, leads_for: float) -> None:
    """Let a session be idle for `seconds`, while a node leads for `leads_for` seconds."""
    here = world()
    here.unplanned_faults = {}
    oracle, host = IdleSessions(here), here.hosts["n1"]
    host.replica.state.sessions.last_used = lambda: {70: 3}
    end = 10_000_000
    used, elected = end - int(seconds * 1e6), end - int(leads_for * 1e6)
    leader: Any = SimpleNamespace(role="leader")
    calls: list[tuple[int, Callable[[], None]]] = [
        (used, lambda: oracle.applied(host, 3, b"")),
        (elected, lambda: oracle.changed(host, leader)),
    ]
    # Other entries are committed all the time, so the leader could remove the session.
    later = range(used + 500_000, end, 500_000)
    calls += [(at, functools.partial(oracle.applied, host, index, b"")) for index, at in enumerate(later, 4)]
    for at, call in sorted(calls, key=lambda item: item[0]):
        here.timeline.run(at)
        call()
    here.timeline.run(end)
    oracle.applied(host, 4 + len(later), b"")


def test_a_session_that_does_not_expire_under_one_leader_is_a_violation() -> None:
    with pytest.raises(Violation, match=r"session 70 has been idle for 3\.5 s"):
        idle(3.5, leads_for=4)


@pytest.mark.parametrize(("seconds", "leads_for"), [(2.9, 5), (5, 2.9)])
def test_an_idle_session_may_exist_for_a_while_and_longer_after_a_change_of_leader(seconds: float, leads_for: float) -> None:
    idle(seconds, leads_for)


# -------------------------------------------------------------------------------------------------- fatal entries


def test_an_entry_that_stops_more_nodes_than_the_cluster_can_lose_is_a_violation() -> None:
    here = world()
    oracle = FatalEntry(here)
    for name in ("n1", "n2", "n1"):  # n1 twice, with a restart in between
        here.hosts[name].replica.state.applied_index = 8
        oracle.crashed(here.hosts[name], "KeyError")
    here.hosts["n3"].replica.state.applied_index = 8
    with pytest.raises(Violation, match="entry 8 has stopped n1, n2, n3: KeyError"):
        oracle.crashed(here.hosts["n3"], "KeyError")


def test_nodes_that_crash_at_different_entries_or_by_a_safety_check_are_no_violation() -> None:
    here = world()
    oracle = FatalEntry(here)
    for index, host in enumerate(here.hosts.values()):
        host.replica.state.applied_index = index + 1
        oracle.crashed(host, "KeyError")
    for host in here.hosts.values():
        host.applied = host.replica.state.applied_index = 9
        oracle.crashed(host, "SafetyViolation")


NOW = 500


def host(idle_until: int = 0, deadline: int = NOW + 1, returned: bool = False) -> Any:
    """Returns a node. `idle_until`: 0 if it has work to do. `returned`: whether a read barrier waits for entries."""
    queries = SimpleNamespace(returned=[1] if returned else [])
    return SimpleNamespace(
        name="n1", replica=SimpleNamespace(idle_until=lambda _now: idle_until, deadline=deadline, queries=queries)
    )


def oracle(kind: Any) -> Any:
    return kind(SimpleNamespace(timeline=SimpleNamespace(now=0)))


# ------------------------------------------------------------------------------------------------- busy loop


def test_a_node_whose_timer_is_always_due_is_a_violation() -> None:
    checks = oracle(BusyLoop)
    for turns in range(1, MAX_OVERDUE_TURNS + 1):
        checks.overdue(host(), turns)
    with pytest.raises(Violation, match="n1 makes one turn after the other"):
        checks.overdue(host(), MAX_OVERDUE_TURNS + 1)


def test_a_node_must_take_another_turn_at_once_if_and_only_if_it_has_more_to_do() -> None:
    checks = oracle(BusyLoop)
    checks.turned(host(), NOW, again=True)
    checks.turned(host(idle_until=NOW + 1), NOW, again=False)
    with pytest.raises(Violation, match="n1 asks for another turn at once, but has nothing to do in it"):
        checks.turned(host(idle_until=NOW + 1), NOW, again=True)
    with pytest.raises(Violation, match="n1 has more to do, but waits"):
        checks.turned(host(), NOW, again=False)


def test_a_node_need_not_ask_for_another_turn_if_its_timer_is_due_or_only_a_read_barrier_waits() -> None:
    checks = oracle(BusyLoop)
    checks.turned(host(deadline=NOW), NOW, again=False)
    checks.turned(host(returned=True), NOW, again=False)


# ------------------------------------------------------------------------------------------------- messages


def test_a_message_to_a_client_that_has_disconnected_is_a_violation() -> None:
    with pytest.raises(Violation, match="n1 sends a str to a client that has disconnected"):
        oracle(ClosedConnections).sent_in_vain(host(), "an answer")


RIGHT, WRONG = DigestReport(7, b"right", b""), DigestReport(7, b"wrong", b"")


def compare(own: DigestReport, others: list[DigestReport], quarantined: str = "", event: str = "") -> None:
    """Let a replica of five report its digest, and then hear those of others."""
    members = ["n1", "n2", "n3", "n4", "n5"]
    replica = SimpleNamespace(quarantined=quarantined, digests=SimpleNamespace(members=members))
    host: Any = SimpleNamespace(name="n1", life=1, applied=7, replica=replica)
    oracle = DivergenceIsFound(SimpleNamespace(names=members))  # type: ignore[arg-type]
    oracle.said(host, "n2", own)
    if event:
        oracle.event(host, event, {})
    for number, report in enumerate(others, 2):
        oracle.heard(host, f"n{number}", report)


def test_a_replica_that_serves_although_a_majority_has_another_state_is_a_violation() -> None:
    with pytest.raises(Violation, match="n1 still serves, though a majority has another state at index 7"):
        compare(WRONG, [RIGHT, RIGHT, RIGHT])


def test_a_replica_may_serve_while_no_majority_contradicts_it() -> None:
    compare(WRONG, [RIGHT, RIGHT])
    compare(RIGHT, [WRONG, WRONG, RIGHT, RIGHT])


def test_a_replica_may_be_wrong_if_it_does_not_serve_or_has_replaced_its_state() -> None:
    compare(WRONG, [RIGHT, RIGHT, RIGHT], quarantined="its state is wrong")
    compare(WRONG, [RIGHT, RIGHT, RIGHT], event="installed")
