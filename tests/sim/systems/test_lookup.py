"""Finding a system by its name, and what is said if that fails."""

import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from sim.systems import lookup, system
from sim.systems.system import Node, SystemUnavailable

OWN = """
from sim.systems import System

class Good(System):
    def command(self, node, cluster): return ["store"]
    def connect(self, node): pass
    def write(self, connection, key, value): pass
    @staticmethod
    def read(connection, key): pass

class Unrelated: pass
class Half(System):
    def command(self, node, cluster): pass
class FewArguments(Good):
    def command(self, node): pass
class Coroutine(Good):
    async def write(self, connection, key, value): pass
class NoNodes(Good): nodes = 0
class Listed(Good): programs = ["store"]
class Absent(Good): programs = {"no-such-store": "store-server"}
class Raises(Good):
    def __init__(self): raise OSError("no licence")
"""

Install = Callable[[str, str], Path]


@pytest.fixture
def own(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    (tmp_path / "own_systems.py").write_text(OWN)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    yield
    sys.modules.pop("own_systems", None)


@pytest.fixture
def install(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Install:
    """Hides the machine's programs. The function makes one that prints a line."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(system, "_SBIN", str(tmp_path / "sbin"))

    def make(name: str, line: str) -> Path:
        program = tmp_path / name
        program.parent.mkdir(parents=True, exist_ok=True)
        program.write_text(f"#!/bin/sh\necho '{line}'\n")
        program.chmod(0o755)
        return program

    return make


def nodes(folder: Path, count: int) -> list[Node]:
    return [Node(number, "127.0.0.1", (number, number + 10), folder, folder) for number in range(1, count + 1)]


def test_a_class_is_found_in_the_current_folder(own: None) -> None:
    assert type(lookup.find("own_systems:Good")).__name__ == "Good"


@pytest.mark.parametrize(
    ("spec", "words"),
    [
        ("redis", "give one of sqlite, .*valkey-everysec, .*module:Class"),
        ("nowhere:Good", "cannot import nowhere.*current folder"),
        ("folder/own_systems.py:Good", "write own_systems:Good"),
        ("own_systems.py", "write own_systems:Class"),
        ("own_systems:Typo", "has no 'Typo'; it has Good"),
        ("own_systems:Unrelated", "must be a subclass of ridethrough.System"),
        ("own_systems:Half", "has no method connect, read, write"),
        ("own_systems:FewArguments", r"command\(self, node, cluster\)"),
        ("own_systems:Coroutine", "write must be an ordinary method"),
        ("own_systems:NoNodes", "`nodes` must be a whole number from 1"),
        ("own_systems:Listed", "`programs` must be a dictionary"),
        ("own_systems:Absent", "no-such-store is not on PATH.*package store-server"),
        ("own_systems:Raises", "OSError: no licence"),
    ],
)
def test_a_wrong_name_or_class_is_explained(own: None, spec: str, words: str) -> None:
    with pytest.raises(SystemUnavailable, match=words):
        lookup.find(spec)


@pytest.mark.parametrize(("name", "package"), [("etcd", "etcd-server"), ("nats", "nats-server"), ("valkey", "redis-server")])
def test_a_missing_program_is_named_with_its_package(install: Install, name: str, package: str) -> None:
    with pytest.raises(SystemUnavailable, match=f"package.*{package}"):
        lookup.find(name)


def test_a_missing_library_is_named_with_its_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "sim.systems.nats", raising=False)
    monkeypatch.setitem(sys.modules, "nats.aio.client", None)
    with pytest.raises(SystemUnavailable, match=r"extra `systems`.*pip install nats-py"):
        lookup.find("nats")


def test_every_shipped_system_states_its_promise_and_is_in_the_manual() -> None:
    page = (Path(__file__).parents[3] / "docs/reference/systems.md").read_text(encoding="utf-8")
    for name in lookup.SHIPPED:
        kind = lookup.shipped(name)
        assert kind.promise
        assert kind.settings
        assert kind.durable == ("-" not in name or name == "etcd-serializable")
        assert f"| `{name}` | {kind.nodes} |" in page


@pytest.mark.process
def test_only_the_safe_setting_of_nats_needs_a_newer_server(install: Install) -> None:
    install("sbin/nats-server", "nats-server: v2.9.10")
    with pytest.raises(SystemUnavailable, match=r"2\.9\.10 .* needs 2\.10"):
        lookup.find("nats")
    assert lookup.find("nats-default-sync").version() == "2.9.10"
    install("nats-server", "nats-server: v2.10.0-RC.1")
    assert lookup.find("nats").version() == "2.10.0"


@pytest.mark.process
def test_redis_stands_in_for_valkey(install: Install) -> None:
    install("redis-server", "Redis server v=7.0.15 sha=00000000:0")
    assert lookup.find("valkey").version() == "7.0.15 (Redis)"


@pytest.mark.process
def test_postgres_is_taken_from_the_folder_that_a_link_points_to(install: Install, tmp_path: Path) -> None:
    (tmp_path / "postgres").symlink_to(install("13/postgres", "postgres (PostgreSQL) 13.4"))
    initdb = install("13/initdb", "")
    found, cluster = lookup.find("postgres"), nodes(tmp_path, 1)
    assert found.install(cluster[0], cluster)[0][0] == initdb
    assert "syncfs" not in str(found.command(cluster[0], cluster))  # unknown before version 14


def test_only_a_lone_etcd_has_a_short_election_timeout(tmp_path: Path) -> None:
    etcd = lookup.shipped("etcd")()
    short = ["--election-timeout" in etcd.command(cluster[0], cluster) for cluster in (nodes(tmp_path, 1), nodes(tmp_path, 3))]
    assert short == [True, False]
