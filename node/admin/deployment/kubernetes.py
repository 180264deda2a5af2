"""Adds manifests for Kubernetes, and the files of a container image, to the files of a cluster on several machines."""

import base64
import json
import math
import re
import shlex
import shutil
import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from pathlib import Path
from typing import Any, Final

from node import cache
from node.admin.deployment.files import (
    COMMITTEE_FILE,
    CREDENTIALS,
    README,
    Deployment,
    about_clients,
    copy_program,
    fill,
    introduction,
)
from node.admin.errors import ClusterError
from node.admin.folder import CONFIG, SIGNING_KEY
from node.io.config.config import Address, Limits, Member
from node.io.durable_file import remove_folder, replace
from node.io.file_lookup import exists
from node.io.security import certificates
from node.io.security.certificates import AUTHORITIES, CERTIFICATE, KEY
from node.io.security.tls_files import key_of
from node.protocol import Rights
from node.storage.journal import segment_name

NAME: Final = "ridethrough"
"""Name of the StatefulSet and of the service that gives each pod a host name."""
PROBE: Final = "probe"
"""Name of the client that asks whether a node is ready."""
SECRETS, FIRST_START, MANIFESTS = "secrets.json", "first-start.json", "ridethrough.yaml"
RESTART: Final = "restart-pods.sh"
IMAGE_FOLDER: Final = "image"
DATA: Final = "/var/lib/ridethrough"
NAMESPACE, CLUSTER_DOMAIN = "default", "cluster.local"
"""What Kubernetes uses unless it is told otherwise."""
_LABEL: Final = r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?"
_IMAGE: Final = re.compile(r"(\[[0-9A-Fa-f:]+\]|[A-Za-z0-9])[A-Za-z0-9._:/@+-]*")
"""The characters of the name of an image."""
_USER: Final = 10001
"""User and group of the process in a pod."""
_ON_DELETE: Final = "updateStrategy: {type: OnDelete, rollingUpdate: null}"
"""The line of the StatefulSet that keeps Kubernetes from restarting pods by itself."""
_ONLY_POD: Final = f"{NAME}-0"
"""The pod of an operator who runs one member of a cluster."""


def members(count: int, port: int) -> tuple[Member, ...]:
    """Return the nodes of a cluster. Each has the name of its pod. Kubernetes chooses a pod's zone later, and puts all pods into
    different zones if there are enough. So each node gets a power domain of its own."""
    names = [f"{NAME}-{number}" for number in range(count)]
    return tuple(Member(name, name, Address(f"{name}.{NAME}", port)) for name in names)


def pods_of(folder: Path, nodes: Sequence[str]) -> dict[str, str]:
    """Return node -> the name of its pod. `nodes`: those whose files are in the cluster's folder."""
    if exists(folder / COMMITTEE_FILE):
        return dict.fromkeys(nodes, _ONLY_POD)
    return {node: node for node in nodes}


def dns_names(pod: str, namespace: str | None, domain: str | None, had: Sequence[str] = ()) -> list[str]:
    """Return all forms of the pod's name and of the name of the service for HTTP. A certificate must list each, because a
    wildcard cannot stand for the namespace. `namespace`, `domain`: if None, the latest among the names that the pod `had`, or
    else the default. Raises ClusterError."""
    usual_namespace, usual_domain = _latest_place(had)
    namespace = usual_namespace if namespace is None else namespace
    domain = usual_domain if domain is None else domain.removesuffix(".")
    if not re.fullmatch(_LABEL, namespace):
        raise ClusterError(f"--namespace {namespace!r}: give at most 63 lower-case letters, digits and inner dashes")
    if not re.fullmatch(rf"{_LABEL}(\.{_LABEL})*", domain):
        raise ClusterError(f"--cluster-domain {domain!r}: give a DNS name in lower case, such as {CLUSTER_DOMAIN}")
    endings = ("", f".{namespace}", f".{namespace}.svc", f".{namespace}.svc.{domain}")
    return [name + ending for name in (f"{pod}.{NAME}", f"{NAME}-http") for ending in endings]


