"""Changes the members of a running cluster: adds, removes and replaces nodes. The cluster is a local one, or one on several
machines (`node.admin.deployment.files`)."""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, Final, TypedDict

import trio

from consensus.quorum import is_quorum, spare
from consensus.raft.membership import LEARNER, LEAVING, OLD, VOTER, Member, Membership, read_texts
from node.admin.deployment import files as deployment
from node.admin.deployment import kubernetes, systemd
from node.admin.errors import FAILED, ClusterError
from node.admin.folder import node_names
from node.io import fork
from node.io.client import file as client_file
from node.io.client.client import Client
from node.io.client.types import ClientError, NodeUnavailable
from node.io.config import file as config_file
from node.io.config.addresses import contact
from node.io.config.config import RAFT
from node.replica.status import StatusFields
from sim.local import blocking, operate, rejoining
from sim.local.folder import access, layout, renewing
from sim.local.folder.layout import RELAY, Cluster
from sim.local.supervisor.control import Control
from sim.local.supervisor.supervisor import Supervisor

WAIT_SECONDS: Final = 60.0
"""Default time that a change may take."""
INVITE_SECONDS: Final = 10.0
"""How long `invite` tries to find a leader that accepts the change."""
LEADER_SECONDS: Final = 3.0
"""How long `show` waits for a leader. After that, it asks every connected node for the members."""
LAG_SECONDS: Final = 0.5
"""A node has caught up if it applies everything that is committed at some moment within this time."""
REPORT_SECONDS: Final = 2.0
"""Time between two reports of how far a new node is."""
_POLL_SECONDS: Final = 0.05

Progress = Callable[[str], None]
"""Called with a line of text whenever the change has made a step."""
Wanted = Callable[[Sequence[Member]], Sequence[Member]]
"""Returns the members after a change, given the present ones."""
Connection = AbstractAsyncContextManager[Client]


class Invitation(TypedDict):
    """The result of `invite`."""

    node: str
    folder: str
    """The new node's files."""
    copy: str
    """The command that copies them to the other machine."""
    replaces_witness: bool


def show(folder: Path) -> dict[str, Any]:
    """Return `leader`, `members` and `spare` (how many more nodes may fail before writes stop) of a running cluster, as its
    leader reports them. Without a leader, `members` comes from the node with the longest log, and `leader` and `spare` are None.
    Raises ClusterError."""
    return blocking.run(_show, operate.connected(access.load(folder)))


def add(
    folder: Path, domain: str | None, wait: float, progress: Progress, *, learner: bool = False, witness: bool = False,
    votes: int = 1,
) -> dict[str, Any]:  # fmt: skip
    """Add a new node. `domain`: its power domain. None: the one with the fewest nodes, if possible one with power and network.
    `learner`: the node gets the log, but does not vote. `witness`: it votes and stores the log, but does not apply it. `votes`:
    how many votes the node has. `wait`: how many seconds the change may take. Returns the members. Raises ClusterError; nothing
    has changed then, unless the message says that the change has begun or may have begun."""
    with _alone(folder):
        return _join(folder, domain, None, wait, progress, learner=learner, witness=witness, votes=votes)


def replace(folder: Path, name: str, domain: str | None, wait: float, progress: Progress) -> dict[str, Any]:
    """Replace a node by a new one in the same domain, or in `domain`. The old node may be lost already. It stays a member
    until the new one, a learner at first, has applied the log. A BFT member rejoins under its own name instead. Returns the
    members. Raises ClusterError."""
    with _alone(folder):
        if rejoining.is_bft(folder):
            if domain is not None:
                raise ClusterError("a BFT member rejoins under its own name, in its own domain; leave out --domain")
            return rejoining.rejoin(folder, name, wait, progress)
        place = _load(folder).node(name)
        replaced = _check_replaceable(folder, name)
        result = _join(
            folder, domain or place.domain, name, wait, progress,
            learner=replaced.stage == LEARNER, witness=place.witness, votes=replaced.votes,
        )  # fmt: skip
        return result | _forget(folder, name, progress)


