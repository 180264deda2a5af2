"""Tests the commands of `cluster` and `model` on deployed clusters, whose nodes run on loopback addresses."""

import json
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

import pytest
from cluster_cli import ROOT, Cli

from node import ranking
from node.admin import connection, deployed_status
from sim.cli.cluster import command, local_only
from sim.cli.cluster.status import versions
from sim.cli.groups import entries
from sim.local import access

HOSTS = [f"127.0.0.{number}={domain}" for number, domain in enumerate("ABCD", 1)]
WORK_WHEN_DEPLOYED = {
    "status", "top", "members", "add", "remove", "replace", "promote", "deploy", "keys", "committee", "certificates", "backup",
    "recover", "move-leader", "consent",
}  # fmt: skip


def run(folder: Path, *words: object, code: int = 0) -> str:
    done = Cli(folder).inside(*map(str, words), code=code)
    return done.stdout + done.stderr


def ask(folder: Path, *words: object, code: int = 0) -> Any:
    return json.loads(Cli(folder).inside(*map(str, words), "--json", code=code).stdout)


def free_ports() -> tuple[int, int]:
    with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as other:
        return one.getsockname()[1], other.getsockname()[1]


def deploy(folder: Path, *words: str) -> Path:
    port, http = free_ports()
    hosts = [word for host in HOSTS[:3] for word in ("--host", host)]
    run(folder, "deploy", folder, "--to", "systemd", *hosts, "--port", port, "--http-port", http, *words)
    return folder


def client_copy(folder: Path, name: str = "default") -> Path:
    return Path(shutil.copytree(folder / "clients" / name, folder.with_name(f"copy-of-{name}")))


def wait_for(folder: Path, condition: Callable[[deployed_status.DeployedStatus], object]) -> None:
    deadline = time.monotonic() + 120
    while not condition(status := deployed_status.status(access.load(folder))):
        assert time.monotonic() < deadline, status
        time.sleep(0.1)


def all_serve(status: deployed_status.DeployedStatus) -> bool:
    return status.has_quorum and not any(node.error for node in status.nodes.values())


def proof_from(folder: Path, port: int, index: int) -> bytes:
    """Ask the node at 127.0.0.1, which belongs to this operator's folder, for the proof that an entry is final."""
    client = folder / "clients" / "operator"
    context = ssl.create_default_context(cafile=client / "ca.pem")
    context.load_cert_chain(client / "cert.pem", client / "key.pem")
    wait_for(folder, lambda status: (status.nodes[folder.name].status or {"applied_index": 0})["applied_index"] >= index)
    with closing(HTTPSConnection("127.0.0.1", port, context=context, timeout=60)) as connection:
        connection.request("GET", f"/v1/proof?index={index}")
        return connection.getresponse().read()


class Nodes:
    """Runs nodes from the folders that `deploy` has written."""

    def __init__(self, stack: ExitStack) -> None:
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._stack = stack

    def start(self, folder: Path) -> None:
        """Start the nodes of the folder that were not started before."""
        for home in sorted((folder / "nodes").iterdir()):
            if home.name not in self.processes:
                words = [sys.executable, "-m", "node.io", "--config", str(home / "config.toml")]
                log = self._stack.enter_context((folder.parent / f"{home.name}.log").open("wb"))
                process = self._stack.enter_context(subprocess.Popen(words, cwd=ROOT, stdout=log, stderr=log))
                self._stack.callback(process.kill)
                self.processes[home.name] = process


@pytest.fixture
def nodes(monkeypatch: pytest.MonkeyPatch) -> Iterator[Nodes]:
    monkeypatch.setattr(connection, "CONNECT_SECONDS", 60.0)  # the nodes may still be starting
    with ExitStack() as stack:
        yield Nodes(stack)


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """The folders of clusters that do not run."""
    home = tmp_path_factory.mktemp("stopped")
    run(home, "deploy", home / "pods", "--to", "kubernetes", "--image", "image:1")
    return {"systemd": deploy(home / "hosts"), "kubernetes": home / "pods", "client": client_copy(home / "hosts", "operator")}


# Without running nodes


def test_every_command_either_works_on_a_deployed_cluster_or_has_advice() -> None:
    assert sorted([*WORK_WHEN_DEPLOYED, *local_only.INSTEAD]) == sorted(entries(command.SECTIONS))


