"""Follows the guides and the README.txt of `deploy --to kubernetes` against a real control plane, with real nodes."""

import contextlib
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import control_plane
import pytest
from control_plane import Command, Kubernetes
from documented_commands import ROOT, steps
from four_operators import NAMES, deploy, public_files, run

from sim.local.network.namespaces import address

pytestmark = [pytest.mark.slow, pytest.mark.process]

GUIDE, UPGRADE = (ROOT / "docs" / "how-to" / name for name in ("run-on-several-machines.md", "upgrade-a-cluster.md"))
OLD_IMAGE, NEW_IMAGE = "registry.example.org/ridethrough:1", "registry.example.org/ridethrough:2"
RELEASE_0_4_0 = "e566f9a4~"
FIRST, SECOND = "ridethrough-0", "ridethrough-1"
PAUSE = "sleep 5"
"""Gives the script time for more attempts, in which it must stop no pod."""

WRITE = """
import sys
from pathlib import Path
from node import kv
from node.io.client import file
from node.io.client.sync import SyncClient
from node.protocol import Consistency

where, number = file.load(Path(sys.argv[1])), int(sys.argv[2])
with SyncClient(where.members, where.tls, cluster=where.cluster, signing=where.signing) as client:
    client.submit(kv.put(b"key %d" % number, b"acknowledged"))
    for earlier in range(number):
        assert b"acknowledged" in client.query(kv.get(b"key %d" % earlier), Consistency.LINEARIZABLE).result
"""


@pytest.fixture
def kubernetes(tmp_path: Path) -> Iterator[Kubernetes]:
    if reason := control_plane.what_is_missing():
        pytest.skip(reason)
    with contextlib.ExitStack() as cleanup:
        yield Kubernetes(tmp_path, cleanup)


def block_of(page: Path, word: str) -> str:
    """Return the commands of the only step of a page that has this word."""
    [found] = [text for step in steps(page) if word in (text := "\n".join(step.commands))]
    return found


class Cluster:
    """A cluster's folder, and a client that writes whenever Kubernetes has stopped a pod. The write needs a quorum of the other
    pods, because the new pod does not start before it is acknowledged."""

    def __init__(self, kubernetes: Kubernetes, folder: Path) -> None:
        self.kubernetes, self.folder = kubernetes, folder
        self.stopped: list[str] = []
        self._writes = 0
        kubernetes.after_stop = self._after_stop

    def _after_stop(self, pod: str) -> None:
        self.stopped.append(pod)
        self.write()

    def write(self) -> None:
        """Write a key, and read all earlier ones."""
        self.kubernetes.as_client([sys.executable, "-c", WRITE, str(self.folder / "clients" / "default"), str(self._writes)])
        self._writes += 1

    def readme(self, word: str) -> str:
        """Return the only block of commands in README.txt that has this word, and a `cd` into the folder."""
        blocks = re.findall(r"\n\n((?:    .*\n)+)", (self.folder / "README.txt").read_text(encoding="utf-8"))
        [found] = [textwrap.dedent(block) for block in blocks if word in block]
        return f"cd {self.folder}\n{found}"

    def edit(self, old: str, new: str) -> None:
        path = self.folder / "ridethrough.yaml"
        text = path.read_text(encoding="utf-8")
        assert old in text
        path.write_text(text.replace(old, new), encoding="utf-8")

    def begin_until_it_waits(self, line: str, words: str) -> Command:
        self.stopped.clear()
        command = self.kubernetes.begin(line)
        self.kubernetes.wait(lambda: words in command.said or command.process.poll() is not None, f"it says {words!r}")
        assert command.process.poll() is None, command.said
        return command

    def renew_while_a_pod_is_down(self, line: str) -> None:
        kubernetes, pods = self.kubernetes, sorted(self.kubernetes.pods)
        before = kubernetes.file_in(FIRST, "node", "cert.pem").read_bytes()
        kubernetes.cut_power(FIRST)
        command = self.begin_until_it_waits(line, f"waiting to stop {SECOND}")
        assert self.stopped == []
        kubernetes.dark.clear()
        kubernetes.finish(command)
        assert self.stopped == pods[1:]
        assert kubernetes.file_in(FIRST, "node", "cert.pem").read_bytes() != before
        for pod in pods:
            assert (
                kubernetes.file_in(pod, "node", "cert.pem").read_bytes()
                == (self.folder / "nodes" / pod / "cert.pem").read_bytes()
            )

    def start_after_a_blackout(self) -> None:
        """Kubernetes has given up all pods, and the machine of the first one stays dark."""
        kubernetes, pods = self.kubernetes, set(self.kubernetes.pods)
        for pod in pods:
            kubernetes.cut_power(pod)
        for pod in sorted(pods):
            kubernetes.api("DELETE", f"pods/{pod}", {"gracePeriodSeconds": 0})
        kubernetes.dark = {FIRST}
        kubernetes.wait(lambda: kubernetes.ready() == pods - {FIRST}, "the other pods are ready")
        self.write()

    def images(self) -> set[str]:
        return {pod.image for pod in self.kubernetes.pods.values()}