def _latest_place(names: Sequence[str]) -> tuple[str, str]:
    """Return the namespace and the DNS domain that were last added to the names of a certificate, or else the defaults."""
    known = [found for name in names if (found := re.fullmatch(rf"{NAME}-http\.([^.]+)\.svc\.(.+)", name))]
    return (known[-1][1], known[-1][2]) if known else (NAMESPACE, CLUSTER_DOMAIN)


class Kubernetes:
    """The nodes are the pods of a StatefulSet. `image`: name of the container image, which the operator builds. `namespace`,
    `domain`: where the pods will run, and the DNS domain of that Kubernetes cluster; None: the default."""

    def __init__(self, image: str, namespace: str | None = None, domain: str | None = None) -> None:
        if not _IMAGE.fullmatch(image):
            raise ClusterError(f"--image {image!r}: give the name of an image, such as registry.example.org/ridethrough:1")
        self.image, self.namespace, self.domain = image, namespace, domain

    def hosts(self, member: Member) -> Sequence[str]:
        """Return the names by which HTTP clients reach the pod: its own name, that of the service for HTTP, and local ones."""
        # The member of one of several operators has a name and an address of their choice.
        pod = member.id if member.address.host == f"{member.id}.{NAME}" else _ONLY_POD
        names = (*dns_names(pod, self.namespace, self.domain), member.address.host, "localhost", "127.0.0.1")
        return tuple(dict.fromkeys(names))

    def settings(self, member: Member) -> Mapping[str, Any]:
        """Return the setting `data`: the folder for the node's data. It is not the root of the pod's volume, because some file
        systems have files of their own there."""
        return {"data": f"{DATA}/data"}

    def add_node_files(self, deployment: Deployment, member: Member) -> None:
        """Write nothing: a pod gets its files from the manifests."""

    def add_files(self, deployment: Deployment) -> None:
        """Write the manifests, the folder of the image, the script that restarts the pods, and a README.txt."""
        deployment.certify_client(PROBE, Rights.MONITORING)
        folder = deployment.folder
        write_secrets(folder, [member.id for member in deployment.own_members])
        (folder / FIRST_START).write_text(json.dumps(first_start(deployment), indent=1), encoding="utf-8")
        (folder / MANIFESTS).write_text(manifests(deployment, self.image), encoding="utf-8")
        _write_release(deployment, self.image, self.namespace)


def update(deployment: Deployment) -> list[str]:
    """Replace the folder of the image, the script and README.txt by those of this release. Returns warnings about what the
    operator must change in the manifests. If it is interrupted, call it again. Raises OSError or CertificateError.

    The manifests stay as they are, because the operator may have edited them. The empty journals of the first start are not
    written again: a node that got one a second time would have forgotten its votes."""
    path = deployment.folder / MANIFESTS
    text = path.read_text(encoding="utf-8") if exists(path) else ""  # the operator may keep it in a repository instead
    named = re.search(rf"^[ -]*image: *[\"']?({_IMAGE.pattern})", text, re.M)
    certificate = deployment.node_folder(deployment.own_members[0].id) / CERTIFICATE
    namespace, _ = _latest_place(certificates.inspect(certificate).hosts)
    _write_release(deployment, named[1] if named else "IMAGE", None if namespace == NAMESPACE else namespace)
    if not text or re.search(r"^[^#\n]*\bOnDelete\b", text, re.M):
        return []
    return [
        f"{path} lacks OnDelete: Kubernetes may stop a pod for an update although another one is down. Before you "
        f"apply it, add `{_ON_DELETE}` to the StatefulSet's spec, and set its memory limit to {memory_limit_gib(deployment)}Gi"
    ]


