"""Tests of the configuration of a BFT node: keys and committee."""

from pathlib import Path
from typing import Any

import pytest

from node.io import documents
from node.io.config import config
from node.io.config import file as config_file
from node.io.config.config import ConfigError
from node.io.security import certificates, keys

CLUSTER = "3f2a9c01"
PUBLIC = {f"n{number}": keys.SigningKey().public.hex() for number in range(1, 7)}


def good(nodes: int = 4, **changes: Any) -> dict[str, Any]:
    """Returns a configuration of n1 in a cluster of this many nodes, each in its own domain."""
    values: dict[str, Any] = {
        "cluster": CLUSTER,
        "node": "n1",
        "listen": "127.0.0.1:7101",
        "data": "data",
        "protocol": "bft",
        "tls": {"ca": "ca.pem", "certificate": "cert.pem", "key": "key.pem"},
        "committee": {"key": "signing.pem"},
        "members": [
            {"id": f"n{i}", "domain": "ABCDEF"[i - 1], "address": f"127.0.0.1:720{i}", "key": PUBLIC[f"n{i}"]}
            for i in range(1, nodes + 1)
        ],
    }
    values.update(changes)
    return {key: value for key, value in values.items() if value is not None}


def load(folder: Path, values: dict[str, Any], check_files: bool = False) -> tuple[config.NodeConfig, list[str]]:
    path = folder / "config.toml"
    path.write_text(documents.dump(values))
    return config_file.load(path, check_files=check_files)


def problems(folder: Path, values: dict[str, Any], check_files: bool = False) -> list[str]:
    with pytest.raises(ConfigError) as caught:
        load(folder, values, check_files)
    return caught.value.problems


def test_by_default_four_nodes_tolerate_one_byzantine_node(tmp_path: Path) -> None:
    loaded, warnings = load(tmp_path, good())
    committee = loaded.bft_committee()
    assert (committee.stop, committee.lie, committee.quorum, committee.honest) == (1, 1, 3, 2)
    assert (committee.cluster, committee.members) == (CLUSTER, ("n1", "n2", "n3", "n4"))
    assert loaded.committee is not None
    assert loaded.committee.key == tmp_path / "signing.pem"
    assert loaded.me.key.hex() == PUBLIC["n1"]
    assert warnings == [], "for BFT, an even number of members causes no warning"


def test_six_nodes_can_tolerate_two_failures_one_of_them_byzantine(tmp_path: Path) -> None:
    loaded, _ = load(tmp_path, good(6, committee={"stop": 2, "lie": 1, "key": "signing.pem"}))
    assert loaded.bft_committee().quorum == 4


def test_the_committee_does_not_depend_on_the_order_of_the_members_table(tmp_path: Path) -> None:
    values = good()
    forwards = load(tmp_path, values)[0].bft_committee()
    values["members"].reverse()
    assert load(tmp_path, values)[0].bft_committee() == forwards


def test_a_committee_that_cannot_be_safe_is_refused_with_the_calculation(tmp_path: Path) -> None:
    found = problems(tmp_path, good(committee={"stop": 2, "lie": 1, "key": "signing.pem"}))
    assert any(text.startswith("committee: too few members: 4, of which 2 may fail") for text in found), found
    assert any("It takes 6 members" in text for text in found), found


def test_invalid_missing_and_duplicate_keys_are_reported(tmp_path: Path) -> None:
    values = good()
    values["members"][1]["key"] = "abc"
    values["members"][2]["key"] = PUBLIC["n1"]
    del values["members"][3]["key"]
    found = problems(tmp_path, values)
    for start in (
        "members[2].key: 'abc' is not a public key; it must be 64 hexadecimal digits in lower case",
        "members[3].key: is already the key of members[1]",
        "members[4].key: is missing",
    ):
        assert any(text.startswith(start) for text in found), (start, found)