def test_raft_follows_the_guides_and_keeps_its_quorum(kubernetes: Kubernetes) -> None:
    kubernetes.run(block_of(GUIDE, "--to kubernetes") + " --machine kv")
    cluster = Cluster(kubernetes, kubernetes.operator / "clusters" / "pods")
    kubernetes.run(block_of(GUIDE, "first-start.json"))
    assert kubernetes.api("GET", "configmaps/ridethrough-first-start") is None
    cluster.write()
    cluster.renew_while_a_pod_is_down(block_of(GUIDE, "renew --folder clusters/pods"))

    # An image that was never pushed costs one pod, and the same line goes on once it is corrected.
    roll_out = f"cd clusters/pods\n{block_of(UPGRADE, 'restart-pods.sh')}"
    kubernetes.run(block_of(UPGRADE, "clusters/pods --update"))
    cluster.edit(OLD_IMAGE, "registry.example.org/misspelled:2")
    command = cluster.begin_until_it_waits(roll_out, f"waiting for {FIRST} to take part")
    kubernetes.run(PAUSE)
    command.interrupt()
    assert cluster.stopped == [FIRST]
    cluster.edit("registry.example.org/misspelled:2", NEW_IMAGE)
    kubernetes.run(roll_out)
    assert cluster.images() == {NEW_IMAGE}

    # A pod that is cut off stays ready, so the disruption budget alone would let a second one go.
    kubernetes.links.silence("D3")
    cut_off = "cd clusters/pods; until ! kubectl exec -i ridethrough-2 -c node -- python probe.py write\ndo sleep 1; done"
    kubernetes.run(cut_off)
    command = cluster.begin_until_it_waits(roll_out, f"waiting to stop {FIRST}")
    kubernetes.wait(lambda: len(kubernetes.ready()) == 3, "the pod that is cut off is ready again")
    kubernetes.run(PAUSE)
    assert cluster.stopped == ["ridethrough-2"], command.said
    command.interrupt()
    kubernetes.links.restore("D3")

    kubernetes.after_stop = lambda pod: None
    kubernetes.run(block_of(GUIDE, "kubectl delete pod"))
    kubernetes.wait(lambda: len(kubernetes.ready()) == 3, "all pods are back")
    cluster.write()
    cluster.start_after_a_blackout()