def _write_release(deployment: Deployment, image: str, namespace: str | None) -> None:
    """Write or overwrite the files that change with each release, and that the operator does not edit."""
    folder, sources = deployment.folder, deployment.folder / IMAGE_FOLDER
    if exists(sources):
        remove_folder(sources)
    copy_program(sources)
    probe = import_module("node.admin.deployment.pod_probe").__file__
    assert probe is not None
    shutil.copy(probe, sources / "probe.py")
    # This comes last, so that nobody can build an image from half of the files.
    replace(sources / "Dockerfile", _dockerfile().encode())
    script = fill(RESTART, pods=list(_pods(deployment).values()), quorum=deployment.quorum, own=deployment.own)
    replace(folder / RESTART, script.encode(), 0o777)
    replace(folder / README, _readme(deployment, image, namespace).encode())


def write_secrets(folder: Path, nodes: Sequence[str]) -> None:
    """Write or overwrite the Secret with the files of all nodes. Its keys have the form POD.FILE."""
    values: dict[str, str] = {}
    for node, pod in pods_of(folder, nodes).items():
        values |= {f"{pod}.{name}": path.read_text(encoding="utf-8") for name, path in _pod_files(folder, node).items()}
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": f"{NAME}-nodes"}, "stringData": values}
    replace(folder / SECRETS, json.dumps(secret, indent=1).encode(), 0o600)


def _pod_files(folder: Path, node: str) -> dict[str, Path]:
    """Return the name of each file that a node gets in its pod -> where it is in the cluster's folder."""
    home, probe = folder / "nodes" / node, folder / "clients" / PROBE
    files = {name: home / name for name in (CONFIG, *CREDENTIALS)}
    files |= {name: home / name for name in (SIGNING_KEY, AUTHORITIES) if exists(home / name)}
    # After a renewal that was killed, a key may still have its temporary name.
    files[KEY] = key_of(files[CERTIFICATE], files[KEY])
    return files | {"probe.pem": probe / CERTIFICATE, "probe-key.pem": key_of(probe / CERTIFICATE, probe / KEY)}


def _pods(deployment: Deployment) -> dict[str, str]:
    return pods_of(deployment.folder, [member.id for member in deployment.own_members])


def first_start(deployment: Deployment) -> dict[str, Any]:
    """Return the ConfigMap with an empty journal for each node. As long as it exists, a node without data starts with its empty
    journal."""
    journals = {pod: deployment.node_folder(node) / "data" / segment_name(1) for node, pod in _pods(deployment).items()}
    return {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": f"{NAME}-first-start"},
        "binaryData": {name: base64.b64encode(path.read_bytes()).decode() for name, path in journals.items()},
    }


def manifests(deployment: Deployment, image: str) -> str:
    """Return the StatefulSet, its services and its disruption budget as YAML, with comments for people who change them."""
    first = deployment.own_members[0]
    return fill(
        MANIFESTS,
        names=list(_pods(deployment).values()),
        files=list(_pod_files(deployment.folder, first.id)),
        image=image,
        user=_USER,
        port=first.address.port,
        http=deployment.http_port,
        low_port=deployment.has_low_port(first),
        zones=_zones(deployment),
        quorum=deployment.quorum,
        bft=deployment.has_committee,
        own_address=first.address if deployment.own else None,
        segment=segment_name(1),
        on_delete=_ON_DELETE,
        memory_gib=memory_limit_gib(deployment),
    )


