"""Clusters of real nodes without the relay of a local cluster: folders, processes, and connections for single messages."""

import http.client
import json
import os
import resource
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from node.io import documents
from node.io.config import config
from node.io.config import file as config_file
from node.io.disk.file_disk import FileDisk
from node.io.net import frames
from node.io.security import certificates, keys
from node.storage.journal import Identity, Journal
from sim.local.folder.layout import find_ports
from sim.local.folder.ports import HOST
from sim.local.process import die_with

PATIENCE_S = 60.0
WITHOUT_SHUTDOWN_DEADLINE = """
import runpy, node.io.server.server
node.io.server.server.SHUTDOWN_S = 3600.0
runpy.run_module("node.io", run_name="__main__")
"""


def wait_until(true: Callable[[], Any], what: str, seconds: float = PATIENCE_S) -> Any:
    """Poll until `true()` returns a true value, and return that value. Raises AssertionError after `seconds`."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        found = true()
        if found:
            return found
        time.sleep(0.01)
    raise AssertionError(f"not within {seconds:g} s: {what}")


def ask(port: int, path: str) -> tuple[int, Any]:
    """Send a GET request to a node. Returns the HTTP status and the JSON body."""
    connection = http.client.HTTPConnection(HOST, port, timeout=10)
    try:
        connection.request("GET", path)
        answer = connection.getresponse()
        return answer.status, json.loads(answer.read())
    finally:
        connection.close()


class RealNode:
    """The process of one node."""

    def __init__(
        self,
        home: Path,
        most_file_bytes: int | None,
        program: Path = Path(__file__).parents[2],
        most_files: int = 0,
        shutdown_deadline: bool = True,
    ) -> None:
        """`program`: the folder with the packages `consensus` and `node`. `most_files`: how many it may open; 0: as usual.
        `shutdown_deadline`: if False, the node ends after SIGTERM only when it has nothing left to wait for."""
        start = ["-m", "node.io"] if shutdown_deadline else ["-c", WITHOUT_SHUTDOWN_DEADLINE]
        self.log = home / "log"
        parent = os.getpid()

        def before() -> None:
            die_with(parent)
            if most_files:
                resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
            if most_file_bytes is not None:
                resource.setrlimit(resource.RLIMIT_FSIZE, (most_file_bytes, most_file_bytes))

        with self.log.open("wb") as log:
            self.started = time.monotonic()
            self.process = subprocess.Popen(
                [sys.executable, *start, "--config", str(home / "config.toml")],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, preexec_fn=before, cwd=program,
            )  # fmt: skip

    @property
    def words(self) -> str:
        """All output of the process."""
        return self.log.read_text(encoding="utf-8")

    def events(self, name: str) -> list[dict[str, Any]]:
        """Returns the log lines with this event name."""
        lines = [json.loads(line) for line in self.words.splitlines() if line.startswith("{")]
        return [line for line in lines if line["event"] == name]

    def wait_for(self, event: str, **fields: Any) -> dict[str, Any]:
        """Wait for a log line with this event name and these fields, and return it."""

        def found() -> Any:
            hits = [line for line in self.events(event) if fields.items() <= line.items()]
            assert hits or self.process.poll() is None or self.events(event), self.words
            return hits

        return dict(wait_until(found, f"{event} {fields} in {self.words}")[0])

    def wait(self, seconds: float = PATIENCE_S) -> int:
        """Wait for the process to end. Returns its exit code."""
        return self.process.wait(seconds)

    def stop(self) -> tuple[int, float]:
        """Send SIGTERM and wait. Returns (exit code, seconds until the process ended)."""
        began = time.monotonic()
        self.process.send_signal(signal.SIGTERM)
        return self.wait(), time.monotonic() - began


class RealCluster:
    """The folder of a cluster. `close` kills all nodes that still run."""

    def __init__(self, folder: Path, nodes: int, **settings: Any) -> None:
        """`settings`: additional keys and tables for every config.toml. HTTP is enabled."""
        self.folder = folder
        self.cluster = certificates.new_cluster_id()
        self.ca = folder / "ca"
        certificates.create_authority(self.ca, self.cluster)
        certificates.issue_client(self.ca, folder / "client", self.cluster, "test")
        base = find_ports(2 * nodes)
        self.names = [f"n{number}" for number in range(1, nodes + 1)]
        self.ports = {name: base + place for place, name in enumerate(self.names)}
        self.http = {name: base + nodes + place for place, name in enumerate(self.names)}
        self.members = tuple(config.Member(name, name.upper(), config.Address(HOST, self.ports[name])) for name in self.names)
        self.tls = config.TlsFiles(self.ca / "ca.pem", folder / "client" / "cert.pem", folder / "client" / "key.pem")
        self.keys = {name: keys.SigningKey() for name in self.names}
        self._running: list[RealNode] = []
        for name in self.names:
            certificates.issue_node(self.ca, self.home(name), self.cluster, name)
            self.keys[name].save(self.home(name) / "signing.pem")
            self.write_config(name, **settings)
            self.init(name)

    def home(self, name: str) -> Path:
        """Returns a node's folder."""
        return self.folder / name

    def write_config(self, name: str, **settings: Any) -> None:
        """Write a node's config.toml. An existing one is replaced."""
        values: dict[str, Any] = {
            "cluster": self.cluster,
            "node": name,
            "listen": f"{HOST}:{self.ports[name]}",
            "http": f"{HOST}:{self.http[name]}",
            "data": "data",
            "machine": "kv",
            "tls": {"ca": "../ca/ca.pem", "certificate": "cert.pem", "key": "key.pem"},
            "members": [{"id": m.id, "domain": m.domain, "address": str(m.address)} for m in self.members],
            "storage": {"reserve_bytes": 0},
            **settings,
        }
        if values.get("protocol") == "bft":
            values["members"] = [{**member, "key": self.keys[member["id"]].public.hex()} for member in values["members"]]
            values = {"committee": {"key": "signing.pem"}, **values}
        (self.home(name) / "config.toml").write_text(documents.dump(values), encoding="utf-8")

    def init(self, name: str) -> None:
        """Write the first segment of a node's journal."""
        disk = FileDisk(self.home(name) / "data")
        disk.perform(Journal.create_ops(Identity(self.cluster, name), 0))
        disk.close()

    def load(self, name: str) -> config.NodeConfig:
        """Returns a node's configuration, to run a `Node` in this process."""
        return config_file.load(self.home(name) / "config.toml")[0]

    def start(
        self, name: str, most_file_bytes: int | None = None, most_files: int = 0, shutdown_deadline: bool = True
    ) -> RealNode:
        """Start a node. `most_file_bytes`: no file may become larger, as on a full disk. For the others, see `RealNode`."""
        node = RealNode(self.home(name), most_file_bytes, most_files=most_files, shutdown_deadline=shutdown_deadline)
        self._running.append(node)
        return node

    def close(self) -> None:
        """Kill all nodes that still run, and wait for their end."""
        for node in self._running:
            if node.process.poll() is None:
                node.process.kill()
            node.process.wait()

    async def connect(self, name: str, who: Path | None = None) -> frames.FrameStream:
        """Connect to a node; the caller must send Hello. The certificate is the client's, or the one in the folder `who`."""
        who = who or self.folder / "client"
        context = frames.client_context(self.ca / "ca.pem", who / "cert.pem", who / "key.pem")
        return await frames.connect(HOST, self.ports[name], context, cluster=self.cluster, expect_node=name)
