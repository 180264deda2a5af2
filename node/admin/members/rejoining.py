"""Plain `replace` for a BFT cluster. A member whose disk is lost, damaged or restored from a copy keeps its name and key, so the
committee need not change. It gives up its files (`node.storage.forgetting`) and rejoins (`consensus.bft.storage.rejoining`)."""

import contextlib
from collections.abc import Mapping
from typing import Any, Final, TypedDict

import trio

from node.admin import blocking, connection
from node.admin.deployment import files as deployment
from node.admin.deployment import kubernetes, systemd
from node.admin.errors import FAILED, ClusterError
from node.admin.folder import SIGNING_KEY, ClusterFolder
from node.io.client import file as client_file
from node.io.client.client import Client
from node.io.client.types import NodeUnavailable
from node.io.file_lookup import exists
from node.io.security import keys
from node.replica.status import StatusFields, is_rejoining

ANSWER_SECONDS: Final = 3.0
"""A member that does not report its status within this time counts as down."""


class Instructions(TypedDict):
    """What an operator must do to let a member on another machine rejoin."""

    node: str
    where: str
    commands: list[str]


def instructions(deployed: deployment.Deployment, name: str) -> Instructions:
    """Return what lets a member of a deployed cluster rejoin. Changes nothing. Raises ClusterError if the folder has no such
    member, or if the others could not let it rejoin."""
    own = {member.id: member for member in deployed.own_members}
    if name not in own:
        raise ClusterError(f"{deployed.folder} has the keys of {', '.join(own)}, not of {name!r}")
    require_key(deployed, name, own[name].key)

    async def ask_others() -> dict[str, StatusFields | None]:
        async with connection.connected_to(client_file.load(deployed.client_folder(deployment.OPERATOR))) as client:
            return await ask_members(client, [member.id for member in deployed.members if member.id != name])

    require_quorum(name, blocking.run(ask_others), deployed.quorum)
    if exists(deployed.folder / kubernetes.SECRETS):
        pod = kubernetes.pods_of(deployed.folder, [name])[name]
        where = f"in the cluster's namespace, once the ConfigMap {kubernetes.NAME}-first-start is gone (this deletes the volume)"
        commands = [f"kubectl delete pvc data-{pod} --wait=false", f"kubectl delete pod {pod}"]
    else:
        where = f"as root on {own[name].address.host}"
        commands = ["systemctl stop ridethrough", systemd.DECLARE_LOST, "systemctl start ridethrough"]
    return {"node": name, "where": where, "commands": commands}


def require_key(cluster: ClusterFolder, name: str, public: bytes) -> None:
    """Refuse to let `name` give up its files unless its folder has its signing key, without which it can never start again.
    `public`: the key that the other members know. Raises ClusterError."""
    path = cluster.node_folder(name) / SIGNING_KEY
    try:
        if keys.load_key(path).public == public:
            return
        problem = f"{path} is not the key that the other members know"
    except keys.SigningKeyError as error:
        problem = str(error)
    raise ClusterError(
        f"{name} is unchanged: {problem}. A member can rejoin only with its own key, so restore that file from a backup, or"
        f" from the member's host or Secret. If there is no copy, `replace {name} --new-key` puts a new member in its place",
        FAILED,
    )


def require_quorum(name: str, others: Mapping[str, StatusFields | None], quorum: int) -> None:
    """Refuse to let `name` give up its files unless a quorum of the `others` signs. Without one it could not rejoin, and its
    files may be what the cluster needs to go on. `others`: member -> its status, None if it is down. Raises ClusterError."""
    problems = [f"{other} {problem}" for other, status in others.items() if (problem := _why_not_signing(status))]
    signing = len(others) - len(problems)
    if signing < quorum:
        raise ClusterError(
            f"{name} is unchanged: it needs {quorum} other members to rejoin, but {signing} can sign ({', '.join(problems)})."
            " Bring them back first. If they are lost for good, only `recover` helps",
            FAILED,
        )


def count_signing(statuses: Mapping[str, StatusFields | None], rejoined: str = "") -> int:
    """Return how many members sign in time. `statuses`: member -> its status, None if it is down. `rejoined`: a member that has
    only just begun to sign, which the others may not have noticed yet."""
    reports = [failed for status in statuses.values() if status and isinstance(failed := status.get("failed"), list)]
    count = 0
    for name, status in statuses.items():
        # A member that is far behind answers like any other, but its votes are missing. One report of that may be a lie.
        is_missed = name != rejoined and 2 * sum(name in failed for failed in reports) > max(len(reports), 2)
        if not is_missed and not _why_not_signing(status):
            count += 1
    return count


def _why_not_signing(status: StatusFields | None) -> str:
    if status is None:
        return "does not answer"
    if is_rejoining(status):
        return "is rejoining"
    if status["storage_stalled"]:
        return "has a disk that hangs"
    return ""


async def ask_members(client: Client, names: list[str]) -> dict[str, StatusFields | None]:
    """Return the status of each of these members, or None if it does not answer."""
    statuses: dict[str, StatusFields | None] = dict.fromkeys(names)

    async def ask(name: str) -> None:
        with contextlib.suppress(NodeUnavailable):
            statuses[name] = await client.status(name, timeout_s=ANSWER_SECONDS)

    async with trio.open_nursery() as nursery:
        for name in names:
            nursery.start_soon(ask, name)
    return statuses


def rejoined(own: StatusFields, members: Mapping[str, StatusFields | None], quorum: int) -> dict[str, Any]:
    """Return the result of a replacement. `own`: the status of the member that has rejoined. `members`: those of all."""
    spare = count_signing(members, rejoined=own["node"]) - quorum
    return {"node": own["node"], "removed": "", "leader": own["facts"]["leader"], "members": list(members), "spare": spare}
