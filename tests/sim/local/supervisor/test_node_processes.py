"""Tests of the phases of a node's process, such as `starting`, `serving` and `dark` (without power)."""

import pytest

from sim.local.folder.layout import LocalNode
from sim.local.supervisor.node_processes import NEXT, Node, Phase, follows


def test_every_phase_can_be_reached_and_left() -> None:
    assert NEXT.keys() == set(Phase)
    reached, found = {Phase.STOPPED}, [Phase.STOPPED]
    while found:
        for phase in NEXT[found.pop()] - reached:
            reached.add(phase)
            found.append(phase)
    assert reached == set(Phase)
    assert all(NEXT.values())


def test_a_node_without_power_starts_only_after_its_domain_has_power_again() -> None:
    assert not follows(Phase.STARTING, Phase.DARK)
    node = Node(place=LocalNode(id="n1", domain="A", listen=1, http=2, client_port=3, http_port=4))
    node.enter(Phase.DARK)
    with pytest.raises(AssertionError, match="n1 cannot go from dark to serving"):
        node.enter(Phase.SERVING)
    node.enter(Phase.STOPPED)
    node.enter(Phase.STARTING)
    assert node.phase == "starting"
