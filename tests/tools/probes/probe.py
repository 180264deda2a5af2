"""Defines a probe, which is an attack on real nodes, and runs the cluster that it attacks."""

import contextlib
import http.client
import os
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from pathlib import Path
from typing import Any, Final

import trio
from prometheus_client.parser import text_string_to_metric_families

from consensus import wire
from node.io.config.config import Address, Member, TlsFiles
from node.io.monitoring.metrics import PREFIX
from node.io.net import frames
from node.io.security import certificates
from node.protocol import Hello
from sim.exception_groups import first
from sim.installation import ROOT, module_command
from sim.local.folder import layout
from sim.local.folder.layout import LocalClusterFolder
from sim.local.folder.ports import HOST
from sim.local.process import stat_fields
from sim.local.supervisor.daemon import DEFAULT_COMMAND, RealDisks, node_command
from sim.local.supervisor.supervisor import Supervisor

START_S: Final = 30.0
"""Longest time for the nodes to start."""


class ProbeError(Exception):
    """The probe does not exist or could not be run; the text says why. This says nothing about the nodes' behaviour."""


class Target:
    """A running cluster, and ways to connect to its nodes without a certificate or with one that its authority signed."""

    def __init__(self, cluster: LocalClusterFolder, supervisor: Supervisor) -> None:
        self.cluster = cluster
        self.supervisor = supervisor
        """Pauses, kills, stops and starts nodes."""
        self.client = cluster.client_folder()
        """The folder with the certificate of a legitimate client."""

    @property
    def members(self) -> tuple[Member, ...]:
        """Addresses of the nodes, for `node.io.client.client.open_client`."""
        return tuple(Member(place.id, place.domain, Address(HOST, place.listen)) for place in self.cluster.nodes)

    @property
    def tls(self) -> TlsFiles:
        """Certificate files of the legitimate client, for `node.io.client.client.open_client`."""
        return TlsFiles(self.cluster.folder / "ca" / "ca.pem", self.client / "cert.pem", self.client / "key.pem")

    def issue(self, name: str, **validity: Any) -> Path:
        """Issue a certificate for another client. Returns its folder. `validity`: when it is valid, as arguments of
        `node.io.security.certificates.issue_client`."""
        folder = self.cluster.folder / "clients" / name
        certificates.issue_client(self.cluster.folder / "ca", folder, self.cluster.cluster, name, **validity)
        return folder

    def pid(self, node: str = "n1") -> int:
        """Returns a node's process id. Raises ProbeError if the node has ended."""
        process = self.supervisor.nodes[node].process
        if process is None:
            raise ProbeError(f"{node} has ended: {self.supervisor.nodes[node].last_exit}")
        return process.pid

    def most_memory(self, node: str = "n1") -> int:
        """Returns the largest resident memory of a node so far, in bytes."""
        status = Path(f"/proc/{self.pid(node)}/status").read_text(encoding="utf-8")
        return int(status.partition("VmHWM:")[2].split()[0]) << 10

    def disk(self, node: str = "n1") -> Path:
        """Returns the node's data folder as the node sees it. With `Probe.disk_mb` it is on a small file system that the probe
        can fill."""
        data = self.cluster.node_folder(node) / "data"
        return Path(f"/proc/{self.pid(node)}/root{data.resolve()}")

    def port(self, node: str = "n1") -> int:
        """Returns the port for peers and clients."""
        return self.cluster.node(node).listen

    async def connect(self, who: Path | None = None, role: str = "client", node: str = "n1") -> frames.FrameStream:
        """Connect to a node with the certificate in the folder `who` (default: the legitimate client's), and send a Hello with
        this role. The node's own Hello has not been received yet. Raises node.io.net.frames.HandshakeError."""
        who = who or self.client
        context = frames.client_context(self.tls.ca, who / "cert.pem", who / "key.pem")
        stream = await frames.connect(HOST, self.port(node), context, cluster=self.cluster.cluster, expect_node=node)
        await stream.send([wire.encode(Hello(wire.VERSION, self.cluster.cluster, role))])
        return stream

    async def request(
        self, method: str, path: str, body: str | None = None, headers: Mapping[str, str] | None = None, who: Path | None = None
    ) -> tuple[int, bytes]:
        """Send one HTTP request to n1. Returns (status, body). `who`: use HTTPS, with the certificate in this folder."""

        def ask() -> tuple[int, bytes]:
            port = self.cluster.node("n1").http
            connection = http.client.HTTPConnection(HOST, port, timeout=10)
            if who is not None:
                context = frames.client_context(self.tls.ca, who / "cert.pem", who / "key.pem")
                connection = http.client.HTTPSConnection(HOST, port, timeout=10, context=context)
            with contextlib.closing(connection):
                limit = time.monotonic() + 2
                while connection.sock is None:
                    try:
                        connection.connect()
                    except ConnectionRefusedError:  # an overloaded node stops listening for some ms
                        if time.monotonic() > limit:
                            raise
                        time.sleep(0.005)
                connection.request(method, path, body, dict(headers or {}))
                answer = connection.getresponse()
                return answer.status, answer.read()

        return await trio.to_thread.run_sync(ask)

    async def metric(self, name: str, **labels: str) -> float:
        """Returns a value of n1's metrics; 0 if there is none with these labels."""
        _, text = await self.request("GET", "/metrics")
        for family in text_string_to_metric_families(text.decode()):
            for sample in family.samples:
                if sample.name == f"{PREFIX}_{name}" and labels.items() <= sample.labels.items():
                    return float(sample.value)
        return 0.0


