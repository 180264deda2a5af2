"""What all changes of members have in common, in a local cluster and in a deployed one: the lock of the folder, the record of
unfinished commands (`joining.py`), and the steps that need a client (`member_changes.py`). The functions raise ClusterError."""

import contextlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import trio

from consensus.raft.membership import LEAVING, OLD, VOTER, Member, read_texts
from node import system
from node.admin import blocking, connection, joining
from node.admin.access import Access
from node.admin.errors import FAILED, ClusterError
from node.admin.members import committee_statuses, member_changes
from node.admin.members.member_changes import ChangeRefused, Configured, Progress, Wanted
from node.io import fork
from node.io.client.file import CLIENT_FILE
from node.io.config import file as config_file
from node.io.config.abilities import abilities_of
from node.io.config.plugins import is_plugin
from node.io.file_lookup import glob, is_dir

WAIT_SECONDS: Final = 60.0
"""Default time that a change may take."""


@contextlib.contextmanager
def alone(folder: Path) -> Iterator[None]:
    """Make sure that no other command changes the members at the same time. Raises ClusterError."""
    if not is_dir(folder):
        raise ClusterError(f"{folder}: there is no such folder")
    with contextlib.ExitStack() as stack:
        try:
            stack.enter_context(system.locked(folder, wait=False, opener=fork.private_descriptor))
        except BlockingIOError:
            raise ClusterError(f"{folder}: another command is changing the members; wait until it has ended", FAILED) from None
        yield


def show(where: Access) -> dict[str, Any]:
    """Return `leader`, `members` and `spare` (how many more nodes may fail before writes stop) of a running cluster, as its
    leader reports them. Without a leader, `members` comes from the node with the longest log, and `leader` and `spare` are
    None."""
    if is_plugin(where.protocol):
        raise ClusterError(
            f"{where.folder}: this command is for the built-in protocols, and the protocol here is {where.protocol}; use `status`"
        )
    if abilities_of(where.protocol).changes_committee:
        return blocking.run(_show_committee, where)
    return blocking.run(member_changes.show, connection.connected(where))


async def _show_committee(where: Access) -> dict[str, Any]:
    async with connection.connected(where) as client:
        return await committee_statuses.show(client, where.address.lie or 0)


def change(
    where: Access, wanted: Wanted, wait: float, progress: Progress, asked: trio.Event | None = None, goal: Wanted | None = None,
) -> dict[str, Any]:  # fmt: skip
    """Change the members, and return them (`member_changes.change`)."""
    client = connection.connected(where)
    return blocking.run(member_changes.change, client, configured(where.folder), wanted, wait, progress, asked, goal)


def catch_up(where: Access, name: str, wait: float, progress: Progress) -> None:
    """Wait until a node has applied the log (`member_changes.catch_up`)."""
    blocking.run(member_changes.catch_up, connection.connected(where), name, wait, progress)


def take_out(where: Access, name: str, wait: float, progress: Progress) -> dict[str, Any]:
    """Take a node out of the members, and return the others. Its certificate stays valid. The caller must be `alone`."""
    # Before the change, so that a later `add` never takes up a node that has been removed.
    unfinished = joining.load(where.folder)
    joining.end(where.folder, name)
    try:
        return change(where, lambda members: [member for member in members if member.name != name], wait, progress)
    except ChangeRefused:
        joining.save(where.folder, unfinished)
        raise


def promote(where: Access, name: str, wait: float, progress: Progress) -> dict[str, Any]:
    """Let a learner vote, and return the members. The caller must be `alone`."""
    result = change(where, lambda members: [one.at(VOTER) if one.name == name else one for one in members], wait, progress)
    catch_up(where, name, wait, progress)
    joining.save(where.folder, [one for one in joining.load(where.folder) if one.node != name or one.replaces])
    return result


def end_changes_of(folder: Path, removed: str) -> None:
    """Forget the unfinished commands that were adding or replacing a node which is now removed."""
    joining.save(folder, [one for one in joining.load(folder) if removed not in (one.node, one.replaces)])


def configured(folder: Path) -> Configured:
    """Read the configurations of the nodes, also of those that are no longer members."""
    found = [config_file.parse(path) for path in glob(folder / "nodes", "[!.]*/config.toml")]
    return Configured(
        witnesses={config["node"] for config in found if config.get("witness")},
        commit_domains=max((config.get("storage", {}).get("commit_domains", 1) for config in found), default=1),
    )


def check_replaceable(where: Access, name: str) -> Member:
    """Return the member `name`. Raises ClusterError if the cluster does not have it, or is already removing or replacing it."""
    members = {member.name: member for member in read_texts(show(where)["members"]).members}
    if name not in members:
        raise ClusterError(f"{name} is no longer a member; `remove {name}` also revokes its certificate")
    if members[name].stage in (OLD, LEAVING):
        raise ClusterError(
            f"{name} is being removed or replaced already; `members` shows how far that is. To give it up, `remove` the new node"
        )
    return members[name]


def advice_to_copy(files: Sequence[str]) -> str:
    """Return the advice to give the clients these files again, after the members have changed."""
    return (
        f"If programs have a copy of {' or '.join(files)}, copy it to them again. Running clients follow the change, but one that"
        f" starts must reach a member that its {CLIENT_FILE} lists"
    )
