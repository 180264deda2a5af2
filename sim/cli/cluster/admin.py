"""Commands that work on the files of a cluster, and need no running node: `deploy`, `certificates`, `backup`, `recover`."""

import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from node.admin import progress
from node.admin.backup import recovery, surveying
from node.admin.deployment import files as deployment
from node.admin.deployment import kubernetes, operators, review, systemd
from node.admin.deployment.files import HTTP_PORT, PORT, README, Deployment, Platform
from node.admin.errors import ClusterError
from node.admin.folder import ClusterFolder
from node.admin.renewing import CertificateEntry, Renewal, Revocation
from node.io.config.abilities import abilities_of
from node.io.config.config import BFT, MACHINES, PROTOCOLS, RAFT, Member
from node.io.file_lookup import exists
from node.protocol import Rights
from node.version import VERSION
from node.wording import counted
from sim.cli.cluster.model_settings import parse, set_option
from sim.cli.cluster.operators import (
    lie_option,
    read_disk_options,
    show_committee,
    show_disks,
    stop_option,
    tolerance,
    trust_option,
)
from sim.cli.cluster.options import common, given_options, hint, say, show, wants_json, warn
from sim.cli.tables import Grid
from sim.local import disaster
from sim.local.folder import layout, renewing
from sim.local.supervisor.control import Control
from sim.scenario.scenario import MAX_NODES
from sim.script.options import shape_of

SYSTEMD: Final = "systemd"
KUBERNETES: Final = "kubernetes"
NODES: Final = 3
BFT_NODES: Final = 4
_COMPARE: Final = "Compare with all other operators, before you start the node:"
_CONFIRM: Final = "Each member above must have an operator of its own, who confirms this fingerprint."
_GIVE_HOSTS: Final = "give a --host for each node, such as --host 10.0.0.1=A --host 10.0.0.2=B --host 10.0.0.3=C"

_committee_option: Final = click.option(
    "--committee",
    "committee_file",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="With several operators: the file that the command `committee` has written.",
)
_keys_option: Final = click.option(
    "--keys",
    "keys_folder",
    type=click.Path(path_type=Path),
    metavar="FOLDER",
    help="With several operators: the folder that the command `keys` has made for you.",
)