def remove(folder: Path, name: str, wait: float, progress: Progress) -> dict[str, Any]:
    """Remove a node, and revoke its certificate. Its folder stays. Returns the members. Raises ClusterError."""
    with _alone(folder):
        if _runs_although_removed(folder, name):
            Control(folder.resolve()).ask(Supervisor.reload)
            progress(f"{name} is removed")
            return show(folder) | {"removed": name}
        _check_name(folder, name)
        result = blocking.run(
            _change, folder, lambda members: [member for member in members if member.name != name], wait, progress
        )
        if (deployed := deployment.load(folder)) is None:
            return result | _forget(folder, name, progress)
        renewing.revoke(folder, f"node/{name}")
        deployment.drop_node(deployed, name, systemd.Systemd())
    progress(f"{name} is removed, and its certificate is revoked. Copy revoked.txt to the other hosts, as README.txt says")
    return result | {"removed": name}


def promote(folder: Path, name: str, wait: float, progress: Progress) -> dict[str, Any]:
    """Let a learner vote. Returns the members. Raises ClusterError."""
    with _alone(folder):
        _check_name(folder, name)
        result = blocking.run(
            _change, folder, lambda members: [one.at(VOTER) if one.name == name else one for one in members], wait, progress
        )
        blocking.run(_catch_up, folder, name, wait, progress)
        return result


def invite(folder: Path, host: str, replaced: str | None, learner: bool = False, votes: int = 1) -> Invitation:
    """Prepare a new node that will run on another machine: write its files here, and begin to add it to the members. The change
    goes on by itself once the node runs. `host`: ADDRESS=DOMAIN. `replaced`: the member whose place and votes the node takes.

    Raises ClusterError. Nothing has changed then, unless the message says that the change may have begun."""
    deployed = deployment.load(folder)
    if deployed is None:
        raise ClusterError(f"{folder}: --host is only for clusters that `deploy` has made; without it, the new node runs here")
    with _alone(folder):
        _check_name(folder, replaced)
        deployed = deployment.load(folder) or deployed  # another command may have changed it before we had the lock
        if replaced is not None:
            old = _check_replaceable(folder, replaced)
            learner, votes = old.stage == LEARNER, old.votes
        connection = _connected(folder)
        node = deployment.add_node(deployed, host, systemd.Systemd(), replaced, _no_members(deployed, host, replaced))
        new = Member(node.id, LEARNER if learner else VOTER, contact(node), votes)
        asked = trio.Event()

        async def begin() -> None:
            async with connection as client:
                await _begin(
                    client,
                    lambda members: [*(one for one in members if one.name != replaced), new],
                    _witnesses(folder),
                    INVITE_SECONDS,
                    asked,
                )

        try:
            blocking.run(begin)
        except BaseException as error:
            if not asked.is_set() or isinstance(error, _Refused):
                deployment.undo_add(deployed, node.id, systemd.Systemd())
            raise
    return {
        "node": node.id,
        "folder": str(deployed.node_folder(node.id)),
        "copy": systemd.copy_command(node),
        "replaces_witness": replaced in _witnesses(folder),
    }


def _no_members(deployed: deployment.Deployment, host: str, replaced: str | None) -> list[str]:
    """Return the nodes that the files list on `host`, but that the leader does not know. An `invite` that was killed leaves
    such a node. Its name is not used again, because the files do not tell whether it has ever voted."""
    [new] = deployment.read_hosts([host], deployed.members[0].address.port)
    listed = [one.id for one in deployed.members if one.address == new.address and one.id != replaced]
    if not listed:
        return []
    try:
        shown = show(deployed.folder)
    except ClusterError:
        return []
    if shown["leader"] is None:
        return []
    return [name for name in listed if name not in read_texts(shown["members"]).names]


@contextlib.contextmanager
def _alone(folder: Path) -> Iterator[None]:
    """Make sure that no other command changes the members at the same time. Raises ClusterError."""
    if not folder.is_dir():
        raise ClusterError(f"{folder}: there is no such folder")
    with fork.private_descriptor(folder, os.O_RDONLY) as descriptor:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise ClusterError(f"{folder}: another command is changing the members; wait until it has ended", FAILED) from None
        yield


def _witnesses(folder: Path) -> set[str]:
    """Return the nodes that are witnesses according to their configurations, also those that are no longer members."""
    found = (config_file.parse(path) for path in (folder / "nodes").glob("[!.]*/config.toml"))
    return {config["node"] for config in found if config.get("witness")}


