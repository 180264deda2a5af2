"""Tests of `scripts/cluster.py deploy`: the files that it makes, and nodes that run with nothing else."""

import ast
import contextlib
import json
import os
import re
import shutil
import ssl
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgpack
import pytest
import yaml
from installing import PROJECT
from real_node import RealNode, wait_until
from script_inside import run_inside

from node import kv
from node.admin.deployment import files as deployment
from node.admin.deployment import pod_probe
from node.io.client import file as client_file
from node.io.client.file import ClusterAddress
from node.io.client.sync import SyncClient
from node.io.client.types import NotDone
from node.io.config import file as config_file
from node.io.security import certificates
from node.protocol import Consistency
from node.version import VERSION
from sim.local.folder.layout import find_ports

pytestmark = pytest.mark.process

THREE_HOSTS = ("--host", "127.0.0.1=A", "--host", "127.0.0.2=B", "--host", "127.0.0.3=C")
IMAGE = "registry.example.org/ridethrough:1"


def deploy(folder: Path, *options: str, code: int = 0) -> subprocess.CompletedProcess[str]:
    done = run_inside("cluster.py", "deploy", str(folder), *options)
    assert done.returncode == code, done.stderr
    return done


@pytest.fixture(scope="module")
def on_hosts(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The files of three hosts with the addresses 127.0.0.1 to 127.0.0.3."""
    folder = tmp_path_factory.mktemp("deploy") / "hosts"
    port = find_ports(2)
    deploy(folder, "--to", "systemd", *THREE_HOSTS, "--machine", "kv", "--port", str(port), "--http-port", str(port + 1))
    return folder


@pytest.fixture(scope="module")
def bft_on_hosts(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("deploy") / "hosts"
    deploy(folder, "--to", "systemd", "--protocol", "bft", *THREE_HOSTS, "--host", "127.0.0.4=D")
    return folder


@pytest.fixture(scope="module")
def bft_in_pods(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("deploy") / "pods"
    deploy(folder, "--to", "kubernetes", "--image", IMAGE, "--protocol", "bft")
    return folder


@pytest.fixture(scope="module")
def in_pods(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The files of three pods."""
    folder = tmp_path_factory.mktemp("deploy") / "pods"
    deploy(folder, "--to", "kubernetes", "--image", IMAGE)
    return folder


# On several hosts


class Hosts:
    """Hosts that get nothing but copies of the folders that are meant for them."""

    def __init__(self, folder: Path, deployed: Path) -> None:
        self.folder = folder
        self.deployed = deployed
        self.nodes: dict[str, RealNode] = {}

    def start(self, name: str) -> None:
        """Do what README.txt says, except that the host has Python and the packages already."""
        home = Path(shutil.copytree(self.deployed / "nodes" / name, self.folder / f"host-of-{name}"))
        program = (home / "program").rename(self.folder / f"program-of-{name}")
        self.nodes[name] = RealNode(home, None, program)


@pytest.fixture
def hosts(on_hosts: Path, tmp_path: Path) -> Iterator[Hosts]:
    hosts = Hosts(tmp_path, Path(shutil.copytree(on_hosts, tmp_path / "deployed")))
    yield hosts
    for node in hosts.nodes.values():
        node.process.kill()
        node.process.wait()


def test_a_deployed_cluster_serves_loses_its_leader_and_gets_a_new_host_for_it(hosts: Hosts, tmp_path: Path) -> None:
    for name in ("n1", "n2", "n3"):
        hosts.start(name)
    where = client_file.load(Path(shutil.copytree(hosts.deployed / "clients" / "default", tmp_path / "client")))
    with SyncClient(where.members, where.tls, cluster=where.cluster) as client:
        client.submit(kv.put(b"key", b"first"))
        with pytest.raises(NotDone, match="needs a certificate for an operator"):  # this is an application's certificate
            client.run(lambda asks: asks.change_members(["n1"], ["n1", "n2", "n3"]))
        client.wait_connected(leader=True)
        leader = client.leader
        assert leader is not None
        assert hosts.nodes[leader].stop()[0] == 0
        client.submit(kv.put(b"key", b"second"))
        replace(hosts, leader)
        assert b"second" in client.query(kv.get(b"key"), Consistency.LINEARIZABLE, prefer="n4").result
    ask_as_kubernetes_does(hosts.nodes["n4"], where, tmp_path)


def replace(hosts: Hosts, lost: str) -> None:
    """Replace a node by one on a new host."""

    def run(*words: str) -> str:
        done = run_inside("cluster.py", *words, "--folder", str(hosts.deployed))
        assert done.returncode == 0, done.stderr
        return done.stdout

    assert "scp -r nodes/n4 root@127.0.0.4:" in run("replace", lost, "--host", "127.0.0.4=A")
    assert config_file.load(hosts.deployed / "nodes" / "n4" / "config.toml")[0].founders == ("n1", "n2", "n3")
    hosts.start("n4")
    wait_until(lambda: lost not in run("members"), f"n4 has replaced {lost}")
    assert f"{lost} is removed, and its certificate is revoked" in run("remove", lost)
    run("certificates", "renew")
    assert f"node/{lost}" not in run("certificates")  # it has no valid certificate again


def ask_as_kubernetes_does(node: RealNode, where: ClusterAddress, folder: Path) -> None:
    """Run the probe of a pod against a node."""
    host, _, port = node.events("serving")[0]["http"].rpartition(":")
    environment = {**os.environ, "NODE_HOME": str(folder), "HTTP_PORT": port}
    program = Path(pod_probe.__file__).read_text(encoding="utf-8").replace("127.0.0.1", host).replace("4.0", "0.3")

    def probe(what: str, certificate: Path) -> int:
        shutil.copy(certificate, folder / "probe.pem")
        shutil.copy(certificate.with_name("key.pem"), folder / "probe-key.pem")
        return subprocess.run([sys.executable, "-c", program, what], env=environment, stderr=subprocess.DEVNULL).returncode

    # A node looks only now and then whether it has become a member (`RemovalWatch`), and Kubernetes asks again, too.
    wait_until(lambda: probe("ready", where.tls.certificate) == 0, "the new member is ready")
    assert probe("live", where.tls.certificate) == 0
    # The node refuses this certificate, as it would an expired one.
    assert probe("ready", node.log.with_name("cert.pem")) == 0
    node.process.kill()
    assert probe("live", where.tls.certificate) == 1


def test_each_host_gets_its_own_key_and_no_other(on_hosts: Path) -> None:
    keys = {path.read_text(encoding="utf-8"): path for path in on_hosts.rglob("*key.pem")}
    assert sorted(str(path.relative_to(on_hosts)) for path in keys.values()) == [
        "ca/ca-key.pem", "clients/default/key.pem", "clients/monitoring/key.pem", "clients/operator/key.pem",
        "nodes/n1/key.pem", "nodes/n2/key.pem", "nodes/n3/key.pem",
    ]  # fmt: skip
    assert {path.stat().st_mode & 0o777 for path in keys.values()} == {0o600}


def test_the_program_names_all_packages_that_it_imports(on_hosts: Path) -> None:
    program = on_hosts / "nodes" / "n1" / "program"
    required = [line for line in (program / "requirements.txt").read_text("utf-8").splitlines() if not line.startswith("#")]
    # The versions of this machine would not fit a host with another Python.
    assert set(required) <= set(PROJECT["dependencies"])
    named = {line.partition(">=")[0].replace("-", "_") for line in required}
    imported: set[str] = set()
    for path in program.rglob("*.py"):
        for statement in ast.walk(ast.parse(path.read_bytes())):
            if isinstance(statement, ast.Import):
                imported.update(alias.name.partition(".")[0] for alias in statement.names)
            elif isinstance(statement, ast.ImportFrom):
                imported.add(statement.module.partition(".")[0])
    foreign = imported - sys.stdlib_module_names - {"consensus", "node", "ridethrough"}
    assert {"pynacl" if name == "nacl" else name for name in foreign} == named


@pytest.mark.process
def test_the_program_alone_knows_its_version_and_has_the_names_that_a_plugin_imports(on_hosts: Path) -> None:
    script = "from ridethrough import Core, Machine, StateMachine, kv, __version__; print(__version__)"
    # -S: without site-packages, and so without this project's installation. Its libraries are added again.
    libraries = Path(msgpack.__file__).parents[1]
    line = [sys.executable, "-S", "-B", "-E", "-c", f"import sys; sys.path.append({str(libraries)!r}); {script}"]
    done = subprocess.run(line, cwd=on_hosts / "nodes" / "n1" / "program", capture_output=True, text=True, timeout=60)
    assert (done.stdout, done.stderr) == (f"{VERSION}\n", "")


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd is not installed")
@pytest.mark.parametrize("made", ["on_hosts", "bft_on_hosts"])
def test_systemd_accepts_the_unit(made: str, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    text = (request.getfixturevalue(made) / "nodes" / "n1" / "ridethrough.service").read_text(encoding="utf-8")
    unit = tmp_path / "ridethrough.service"
    unit.write_text(text.replace("/opt/ridethrough/venv/bin/python", sys.executable), encoding="utf-8")
    done = subprocess.run(["systemd-analyze", "verify", str(unit)], capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")


def test_a_node_that_others_reach_at_an_outside_address_listens_on_all(tmp_path: Path) -> None:
    deploy(tmp_path / "c", "--to", "systemd", "--host", "10.0.0.1=A", "--host", "fd00::1=B", "--host", "db.example.org=C")
    found = [config_file.load(path)[0] for path in sorted((tmp_path / "c" / "nodes").glob("*/config.toml"))]
    assert [str(config.listen) for config in found] == ["0.0.0.0:7101", "[::]:7101", "*:7101"]
    assert [str(member.address) for member in found[0].members] == ["10.0.0.1:7101", "[fd00::1]:7101", "db.example.org:7101"]


def test_certificates_of_a_deployed_cluster_are_renewed_and_revoked(on_hosts: Path, in_pods: Path, tmp_path: Path) -> None:
    for made, node in ((on_hosts, "n2"), (in_pods, "ridethrough-1")):
        folder = Path(shutil.copytree(made, tmp_path / made.name))
        before = (folder / "nodes" / node / "key.pem").read_text(encoding="utf-8")
        done = run_inside("cluster.py", "certificates", "revoke", node, "--folder", str(folder))
        assert "Copy the changed files" in done.stdout, done.stderr
        assert all(f"node/{node}" in path.read_text("utf-8") for path in (folder / "nodes").glob("*/revoked.txt"))
        assert run_inside("cluster.py", "certificates", "renew", "--folder", str(folder)).returncode == 0
        after = (folder / "nodes" / node / "key.pem").read_text(encoding="utf-8")
        assert after != before
        config_file.load(folder / "nodes" / node / "config.toml")
    secret = json.loads((folder / "secrets.json").read_text(encoding="utf-8"))["stringData"]
    assert secret["ridethrough-1.key.pem"] == after
    assert "node/ridethrough-1" in secret["ridethrough-0.revoked.txt"]


# In Kubernetes


def read_manifests(in_pods: Path) -> dict[str, Any]:
    """The manifests by kind and name."""
    found = list(yaml.safe_load_all((in_pods / "ridethrough.yaml").read_text(encoding="utf-8")))
    found += [json.loads((in_pods / name).read_text(encoding="utf-8")) for name in ("secrets.json", "first-start.json")]
    return {f"{one['kind']}/{one['metadata']['name']}": one for one in found}


@pytest.mark.parametrize(("made", "pods", "quorum"), [("in_pods", 3, 2), ("bft_in_pods", 4, 3)])
def test_the_manifests_fit_together(made: str, pods: int, quorum: int, request: pytest.FixtureRequest) -> None:
    in_pods = request.getfixturevalue(made)
    manifests = read_manifests(in_pods)
    stateful = manifests["StatefulSet/ridethrough"]["spec"]
    pod = stateful["template"]["spec"]
    [node], [files] = pod["containers"], pod["initContainers"]
    assert (stateful["replicas"], manifests["PodDisruptionBudget/ridethrough"]["spec"]["minAvailable"]) == (pods, quorum)
    assert {node["image"], files["image"]} == {IMAGE}
    assert f"Service/{stateful['serviceName']}" in manifests
    volumes = {volume["name"]: volume for volume in pod["volumes"]} | {
        claim["metadata"]["name"]: claim for claim in stateful["volumeClaimTemplates"]
    }
    assert {mount["name"] for container in (node, files) for mount in container["volumeMounts"]} == set(volumes)
    secret = manifests[f"Secret/{volumes['all']['secret']['secretName']}"]["stringData"]
    assert {item["key"] for item in volumes["all"]["secret"]["items"]} == set(secret)
    assert f"ConfigMap/{volumes['first-start']['configMap']['name']}" in manifests
    config, warnings = config_file.load(in_pods / "nodes" / "ridethrough-2" / "config.toml")
    assert (str(config.me.address), warnings) == ("ridethrough-2.ridethrough:7101", [])
    assert {port["containerPort"] for port in node["ports"]} == {config.listen.port, config.http.port if config.http else 0}


def is_accepted(folder: Path, pod: str, name: str) -> bool:
    """Whether an HTTP client that asks for this host name accepts the certificate that the pod gets from the Secret."""
    secret = json.loads((folder / "secrets.json").read_text(encoding="utf-8"))["stringData"]
    (folder / "served.pem").write_text(secret[f"{pod}.cert.pem"] + secret[f"{pod}.key.pem"], encoding="utf-8")
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain(folder / "served.pem")
    asking = ssl.create_default_context(cafile=folder / "clients" / "default" / "ca.pem")
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client, server = asking.wrap_bio(down, up, server_hostname=name), serving.wrap_bio(up, down, server_side=True)
    for side in (client, server):
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    try:
        client.do_handshake()
    except ssl.SSLCertVerificationError:
        return False
    return True


def answers_in(folder: Path, namespace: str, domain: str = "cluster.local") -> bool:
    endings = ("", f".{namespace}", f".{namespace}.svc", f".{namespace}.svc.{domain}")
    names = [name + ending for name in ("ridethrough-1.ridethrough", "ridethrough-http") for ending in endings]
    return all(is_accepted(folder, "ridethrough-1", name) for name in names)


def renew(folder: Path, *options: str, code: int = 0) -> str:
    done = run_inside("cluster.py", "certificates", "renew", *options, "--folder", str(folder))
    assert done.returncode == code, done.stderr
    return done.stderr


def test_a_pod_is_accepted_under_its_names_in_kubernetes_also_after_a_renewal(tmp_path: Path) -> None:
    folder = tmp_path / "pods"
    deploy(folder, "--to", "kubernetes", "--image", IMAGE, "--namespace", "shop", "--cluster-domain", "k8s.example")
    assert answers_in(folder, "shop", "k8s.example")
    assert "kubectl -n shop apply" in (folder / "README.txt").read_text(encoding="utf-8")
    before = certificates.inspect(folder / "nodes" / "ridethrough-1" / "cert.pem").hosts
    renew(folder)
    assert certificates.inspect(folder / "nodes" / "ridethrough-1" / "cert.pem").hosts == before
    assert not is_accepted(folder, "ridethrough-1", "ridethrough-0.ridethrough.shop.svc")
    assert not answers_in(folder, "feed", "k8s.example")
    renew(folder, "--namespace", "feed")
    assert answers_in(folder, "feed", "k8s.example")
    assert answers_in(folder, "shop", "k8s.example")


def test_a_renewal_adds_the_names_that_an_older_certificate_lacks(in_pods: Path, on_hosts: Path, tmp_path: Path) -> None:
    folder = Path(shutil.copytree(in_pods, tmp_path / "pods"))
    assert answers_in(folder, "default")
    home = folder / "nodes" / "ridethrough-1"
    cluster = certificates.inspect(home / "cert.pem").cluster
    for name in ("cert.pem", "key.pem"):
        (home / name).unlink()
    certificates.issue_node(folder / "ca", home, cluster, "ridethrough-1", ("ridethrough-1.ridethrough", "ridethrough-http"))
    renew(folder)
    assert answers_in(folder, "default")
    assert "--namespace 'My Shop'" in renew(folder, "--namespace", "My Shop", code=2)
    assert "are for Kubernetes" in renew(on_hosts, "--namespace", "shop", code=2)


def test_a_pod_gets_an_empty_journal_at_the_first_start_and_never_again(in_pods: Path, tmp_path: Path) -> None:
    """Runs the script of the init container, with folders in place of the volumes."""
    manifests = read_manifests(in_pods)
    pod = manifests["StatefulSet/ridethrough"]["spec"]["template"]["spec"]
    own, first, home, volume = (tmp_path / name for name in ("own", "first-start", "node", "volume"))
    for folder in (own, first, home, volume):
        folder.mkdir()
    secret = manifests["Secret/ridethrough-nodes"]["stringData"]
    for item in pod["volumes"][2]["secret"]["items"]:
        pod_name, _, file = item["path"].partition("/")
        if pod_name == "ridethrough-1":
            (own / file).write_text(secret[item["key"]], encoding="utf-8")
    (first / "ridethrough-1").write_bytes(b"a journal")
    [script] = pod["initContainers"][0]["args"]
    for path, folder in (("/own", own), ("/first-start", first), ("/node", home), ("/var/lib/ridethrough", volume)):
        script = re.sub(rf"(?<![\w-]){path}(?=/)", str(folder), script)

    def start() -> list[str]:
        subprocess.run(["sh", "-ec", script.replace("sync\n", "")], env={**os.environ, "POD_NAME": "ridethrough-1"}, check=True)
        return [path.name for path in volume.rglob("*.seg")]

    assert start() == ["journal-0000000000000001.seg"]
    assert config_file.load(home / "config.toml")[0].node == "ridethrough-1"
    (volume / "data" / "journal-0000000000000001.seg").write_bytes(b"votes")
    start()
    assert (volume / "data" / "journal-0000000000000001.seg").read_bytes() == b"votes"
    shutil.rmtree(volume / "data")
    (first / "ridethrough-1").unlink()
    assert start() == []


# Bad input


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ("--to systemd", "give a --host for each node"),
        ("--to systemd --host 10.0.0.1", "write ADDRESS=DOMAIN"),
        ("--to systemd --host 10.0.0.1=A --host 10.0.0.1=B", "10.0.0.1 is given twice"),
        ("--to systemd --host 10.0.0.1:7101=A", "leave out the port"),
        ("--to systemd --host 10.0.0.1=A --http-port 7101", "give http its own port"),
        ("--to systemd --nodes 3", "--nodes and --image are for"),
        ("--to systemd --host 10.0.0.1=A --protocol bft", "would tolerate no fault"),
        ("--to systemd --host 10.0.0.1=A --protocol my:Own", "write each node's config.toml yourself"),
        ("--to systemd --host 10.0.0.1=A --lie 0", "need --protocol bft"),
        ("--to kubernetes", "give the name of the container image"),
        ("--to kubernetes --image x --host 10.0.0.1=A", "--host is for"),
        ("--to kubernetes --image x --namespace a.b", "--namespace 'a.b': give at most 63"),
        ("--to kubernetes --image x --cluster-domain a..b", "give a DNS name"),
        ("--to systemd --host 10.0.0.1=A --namespace a", "--namespace and --cluster-domain are for"),
        ("--to nomad", "'nomad' is not one of"),
    ],
)
def test_bad_input_gets_an_error_and_leaves_no_files(options: str, reason: str, tmp_path: Path) -> None:
    assert reason in deploy(tmp_path / "c", *options.split(), code=2).stderr
    assert list(tmp_path.iterdir()) == []


def test_an_existing_folder_is_not_changed(tmp_path: Path) -> None:
    (tmp_path / "notes").touch()
    assert "not an empty folder" in deploy(tmp_path, "--to", "systemd", *THREE_HOSTS, code=2).stderr
    assert [path.name for path in tmp_path.iterdir()] == ["notes"]
    assert deployment.load(tmp_path) is None