@click.command()
@click.argument("target", type=click.Path(path_type=Path), metavar="NEW_FOLDER", help="The folder to create.")
@click.option(
    "--to",
    "platform",
    type=click.Choice((SYSTEMD, KUBERNETES)),
    help="Write the files for systemd or for Kubernetes. Required, except with --update.",
)
@click.option(
    "--update", is_flag=True, help="Prepare an upgrade: put this release's program into the folder of an existing cluster."
)
@click.option(
    "--host",
    "hosts",
    multiple=True,
    metavar="ADDRESS=DOMAIN",
    help="With systemd: a host and its power domain, such as 10.0.0.1=A. Hosts that lose power together are in the same "
    "domain. Repeat the option for each host.",
)
@click.option(
    "--nodes",
    type=click.IntRange(1, MAX_NODES),
    help=f"With Kubernetes: the number of nodes.  [default: {NODES}; with bft {BFT_NODES}]",
)
@click.option("--image", help="With Kubernetes: the name of the container image, which you will build from the folder `image`.")
@click.option(
    "--namespace",
    help=f"With Kubernetes: the pods' namespace, which their certificates must name.  [default: {kubernetes.NAMESPACE}]",
)
@click.option(
    "--cluster-domain",
    help=f"With Kubernetes: its DNS domain, which the pods' certificates must name.  [default: {kubernetes.CLUSTER_DOMAIN}]",
)
@click.option(
    "--machine",
    type=click.Choice(MACHINES),
    default=MACHINES[0],
    show_default=True,
    help="What the cluster replicates: ranking (the model) or kv (a key-value store).",
)
@set_option
@click.option(
    "--port",
    type=click.IntRange(1, 65535),
    default=PORT,
    show_default=True,
    help="The port on which a node listens for other nodes and for the Python client.",
)
@click.option(
    "--http-port",
    type=click.IntRange(1, 65535),
    default=HTTP_PORT,
    show_default=True,
    help="The port on which a node serves HTTP.",
)
@click.option("--protocol", default=RAFT, show_default=True, help="Protocol that replicates the log: raft or bft.")
@stop_option
@lie_option
@_committee_option
@_keys_option
@common
def deploy(
    target: Path, platform: str | None, hosts: tuple[str, ...], nodes: int | None, image: str | None, machine: str, port: int,
    http_port: int, protocol: str, folder: Path, namespace: str | None, cluster_domain: str | None, assignments: tuple[str, ...],
    stop: int | None, lie: int | None, committee_file: Path | None, keys_folder: Path | None, update: bool,
) -> dict[str, Any]:  # fmt: skip
    """Create the files for a new cluster on several machines. For systemd, you get a folder for each node, which you copy to
    its host. For Kubernetes, you get manifests. The command connects to no host, and README.txt in the new folder has the
    next steps.

    Normally you hold the keys of all members. If a BFT cluster has several operators, use --committee and --keys to create
    the files of your own member only. The command then shows the committee's members and settings, and warns of any that
    weaken the cluster."""
    if update:
        return _update(target)
    if platform is None:
        raise ClusterError("say what runs the nodes: --to systemd or --to kubernetes")
    abilities = abilities_of(protocol)
    if not abilities.can_be_deployed:
        raise ClusterError(
            f"`deploy` is for {' and '.join(PROTOCOLS)}, because it installs no other code on the hosts; for {protocol}, write "
            "each node's config.toml yourself"
        )
    runs = _platform(platform, image, namespace, cluster_domain)
    if committee_file is not None or keys_folder is not None:
        if not abilities.byzantine and given_options("protocol"):
            raise ClusterError(f"--committee and --keys are for the protocol {BFT}")
        committee, own_keys = _committee_and_keys(
            committee_file, keys_folder, "hosts", "nodes", "machine", "assignments", "port", "stop", "lie"
        )
        if committee.history is None:
            made, warnings = operators.deploy(target, committee, own_keys, runs, http_port=http_port)
        elif platform == KUBERNETES:
            raise ClusterError("a node in Kubernetes cannot join a running cluster yet; use --to systemd")
        else:
            assert committee_file is not None
            made, warnings = operators.join(target, committee, own_keys, runs, http_port=http_port, beside=committee_file.parent)
        return _report_deployment(made, [*review.warnings(committee), *warnings], platform, committee)
    members = _members(platform, hosts, nodes or (BFT_NODES if abilities.byzantine else NODES), port)
    if abilities.byzantine:
        stop, lie = tolerance(len(members), stop, lie)
        operators.check_tolerance(members, stop, lie)
    elif stop is not None or lie is not None:
        raise ClusterError("--stop and --lie need --protocol bft")
    made, warnings = deployment.create(
        target,
        members,
        runs,
        machine=machine,
        http_port=http_port,
        settings={"ranking": parse(assignments)},
        protocol=protocol,
        stop=stop or 0,
        lie=lie or 0,
    )
    return _report_deployment(made, warnings, platform)


def _update(folder: Path) -> dict[str, Any]:
    """Put the program of this release into the folder of a deployed cluster. Raises ClusterError."""
    others = [name for name in click.get_current_context().params if name not in ("target", "update", "as_json")]
    if given := given_options(*others):
        raise ClusterError(f"--update changes only the program, so leave out {given}")
    made = deployment.load(folder)
    if made is None:
        raise ClusterError(f"{folder} is no folder that `deploy` has written; leave out --update to create a cluster")
    warnings = []
    if exists(folder / kubernetes.SECRETS):
        warnings = kubernetes.update(made)
    else:
        systemd.update(made)
    say(f"{folder} now has the program of Ridethrough {VERSION}. The nodes still run their old one.")
    say(f"Next steps: {folder / README}")
    warn(warnings)
    return {"folder": str(folder), "cluster": made.cluster, "version": VERSION, "warnings": warnings}


