"""Tests of the host `*`, on which a node listens if it was deployed by name."""

import socket

import pytest
import trio

from node.io.config.config import parse_address, parse_listening_address
from node.io.server.ports import bind


async def test_a_node_listens_on_both_families(monkeypatch):
    hosts = []

    async def note_host(port, host, backlog):
        hosts.append(host)

    monkeypatch.setattr(trio, "open_tcp_listeners", note_host)

    await bind(parse_listening_address("*:7101"), "listen")

    found = socket.getaddrinfo(hosts[0], 7101, flags=socket.AI_PASSIVE)
    assert {place[0] for *_, place in found} == {"0.0.0.0", "::"}


def test_a_member_cannot_be_reached_at_every_host():
    with pytest.raises(ValueError, match="not a host name"):
        parse_address("*:7101")
