"""The command `ridethrough partition list`."""

import json
from collections.abc import Callable
from typing import Final

import click

from node.io.terminal import echo
from sim.explore import coverage
from sim.faults import shapes
from sim.faults.catalogue import IN_PLANS
from sim.scenario import scenario
from sim.virtual import subjects
from sim.virtual.faults import catalogue
from sim.virtual.oracles.byzantine import SignedLog
from sim.virtual.oracles.durability import DurableCommits, KeptPromises
from sim.virtual.oracles.raft_sickness import SlowLeaders
from sim.virtual.oracles.slots import OneValuePerSlot
from sim.virtual.oracles.standard import STANDARD, CommittedLog


def _faults() -> dict[str, str]:
    found = {}
    for name, kind in catalogue.KINDS.items():
        variants = f" ({', '.join(kind.variants)})" if kind.variants else ""
        found[name] = kind.title + variants + ("; may destroy the data on a node's disk" if kind.damages else "")
        if name in IN_PLANS and IN_PLANS[name].other_name:
            found[name] += f"; in scenarios: {IN_PLANS[name].other_name}"
    return found


def _description(kind: type) -> str:
    return " ".join((kind.__doc__ or "").split())


def _oracles() -> dict[str, str]:
    own = [*subjects.protocol(name).oracles for name in ("raft", "bft")]
    own += [SignedLog, OneValuePerSlot]  # those of a Byzantine plugin
    own += [CommittedLog, DurableCommits, KeptPromises]  # those of a crash-tolerant one
    return {kind.name: _description(kind) for kind in (*STANDARD, *own)} | {SlowLeaders.name: _description(SlowLeaders)}


def _protocols() -> dict[str, str]:
    bring = "your own: a subclass of ridethrough.Core, with `byzantine = True` if it tolerates liars, or a ProtocolSubject"
    return {
        "raft": "the project's Raft with its default timeouts",
        "bft": "the project's BFT protocol, with signed requests and Byzantine nodes",
        "module:Class": bring,
    }


def _machines() -> dict[str, str]:
    bring = "your own: a machine class with `workload(client, rng)`, or a sim.virtual.subjects.MachineSubject"
    return {
        "mixed": "the default: a third of the seeds run ranking, and the others kv",
        "kv": "a key-value store: registers with compare-and-set, and append-only lists",
        "ranking": "the ranking model, with all its commands and queries, and an oracle for its promises",
        "module:Class": bring,
    }


def _scenarios() -> dict[str, str]:
    return {name: scenario.load(name).title for name in scenario.names()}


TOPICS: Final[dict[str, Callable[[], dict[str, str]]]] = {
    "shapes": shapes.titles,
    "faults": _faults,
    "oracles": _oracles,
    "marks": coverage.places,
    "protocols": _protocols,
    "machines": _machines,
    "scenarios": _scenarios,
}
"""Topic -> function that returns name -> description. For marks, the description is the place in the code."""


@click.command("list")
@click.argument("topic", type=click.Choice(list(TOPICS)), required=False, help="What to list.  [default: all]")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")
def list_(topic: str | None, as_json: bool) -> None:
    """List the known faults, oracles, scenarios and so on.

    Shapes are the ways in which a network can be partitioned. Oracles are the checks that watch a run. Marks are rare branches
    of the code, and a campaign counts how often it reaches each."""
    found = {name: TOPICS[name]() for name in ([topic] if topic else TOPICS)}
    if as_json:
        echo(json.dumps(found[topic] if topic else found))
        return
    for name, rows in found.items():
        if topic is None:
            echo(f"{name} ({len(rows)})")
        width = min(max(map(len, rows), default=0), 66)
        for key, message in rows.items():
            echo(f"{'' if topic else '  '}{key:{width}}  {message}".rstrip())
