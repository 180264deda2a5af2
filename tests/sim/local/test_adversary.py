"""Tests a Byzantine node as a process: it equivocates, and the others record evidence and continue without it."""

import contextlib
import json
import random
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from consensus.bft.core import BftCore
from consensus.bft.messages import Batch, Vote
from node.admin.errors import ClusterError
from node.effects import Effects
from node.io.client.client import Client, open_client
from node.io.config import file as config_file
from node.io.server.http_thread import Caller
from node.io.server.recovery import NodeFailed
from node.io.server.server import Node
from node.kv import get, put
from node.protocol import Consistency
from node.requests.queries import OWN
from sim.cli.cluster.status import evidence
from sim.faults.byzantine.base import ByzantineContext, Send
from sim.faults.byzantine.lie_counts import LIES_FILE, Lies, read_lies
from sim.faults.byzantine.strategy import Strategy
from sim.local import adversary, operate
from sim.local.adversary import LyingNode, make_strategy
from sim.local.folder import layout
from sim.local.folder.layout import LocalClusterFolder
from sim.local.supervisor import control
from sim.local.supervisor.control import Control
from sim.script import LocalCluster

SETTINGS = {"storage": {"reserve_bytes": 0}, "timing": {"round_ms": 100, "idle_ms": 50}}


def make(folder: Path, byzantine: dict[str, str] | None = None, **keys: Any) -> LocalClusterFolder:
    return layout.create(folder, 4, 4, "kv", settings=SETTINGS, protocol="bft", byzantine=byzantine, **keys)


@contextlib.contextmanager
def up(cluster: LocalClusterFolder) -> Iterator[None]:
    control.start(cluster.folder, die_with_parent=True)
    try:
        yield
    finally:
        Control(cluster.folder).down()


async def settled(cluster: LocalClusterFolder, blamed: str) -> dict[str, Any]:
    """Write until the honest nodes have evidence. Returns their last status."""
    statuses: dict[str, Any] = {}
    async with open_client(cluster.members(), cluster.client_tls(), cluster=cluster.cluster, signing=cluster.signing) as client:
        await client.wait_connected(4, timeout_s=20)
        with trio.fail_after(20):
            number = 0
            while not await witnesses(cluster, client, blamed, statuses) or number < 5:
                number += 1
                await client.submit(put(b"k", b"%d" % number), deadline_s=15)
            answer = await client.query(get(b"k"), Consistency.LINEARIZABLE, patience_ms=10_000)
        assert b"%d" % number in answer.result
    return statuses


async def witnesses(cluster: LocalClusterFolder, client: Client, blamed: str, statuses: dict[str, Any]) -> bool:
    """Returns whether two honest nodes have evidence against `blamed`. Fails if there is evidence against any other node."""
    for place in cluster.nodes:
        if not place.lies:
            statuses[place.id] = await client.status(place.id, timeout_s=5)
    held = {node: {piece["node"] for piece in said["facts"]["evidence"]} for node, said in statuses.items()}
    assert all(who <= {blamed} for who in held.values()), held
    return sum(bool(who) for who in held.values()) >= 2