def _check_replaceable(folder: Path, name: str) -> Member:
    """Return the member `name`. Raises ClusterError if the cluster does not have it, or is already removing or replacing it."""
    members = {member.name: member for member in read_texts(show(folder)["members"]).members}
    if name not in members:
        raise ClusterError(f"{name} is no longer a member; `remove {name}` also revokes its certificate")
    if members[name].stage in (OLD, LEAVING):
        raise ClusterError(
            f"{name} is being removed or replaced already; `members` shows how far that is. To give it up, `remove` the new node"
        )
    return members[name]


def _check_name(folder: Path, name: str | None) -> None:
    """Check that the members of this cluster can be changed. If `name` is given, also check that the cluster has this node.
    Raises ClusterError."""
    deployed = deployment.load(folder)
    if deployed is None:
        cluster = _load(folder)
        if name is not None:
            cluster.node(name)
    elif deployed.protocol != RAFT:
        raise ClusterError(
            f"{folder}: the members of a BFT cluster cannot change. After a lost disk, a member rejoins: see README.txt"
        )
    elif (folder / kubernetes.SECRETS).exists():
        raise ClusterError(f"{folder}: the members of a cluster in Kubernetes cannot change yet")
    elif name is not None and name not in (names := node_names(folder)):
        raise ClusterError(f"there is no node {name!r}; there are: {', '.join(names)}")


def _connected(folder: Path) -> Connection:
    """Return a client of the cluster, to be opened with `async with`."""
    deployed = deployment.load(folder)
    if deployed is None:
        return operate.connected(_load(folder))
    return operate.connected_to(client_file.load(deployed.client_folder(deployment.OPERATOR)))


def _load(folder: Path) -> Cluster:
    if deployment.load(folder) is not None:
        raise ClusterError(f"{folder}: the nodes of this cluster run on other machines; say where with --host ADDRESS=DOMAIN")
    cluster = layout.load(folder)
    if cluster.protocol != RAFT:
        raise ClusterError(f"{folder}: only the members of a Raft cluster can change; the protocol here is {cluster.protocol}")
    if cluster.network != RELAY:
        raise ClusterError(f"{folder}: nodes in network namespaces cannot be added or removed while the cluster runs")
    if not Control(cluster.folder).running:
        raise Control(cluster.folder).not_running()
    return cluster


def _join(
    folder: Path, domain: str | None, replaced: str | None, wait: float, progress: Progress, *, learner: bool = False,
    witness: bool = False, votes: int = 1,
) -> dict[str, Any]:  # fmt: skip
    cluster = _load(folder)
    control = Control(cluster.folder)
    if domain is None:
        states = control.ask(Supervisor.status)["domains"]
        usable = [one for one in cluster.domains if states[one]["power"] == "lit" and not states[one]["silenced"]]
        domain = min(usable or cluster.domains, key=lambda one: len(cluster.of_domain(one)))
    changed, place = layout.add_node(cluster, domain, witness, votes)
    progress(f"{place.id} starts in domain {domain}")
    asked = trio.Event()
    joined = False
    try:
        ended = control.ask(Supervisor.reload, wait=wait)["ended"]
        if place.id in ended:
            raise _Refused(f"the members are unchanged: {place.id} {ended[place.id]}", FAILED)
        address = contact(next(member for member in changed.members() if member.id == place.id))
        new = Member(place.id, LEARNER if learner else VOTER, address, votes)

        def finally_(members: Sequence[Member]) -> list[Member]:
            return [*(one for one in members if one.name not in (replaced, new.name)), new]

        def at_first(members: Sequence[Member]) -> list[Member]:
            # The leader knows only what a member has stored, and applying that can take much longer. So the old node would be
            # removed too early if this were one change.
            return [*(one for one in members if one.name != new.name), new if replaced is None else new.at(LEARNER)]

        result = blocking.run(_change, folder, at_first, wait, progress, asked, finally_)
        joined = True
        blocking.run(_catch_up, folder, new.name, wait, progress)
        if replaced is not None:
            result = blocking.run(_change, folder, finally_, wait, progress)
    except BaseException as error:
        if joined or (asked.is_set() and not isinstance(error, _Refused)):
            promotion = "" if learner else f"`promote {place.id}`, then "
            finish = "" if replaced is None else f" To finish: {promotion}`remove {replaced}`."
            state = "has joined" if joined else "may still join"
            progress(f"{place.id} {state}; `members` shows it.{finish} To give it up: `remove {place.id}`")
            raise
        layout.drop_node(changed, place.id)
        control.ask(Supervisor.reload)
        raise
    return {"node": place.id, **result}


