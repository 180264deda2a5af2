"""Prepares the files of a cluster on several machines for hosts with systemd. Adds a unit, the program, and instructions."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from typing import Any, Final

from node.admin.deployment.files import README, Deployment, copy_program, fill, introduction
from node.admin.folder import BATTERY
from node.io.config.config import BFT, Member
from node.io.durable_file import replace

UNIT: Final = "ridethrough.service"
PROGRAM: Final = "/opt/ridethrough"
HOME: Final = "/var/lib/ridethrough"
COMPILE: Final = f"cd {PROGRAM} && XDG_CACHE_HOME=/var/cache venv/bin/python -m node.io --compile"
"""The command that fills the cache folder of the unit. systemd gives that folder to the service's user when it starts."""
DECLARE_LOST: Final = f"cd {PROGRAM} && venv/bin/python -m node.io --config {HOME}/config.toml --declare-lost"


class Systemd:
    """Each node is a service of systemd on its own host."""

    def hosts(self, member: Member) -> Sequence[str]:
        """Return the host's address, and the names by which programs on the same host reach the node."""
        return tuple(dict.fromkeys((member.address.host, "localhost", "127.0.0.1")))

    def settings(self, member: Member) -> Mapping[str, Any]:
        """Return the setting `battery`: the name of the file that exists while the node runs on battery."""
        return {"battery": BATTERY}

    def add_node_files(self, deployment: Deployment, member: Member) -> None:
        """Write the unit, the program and a README.txt for a host."""
        home = deployment.node_folder(member.id)
        copy_program(home / "program")
        (home / UNIT).write_text(fill(UNIT, node=member.id), encoding="utf-8")
        (home / README).write_text(_host_readme(deployment, member), encoding="utf-8")

    def add_files(self, deployment: Deployment) -> None:
        """Write a README.txt for the operator."""
        replace(deployment.folder / README, _readme(deployment).encode())


def copy_command(member: Member) -> str:
    """Return the command that copies a node's folder to its host. It must be run in the cluster's folder."""
    return f"scp -r nodes/{member.id} {_target(member)}"


def _host_readme(deployment: Deployment, member: Member) -> str:
    return f"""\
Node {member.id} of the cluster {deployment.cluster}, for the host {member.address.host} in the power domain {member.domain}.

The host needs systemd, Python 3.11 or newer with venv, and a correct clock. Copy this folder there, as {HOME}.
Then run as root on the host:

    cp -r {HOME}/program {PROGRAM} && python3 -m venv {PROGRAM}/venv
    {PROGRAM}/venv/bin/pip install -r {PROGRAM}/requirements.txt && chmod -R a+rX {PROGRAM}
    {COMPILE}
    cp {HOME}/{UNIT} /etc/systemd/system/ && systemctl enable --now ridethrough

`journalctl -u ridethrough` shows the node's log. The other hosts must reach the ports {member.address.port} (nodes and clients)
and {deployment.http_port} (HTTP).

Use this folder only once. If the host's disk is lost, the node must not start again with a copy of `data`, because it has
forgotten its votes. {_after_loss(deployment, member)}
"""


def _after_loss(deployment: Deployment, member: Member) -> str:
    if deployment.protocol == BFT:
        return f"""Put this folder in place without `data`, and run this before you start the service. The node then signs
nothing until it has rejoined. Do the same after you have restored an older copy of its disk.

    {DECLARE_LOST}"""
    return f"Replace it by a node with a new name: `ridethrough cluster replace {member.id} --host ADDRESS=DOMAIN`."


def _readme(deployment: Deployment) -> str:
    copies = "".join(f"    {copy_command(member)}\n" for member in deployment.own_members)
    renewed = "".join(f"    scp nodes/{one.id}/*.{{pem,txt}} {_target(one)}/\n" for one in deployment.own_members)
    privilege = "download backups" if deployment.protocol == BFT else "change the members"
    return f"""\
{introduction(deployment)}

Copy the folder of each new node to its host. The README.txt in it has the commands to run there.

{copies}
When all nodes run, delete the empty journals here, so that no node ever starts with one again:

    rm -r nodes/*/data

Certificates expire after two years. `ridethrough cluster certificates renew --folder` with this folder renews them. Then copy
them to each host; the running node reads them within seconds. After `certificates revoke`, copy revoked.txt in the same way.

{renewed}
clients/default/   for programs that use the cluster
clients/operator/  for you: this client may also {privilege}
ca/                makes certificates for this cluster. Keep ca-key.pem secret, and never copy it to a host.
"""


def _target(member: Member) -> str:
    host = member.address.host
    return shlex.quote(f"root@{f'[{host}]' if ':' in host else host}:{HOME}")
