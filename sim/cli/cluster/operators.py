"""Commands with which several operators prepare and change a BFT cluster: `keys`, `committee` and `consent`."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click

from consensus.bft.committee import CommitteeError, committee_counts
from node.admin.backup import recovery, surveying
from node.admin.deployment import files as deployment
from node.admin.deployment import operators, review
from node.admin.deployment.files import PORT
from node.admin.deployment.operators import MEMBER_FILE, CommitteeFile, PublicMember
from node.admin.errors import ClusterError
from node.admin.members import consenting
from node.io.config.config import BY_DOMAINS, MACHINES
from node.io.file_lookup import is_dir
from node.storage import first_state
from sim.cli.cluster.model_settings import parse, set_option
from sim.cli.cluster.options import common, given_options, hint, say, show, warn, without_cluster
from sim.cli.tables import Grid
from sim.local import disaster

stop_option = click.option(
    "--stop",
    type=click.IntRange(0),
    help="With bft: how many nodes may fail, by stopping or by lying.  [default: (nodes - 1) / 3]",
)
lie_option = click.option(
    "--lie",
    type=click.IntRange(0),
    help="With bft: how many of the failed nodes may lie instead of just stopping.  [default: --stop, up to (nodes - 1) / 3]",
)
trust_option = click.option(
    "--trust",
    metavar="FINGERPRINT|FOLDER",
    help="How to verify the data of a BFT cluster: the fingerprint that `backup` printed, or the old cluster's folder.",
)


def tolerance(nodes: int, stop: int | None, lie: int | None) -> tuple[int, int]:
    """Return --stop and --lie with their defaults. Raises ClusterError."""
    try:
        return committee_counts(nodes, stop, lie)
    except CommitteeError as error:
        raise ClusterError(str(error)) from None


def read_disk_options(texts: Sequence[str]) -> dict[str, Path | None]:
    """Return node -> the copy of its data folder, or None if the text names none. Raises ClusterError."""
    disks: dict[str, Path | None] = {}
    for text in texts:
        node, equals, copy = text.partition("=")
        if node in disks:
            raise ClusterError(f"--disk {node} is given twice")
        if equals and not (copy and is_dir(Path(copy))):
            raise ClusterError(
                f"--disk {text}: there is no such folder; write NODE=FOLDER, with a copy of the node's data folder"
            )
        disks[node] = Path(copy) if equals else None
    return disks


@click.command()
@click.argument("target", type=click.Path(path_type=Path), metavar="NEW_FOLDER", help="The folder to create.")
@click.option("--name", required=True, help="Name of your member, such as alice.")
@click.option(
    "--host",
    required=True,
    metavar="ADDRESS=DOMAIN",
    help="The host at which the other members will reach yours, and its power domain, such as 10.0.0.1=A.",
)
@click.option(
    "--port",
    type=click.IntRange(1, 65535),
    default=PORT,
    show_default=True,
    help="The port on which a node listens for other nodes and for the Python client.",
)
@without_cluster
def keys(target: Path, name: str, host: str, port: int) -> dict[str, Any]:
    """Create the keys for your own member of a BFT cluster that has several operators.

    Give the other operators only member.toml, which is public. Keep the other files secret, and back them up."""
    [place] = deployment.read_hosts([host], port)
    member = operators.create_keys(target, name, place.domain, place.address)
    say(f"{target}: the keys of {name}. Keep this folder secret, and back it up.")
    say(f"Hand over only {target / MEMBER_FILE}")
    return {"folder": str(target), "public": str(target / MEMBER_FILE), "member": member.table()}


@click.command()
@click.argument("file", type=click.Path(path_type=Path), help="The committee's file, to write or to show.")
@click.argument(
    "members", nargs=-1, type=click.Path(path_type=Path), metavar="[MEMBER_FILE]...", help="The member.toml of each operator."
)
@stop_option
@lie_option
@click.option(
    "--machine",
    type=click.Choice(MACHINES),
    default=MACHINES[0],
    show_default=True,
    help="What the cluster replicates: ranking (the model) or kv (a key-value store).",
)
@set_option
@click.option(
    "--backup",
    type=click.Path(path_type=Path),
    metavar="FOLDER",
    help="Make the committee for a cluster that will be recovered from this backup.",
)
@click.option(
    "--disk",
    "disks",
    multiple=True,
    metavar="NODE=FOLDER",
    help="Make the committee for a cluster that will be recovered from copies of the nodes' data folders. Repeat the "
    "option for each copy.",
)
@trust_option
@click.option(
    "--follows",
    type=click.Path(path_type=Path),
    metavar="FOLDER",
    help="Make the next committee of a running cluster. FOLDER is the one that `deploy` has made for you.",
)
@without_cluster
def committee(
    file: Path, members: tuple[Path, ...], stop: int | None, lie: int | None, machine: str, assignments: tuple[str, ...],
    backup: Path | None, disks: tuple[str, ...], trust: str | None, follows: Path | None,
) -> dict[str, Any]:  # fmt: skip
    """Write FILE, which lists the members and settings of a new BFT cluster with several operators. Give the member.toml of
    each operator after it. Without these files, the command shows an existing FILE. With --follows, FILE lists the members
    that a running cluster is to have next, and the operators give it to `consent`.

    FILE has no secrets, so you can send it to all operators. The command warns of settings that weaken the cluster. Before
    they start their nodes, all operators must compare the fingerprint that `deploy` or `recover` prints."""
    if not members:
        if given := given_options("stop", "lie", "machine", "assignments", "backup", "disks", "trust", "follows"):
            raise ClusterError(f"{given} is for a new committee; name the {MEMBER_FILE} of each operator after {file}")
        read = operators.read_committee(file)
        return _report(read, review.warnings(read))
    public = [operators.read_member(path) for path in members]
    if follows is not None:
        if given := given_options("machine", "assignments", "backup", "disks", "trust"):
            raise ClusterError(f"{given}: with --follows, only the members, --stop and --lie can change, so leave it out")
        chosen = None if stop is None and lie is None else tolerance(len(public), stop, lie)
        made = consenting.propose(follows, public, chosen)
        warnings = review.warnings(made)
        if "first_state" in made.settings:
            say(f"This cluster was recovered, so a newcomer needs your node's {first_state.FILE} beside {file.name}.")
    elif backup is None and not disks and trust is None:
        stop, lie = tolerance(len(public), stop, lie)
        made = operators.assemble(public, machine=machine, stop=stop, lie=lie, settings={"ranking": parse(assignments)})
        warnings = review.warnings(made)
    else:
        found = _old_state(backup, disks, trust)
        made = _for_recovery(public, found, stop, lie)
        warnings = recovery.review_committee(found, made)
    operators.write_committee(file, made)
    return _report(made, warnings)


@click.command()
@click.argument("file", type=click.Path(path_type=Path), help="The file that `committee --follows` has made.")
@click.option("--withdraw", is_flag=True, help="Take your consent back, unless the change has begun.")
@common
def consent(file: Path, withdraw: bool, folder: Path) -> dict[str, Any]:
    """Let your member of a BFT cluster with several operators consent to the next committee, which FILE describes. First look
    at it with `committee FILE`, and compare the fingerprint with the other operators and with each newcomer.

    The members change when a quorum has consented and the new nodes have caught up. Your consent holds for a day, or until your
    node restarts. Run the command again to renew it or to see the progress, and after the change to update your folder."""
    later = operators.read_committee(file)
    consenting.check(folder, later)
    shown = _report(later, review.warnings(later))
    return {**shown, **consenting.consent(folder, later, hint, withdraw=withdraw)}


def _old_state(backup: Path | None, disks: Sequence[str], trust: str | None) -> surveying.Survey:
    """Read a backup or copies of disks, as `recover` will, and print how far they go. Raises ClusterError."""
    if given := given_options("machine", "assignments"):
        raise ClusterError(f"{given}: the {'old cluster' if disks else 'backup'} decides this, so leave it out")
    if not disks:
        if backup is None or trust is None:
            raise ClusterError(
                "give both --backup and --trust, with the fingerprint that `backup` has printed or your old folder"
            )
        found = disaster.survey(backup, trust=trust)
        say(f"{backup}: the state after log entry {found.index}")
        warn([found.doubt] if found.doubt else [])
        return found
    if backup is not None:
        raise ClusterError("give either --backup or --disk; the new cluster begins with one state")
    if trust is None or not is_dir(Path(trust)):
        raise ClusterError("--disk needs --trust with your folder of the old cluster, which has the keys that verify the disks")
    found = disaster.survey(Path(trust), read_disk_options(disks))
    if found.committee is None:
        raise ClusterError(f"--trust {trust}: not the folder of a BFT cluster")
    show_disks(found)
    say(f"Together: the state after log entry {found.index}")
    if not found.complete:
        reason = found.doubt or "these disks are no quorum"
        warn([f"{reason}, so acknowledged writes may be lost; each operator will need --unsafe to recover"])
    return found


def show_disks(found: surveying.Survey) -> None:
    """Print how far each disk goes, or why it cannot be used."""
    for node, index in found.found.items():
        say(f"{node}: readable, up to log entry {index}")
    for node, reason in found.lost.items():
        hint(f"{node}: LOST: {reason}")


def _for_recovery(public: list[PublicMember], found: surveying.Survey, stop: int | None, lie: int | None) -> CommitteeFile:
    """Return a committee that begins with the state and the settings of an old cluster. Raises ClusterError."""
    assert found.committee is not None  # with `trust`, only a backup of a BFT cluster is read
    if stop is None and lie is None:
        stop, lie = recovery.tolerance_for(found.committee, len(public))
    stop, lie = tolerance(len(public), stop, lie)
    settings = operators.without_paths(recovery.new_settings(found, len({member.domain for member in public})))
    return operators.assemble(public, machine=found.machine, stop=stop, lie=lie, settings=settings)


def _report(committee: CommitteeFile, warnings: list[str]) -> dict[str, Any]:
    decided = show_committee(committee)
    say(f"Fingerprint: {committee.fingerprint}")
    warn(warnings)
    return {**decided, "warnings": warnings}


def _show_change(later: CommitteeFile) -> dict[str, Any]:
    """Print how a later committee differs from the one before it, and return that for --json."""
    before, after = operators.predecessor(later).roster, later.roster
    joining = [name for name in after.names if name not in before.names]
    leaving = [name for name in before.names if name not in after.names]
    say(f"This is committee {after.epoch} of the cluster {later.cluster}.")
    say(f"Joining: {', '.join(joining) or 'nobody'}. Leaving: {', '.join(leaving) or 'nobody'}.")
    return {"epoch": after.epoch, "joining": joining, "leaving": leaving}


def show_committee(committee: CommitteeFile) -> dict[str, Any]:
    """Print what a committee's file decides, and return it for --json."""
    rows = [(one.id, one.domain, str(one.address), one.key.hex()[:16]) for one in committee.members]
    show(Grid("committee", ("member", "domain", "address", "key begins"), rows, spare=("key begins",)))
    say(f"Members that may fail: {committee.stop}; Byzantine among them: {committee.lie}. State machine: {committee.machine}")
    say(
        f"A write needs {committee.quorum} of the {len(rows)} members, and a client believes an answer from {committee.lie + 1}."
        " The power domains take turns as leaders."
    )
    settings = [
        f"{name}.{key}={review.written(value)}" for name, table in committee.settings.items() for key, value in table.items()
    ]
    say(f"Settings: {', '.join(sorted(settings)) or 'the defaults'}")
    return {
        **committee.values(),
        **({} if committee.history is None else _show_change(committee)),
        "quorum": committee.quorum,
        "leaders": BY_DOMAINS,
        "cluster": committee.cluster,
        "fingerprint": committee.fingerprint,
    }
