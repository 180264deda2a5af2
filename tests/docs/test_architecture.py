"""Tests that the architecture page shows the real tree, and the messages that nodes really send."""

import re
import tomllib
from pathlib import Path

import pytest

from sim.virtual.plan import Plan
from sim.virtual.records.trace import Moment, Trace
from sim.virtual.world import observed

PAGE = Path(__file__).parents[2] / "docs/explanation/architecture.md"
DIAGRAMS = re.findall(r"^```mermaid\n(.*?)^```$", PAGE.read_text(encoding="utf-8"), re.M | re.S)
Step = tuple[str, str, str]


@pytest.fixture(scope="module")
def moments() -> list[Moment]:
    """Returns the trace of a run in which three nodes elect a leader and a client writes and reads."""
    trace = Trace()
    domains = ("site/A", "site/B", "site/C")
    plan = Plan(1, nodes=3, clients=1, domains=domains, duration=1_000_000, quorum=0, operations=60)
    assert observed(plan, trace).run().outcome == "ok"
    return trace.moments


def steps(moments: list[Moment], leader: str) -> list[tuple[str, str, str]]:
    """Returns (sender, receiver, message) for each step, with roles instead of names. A sync is a message from a node to
    itself."""
    found = []
    for moment in moments:
        if moment.kind == "send":
            found.append((moment.node, moment.peer, moment.data["message"]))
        elif moment.kind == "sync" and str(moment.data.get("file", "")).startswith("journal"):
            found.append((moment.node, moment.node, "sync"))
    names = {leader: "Leader", "c1": "Client"}
    return [(names.get(one, one), names.get(other, other), what) for one, other, what in found]


def shows(run: list[Step], drawn: list[Step], follower: str) -> bool:
    """Returns whether the steps of a diagram happen in this order. Other steps may happen in between."""
    rest = iter(run)
    return all(
        any((one, other, what) == step for one, other, what in rest)
        for step in [tuple(follower if part == "Follower" else part for part in step) for step in drawn]
    )


@pytest.mark.medium
@pytest.mark.parametrize("number", range(3), ids=["write", "rank request", "power cut"])
def test_a_diagram_shows_what_a_simulated_run_does(number: int, moments: list[Moment]) -> None:
    drawn = re.findall(r"^ +(\w+)->>(\w+): (\w+)$", DIAGRAMS[number], re.M)
    assert len(drawn) >= 5
    leader = next(moment.node for moment in moments if moment.data.get("role") == "leader")
    run = steps(moments, leader)
    followers = {moment.node for moment in moments if moment.kind == "boot"} - {leader}
    assert any(shows(run, drawn, follower) for follower in followers), drawn
    assert not any(shows(run[:3], drawn, follower) for follower in followers)


def test_the_tree_shows_every_package_in_the_order_of_the_import_contracts():
    root, shown, above = PAGE.parents[2], {}, []
    for indent, name in re.findall(r"^( *)(\w+)/ ", PAGE.read_text().split("```")[1], re.M):
        above[len(indent) // 2 :] = [name]
        shown.setdefault(".".join(above[:-1]), []).append(name)
    contracts = tomllib.loads((root / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    layers = {one["containers"][0]: " | ".join(one["layers"]).split(" | ") for one in contracts if "containers" in one}
    assert set(layers) == {"sim", "sim.crash", "sim.virtual", "node", "node.io", "node.ranking", "consensus.raft"}
    for package, names in layers.items():
        folder = root / package.replace(".", "/")
        packages = [name for name in names if not (folder / f"{name}.py").exists()]  # the tree shows no single modules
        assert shown[package] == packages
        assert set(packages) == {path.parent.name for path in folder.glob("*/__init__.py")}