@pytest.mark.parametrize("kind", ["systemd", "kubernetes", "client"])
def test_commands_that_need_local_processes_refuse_and_say_what_to_do_instead(stopped: dict[str, Path], kind: str) -> None:
    folder = stopped[kind]
    before = sorted(folder.rglob("*"))
    for name, advice in local_only.INSTEAD.items():
        takes_a_name = name in ("cut", "restore", "battery", "partition", "silence", "unsilence", "kill", "stop", "start")
        error = run(folder, name, *["A"] * takes_a_name, code=2)
        assert "this cluster runs on other machines" in error
        for platform, text in advice._asdict().items():
            if advice.systemd != advice.kubernetes:
                assert (text in error) == (kind in (platform, "client")), error
    assert sorted(folder.rglob("*")) == before


def rights_in(folder: Path) -> dict[str, str]:
    return {entry["name"]: entry["rights"] for entry in ask(folder, "certificates")["certificates"] if entry["rights"]}


def test_each_client_of_a_new_cluster_has_the_least_rights_that_serve(stopped: dict[str, Path]) -> None:
    usual = {"client/default": "application", "client/monitoring": "monitoring", "client/operator": "operator"}

    assert rights_in(stopped["systemd"]) == usual
    assert rights_in(stopped["kubernetes"]) == usual | {"client/probe": "monitoring"}


def test_a_cluster_without_a_client_for_monitoring_can_get_one(tmp_path: Path) -> None:
    folder = deploy(tmp_path / "hosts")
    shutil.rmtree(folder / "clients" / "monitoring")  # as 0.8.0 has made the folder
    run(folder, "deploy", folder, "--update")
    assert "certificates issue monitoring monitoring" in (folder / "README.txt").read_text(encoding="utf-8")

    run(folder, "certificates", "issue", "monitoring", "monitoring")

    assert rights_in(folder)["client/monitoring"] == "monitoring"
    assert access.load(client_copy(folder, "monitoring")).address.members == access.load(folder).address.members
    assert "choose another name" in run(folder, "certificates", "issue", "monitoring", "operator", code=2)


@pytest.mark.parametrize("words", ["certificates", "certificates renew", "backup new", "remove n1", "promote n1", "replace n1"])
def test_commands_that_need_the_operators_files_say_so_in_a_clients_folder(stopped: dict[str, Path], words: str) -> None:
    assert "Give --folder the operator's folder" in run(stopped["client"], *words.split(), code=2)


@pytest.mark.parametrize(
    "words", ["status", pytest.param("top", marks=pytest.mark.medium), "members", "export out", "observe 1:2", "import rows.csv"]
)
def test_a_cluster_that_does_not_run_is_reported_with_the_reason_for_each_node(
    stopped: dict[str, Path], words: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "CONNECT_SECONDS", 0.02)
    monkeypatch.chdir(tmp_path)
    Path("rows.csv").write_text("user,item\nBen,Alien\n", encoding="utf-8")
    error = run(stopped["client"], *words.split(), code=3)
    assert all(part in error for part in ("no node answers", "n1: ", "n2: ", "n3: "))