def memory_limit_gib(deployment: Deployment) -> int:
    """Return the memory that a node may need with the largest state that its limits allow, rounded up. With less, a cluster could
    run for months, and then be killed at every start: all nodes have the same state, and a start needs it twice. A ranking
    model that learns needs up to three times its size, while a snapshot and a digest each keep the old content of changed rows.

    The parts are those of the table in docs/reference/configuration.md."""
    limits, has_committee = Limits(**deployment.settings.get("limits", {})), deployment.has_committee
    is_ranking = deployment.machine == "ranking"
    machine_bytes = limits.max_state_bytes + (limits.max_state_bytes // 4 if is_ranking else 0)  # with the lists of seen items
    parts = {
        "process": (125 if is_ranking else 75) << 20,
        "connections": 2 * limits.connection_bytes + (70 << 20),
        "uncommitted commands": limits.max_inflight_bytes * (len(deployment.members) if has_committee else 1),
        "log entries": (256 + 16) << 20,
        "waiting queries": 2 * limits.queries_in_queue * (128 << 10),
        "state": (machine_bytes + limits.max_result_bytes) * (4 if has_committee else 2),
        "a digest beside a snapshot": machine_bytes if is_ranking and not has_committee else 0,
    }
    return math.ceil(sum(parts.values()) / (1 << 30))


def _zones(deployment: Deployment) -> int:
    """Return over how many zones the pods must be spread, so that a quorum is left without any one of them."""
    count = len(deployment.members)
    if not deployment.has_committee:
        return min(3, count)
    return math.ceil(count / max(1, count - deployment.quorum))


def _dockerfile() -> str:
    return f"""\
FROM python:{sys.version_info.major}.{sys.version_info.minor}-slim
WORKDIR /opt/ridethrough
COPY requirements.txt .
RUN pip install --no-cache-dir -r requirements.txt
COPY . .
# A pod on another model of processor compiles again at its first start, and keeps the code on its volume.
ENV {cache.VARIABLE}=/opt/ridethrough/cache
RUN python -m node.io --compile
RUN chmod -R a+rX . && python -m compileall -q .
USER {_USER}
"""


def _readme(deployment: Deployment, image: str, namespace: str | None) -> str:
    option = f" -n {namespace}" if namespace else ""
    kubectl, pods = f"kubectl{option}", len(deployment.own_members)
    restart, restart_all = f"sh {RESTART}{option}", f"{kubectl} delete pod -l app={NAME}"
    about_restart = f"""\
{RESTART} restarts one pod after the other, and waits as long as the cluster cannot spare the next one. You may interrupt
it, and run it again. `kubectl rollout restart` restarts nothing here. If the cluster has no quorum anyway, as after its
certificates have expired, or if you accept that it stops for a while, restart without waiting:

    {restart_all}"""
    if deployment.quorum == len(deployment.members):
        restart, about_restart = restart_all, "This cluster needs every node for a quorum, so it stops during a restart."
    binary_clients = "Clients of the binary protocol must run in the pods' namespace."
    whose_keys = "all nodes"
    after_loss = ""
    if deployment.has_committee:
        after_loss = " Once the ConfigMap is gone, such a node rejoins by itself."
    if deployment.own:
        address = deployment.own_members[0].address
        binary_clients = f"The other operators and all clients must reach the service {NAME}-member at {address}."
        whose_keys = "your node"
    return f"""\
{introduction(deployment)}

Build the image, and make it available to Kubernetes:

    docker build -t {shlex.quote(image)} image && docker push {shlex.quote(image)}

Then start the cluster:

    {kubectl} apply -f {SECRETS} -f {FIRST_START} -f {MANIFESTS}
    {kubectl} wait statefulset/{NAME} --for=jsonpath='{{.status.readyReplicas}}'={pods} --timeout=24h &&
      {kubectl} delete configmap {NAME}-first-start && rm {FIRST_START}

The last line deletes the empty journals. Without it, a node whose volume is lost would start with one. The others would notice
that, but if all volumes were lost, the cluster would begin again without its data.{after_loss}

HTTP clients use https://{NAME}-http.{namespace or NAMESPACE}.svc:{deployment.http_port}.
If the pods run in another namespace, add its names to the certificates: renew them as below, with --namespace.
{binary_clients}

Certificates expire after two years. `ridethrough cluster certificates renew --folder` with this folder renews them. Then run:

    {kubectl} apply -f {SECRETS} && {restart}

To upgrade, run `ridethrough cluster deploy --update` of the new release with this folder. Build and push the image as above,
but with a new tag. Write its name into both lines `image:` of {MANIFESTS}. If that file lacks the word OnDelete,
mend it first, as docs/how-to/upgrade-a-cluster.md says. Then run:

    {kubectl} apply -f {MANIFESTS} && {restart}

{about_restart}

{MANIFESTS}     has no secrets, and may be changed and kept in a repository.
{SECRETS}         has the keys of {whose_keys}.
{about_clients(deployment, "export, configure and download backups")}
ca/                  makes certificates for this cluster. Keep ca-key.pem secret, and never copy it to Kubernetes.
"""
