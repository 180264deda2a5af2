"""Tests of the oracles (checkers of simulated runs) for work that a correct node does not do. Each must report a violation, and
accept correct behaviour that looks similar."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from consensus.raft.messages import AppendEntries
from sim.virtual.oracles.needless_work import MOST, BusyLoop, ClosedConnections
from sim.virtual.oracles.oracle import Violation
from sim.virtual.oracles.raft_rules import MOST_REPEATS, REPEATS_WITHIN, RepeatedEntries

NOW = 500


def host(idle_until: int = 0, deadline: int = NOW + 1, returned: bool = False) -> Any:
    """Returns a node. `idle_until`: 0 if it has work to do. `returned`: whether a read barrier waits for entries."""
    desk = SimpleNamespace(returned=[1] if returned else [])
    return SimpleNamespace(name="n1", replica=SimpleNamespace(idle_until=lambda _now: idle_until, deadline=deadline, desk=desk))


def oracle(kind: Any) -> Any:
    return kind(SimpleNamespace(timeline=SimpleNamespace(now=0)))


# ------------------------------------------------------------------------------------------------- busy loop


def test_a_node_whose_timer_is_always_due_is_a_violation() -> None:
    checks = oracle(BusyLoop)
    for turns in range(1, MOST + 1):
        checks.overdue(host(), turns)
    with pytest.raises(Violation, match="n1 makes one turn after the other"):
        checks.overdue(host(), MOST + 1)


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


def send(checks: RepeatedEntries, times: int, peer: str = "n2", entries: tuple[bytes, ...] = (b"entry",)) -> None:
    for _ in range(times):
        checks.said(host(), peer, AppendEntries(1, 7, 1, 0, 0, list(entries)))


def test_a_leader_that_sends_the_same_entries_again_and_again_is_a_violation() -> None:
    checks = oracle(RepeatedEntries)
    send(checks, MOST_REPEATS)
    with pytest.raises(Violation, match=f"n1 has sent the entries after index 7 to n2 {MOST_REPEATS + 1} times"):
        send(checks, 1)


def test_a_leader_may_repeat_heartbeats_and_send_the_same_entries_to_all_peers_and_again_later() -> None:
    checks = oracle(RepeatedEntries)
    send(checks, 2 * MOST_REPEATS, entries=())
    for peer in ("n2", "n3"):
        send(checks, MOST_REPEATS, peer)
    checks.world.timeline.now += REPEATS_WITHIN
    send(checks, MOST_REPEATS)
