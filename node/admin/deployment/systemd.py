"""Prepares the files of a cluster on several machines for hosts with systemd. Adds a unit, the program, its installer, and
instructions."""

import shlex
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from node.admin.deployment import install
from node.admin.deployment.files import README, Deployment, about_clients, copy_program, fill, introduction
from node.admin.deployment.install import UNIT
from node.admin.folder import BATTERY
from node.io.config.config import Member
from node.io.durable_file import replace, sync_tree

INSTALLER: Final = "install.py"
DECLARE_LOST: Final = f"cd {install.PROGRAM} && venv/bin/python -m node.io --config {install.HOME}/config.toml --declare-lost"


class Systemd:
    """Each node is a service of systemd on its own host."""

    def hosts(self, member: Member) -> Sequence[str]:
        """Return the host's address, and the names by which programs on the same host reach the node."""
        return tuple(dict.fromkeys((member.address.host, "localhost", "127.0.0.1")))

    def settings(self, member: Member) -> Mapping[str, Any]:
        """Return the setting `battery`: the name of the file that exists while the node runs on battery."""
        return {"battery": BATTERY}

    def add_node_files(self, deployment: Deployment, member: Member) -> None:
        """Write or overwrite the program, its installer, the unit and a README.txt for a host."""
        home = deployment.node_folder(member.id)
        shutil.rmtree(home / "program", ignore_errors=True)  # the installer refuses a program that is incomplete
        copy_program(home / "program")
        replace(home / INSTALLER, Path(install.__file__).read_bytes())
        replace(home / UNIT, fill(UNIT, node=member.id, low_port=deployment.has_low_port(member)).encode())
        replace(home / README, _host_readme(deployment, member).encode())

    def add_files(self, deployment: Deployment) -> None:
        """Write a README.txt for the operator."""
        replace(deployment.folder / README, _readme(deployment).encode())


def update(deployment: Deployment) -> None:
    """Replace the program, the unit and the instructions in the folder of an existing cluster by those of this release."""
    for member in deployment.own_members:
        Systemd().add_node_files(deployment, member)
        sync_tree(deployment.node_folder(member.id))
    Systemd().add_files(deployment)


def copy_command(member: Member) -> str:
    """Return the command that copies a node's folder to its host, and installs it. It must be run in the cluster's folder."""
    host = member.address.host
    target = shlex.quote(f"root@[{host}]:" if ":" in host else f"root@{host}:")
    return f"scp -r nodes/{member.id} {target} && ssh root@{host} python3 {member.id}/{INSTALLER}"


def _host_readme(deployment: Deployment, member: Member) -> str:
    return f"""\
Node {member.id} of the cluster {deployment.cluster}, for the host {member.address.host} in the power domain {member.domain}.

The host needs systemd, Python 3.15 or newer with venv, a package index for pip, and a correct clock. Copy this folder to the
host, for example into /root, and run this there as root:

    python3 {member.id}/{INSTALLER}

It puts the program into {install.PROGRAM} and the node's files into {install.HOME}, and starts the node, now and after
every boot. Run it again from a new copy of this folder to upgrade the node or to renew its certificates. If the host has another
node, add --replace.

`journalctl -u ridethrough` shows the node's log. The other hosts must reach the ports {member.address.port} (nodes and clients)
and {deployment.http_port} (HTTP).

The folder `data` is for the first start. If the host's disk is lost, the node has forgotten its votes.
{_after_loss(deployment, member)}
"""


def _after_loss(deployment: Deployment, member: Member) -> str:
    if deployment.has_committee:
        return f"""Run {INSTALLER} with --declare-lost. The node then signs nothing until it has rejoined.
Let only one member rejoin at a time. First run `ridethrough cluster replace {member.id}` on the operator's folder, which also
brings the newest committee into this one."""
    return f"Replace it by a node with a new name: `ridethrough cluster replace {member.id} --host ADDRESS=DOMAIN`."


def _changing(deployment: Deployment) -> str:
    """Return the item of the operator's README.txt that says how a BFT committee changes."""
    if deployment.own:
        return """\
- `ridethrough cluster consent NEW.toml --folder .` consents to other members. Any operator makes that file with
  `ridethrough cluster committee NEW.toml MEMBER_FILE... --follows .`. Run `consent` again after the change. An operator whose key
  is lost or stolen makes new keys under a new name.
"""
    if deployment.has_committee:
        return """\
- `ridethrough cluster add --host ADDRESS=DOMAIN --folder .` and `remove NODE` change the members. If a member's key is lost or
  stolen, use `replace NODE --new-key --host ADDRESS=DOMAIN`.
"""
    return ""


def _readme(deployment: Deployment) -> str:
    copies = "".join(f"    {copy_command(member)}\n" for member in deployment.own_members)
    return f"""\
{introduction(deployment)}

Copy the folder of each node to its host, and install it there. If a host has a node of another cluster, add --replace.

{copies}
When all nodes run, delete the empty journals here, so that no node ever starts with one again:

    rm -r nodes/*/data

Whenever a node's folder has changed, copy it to its host and run install.py again. These commands change the folders:

- Certificates expire after two years. `ridethrough cluster certificates renew --folder .` renews them. The nodes
  use new certificates and revocations without a restart.
- `ridethrough cluster deploy . --update` puts the program of a newer release into the folders. That restarts each node, so wait
  between two hosts until `ridethrough cluster status --folder .` shows that the node has caught up.
{_changing(deployment)}
{about_clients(deployment, "export, configure, download backups and change the members")}
ca/                  makes certificates for this cluster. Keep ca-key.pem secret, and never copy it to a host.
"""
