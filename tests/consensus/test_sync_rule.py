"""Holds the lists of ordering rule 1 in `consensus.core`: which messages wait for the disk, and which are sent at once."""

import re
from dataclasses import replace

import pytest
from built_in_messages import messages_of

from consensus import core
from node.replica.replica import Replica
from sim.explore.swarm import Options, draw
from sim.virtual.world import observed

MOST_SEEDS = 100
"""About a dozen seeds are enough to see every type of message."""


def documented(beginning: str) -> set[str]:
    """Returns the messages in the item of the rule that begins with these words."""
    (item,) = re.findall(rf"- {beginning}(.*?)\n(?:   - |\n)", core.__doc__, re.S)
    return set(re.findall(r"`([A-Z]\w+)`", item))


@pytest.mark.parametrize(("protocol", "package"), [("Raft", "consensus.raft"), ("BFT", "consensus.bft")])
def test_the_rule_names_each_message_of_a_protocol_once(protocol, package):
    classes = messages_of(package)

    named = [*documented(f"{protocol} waits"), *documented(f"{protocol} sends at once")]

    assert sorted(named) == sorted(kind.__name__ for kind in classes)


@pytest.mark.medium
@pytest.mark.simulation
@pytest.mark.parametrize(("protocol", "nodes"), [("Raft", 5), ("BFT", 4)])
def test_a_core_sends_each_message_as_the_rule_says(protocol, nodes, monkeypatch):
    should_wait, should_go = documented(f"{protocol} waits"), documented(f"{protocol} sends at once")
    waited, went = set(), set()
    carry_out = Replica._carry_out

    def note_messages(replica, now):
        waited.update(type(message).__name__ for _, message in replica._out.wait)
        went.update(type(message).__name__ for _, message in replica._out.now)
        carry_out(replica, now)

    monkeypatch.setattr(Replica, "_carry_out", note_messages)

    if protocol == "BFT":
        plan = draw(0, Options(protocol="bft", nodes=nodes, members=True))
        observed(replace(plan, timing={**plan.timing, "on_demand_height": 1})).run()
    for seed in range(MOST_SEEDS):
        observed(draw(seed, Options(protocol=protocol.lower(), nodes=nodes))).run()
        if waited | went >= should_wait | should_go:
            break

    assert waited == should_wait
    assert went == should_go
