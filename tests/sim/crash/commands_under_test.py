"""The two programs of the crash test of our own commands. Both work in the current folder.

`run` executes commands and prints the name of each that has succeeded. `check` reads these names, and fails if the work of one of
them is lost, or if the files of another are there but do not work."""

import sys
from pathlib import Path

from node.admin.deployment import files as deployment
from node.admin.deployment import systemd
from node.io.client import file as client_file
from node.io.config import file as config_file
from node.io.durable_file import is_half_replaced, new_files
from node.io.security import certificates
from node.io.security.revocation import read_revoked
from node.io.security.tls_files import key_of
from sim.local.folder import layout, renewing

LOCAL, DEPLOYED, EXPORT = Path("above/local"), Path("deployed"), Path("export")
TABLES = ("items.csv", "model.json", "users.csv")


def deploy() -> None:
    # A stand-in for the copy of the program, whose hundreds of files would get most of the cuts.
    systemd.copy_program = lambda target: target.write_text("program")
    deployment.create(DEPLOYED, deployment.read_hosts(["127.0.0.2=A"], 7101), systemd.Systemd(), machine="kv", http_port=8101)


def export(text: str) -> None:
    with new_files(EXPORT, last="model.json") as folder:
        for name in TABLES:
            (folder / name).write_text(text)


COMMANDS = {
    "init": lambda: layout.create(LOCAL, 1, 1, "kv", base_port=20_000, settings={"storage": {"reserve_bytes": 0}}),
    "move": lambda: layout.move_ports(LOCAL, 21_000),
    "add": lambda: layout.add_node(layout.load(LOCAL), "A"),
    "client": lambda: layout.load(LOCAL).certify_client("alice"),
    "deploy": deploy,
    "invite": lambda: deployment.add_node(deployment.load(DEPLOYED), "127.0.0.3=B", systemd.Systemd()),
    "revoke": lambda: renewing.revoke(DEPLOYED, "n1"),
    "renew": lambda: renewing.renew(DEPLOYED, ["n1"]),
    "export": lambda: export("first"),
    "export-again": lambda: export("second"),
}


def run() -> None:
    for name, command in COMMANDS.items():
        command()
        print(name, flush=True)


def check_local(done: list[str]) -> None:
    layout.undo_unfinished_change(LOCAL)
    cluster = layout.load(LOCAL)
    assert client_file.load(LOCAL / "client.toml").members == cluster.members()
    for place in cluster.nodes:
        check_node(cluster.node_folder(place.id))
        assert not layout.edited_keys(cluster, place)
    assert "move" not in done or cluster.base_port == 21_000
    assert "add" not in done or len(cluster.nodes) == 2
    alice = cluster.client_folder("alice")
    if "client" in done or (alice / "cert.pem").exists():
        key = certificates.load_key(key_of(alice / "cert.pem", alice / "key.pem"))
        assert key.public_key() == certificates.load_certificate(alice / "cert.pem").public_key()


def check_node(home: Path) -> None:
    config_file.load(home / "config.toml")
    assert any(path.stat().st_size for path in (home / "data").iterdir())


def check_deployed(done: list[str]) -> None:
    members = deployment.load(DEPLOYED).members
    assert "invite" not in done or len(members) == 2
    client_file.load(DEPLOYED / "clients/default/client.toml")
    for member in members:
        home = DEPLOYED / "nodes" / member.id
        check_node(home)
        assert (home / "program").read_text() == "program"
        assert "revoke" not in done or "node/n1" in read_revoked(home / "revoked.txt")[0]
    revoked = [entry["name"] for entry in renewing.certificates_of(DEPLOYED) if entry["revoked"]]
    assert "revoke" not in done or "node/n1" in read_revoked(DEPLOYED / "ca/revoked.txt")[0]
    assert "renew" not in done or not revoked


def check_export(done: list[str]) -> None:
    if "export-again" not in done and is_half_replaced(EXPORT):
        return
    texts = {(EXPORT / name).read_text() for name in TABLES}
    assert texts == {"second"} or (texts == {"first"} and "export-again" not in done)


def check() -> None:
    done = sys.stdin.read().split()
    if "init" in done or LOCAL.exists():
        check_local(done)
    if "deploy" in done or DEPLOYED.exists():
        check_deployed(done)
    if "export" in done or EXPORT.exists():
        check_export(done)


if __name__ == "__main__":
    {"run": run, "check": check}[sys.argv[1]]()