def _platform(name: str, image: str | None, namespace: str | None, cluster_domain: str | None) -> Platform:
    """Return what runs the nodes. Raises ClusterError if the command has options of the other platform."""
    if name == SYSTEMD:
        if given_options("nodes", "image"):
            raise ClusterError("--nodes and --image are for `--to kubernetes`; with systemd, give a --host for each node")
        if namespace is not None or cluster_domain is not None:
            raise ClusterError("--namespace and --cluster-domain are for `--to kubernetes`")
        return systemd.Systemd()
    if given_options("hosts"):
        raise ClusterError("--host is for `--to systemd`; Kubernetes chooses the hosts, so give --nodes")
    if not image:
        raise ClusterError("give the name of the container image, such as --image registry.example.org/ridethrough:1")
    return kubernetes.Kubernetes(image, namespace, cluster_domain)


def _members(platform: str, hosts: Sequence[str], pods: int, port: int) -> tuple[Member, ...]:
    if platform == KUBERNETES:
        return kubernetes.members(pods, port)
    if not hosts:
        raise ClusterError(_GIVE_HOSTS)
    return deployment.read_hosts(hosts, port)


def _committee_and_keys(file: Path | None, keys_folder: Path | None, *decided: str) -> tuple[operators.CommitteeFile, Path]:
    """Return the committee and the folder of keys. `decided`: the command's parameters that the committee's file replaces."""
    if file is None or keys_folder is None:
        raise ClusterError("give both --committee, the file that `committee` has made, and --keys, the folder from `keys`")
    if given := given_options(*decided):
        raise ClusterError(f"{given}: {file} decides this for all operators, so leave it out")
    return operators.read_committee(file), keys_folder


def _report_committee(committee: operators.CommitteeFile) -> dict[str, Any]:
    """Print what the operator accepts by starting the node, and return the keys for --json."""
    decided = show_committee(committee)
    say(f"{_COMPARE} {committee.fingerprint}")
    say(_CONFIRM)
    return {"fingerprint": committee.fingerprint, "committee": decided}


def _report_deployment(
    made: Deployment, warnings: list[str], platform: str, committee: operators.CommitteeFile | None = None
) -> dict[str, Any]:
    members = made.members if committee is None else [one.member for one in committee.members]
    say(f"{made.folder}: cluster {made.cluster} with {counted(len(members), 'node')}")
    for member in made.own_members if platform == SYSTEMD else ():
        say(f"  {made.node_folder(member.id)} is for the host {member.address.host} in domain {member.domain}")
    shared = {"own": made.own, **_report_committee(committee)} if committee else {}
    say(f"Next steps: {made.folder / README}")
    warn(warnings)
    return {
        "folder": str(made.folder),
        "cluster": made.cluster,
        "nodes": {member.id: {"domain": member.domain, "address": str(member.address)} for member in members},
        "warnings": warnings,
        **shared,
    }


# Certificates


@click.group("certificates", invoke_without_command=True)
@common
def certificates(folder: Path) -> dict[str, Any] | None:
    """List the cluster's certificates with their rights and the days until they expire, or issue, renew or revoke them.

    This works whether or not the cluster is running, and even after the certificates have expired. Running nodes use changed
    files within seconds."""
    context = click.get_current_context()
    if context.invoked_subcommand is not None:
        if ParameterSource.COMMANDLINE in map(context.get_parameter_source, ("folder", "as_json")):
            raise ClusterError(f"write --folder and --json after `certificates {context.invoked_subcommand}`")
        return None
    found = renewing.certificates_of(folder)
    show(_certificate_table(found))
    return {"certificates": found}


@certificates.command()
@click.argument("name", help="The new client's name.")
@click.argument(
    "rights",
    type=click.Choice(("monitoring", "application", "operator")),
    metavar="RIGHTS",
    help="With monitoring, the client may read metrics and the status. With application, it may also rank, record, and manage"
    " single items and users. With operator, it may also export, configure, publish and reset.",
)
@common
def issue(name: str, rights: str, folder: Path) -> CertificateEntry:
    """Make the folder clients/NAME, with a certificate for a new client. The nodes accept it at once."""
    entry = renewing.issue(folder, name, Rights[rights.upper()])
    say(f"{Path(entry['path']).parent}: the folder of {entry['name']}, with the rights '{rights}'")
    return entry