def test_committee_and_keys_are_refused_with_raft_and_required_with_bft(tmp_path: Path) -> None:
    found = problems(tmp_path, good(protocol="raft"))
    assert any(text.startswith("committee: is only for protocol") for text in found)
    assert any(text.startswith("members[1].key: is only for protocol") for text in found)
    found = problems(tmp_path, good(committee=None))
    assert any(text.startswith("committee: is missing") for text in found)


def test_there_is_a_warning_if_no_quorum_is_left_without_a_domain(tmp_path: Path) -> None:
    values = good()
    values["members"][1]["domain"] = "A"
    _, warnings = load(tmp_path, values)
    assert len(warnings) == 1
    assert "without domain A (2 of 4 members) no quorum of 3 is left" in warnings[0]


def made(folder: Path) -> dict[str, Any]:
    """Returns a configuration with valid certificate and key files."""
    certificates.create_authority(folder, CLUSTER)
    certificates.issue_node(folder, folder, CLUSTER, "n1")
    key = keys.SigningKey()
    key.save(folder / "signing.pem")
    values = good()
    values["members"][0]["key"] = key.public.hex()
    return values


def test_the_signing_key_must_exist_and_match_the_members_table(tmp_path: Path) -> None:
    values = made(tmp_path)
    assert load(tmp_path, values, check_files=True)[1] == []
    (tmp_path / "signing.pem").unlink()
    (text,) = problems(tmp_path, values, check_files=True)
    assert text.endswith("signing.pem: no such file or directory")
    keys.SigningKey().save(tmp_path / "signing.pem")
    (text,) = problems(tmp_path, values, check_files=True)
    assert "this is not the key of n1 in [[members]]" in text
    (tmp_path / "signing.pem").write_bytes((tmp_path / "key.pem").read_bytes())
    (text,) = problems(tmp_path, values, check_files=True)
    assert text.endswith("signing.pem: not an Ed25519 key")
    (tmp_path / "signing.pem").write_bytes(b"x")
    (text,) = problems(tmp_path, values, check_files=True)
    assert "not an unencrypted private key in PEM form" in text


def test_there_is_a_warning_if_others_can_read_the_signing_key(tmp_path: Path) -> None:
    values = made(tmp_path)
    assert (tmp_path / "signing.pem").stat().st_mode & 0o777 == 0o600
    (tmp_path / "signing.pem").chmod(0o644)
    (warning,) = load(tmp_path, values, check_files=True)[1]
    assert "run chmod 600" in warning


def test_saving_a_key_never_overwrites_another(tmp_path: Path) -> None:
    path = tmp_path / "signing.pem"
    first = keys.SigningKey()
    first.save(path)
    with pytest.raises(keys.SigningKeyError, match="exists already"):
        keys.SigningKey().save(path)
    assert keys.load_key(path).public == first.public


def test_a_keyring_verifies_signatures_of_the_named_member_only(tmp_path: Path) -> None:
    own, other = keys.SigningKey(), keys.SigningKey()
    ring = keys.MemberKeyring(own, {"n1": own.public, "n2": other.public})
    assert ring.verify("n1", b"data", ring.sign(b"data"))
    assert ring.verify("n2", b"data", other.sign(b"data"))
    assert not ring.verify("n2", b"data", ring.sign(b"data"))
    assert not ring.verify("n1", b"other", ring.sign(b"data"))
    assert not ring.verify("n3", b"data", ring.sign(b"data"))
    assert not ring.verify("n1", b"data", b"short")


def test_probation_is_off_without_the_key_and_needs_the_schedule_by_domains(tmp_path: Path) -> None:
    for written, expected in (({"leaders": "domains"}, False), (config.schedule_keys(), True)):
        committee = load(tmp_path, good(committee={"key": "signing.pem", **written}))[0].committee
        assert committee is not None
        assert committee.probation == expected

    (problem,) = problems(tmp_path, good(committee={"key": "signing.pem", "probation": True}))
    assert "committee.probation" in problem