def _runs_although_removed(folder: Path, name: str) -> bool:
    """Return whether only the last step of `_forget` is left, because its command was killed."""
    if deployment.load(folder) is not None:
        return False
    cluster = _load(folder)
    if any(place.id == name for place in cluster.nodes):
        return False
    return name in Control(cluster.folder).ask(Supervisor.status)["nodes"]


def _forget(folder: Path, name: str, progress: Progress) -> dict[str, Any]:
    """Stop a removed node, and revoke its certificate."""
    renewing.revoke(folder, f"node/{name}")
    cluster = layout.drop_node(layout.load(folder), name)
    Control(cluster.folder).ask(Supervisor.reload)
    progress(f"{name} is removed; its data stays in {cluster.node_folder(name)}")
    return {"removed": name}


class _Refused(ClusterError):
    """The cluster has not begun the change."""


async def _show(connection: Connection) -> dict[str, Any]:
    async with connection as client:
        try:
            await client.wait_connected(1, leader=True, timeout_s=LEADER_SECONDS)
            return _described(await client.status(client.leader or ""))
        except NodeUnavailable:
            found = []
            for node in client.connected:
                with contextlib.suppress(NodeUnavailable):
                    found.append(await client.status(node))
            if not found:
                raise
            return _described(max(found, key=lambda status: status["last_index"])) | {"leader": None, "spare": None}


def _described(status: StatusFields) -> dict[str, Any]:
    alone = status["role"] == "leader" and len(status["members"]) == 1  # a leader without followers reports no `spare`
    return {"leader": status["leader"], "members": status["members"], "spare": 0 if alone else status["spare"]}


async def _change(
    folder: Path, wanted: Wanted, wait: float, progress: Progress, asked: trio.Event | None = None, goal: Wanted | None = None,
) -> dict[str, Any]:  # fmt: skip
    """Change the members of the cluster in `folder` to `wanted(present members)`, and wait until the change is committed.
    `asked`, `goal`: see `_begin`."""
    async with _connected(folder) as client:
        names = await _begin(client, wanted, _witnesses(folder), wait, trio.Event() if asked is None else asked, goal)
        with trio.move_on_after(wait):
            return await _finished(client, names, progress)
        unheard = await _unheard(client)
    raise ClusterError(
        f"the change has begun, but is not finished after {wait:g} s; `members` shows how far it is. It goes on by itself as soon"
        f" as a majority of the old and of the new members runs{unheard}",
        FAILED,
    )


async def _unheard(client: Client) -> str:
    """Return a sentence about the members that the leader does not hear, to be appended to a message. Empty if none is known."""
    try:
        status = await client.status(client.leader or "", timeout_s=1)
    except (ClientError, KeyError):
        return ""
    if not status["silent"]:
        return ""
    return (
        f". {status['node']} does not hear {', '.join(status['silent'])}. A node that runs is refused if its settings differ, or"
        f" if its release is older than the cluster's model; the log of {status['node']} then says so"
    )


async def _begin(
    client: Client, wanted: Wanted, witnesses: Collection[str], wait: float, asked: trio.Event, goal: Wanted | None = None,
) -> set[str]:  # fmt: skip
    """Begin to change the members to `wanted(present members)`. `witnesses`: names of all witnesses; may include former members.
    `asked`: is set before the first request. Until then, the change has certainly not begun, whatever this raises.
    `goal`: the members after a second change; they are checked instead, so that the first is not made in vain.
    Returns the names of the wanted members. Raises _Refused if the change has not begun, and another ClusterError if it is not
    known whether it has."""
    until = trio.current_time() + wait
    before: list[str] | None = None
    while True:
        try:
            await client.wait_connected(1, leader=True, timeout_s=max(0.0, round(until - trio.current_time(), 2)))
            status = await client.status(client.leader or "")
            members = wanted(_stable(status["members"]))
            # If the members have changed since a request that was not answered, the change has begun.
            if before is None or before == status["members"]:
                checked = members if goal is None else goal(members)
                _check_spare(checked, status["silent"])
                _check_witnesses(checked, witnesses)
                before = status["members"]
                asked.set()
                await client.change_members([str(member) for member in members], status["members"])
            return {member.name for member in members}
        except NodeUnavailable as error:
            if trio.current_time() >= until:
                if before is None:
                    raise _Refused(f"the members are unchanged: {error}", FAILED) from None
                raise ClusterError(f"it is not known whether the change has begun: {error}; `members` shows it", FAILED) from None
            await trio.sleep(_POLL_SECONDS)
        except ClientError as error:
            raise _Refused(f"the members are unchanged: {error}", FAILED) from None


