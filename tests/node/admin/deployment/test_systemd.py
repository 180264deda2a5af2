"""Tests of the unit that `deploy` writes. tests/hosts runs it under a real systemd."""

import configparser

import pytest

from node.admin.deployment import files as deployment
from node.admin.deployment import systemd


@pytest.fixture
def unit(tmp_path, monkeypatch):
    """A function that deploys one node, and returns its unit."""
    monkeypatch.setattr(systemd, "copy_program", lambda folder: None)

    def deploy(port=7101, http_port=8101):
        hosts = deployment.read_hosts(["10.0.0.1=A"], port)
        made, _ = deployment.create(tmp_path / "c", hosts, systemd.Systemd(), machine="kv", http_port=http_port)
        parsed = configparser.ConfigParser(interpolation=None)
        parsed.read(made.node_folder("n1") / "ridethrough.service")
        return parsed

    return deploy


def test_a_node_that_has_crashed_is_restarted_without_a_limit(unit):
    written = unit()

    assert written["Service"]["Restart"] in ("on-failure", "always")
    assert written["Unit"]["StartLimitIntervalSec"] == "0"


def test_a_node_starts_at_every_boot(unit):
    assert unit()["Install"]["WantedBy"] == "multi-user.target"


@pytest.mark.parametrize(
    ("ports", "capabilities"), [((443, 8101), "CAP_NET_BIND_SERVICE"), ((7101, 1023), "CAP_NET_BIND_SERVICE"), ((7101, 1024), "")]
)
def test_only_a_node_with_a_low_port_gets_the_capability_for_it(unit, ports, capabilities):
    service = unit(*ports)["Service"]

    assert service["CapabilityBoundingSet"] == capabilities
    assert service.get("AmbientCapabilities", "") == capabilities