@certificates.command()
@click.argument(
    "names", nargs=-1, metavar="[NODE|CLIENT]...", help="The nodes or clients whose certificates to renew.  [default: all]"
)
@click.option("--namespace", help="With Kubernetes: add to the certificates the names that the pods have in this namespace.")
@click.option(
    "--cluster-domain", help="With Kubernetes: add to the certificates the names that the pods have in this DNS domain."
)
@common
def renew(names: tuple[str, ...], namespace: str | None, cluster_domain: str | None, folder: Path) -> Renewal:
    """Renew the named certificates, or all of them.

    They keep their names, rights and keys, so the sessions of clients continue. Only a revoked node or client gets a new key.
    The certificate of the cluster's authority is also renewed, with the same key, if it would expire before the others."""
    result = renewing.renew(folder, names, namespace, cluster_domain)
    show(_certificate_table(result["renewed"]))
    if result["authority"]:
        say("The authority's certificate was renewed too. If other machines use this cluster, copy ca.pem to them.")
    _remind(result)
    return result


@certificates.command()
@click.argument("name", metavar="NODE|CLIENT", help="The node or client whose certificates to revoke.")
@common
def revoke(name: str, folder: Path) -> Revocation:
    """Revoke all certificates of a node or client. Its connections are closed."""
    result = renewing.revoke(folder, name)
    hint(f"{result['name']} is revoked; `certificates renew {result['name']}` gives it a new key and certificate")
    _remind(result)
    return result


def _certificate_table(found: list[CertificateEntry]) -> Grid:
    """Return a table of the certificates and when they expire."""
    rows = [
        (
            entry["name"],
            str(entry["days_left"]),
            entry["not_after"][:10],
            entry["rights"] or "",
            "revoked" if entry["revoked"] else "expired" if entry["days_left"] < 0 else "",
        )
        for entry in found
    ]
    return Grid("certificates", ("name", "days left", "ends", "rights", ""), rows, right=frozenset({"days left"}))


def _remind(result: Renewal | Revocation) -> None:
    if result["elsewhere"]:
        say("The nodes of this cluster run on other machines. Copy the changed files to them, as README.txt in the folder says.")


# Backups, and a cluster that has lost nodes for good


@click.command()
@click.argument("target", type=click.Path(path_type=Path), metavar="NEW_FOLDER", help="The folder to create.")
@common
def backup(target: Path, folder: Path) -> dict[str, Any]:
    """Write the cluster's state to a new or empty folder. The cluster may be running.

    A local cluster is read from its disks, and a deployed one over the network. Use `recover` to make a new cluster from the
    backup. For a BFT cluster, keep the fingerprint that this command prints, because `recover` needs it to verify the
    backup."""
    with progress.shown("backing up", 100, unit="%") as watch:
        about = disaster.backup(folder, target, watch)
    trust = f" --trust {about['fingerprint']}" if "fingerprint" in about else ""
    command = f"`recover {shlex.quote(str(target))} NEW_FOLDER{trust}`"
    hint(f"{target}: the state after log entry {about['index']}; make a cluster of it with {command}")
    if trust:
        hint("Keep the fingerprint after --trust apart from the backup: it tells this cluster's keys from a forger's.")
    if about["version"] == surveying.VERSION:
        hint("The committee has changed. Keep this fingerprint for new backups, because former members can fool an earlier one.")
    return about


