"""Tests of a node's answers to requests to change the members of the cluster."""

from collections.abc import Sequence
from unittest.mock import patch

import pytest
from raft_solo import THREE, Solo
from replica_bench import ScriptedCore, replica_around

from consensus.core import Core
from node.protocol import ChangeMembers, Code, MembersAnswer


def leader() -> Solo:
    solo = Solo()
    solo.lead()
    return solo


def answer_of(core: Core, message: ChangeMembers, now: int, allowed: bool = True) -> MembersAnswer:
    """Send the request to a replica that runs `core` as it is now."""
    with patch.object(core, "recover"):
        replica = replica_around(core)
    replica.receive_client("client", message, now, replica.settings.operator if allowed else "client/other")
    (answer,) = [reply for _, reply in replica.turn(now).clients if isinstance(reply, MembersAnswer)]
    return answer


def ask(solo: Solo, members: Sequence[str] = (*THREE, "n4"), seen: Sequence[str] = THREE, allowed: bool = True) -> MembersAnswer:
    return answer_of(solo.core, ChangeMembers(7, list(members), list(seen)), solo.clock, allowed)


def test_a_leader_begins_the_change_if_the_operator_has_seen_its_members_in_any_order() -> None:
    solo = leader()
    assert ask(solo, seen=["n3", "n1", "n2"]) == MembersAnswer(7, 0, "", "n1")
    assert solo.core.observe().membership == (*THREE, "n4 new")


def test_only_the_operator_may_change_the_members() -> None:
    solo = leader()
    answer = ask(solo, allowed=False)
    assert (answer.code, solo.core.observe().membership) == (Code.BAD_COMMAND, THREE)
    assert "only the operator" in answer.reason


def test_a_protocol_with_fixed_members_refuses_a_change() -> None:
    answer = answer_of(ScriptedCore("n1"), ChangeMembers(7, ["n1"], []), 0)
    assert answer.code == Code.BAD_COMMAND
    assert "Raft" in answer.reason


def test_a_leader_refuses_a_change_if_the_operator_has_seen_other_members() -> None:
    solo = leader()
    reason = "the cluster has other members than you have seen: n1, n2, n3"
    assert ask(solo, seen=["n1", "n2"]) == MembersAnswer(7, Code.BUSY, reason, "n1")
    assert solo.core.observe().membership == THREE


def test_a_follower_names_its_leader_whatever_members_the_operator_has_seen() -> None:
    """The follower's own log may be behind."""
    solo = Solo()
    solo.follow(1)
    assert ask(solo, seen=["n1", "n2"]) == MembersAnswer(7, Code.NOT_LEADER, "n2 leads term 1", "n2")


@pytest.mark.parametrize(("members", "reason"), [(["n1 boss"], "is not a member"), (["n4 learner"], "at least one voter")])
def test_a_malformed_or_impossible_change_is_refused_with_the_reason(members: list[str], reason: str) -> None:
    answer = ask(leader(), members)
    assert (answer.code, answer.leader) == (Code.BAD_COMMAND, "n1")
    assert reason in answer.reason
