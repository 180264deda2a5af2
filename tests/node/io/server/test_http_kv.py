"""Tests of the key-value store over HTTP, with the processes of a Raft or BFT cluster and the default limits."""

import http.client
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest
from http_world import Reply
from real_node import RealCluster, ask, wait_until

from sim.local.folder.ports import HOST

pytestmark = pytest.mark.process


@pytest.fixture(scope="module", params=[("raft", 3), ("bft", 4)], ids=["raft", "bft"])
def ports(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[int]]:
    """The HTTP ports of a cluster that is ready to write."""
    protocol, nodes = request.param

    def is_ready() -> bool:
        with suppress(OSError):
            return all(ask(port, "/readyz/write")[0] == 200 for port in cluster.http.values())
        return False

    with closing(RealCluster(tmp_path_factory.mktemp(protocol), nodes, protocol=protocol)) as cluster:
        for name in cluster.names:
            cluster.start(name)
        wait_until(is_ready, "all nodes are ready to write")
        yield list(cluster.http.values())


def send(port: int, method: str, key: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> Reply:
    # The first write through a node opens a session, which takes long on a busy machine.
    options = "?deadline_ms=20000" if method == "PUT" else ""
    with closing(http.client.HTTPConnection(HOST, port, timeout=30)) as connection:
        connection.request(method, f"/v1/kv/{key}{options}", body, headers or {})
        response = connection.getresponse()
        return Reply(response.status, dict(response.getheaders()), response.read())


def test_a_read_without_options_sees_a_write_through_another_node(ports: list[int]) -> None:
    for number in range(20):
        value = b"%d" % number
        assert send(ports[number % 3], "PUT", "config/db", value).status == 200
        assert send(ports[(number + 1) % 3], "GET", "config%2Fdb").body == value


def test_exactly_one_of_the_creators_at_different_nodes_wins(ports: list[int]) -> None:
    with ThreadPoolExecutor(len(ports)) as pool:
        replies = pool.map(lambda port: send(port, "PUT", "lock", b"%d" % port, {"If-None-Match": "*"}), ports)
        statuses = [reply.status for reply in replies]

    assert sorted(statuses) == [200] + [412] * (len(ports) - 1)
    assert send(ports[0], "GET", "lock").body == b"%d" % ports[statuses.index(200)]


def test_a_counter_with_if_match_loses_no_increment(ports: list[int]) -> None:
    def add_five(port: int) -> None:
        added = 0
        while added < 5:
            read = send(port, "GET", "counter")
            write = send(port, "PUT", "counter", b"%d" % (int(read.body) + 1), {"If-Match": read.headers["etag"]})
            assert write.status in (200, 412)
            added += write.status == 200

    send(ports[0], "PUT", "counter", b"0")
    with ThreadPoolExecutor(len(ports)) as pool:
        list(pool.map(add_five, ports))

    assert int(send(ports[0], "GET", "counter").body) == 5 * len(ports)


def test_the_longest_key_and_value_of_the_manual_fit_together(ports: list[int]) -> None:
    key = "k" * 1024

    assert send(ports[0], "PUT", key, bytes(65_528 - len(key))).status == 200
    assert send(ports[0], "PUT", key, bytes(65_529 - len(key))).status == 400


@pytest.mark.parametrize(("size", "headers"), [(70_000, {}), (40_000, {"If-Match": "*"})], ids=["alone", "with the old value"])
def test_a_value_that_does_not_fit_into_a_command_is_refused_with_the_name_of_the_setting(
    ports: list[int], size: int, headers: dict[str, str]
) -> None:
    old = b"o" * 40_000
    send(ports[0], "PUT", "long", old)

    reply = send(ports[0], "PUT", "long", bytes(size), headers)

    assert (reply.status, reply.json["code"]) == (400, "bad_command")
    assert "limits.max_command_bytes" in reply.json["error"]
    assert send(ports[0], "GET", "long").body == old
