"""Tests of the oracles (checkers of simulated runs) for all protocols and for Raft's rules. Each must report a violation, and
accept correct behaviour that looks similar."""

from __future__ import annotations

import functools
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from consensus.raft.messages import AppendEntriesReply, PreVoteReply
from sim.virtual.oracles.oracle import Violation
from sim.virtual.oracles.raft_rules import LaterTerms
from sim.virtual.oracles.standard import FatalEntry, IdleSessions
from sim.virtual.timeline import Timeline

TTL = 1_000_000
"""After this many idle microseconds, a session expires."""


def world() -> Any:
    """Returns the parts of a simulated cluster that these oracles use."""
    made = SimpleNamespace(timeline=Timeline(), diverged={}, budget=2, settings=SimpleNamespace(session_ttl=TTL), hosts={})
    for name in ("n1", "n2", "n3", "n4", "n5"):
        state = SimpleNamespace(applied_index=0, sessions=SimpleNamespace(last_used=dict))
        replica = SimpleNamespace(state=state, view=SimpleNamespace(term=4))
        made.hosts[name] = SimpleNamespace(name=name, view=None, applied=0, replica=replica)
    return made


# ------------------------------------------------------------------------------------------------- later terms


@pytest.mark.parametrize(
    "message", [AppendEntriesReply(5, False, 0, 0, 0, 0), PreVoteReply(5, False)], ids=["append", "pre-vote"]
)
def test_a_node_that_stays_in_its_term_when_told_of_a_later_one_is_a_violation(message: Any) -> None:
    here = world()
    with pytest.raises(Violation, match="n1 stays in term 4, though n2 has told it of term 5"):
        LaterTerms(here).heard(here.hosts["n1"], "n2", message)


@pytest.mark.parametrize("message", [AppendEntriesReply(4, True, 9, 0, 0, 0), PreVoteReply(5, True)])
def test_a_node_need_not_change_its_term_for_its_own_term_or_for_a_granted_pre_vote(message: Any) -> None:
    here = world()
    LaterTerms(here).heard(here.hosts["n1"], "n2", message)


# ------------------------------------------------------------------------------------------------- idle sessions


def idle(seconds: float, leads_for: float) -> None:
    """Let a session be idle for `seconds`, while a node leads for `leads_for` seconds."""
    here = world()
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