async def until_idle(pid: int) -> float:
    """Wait until a process is almost idle. Returns the seconds of CPU time that it has used so far."""

    def used() -> float:
        fields = stat_fields(pid)
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    before = used()
    while True:
        await trio.sleep(0.3)
        now = used()
        if now - before <= 0.05:
            return now
        before = now


Attack = Callable[[Target], Awaitable[str]]
"""Attacks a cluster. Returns what is wrong, or an empty text if the nodes behave correctly."""


@dataclass(slots=True, frozen=True)
class Probe:
    """An attack, and the configuration of the cluster for it. `name` and `demands` come from the attack function."""

    attack: Attack
    _: KW_ONLY
    mutants: Sequence[str] = ()
    """The names of the mutants in the folder `mutants/` that it must notice."""
    nodes: int = 1
    machine: str = "kv"
    settings: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    """Tables that are added to every node's configuration."""
    https: bool = False
    """The nodes serve HTTPS, with their own certificates, instead of HTTP."""
    disk_mb: int = 0
    """If above 0, each node's data folder is on an in-memory file system of this size (`Target.disk`)."""
    tests_client: bool = False
    """Mutants are applied to the process of the probe, which runs the client, and not to the nodes."""
    seconds: float = 60.0
    """Longest duration, including start and end of the nodes."""

    @property
    def name(self) -> str:
        """The name of the attack function."""
        return str(getattr(self.attack, "__name__", ""))

    @property
    def demands(self) -> str:
        """The required behaviour: the first line of the attack function's docstring."""
        return (self.attack.__doc__ or "").partition("\n")[0]


_OWN_MOUNTS: Final = ("unshare", "--user", "--map-root-user", "--mount")
"""Runs a command in its own mount namespace, which ends with the command. Needs no root if user namespaces are allowed."""
_HTTPS: Final = """
[http_tls]
ca = "../../ca/ca.pem"
certificate = "cert.pem"
key = "key.pem"
"""
_SMALL_DISK: Final = """
set -e
cd "$(dirname "$1")"
cp -a data first
mount -t tmpfs -o size="$2"m tmpfs data
cp -a first/. data
cd "$OLDPWD"
shift 2
exec "$@"
"""
"""A shell script that mounts an in-memory file system over a node's data folder, then runs the node in place of the shell."""


def command(mutants: Sequence[str], disk_mb: int = 0) -> list[str]:
    """Returns the command line of a node, with these mutants (`FILE.toml:NAME`) applied. `{config}` stands for its
    configuration file. `disk_mb`: see `Probe`."""
    line = DEFAULT_COMMAND
    if mutants:
        hook = [*module_command("sim.selfcheck.mutants.import_hook"), ",".join(mutants)]
        line = [*hook, str(ROOT / "node" / "io" / "__main__.py"), "--config", "{config}"]
    if disk_mb:
        line = [*_OWN_MOUNTS, "sh", "-c", _SMALL_DISK, "sh", "{config}", str(disk_mb), *line]
    return line


def _require_mounts() -> None:
    """Raises ProbeError if this machine does not allow mounting a small file system."""
    script = "mount -t tmpfs tmpfs /tmp"
    try:
        done = subprocess.run([*_OWN_MOUNTS, "sh", "-c", script], capture_output=True, text=True, check=False)
        problem = done.stderr.strip() or "not allowed" if done.returncode else ""
    except FileNotFoundError, PermissionError:  # the latter if PATH has a folder that this user may not read
        problem = "there is no command unshare (util-linux)"
    if problem:
        raise ProbeError(
            f"this probe needs a small disk, which cannot be mounted here: {problem}. Root is not needed, but the kernel must "
            "allow user namespaces"
        )


@contextlib.asynccontextmanager
async def running(probe: Probe, mutants: Sequence[str]) -> AsyncIterator[Target]:
    """Run the cluster of a probe. All its processes are ended afterwards. Raises ProbeError if a node does not start."""
    if probe.disk_mb:
        _require_mounts()
    with tempfile.TemporaryDirectory(prefix="probe-") as folder:
        settings = {"storage": {"reserve_bytes": 0}, **probe.settings}
        cluster = layout.create(Path(folder) / "cluster", probe.nodes, 1, probe.machine, settings=settings)
        if probe.https:
            for place in cluster.nodes:
                with (cluster.node_folder(place.id) / "config.toml").open("a", encoding="utf-8") as file:
                    file.write(_HTTPS)
        line = command(mutants, probe.disk_mb)
        supervisor = Supervisor(cluster, node_command(line, cluster.folder), RealDisks())
        async with trio.open_nursery() as nursery:
            await nursery.start(supervisor.run)
            supervisor.start_all()
            with trio.move_on_after(START_S) as limit:
                for name, node in supervisor.nodes.items():
                    while node.phase != "serving":
                        if node.phase == "exited":
                            raise ProbeError(f"{name} does not start: {node.last_exit}")
                        await trio.sleep(0.01)
            if limit.cancelled_caught:
                raise ProbeError(f"the nodes do not serve within {START_S:g} s")
            yield Target(cluster, supervisor)
            nursery.cancel_scope.cancel()


async def carry_out(probe: Probe, mutants: Sequence[str] = ()) -> str:
    """Run a probe against a new cluster, with these mutants applied. Returns what is wrong, or an empty text. Raises
    ProbeError."""
    try:
        with trio.move_on_after(probe.seconds):
            async with running(probe, mutants) as target:
                return await probe.attack(target)
    except Exception as error:
        cause = first(error)
        if isinstance(cause, ProbeError):
            raise cause from None
        raise ProbeError(f"{type(cause).__name__}: {cause}") from error
    raise ProbeError(f"{probe.name} took longer than {probe.seconds:g} s")