@click.command()
@click.argument("source", type=click.Path(path_type=Path), help="A backup, or the folder of a cluster.")
@click.argument("place", type=click.Path(path_type=Path), metavar="NEW_FOLDER", help="The folder of the new cluster.")
@click.option("--nodes", type=int, help="Number of nodes of a new local cluster.  [default: 5; BFT: as before]")
@click.option("--domains", type=int, help="Number of power domains of a new local cluster.  [default: 3; BFT: one for each node]")
@click.option(
    "--to",
    "platform",
    type=click.Choice((SYSTEMD, KUBERNETES)),
    metavar=SYSTEMD,
    help="Write files for several hosts, as `deploy` does, instead of making a local cluster.",
)
@click.option(
    "--host",
    "hosts",
    multiple=True,
    metavar="ADDRESS=DOMAIN",
    help="With --to: a host and its power domain, such as 10.0.0.1=A. Repeat the option for each host.",
)
@click.option("--port", type=click.IntRange(1, 65535), help=f"With --to: port for nodes and clients.  [default: {PORT}]")
@click.option("--http-port", type=click.IntRange(1, 65535), help=f"With --to: port for HTTP.  [default: {HTTP_PORT}]")
@click.option(
    "--disk",
    "disks",
    multiple=True,
    metavar="NODE[=FOLDER]",
    help="Recover from this node's disk, and ignore those that you do not name. For a deployed cluster, add a FOLDER with "
    "a copy of the node's data. May be repeated.",
)
@trust_option
@_committee_option
@_keys_option
@click.option("--unsafe", is_flag=True, help="Go on although acknowledged writes may be lost.")
@click.option("--yes", is_flag=True, help="With --unsafe: do not ask for confirmation.")
@common
def recover(
    source: Path, place: Path, nodes: int | None, domains: int | None, platform: str | None, hosts: tuple[str, ...],
    port: int | None, http_port: int | None, disks: tuple[str, ...], unsafe: bool, yes: bool, folder: Path,
    trust: str | None, committee_file: Path | None, keys_folder: Path | None,
) -> dict[str, Any]:  # fmt: skip
    """Create a new cluster with the state and the settings of SOURCE, which is a backup or the folder of a stopped cluster.
    SOURCE is not changed.

    The new cluster is a local one. With --to systemd, NEW_FOLDER gets the files for several hosts instead, as from `deploy`.
    If a BFT cluster has several operators, add --committee and --keys to get the files of your own member only.

    If less than a majority of the disks (with BFT, less than a quorum) is readable and up to date, acknowledged writes may be
    lost. The command then lists what is left, and goes on only with --unsafe and after asking you.

    The command warns of anything that it cannot carry over, and of a committee that differs from the old cluster or has
    settings that weaken it."""
    shared = None
    if committee_file is not None or keys_folder is not None:
        shared = _committee_and_keys(committee_file, keys_folder, "hosts", "nodes", "domains", "port")
    _check_platform(platform, hosts, local_options=(nodes, domains), ports=(port, http_port), has_committee=shared is not None)
    members = deployment.read_hosts(hosts, port or PORT)
    layout.require_unused(place)  # now, because reading a large state takes long
    found = _survey(source, read_disk_options(disks), trust)
    if not found.complete:
        _ask_for_consent(found, bool(disks), unsafe, yes)
    made: ClusterFolder
    if shared is not None:
        made, warnings = recovery.recover_own_member(found, place, *shared, http_port or HTTP_PORT)
        domain_count = len({member.domain for member in shared[0].members})
        next_step = f"Next steps: {place / README}"
    elif members:
        made, warnings = recovery.recover_deployment(found, place, members, http_port or HTTP_PORT)
        warnings += recovery.lost_tolerance(found, len(members))
        domain_count = len({member.domain for member in members})
        next_step = f"Next steps: {place / README}"
    else:
        if nodes is None and found.committee is not None:
            nodes = len(found.committee.members)
        node_count, domain_count = shape_of(nodes, domains, BFT if found.committee else RAFT)
        made = local = disaster.recover(found, place, node_count, domain_count, archive=False)
        warnings = [*layout.warnings(local), *recovery.lost_tolerance(found, node_count)]
        next_step = "Start it with `up`"
    if found.complete and found.doubt:
        warnings.insert(0, found.doubt)
    _, not_kept = recovery.settings_for(found, domain_count)
    entry = found.index
    hint(f"{place}: a new cluster with the state after entry {entry}, from {found.source}. {next_step}")
    of_committee = _report_committee(shared[0]) if shared else {}
    warn([*(f"not kept: {text}" for text in not_kept), *warnings])
    return {
        "folder": str(made.folder), "cluster": made.cluster, "index": entry, "from": found.source, "complete": found.complete,
        "readable": found.found, "lost": found.lost, "not_kept": not_kept, "warnings": warnings, **of_committee,
    }  # fmt: skip


