"""Tests of protocols and state machines that are not part of this project: how they are found, checked and configured."""

from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Any

import pytest

from node.io import documents
from node.io.config import config, plugins
from node.io.config import file as config_file
from node.io.config.plugins import PluginError
from node.io.server.machines import make_machine
from node.io.server.protocols import make_core
from sim.examples import fixed_leader
from sim.examples.fixed_leader import FixedLeader

MEMBERS = [{"id": f"n{i}", "domain": "ABC"[i - 1], "address": f"127.0.0.1:720{i}"} for i in (1, 2, 3)]
LEADER, BANK = "sim.examples.fixed_leader:FixedLeader", "sim.examples.bank:Bank"


def load(folder: Path, **changes: Any) -> tuple[config.NodeConfig, list[str]]:
    """Load the configuration of a node in a cluster of three."""
    values: dict[str, Any] = {
        "cluster": "3f2a9c01",
        "node": "n1",
        "listen": "127.0.0.1:7101",
        "data": "data",
        "tls": {"ca": "ca.pem", "certificate": "cert.pem", "key": "key.pem"},
        "members": MEMBERS,
        **changes,
    }
    path = folder / "config.toml"
    path.write_text(documents.dump(values))
    return config_file.load(path, check_files=False)


class Picky(FixedLeader):
    """Needs an odd number of members."""

    def __init__(self, node: str, members: Sequence[str], rng: Random) -> None:
        if len(members) % 2 == 0:
            raise ValueError("an even number of members")
        super().__init__(node, members, rng)


@pytest.mark.parametrize(
    ("key", "name", "words"),
    [
        ("protocol", "no.such.module:X", "cannot import no.such.module: No module named 'no'; modules are searched where Python"),
        ("protocol", "sim.examples.fixed_leader:Follower", "has no 'Follower'; it has Append, FixedLeader"),
        ("protocol", "json:JSONDecoder", "cannot be made with (node, members, rng)"),
        ("protocol", "sim.examples.fixed_leader:Append", "does not implement consensus.core.Core; it has no method recover"),
        ("machine", "brought_badly:Machine", "cannot import brought_badly, it raised ZeroDivisionError"),
        ("machine", "json:JSONDecoder", "does not implement node.machine.Machine; it has no method check, apply"),
        ("machine", "sim.examples.bank:Customers", "cannot be made without arguments"),
        ("machine", "memory", "'memory' is not known; it must be 'ranking' or 'kv' or 'module:Class'"),
    ],
)
def test_an_unusable_plugin_is_reported_when_the_configuration_is_loaded(tmp_path: Path, key: str, name: str, words: str) -> None:
    with pytest.raises(config.ConfigError) as caught:
        load(tmp_path, **{key: name})
    (found,) = caught.value.problems
    assert found.startswith(f"{key}: ")
    assert words in found


def test_a_protocol_that_rejects_its_members_is_reported_with_the_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fixed_leader, "Picky", Picky, raising=False)
    plugins.check_protocol("sim.examples.fixed_leader:Picky", ["n1", "n2", "n3"])
    with pytest.raises(PluginError, match="fails with 2 members: ValueError: an even number of members"):
        plugins.check_protocol("sim.examples.fixed_leader:Picky", ["n1", "n2"])


def test_every_node_gets_the_members_in_the_same_order(tmp_path: Path) -> None:
    for listed in (MEMBERS, MEMBERS[::-1]):
        loaded, warnings = load(tmp_path, protocol=LEADER, machine=BANK, members=listed)
        core, _ = make_core(loaded, make_machine(loaded.machine), Random(1))
        core.recover([], None)
        assert core.observe().members == ("n1", "n2", "n3")
        assert warnings == ["members: while domain A has no power, nothing can be written: the protocol needs n1"]
        assert loaded.agreed() == [f"protocol={LEADER}", f"machine={BANK}"]
    assert plugins.in_order(["n10", "n9", "n1"]) == ["n1", "n9", "n10"]


def test_message_kinds_of_plugins_are_accepted_only_if_the_protocol_is_a_plugin() -> None:
    assert 120 in plugins.message_kinds(LEADER)  # `fixed_leader.Append`
    assert not plugins.message_kinds("raft")