def _check_spare(members: Sequence[Member], silent: Sequence[str]) -> None:
    """Refuse a change after which too few voters would be up. Raises _Refused."""
    wanted = Membership(members)
    voters = wanted.voters
    down = [name for name in voters if name in silent]
    if down and spare(wanted.quorums, down) < 0:
        raise _Refused(
            f"the members are unchanged: only {len(voters) - len(down)} of the {len(voters)} voters would be up, and writes would"
            f" stop. First `replace {down[0]}` or `remove {down[0]}`",
            FAILED,
        )


def _check_witnesses(members: Sequence[Member], witnesses: Collection[str]) -> None:
    """Refuse a change after which witnesses alone could be a majority. Raises _Refused."""
    wanted = Membership(members)
    found = [name for name in wanted.voters if name in witnesses]
    if found and is_quorum(wanted.quorums, found):
        raise _Refused(
            f"the members are unchanged: {', '.join(found)} would have a majority, and witnesses cannot lead. First add a node"
            " that is no witness",
            FAILED,
        )


def _stable(texts: Sequence[str]) -> list[Member]:
    """Return the members, each as a learner or a voter. A member that an unfinished change is just adding or removing is returned
    as a voter. Leaves out the addresses, which the cluster knows already."""
    members = read_texts(texts).members
    return [Member(member.name, LEARNER if member.stage == LEARNER else VOTER, votes=member.votes) for member in members]


async def _finished(client: Client, names: set[str], progress: Progress) -> dict[str, Any]:
    """Wait until the cluster has exactly these members, and report every step."""
    reported = ""
    while True:
        await trio.sleep(_POLL_SECONDS)
        try:
            status = await client.status(client.leader or "")
        except (ClientError, KeyError):
            continue  # the leader has changed or was removed
        membership = read_texts(status["members"])
        if status["role"] != "leader":
            continue
        text = ", ".join(map(str, status["members"]))
        if text != reported:
            reported = text
            progress(f"members: {', '.join(_describe_member(member) for member in membership.members)}")
        if status["members_settled"] and set(membership.names) == names:
            return _described(status)


async def _catch_up(folder: Path, name: str, wait: float, progress: Progress) -> None:
    """Wait until a member has applied the log, and keeps up with new entries. Raises ClusterError after `wait` seconds."""
    state = "does not answer"
    async with _connected(folder) as client:
        with trio.move_on_after(wait):
            target, since, report_at = None, 0.0, trio.current_time() + REPORT_SECONDS
            while True:
                try:
                    if target is None:
                        leader = await client.status(client.leader or "")
                        target, since = leader["commit_index"], trio.current_time()
                    status = await client.status(name)
                except (ClientError, KeyError):
                    pass  # the leader has changed, or the node is busy with a snapshot
                else:
                    state = f"has applied {status['applied_index']} of {target} log entries"
                    if status["quarantined"]:
                        state = "is in quarantine"
                    elif status["applied_index"] >= target and not status.get("not_a_member"):
                        if trio.current_time() - since <= LAG_SECONDS:
                            return
                        target = None
                if trio.current_time() >= report_at:
                    report_at += REPORT_SECONDS
                    progress(f"{name} {state}")
                await trio.sleep(_POLL_SECONDS)
    raise ClusterError(f"{name} has not caught up after {wait:g} s: it {state}; `status` shows how far it is", FAILED)


def _describe_member(member: Member) -> str:
    return f"{member.name} ({member.stage.name.lower()})" if member.stage else member.name