@pytest.mark.process
def test_the_others_record_evidence_against_a_node_that_equivocates_and_continue(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c", {"n2": "equivocate"})
    with up(cluster):
        trio.run(settled, cluster, "n2")
        shown = operate.status(cluster.folder).as_json()
        assert shown["nodes"]["n2"]["lies"] == "equivocate"
        assert shown["nodes"]["n1"]["lies"] is None
        assert any("evidence against n2" in words for words in evidence(shown))
        with pytest.raises(ClusterError, match="`down` first"):
            LocalCluster(cluster.folder, byzantine="none").up()
    counts = read_lies(cluster.node_folder("n2") / LIES_FILE)
    assert counts
    assert counts.keys() <= {"Proposal", "Vote"}
    assert not (cluster.node_folder("n1") / LIES_FILE).exists()
    report = operate.verify(cluster.folder)
    assert report.passed
    assert sorted(report.nodes) == ["n1", "n3", "n4"]


# ---------------------------------------------------- the strategy, between the node's own code and the network


class Tampering(Strategy):
    """Sends votes twice and other messages to peers never. Drops messages from n3, and repeats all others as if they also came
    from n4. Answers clients `no` instead of `yes`."""

    name = "tampering"

    def outgoing(self, dest: str, message: Any, now: int) -> list[Send]:
        return [(dest, message)] * (2 if type(message) is Vote else 0)

    def incoming(self, sender: str, message: Any, now: int) -> list[Send]:
        return [] if sender == "n3" else [(sender, message), ("n4", message)]

    def replying(self, message: Any, now: int) -> list[Any]:
        return ["no"] if message == "yes" else [message]


@pytest.fixture
def liar(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LyingNode]:
    cluster = make(tmp_path / "c")
    monkeypatch.setitem(adversary.STRATEGIES, "tampering", Tampering)
    node_config, _ = config_file.load(cluster.node_folder("n2") / "config.toml")
    node = LyingNode(node_config, lambda: None, "tampering", 1, tmp_path / LIES_FILE)
    yield node
    node.disk.close()


def test_the_strategy_changes_what_the_node_sends_and_changed_messages_are_counted_by_type(
    liar: LyingNode, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    carried: list[Effects] = []
    monkeypatch.setattr(Node, "_carry_out", lambda self, effects: carried.append(effects))
    vote, batch = Vote(1, 1, b"b" * 32, b"s" * 64), Batch("n2", 1, b"x")
    effects = Effects()
    effects.peers = [("n1", vote), ("n3", batch), ("stranger", vote)]
    effects.bulk = [("n4", batch)]
    effects.clients = [("c", "yes"), ("c", "perhaps")]
    liar._carry_out(effects)
    assert carried[0].peers == [("n1", vote), ("n1", vote)]  # batches are dropped, and `stranger` is not a peer
    assert carried[0].bulk == []
    assert carried[0].clients == [("c", "no"), ("c", "perhaps")]
    liar._lies.write()
    assert read_lies(tmp_path / LIES_FILE) == {"Batch": 2, "Vote": 2, "str": 1}


def test_the_strategy_changes_what_the_node_receives(liar: LyingNode, monkeypatch: pytest.MonkeyPatch) -> None:
    heard: list[tuple[str, list[Any]]] = []
    monkeypatch.setattr(Node, "_from_peer", lambda self, peer, batch: heard.append((peer, batch)))
    liar._from_peer("n1", ["a", "b"])
    liar._from_peer("n3", ["c"])
    assert heard == [("n1", ["a"]), ("n4", ["a"]), ("n1", ["b"]), ("n4", ["b"])]


def test_a_strategy_has_the_key_the_committee_and_the_time_limits_of_its_node(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c")
    loaded, _ = config_file.load(cluster.node_folder("n2") / "config.toml")
    node = Node(loaded)
    try:
        core = node.replica.core
        assert isinstance(core, BftCore)
        own: ByzantineContext = make_strategy(loaded, core, "equivocate", 7).own
        assert (own.node, own.committee, own.timing) == ("n2", cluster.committee(), core.timing)
        signature = own.sign(b"words")
        assert own.keyring.verify("n2", b"words", signature)
        assert not own.keyring.verify("n1", b"words", signature)
        assert own.rng.random() == random.Random(7).random()
    finally:
        node.disk.close()


def test_a_raft_node_cannot_be_byzantine(tmp_path: Path) -> None:
    cluster = layout.create(tmp_path / "c", 1, 1, "kv", settings={"storage": {"reserve_bytes": 0}})
    loaded, _ = config_file.load(cluster.node_folder("n1") / "config.toml")
    with pytest.raises(NodeFailed, match="can be Byzantine"):
        LyingNode(loaded, lambda: None, "silent", 1, tmp_path / LIES_FILE)


def test_changed_messages_are_counted_over_restarts_and_an_invalid_file_counts_as_empty(tmp_path: Path) -> None:
    path = tmp_path / LIES_FILE
    assert read_lies(path) == {}
    for _ in range(2):
        lies = Lies(path, "late", 3)
        lies.add("Vote", 2)
        lies.write()
    assert read_lies(path) == {"Vote": 4}
    assert json.loads(path.read_text())["strategy"] == "late"
    path.write_text("[]")
    assert read_lies(path) == {}


def test_the_folder_of_a_cluster_records_the_byzantine_nodes_until_others_are_chosen(tmp_path: Path) -> None:
    cluster = make(tmp_path / "c", {"n2": "late"})
    assert layout.load(cluster.folder).byzantine == {"n2": "late"}
    moved = layout.move_ports(cluster.folder)
    assert moved.byzantine == {"n2": "late"}
    assert layout.set_byzantine(cluster.folder, {"n4": "silent"}).byzantine == {"n4": "silent"}
    assert layout.set_byzantine(cluster.folder, {}).byzantine == {}
    with pytest.raises(ClusterError, match="tolerates 1"):
        layout.set_byzantine(cluster.folder, {"n1": "late", "n2": "late"})
    with pytest.raises(ClusterError, match="tolerates 1"):
        make(tmp_path / "d", {"n1": "late", "n2": "late"})
    assert not (tmp_path / "d").exists()
    with pytest.raises(ClusterError, match="did you mean 'silent'"):
        LocalCluster(tmp_path / "e", nodes=4, domains=4, protocol="bft", byzantine="2:silence")
    assert not (tmp_path / "e").exists()


def test_a_liar_lies_to_clients_but_not_to_its_own_http_server() -> None:
    """A drill with random faults found that the server crashed on the list of popular items that it got."""
    liar = SimpleNamespace(_count_lies=lambda message, alter: alter(), _strategy=SimpleNamespace(answer=lambda *_: ["lie"]))
    assert LyingNode._told(liar, Caller(OWN, print), "truth", 0) == ["truth"]
    assert LyingNode._told(liar, Caller("client/a", print), "truth", 0) == ["lie"]
