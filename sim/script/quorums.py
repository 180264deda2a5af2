"""The part of `verify` that asks whether each write was on enough disks when it was acknowledged. Afterwards the disks cannot
tell, so the answer comes from the oracles that watched that moment."""

from collections.abc import Iterator, Sequence

from node.io.config.plugins import is_plugin
from sim.check.history import Operation
from sim.check.reasons import because
from sim.check.verdict import Check, NotMade, Result
from sim.script.verification import ON_QUORUM
from sim.virtual.base_world import BaseWorld
from sim.virtual.oracles.durability import DurableCommits


def check_quorums(operations: Sequence[Operation], simulation: BaseWorld) -> Iterator[Result]:
    indexes = [one.index for one in operations if one.op == "write" and one.outcome == "ok" and one.index is not None]
    if not indexes:
        return
    if is_plugin(simulation.plan.protocol):
        yield from _check_plugin(indexes, simulation)
    elif simulation.damage.loss_excused:  # the oracles are silent from then on
        yield NotMade(ON_QUORUM, because("holders_unknown", count=len(indexes)))
    else:
        # The oracles of our own protocols read the journals, and stop the run before such a write is acknowledged.
        yield Check(ON_QUORUM, passed=True, detail="the oracles saw a quorum for each commit", counted=len(indexes))


def _check_plugin(indexes: list[int], simulation: BaseWorld) -> Iterator[Result]:
    oracle = next((one for one in simulation.observers.oracles if isinstance(one, DurableCommits)), None)
    unknown = sum(oracle is None or index in oracle.unknown for index in indexes)
    if unknown:
        yield NotMade(ON_QUORUM, because("holders_unknown", count=unknown))
    if oracle is None:
        return
    short = [index for index in indexes if index in oracle.too_few]
    detail = f"each write was on at least {oracle.needed} of {len(simulation.names)} disks"
    if short:
        holders = oracle.too_few[short[0]]
        who = f"only {', '.join(holders)}" if holders else "no node"
        detail = (
            f"entry {short[0]} was acknowledged when {who} had it on disk, but the protocol's `budget` promises to survive the "
            f"loss of {oracle.needed - 1} of {len(simulation.names)} nodes"
        )
    yield Check(ON_QUORUM, passed=not short, detail=detail, counted=len(indexes) - unknown)