def test_bft_follows_its_readme_in_a_restricted_namespace_and_keeps_its_quorum(kubernetes: Kubernetes) -> None:
    kubernetes.use_namespace("shop")
    kubernetes.run(
        f"ridethrough cluster deploy c --to kubernetes --image {OLD_IMAGE} --protocol bft --machine kv --namespace shop"
    )
    cluster = Cluster(kubernetes, kubernetes.operator / "c")
    kubernetes.run(cluster.readme("docker build"))
    kubernetes.run(cluster.readme("first-start.json"))
    cluster.write()
    kubernetes.run("ridethrough cluster certificates renew --folder c")
    cluster.renew_while_a_pod_is_down(cluster.readme("apply -f secrets.json &&"))

    kubernetes.run("ridethrough cluster deploy c --update")
    kubernetes.run(cluster.readme("docker build").replace(OLD_IMAGE, NEW_IMAGE))
    cluster.edit(OLD_IMAGE, NEW_IMAGE)
    kubernetes.cut_power("ridethrough-3")
    command = cluster.begin_until_it_waits(cluster.readme("apply -f ridethrough.yaml"), f"waiting to stop {FIRST}")
    assert cluster.stopped == []
    kubernetes.dark.clear()
    kubernetes.finish(command)
    assert cluster.images() == {NEW_IMAGE}
    cluster.start_after_a_blackout()


def test_a_cluster_of_release_0_4_0_is_mended_and_upgraded_with_all_pods_stopped(kubernetes: Kubernetes, tmp_path: Path) -> None:
    parts = ["consensus", "node", "ridethrough", "scripts", "sim"]
    archive = subprocess.run(["git", "archive", "--prefix=released/", RELEASE_0_4_0, *parts], cwd=ROOT, capture_output=True)
    if archive.returncode:
        pytest.skip("needs a clone with the commit of the release")
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=tmp_path, check=True)
    released = f"PYTHONPATH={tmp_path}/released python {tmp_path}/released/scripts/cluster.py"
    kubernetes.run(block_of(GUIDE, "--to kubernetes").replace("ridethrough cluster", released) + " --machine kv")
    cluster = Cluster(kubernetes, kubernetes.operator / "clusters" / "pods")
    kubernetes.run(cluster.readme("docker build"))
    kubernetes.run(cluster.readme("first-start.json"))
    kubernetes.wait(lambda: len(kubernetes.ready()) == 3, "all pods are ready")

    kubernetes.run(block_of(UPGRADE, "clusters/pods --update"))
    assert "mend the StatefulSet" in kubernetes.finish(kubernetes.begin("sh restart-pods.sh", cluster.folder), code=1)
    [(old, new)] = re.findall(r"Replace the line `(.*?)` by `(.*?)`", UPGRADE.read_text(encoding="utf-8"))
    cluster.edit(old, new)
    cluster.edit(OLD_IMAGE, NEW_IMAGE)
    kubernetes.after_stop = lambda pod: None  # no write can succeed meanwhile
    kubernetes.run(f"cd clusters/pods\n{block_of(UPGRADE, 'kubectl delete pod')}")
    kubernetes.wait(lambda: len(kubernetes.ready()) == 3, "all pods are back")
    assert cluster.images() == {NEW_IMAGE}
    cluster.write()


def test_one_of_several_operators_restarts_only_while_the_others_are_a_quorum(kubernetes: Kubernetes) -> None:
    folder = kubernetes.operator
    for number, name in enumerate(NAMES, 1):
        run("keys", folder / name / "keys", "--name", name, "--host", f"{address(number)}=D{number}")
    run("committee", folder / "committee.toml", *public_files(folder), "--machine", "kv")
    deploy(folder, "alice", "--to", "kubernetes", "--image", OLD_IMAGE)
    for name in NAMES[1:]:
        deploy(folder, name)

    def start(name: str) -> None:
        words = [sys.executable, "-m", "node.io", "--config", str(folder / name / "cluster" / "nodes" / name / "config.toml")]
        kubernetes.spawn(f"n{NAMES.index(name) + 1}", name, words, cwd=ROOT)

    start("bob")
    start("carol")
    cluster = Cluster(kubernetes, folder / "alice" / "cluster")
    kubernetes.run(cluster.readme("docker build"))
    kubernetes.run(cluster.readme("first-start.json"))
    cluster.write()
    command = cluster.begin_until_it_waits(cluster.readme("apply -f secrets.json &&"), "the other members are no quorum")
    kubernetes.run(PAUSE)
    assert cluster.stopped == []
    start("dave")
    kubernetes.finish(command)
    assert cluster.stopped == [FIRST]
