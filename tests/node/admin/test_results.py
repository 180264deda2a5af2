"""Tests of results that cross the supervisor's control socket as JSON."""

import json
from dataclasses import replace
from pathlib import Path

from sim.local.results import ClusterStatus, LinkFault, NodeKilled, NodeStatus, Phase, ProcessExit, ReplicaStatus

ENDING = ProcessExit(code=7, at_us=5, expected=False, tail=["no room"], all_gone=True)
NODE = NodeStatus(domain="A", power="lit", phase=Phase.EXITED, pid=None, started_at=None, ready_at=None, cuts=0, last_exit=ENDING)


def test_a_result_is_the_same_after_it_was_sent_as_json():
    running = replace(NODE, status=ReplicaStatus.read({"role": "leader", "term": 3, "spare": 1}))
    faults = {"cut": LinkFault("partition", [("n1", "n2")])}
    sent = ClusterStatus("c", "kv", 1, 2, domains={}, nodes={"n1": NODE, "n2": running}, faults=faults, folder=Path("/c"))

    received = ClusterStatus.read(json.loads(json.dumps(sent.as_json())))

    assert received == sent
    assert received.nodes["n1"].phase is Phase.EXITED


def test_a_key_that_an_earlier_release_does_not_send_gets_its_default():
    answer = NODE.as_json()
    del answer["faults"]

    assert NodeStatus.read(answer) == NODE


def test_a_key_that_a_later_release_has_added_is_ignored():
    answer = {"node": "n1", "pid": 9, "killed_at": 3, "signal": 9}

    assert NodeKilled.read(answer) == NodeKilled("n1", 9, 3)