def test_outside_of_kubernetes_the_error_says_where_the_names_of_pods_are_known(
    stopped: dict[str, Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    def unknown(*arguments: object, **options: object) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    monkeypatch.setattr(connection, "CONNECT_SECONDS", 0.02)
    for folder in (stopped["kubernetes"], stopped["kubernetes"] / "clients" / "default"):
        assert "run the command in a pod there" in run(folder, "status", code=3)


def test_nodes_with_the_same_release_and_build_share_a_line() -> None:
    new = {"version": "0.5.0", "compiled": False}
    said = {"n1": new, "n2": {"version": "0.4.0"}, "n3": new, "n4": new | {"compiled": True}, "n5": {}, "n6": None}
    assert versions({"nodes": {name: {"status": status} for name, status in said.items()}}) == [
        "version 0.5.0, interpreted: n1, n3",
        "version 0.4.0: n2",
        "version 0.5.0, compiled: n4",
        "version unknown: n5",
    ]


READABLE: Any = {
    "role": "replica", "term": 1, "commit_index": 1, "applied_index": 1, "age_us": None, "tier": "fresh", "quarantined": None,
    "digest": None, "digest_index": None, "commands_applied": 0, "queries_answered": 0, "uptime_us": 1, "disk_free_bytes": 1,
}  # fmt: skip
USERS = {"used": 1, "limit": 2, "makes_room": False, "expired": 0}


@pytest.mark.parametrize("users", [1, {}, USERS | {"used": "1"}, USERS | {"limit": None}, USERS | {"expired": "1"}])
def test_a_status_with_a_malformed_usage_is_not_readable(users: object) -> None:
    assert not deployed_status.is_readable(READABLE | {"usage": {"users": users}})


def test_a_limit_of_a_later_release_leaves_the_status_readable() -> None:
    assert deployed_status.is_readable(READABLE | {"usage": {"users": USERS, "shops": "many"}})


def test_a_status_with_missing_or_wrong_fields_is_not_readable() -> None:
    good = READABLE
    assert deployed_status.is_readable(good)
    for key in good:
        assert not deployed_status.is_readable({name: value for name, value in good.items() if name != key})  # type: ignore[arg-type]
    for wrong in ({"term": "1"}, {"facts": 1}, {"facts": {"evidence": [{}]}}, {"failed": [1]}, {"spare": "1"}, {"chain": b""}):
        assert not deployed_status.is_readable(good | wrong)


# With running nodes


@pytest.mark.slow
@pytest.mark.process
def test_status_follows_changes_of_the_members_and_failures(tmp_path: Path, nodes: Nodes) -> None:
    folder = deploy(tmp_path / "c", "--machine", "kv")
    client = client_copy(folder)
    nodes.start(folder)
    wait_for(folder, all_serve)
    assert "first certificate to expire" in run(folder, "status")
    assert "needs the state machine 'ranking'" in run(client, "observe", "1:2", code=2)

    run(folder, "replace", "n3", "--host", HOSTS[3])
    nodes.start(folder)
    wait_for(client, lambda status: status.former and all_serve(status))
    text = run(client, "status")
    assert "members that client.toml does not list: n4" in text
    assert "not among the members: n3" in text
    assert "127.0.0.4:" in text
    assert ": n1, n2, n4" in next(line for line in text.splitlines() if line.startswith("version "))
    assert [text.split()[0] for text in ask(client, "members")["members"]] == ["n1", "n2", "n4"]

    assert {name for name, node in ask(client, "top")["nodes"].items() if "term" in node} == {"n1", "n2", "n4"}

    nodes.processes["n1"].send_signal(signal.SIGSTOP)  # silent, like a host without power
    wait_for(client, lambda status: status.has_quorum)
    status = ask(client, "status")
    assert status["leader"] in ("n2", "n4")
    assert status["nodes"]["n1"]["status"] is None
    assert status["alarms"]["NodeUnreachable"] == ["n1"]

    nodes.processes["n2"].kill()
    nodes.processes["n2"].wait()
    status = ask(folder, "status", code=1)
    assert (status["leader"], status["has_quorum"]) == (None, False)
    assert [name for name, node in status["nodes"].items() if node["error"]][:2] == ["n1", "n2"]


@pytest.mark.slow
@pytest.mark.process
def test_the_model_is_managed_from_any_folder_of_a_bft_cluster_with_several_operators(
    tmp_path: Path, nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    port, http = free_ports()
    names = ("ann", "bob", "cid", "dan")
    for name, host in zip(names, HOSTS, strict=True):
        run(tmp_path, "keys", f"{name}-keys", "--name", name, "--host", host, "--port", port)
    run(tmp_path, "committee", "all.toml", *(f"{name}-keys/member.toml" for name in names))
    ranking.warm()
    for name in names:
        run(tmp_path, "deploy", name, "--to", "systemd", "--committee", "all.toml", "--keys", f"{name}-keys", "--http-port", http)
    for name in names[:3]:
        nodes.start(tmp_path / name)
    ann, client = tmp_path / "ann", client_copy(tmp_path / "bob")
    wait_for(ann, lambda status: status.has_quorum)
    assert [name for name, node in ask(client, "status")["nodes"].items() if node["status"]] == list(names[:3])
    assert ask(client, "members")["members"] == list(names)

    Path("rows.csv").write_text("user,item,shop\nBen,Alien,north\nCleo,Alien,south\n", encoding="utf-8")
    first = ask(client, "import", "rows.csv", "--item", "shop")
    assert (first["imported"], first["warnings"]) == (2, [])
    assert ask(ann, "import", "rows.csv", "--item", "shop")["imported"] == 0
    assert "imported before" in run(tmp_path / "cid", "import", "rows.csv", code=2)
    assert ask(client, "status")["model"]["usage"]["users"]["used"] == 2
    assert "clients/operator" in run(client, "export", "out", code=2)
    assert ask(tmp_path / "bob", "export", "out")["users"] == 2
    assert ask(ann, "load", "out")["items"] == 2
    assert ask(client, "observe", "1:2")["observed"] == 1
    assert ask(tmp_path / "bob", "publish", "monday")["serving"] == "monday"
    assert "north" in ask(client, "rank", "--user", "Ben", "--consistency", "linearizable")["items"]

    Path("proof.json").write_bytes(proof_from(ann, http, ask(client, "observe", "1:3")["index"]))
    assert ask(tmp_path / "dan", "verify", "proof.json")["final"]
    assert "lacks the members' public keys" in run(client, "verify", "proof.json", code=2)

    nodes.processes["cid"].kill()
    nodes.processes["cid"].wait()
    assert "no working quorum" in run(client, "status", code=1)
