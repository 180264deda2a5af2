"""A protocol that needs every node for progress, for the conformance suite."""

from sim.examples.fixed_leader import FixedLeader
from sim.virtual.subjects import ProtocolSubject

EVERY_NODE = ProtocolSubject("every-node", FixedLeader, vital=1, quorum=lambda nodes: nodes, budget=lambda nodes: 0)