def _check_platform(
    platform: str | None,
    hosts: Sequence[str],
    *,
    local_options: Sequence[int | None],
    ports: Sequence[int | None],
    has_committee: bool,
) -> None:
    """Raises ClusterError unless the options of `recover` describe a local cluster, or one on hosts with systemd."""
    if platform == KUBERNETES:
        raise ClusterError(
            "a cluster cannot be recovered to Kubernetes: a pod gets its first data from a ConfigMap, which holds at most 1 MiB."
            " Recover it to hosts with --to systemd, or leave out --to for a local cluster"
        )
    if platform is None:
        if has_committee:
            raise ClusterError("--committee and --keys need --to systemd")
        if hosts or any(ports):
            raise ClusterError("--host, --port and --http-port need --to systemd")
    elif any(option is not None for option in local_options):
        raise ClusterError("--nodes and --domains are for a local cluster; with systemd, give a --host for each node")
    elif not hosts and not has_committee:
        raise ClusterError(_GIVE_HOSTS)


def _survey(source: Path, disks: dict[str, Path | None], trust: str | None) -> surveying.Survey:
    """Read SOURCE, and print what is left of it. Raises ClusterError."""
    running = Control(source).running
    down = f"`down --folder {shlex.quote(str(source))}`"
    refusal = ClusterError(f"{source}: the cluster is running; stop it with {down}, or the new one would lack its next writes")
    if running and not disks:
        raise refusal
    # A minority of the disks promises nothing anyway. So what one node has can be rescued while the others serve.
    found = disaster.survey(source, disks, trust=trust)
    if running and found.complete:
        raise refusal
    show_disks(found)
    return found


def _ask_for_consent(found: surveying.Survey, chosen: bool, unsafe: bool, yes: bool) -> None:
    """Raises ClusterError unless the user accepts that writes may be lost. `chosen`: --disk has named the disks."""
    newest = f"that of {found.source}, up to entry {found.index}"
    enough = "quorum" if found.committee else "majority"
    too_many = "too many for a quorum" if found.committee else "a majority of the voters"
    if found.doubt:
        message = f"The readable disks may lack acknowledged writes: {found.doubt}. Their log ends at entry {found.index}"
        advice = "Add the disks of further members if you can; to go on with these, add --unsafe"
    elif found.meets_every_quorum:
        message = (
            f"The readable disks ({found.source}) are no quorum. Their log ends at entry {found.index}. It has every acknowledged"
            " write only if none of them is an older copy or comes from a Byzantine member, and nothing can prove that"
        )
        advice = "Add or repair another disk if you can; to go on with these, add --unsafe"
    elif chosen:
        message = (
            f"The readable disks that --disk names are no {enough} of the voters. Their newest log is {newest}. The new cluster"
            " lacks all other writes, even if they were acknowledged"
        )
        advice = "To go on, add --unsafe"
    else:
        message = (
            f"{len(found.lost)} of {len(found.lost) + len(found.found)} disks are lost, {too_many}. The newest log"
            f" that is left is {newest}. All writes after it are lost, even if they were acknowledged"
        )
        advice = "Try to repair a disk first; to go on with what is left, add --unsafe"
    if not unsafe:
        raise ClusterError(f"{message}. {advice}")
    say(f"{message}.")
    if not yes and (wants_json() or not click.confirm("Create a new cluster from what is left?")):
        raise ClusterError("nothing was changed, because you did not consent; to consent in advance, add --unsafe --yes")
