"""The command `deploy`, which creates the files of a cluster on several machines."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import click

from node.admin import deployment, kubernetes, systemd
from node.admin.deployment import README, Platform
from node.admin.errors import ClusterError
from node.io.config.config import MACHINES, RAFT
from sim.cli.cluster.options import common, say, warn
from sim.scenario.scenario import MAX_NODES

SYSTEMD: Final = "systemd"
KUBERNETES: Final = "kubernetes"
NODES: Final = 3


@click.command()
@click.argument("target", type=click.Path(path_type=Path), metavar="NEW_FOLDER")
@click.option("--to", "platform", type=click.Choice((SYSTEMD, KUBERNETES)), required=True, help="What runs the nodes.")
@click.option(
    "--host",
    "hosts",
    multiple=True,
    metavar="ADDRESS=DOMAIN",
    help="systemd: a host, and its power domain (hosts that lose power together). Once for each host.",
)
@click.option("--nodes", type=click.IntRange(1, MAX_NODES), help=f"kubernetes: number of nodes  [default: {NODES}]")
@click.option("--image", help="kubernetes: name of the container image, which you build from the folder `image`.")
@click.option("--namespace", help=f"kubernetes: the pods' namespace, for certificates  [default: {kubernetes.NAMESPACE}]")
@click.option("--cluster-domain", help=f"kubernetes: its DNS domain, for certificates  [default: {kubernetes.CLUSTER_DOMAIN}]")
@click.option("--machine", type=click.Choice(MACHINES), default=MACHINES[0], show_default=True, help="State machine.")
@click.option("--port", type=click.IntRange(1, 65535), default=7101, show_default=True, help="Port for nodes and clients.")
@click.option("--http-port", type=click.IntRange(1, 65535), default=8101, show_default=True, help="Port for HTTP.")
@click.option("--protocol", default=RAFT, hidden=True)
@common
def deploy(
    target: Path, platform: str, hosts: tuple[str, ...], nodes: int | None, image: str | None, machine: str, port: int,
    http_port: int, protocol: str, folder: Path, namespace: str | None, cluster_domain: str | None,
) -> dict[str, Any]:  # fmt: skip
    """Create the files of a new cluster on several machines: for each node a folder to copy to its host, or manifests for
    Kubernetes. Raft only.

    README.txt in the new folder has the next steps."""
    if protocol != RAFT:
        raise ClusterError(f"`deploy` is for Raft only; for {protocol}, write each node's config.toml yourself")
    runs: Platform
    if platform == SYSTEMD:
        if nodes is not None or image is not None:
            raise ClusterError("--nodes and --image are for `--to kubernetes`; with systemd, give a --host for each node")
        if namespace is not None or cluster_domain is not None:
            raise ClusterError("--namespace and --cluster-domain are for `--to kubernetes`")
        if not hosts:
            raise ClusterError("give a --host for each node, such as --host 10.0.0.1=A --host 10.0.0.2=B --host 10.0.0.3=C")
        runs, members = systemd.Systemd(), deployment.read_hosts(hosts, port)
    else:
        if hosts:
            raise ClusterError("--host is for `--to systemd`; Kubernetes chooses the hosts, so give --nodes")
        if not image:
            raise ClusterError("give the name of the container image, such as --image registry.example.org/ridethrough:1")
        runs, members = kubernetes.Kubernetes(image, namespace, cluster_domain), kubernetes.members(nodes or NODES, port)
    made, warnings = deployment.create(target, members, runs, machine=machine, http_port=http_port)
    say(f"{target}: cluster {made.cluster} with {len(members)} node{'s' * (len(members) > 1)}")
    for member in members if platform == SYSTEMD else ():
        say(f"  {made.node_folder(member.id)} is for the host {member.address.host} in domain {member.domain}")
    say(f"Next steps: {target / README}")
    warn(warnings)
    return {
        "folder": str(target),
        "cluster": made.cluster,
        "nodes": {member.id: {"domain": member.domain, "address": str(member.address)} for member in members},
        "warnings": warnings,
    }
