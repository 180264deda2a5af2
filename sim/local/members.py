"""Adds, removes and replaces the nodes of a running local cluster. Functions that also take the folder of a deployed cluster pass
it on to `node.admin.members.deployed`. The steps for Raft are here, and those for BFT in `committee`."""

import dataclasses
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import trio

from consensus.raft.membership import LEARNER, VOTER, Member
from node.admin import joining
from node.admin.deployment import files as deployment
from node.admin.errors import FAILED, ClusterError
from node.admin.folder import node_names
from node.admin.joining import Joining
from node.admin.members import changes, deployed
from node.admin.members.member_changes import ChangeRefused, Progress
from node.io.config.abilities import NO_REPLACEMENT, abilities_of
from node.io.config.addresses import contact
from sim.local import access, committee, operate, rejoining
from sim.local.folder import layout, renewing
from sim.local.folder.layout import RELAY, LocalClusterFolder
from sim.local.supervisor.control import Control
from sim.local.supervisor.supervisor import Supervisor

_EQUAL_MEMBERS: Final = "all members of a BFT cluster are equal, with the whole state and one vote each"


def show(folder: Path) -> dict[str, Any]:
    """Return the leader and the members of a local or a deployed cluster (`changes.show`). Raises ClusterError."""
    where, control = access.load(folder), Control(folder)
    if where.local and control.running:
        # Like `status`, this only looks at the cluster, so a fault of the links to clients must not hinder it.
        where = access.of_local(operate.around_faults(layout.load(folder), control.ask(Supervisor.status)))
    return changes.show(where)


def add(
    folder: Path, domain: str | None, wait: float, progress: Progress, *, learner: bool = False, witness: bool = False,
    votes: int = 1, count: int = 1,
) -> dict[str, Any]:  # fmt: skip
    """Add a new node. `domain`: its power domain. None: the one with the fewest nodes, if possible one with power and network.
    `learner`: the node gets the log, but does not vote. `witness`: it votes and stores the log, but does not apply it. `votes`:
    how many votes the node has. `wait`: how many seconds the change may take. Returns the members. Raises ClusterError; nothing
    has changed then, unless the message says that the change has begun or may have begun. The same call then finishes it, as it
    does after a kill. `count`: how many nodes to add. Raft adds them one by one, BFT in one change."""
    with changes.alone(folder):
        if _load(folder).has_committee:
            if learner or witness or votes != 1:
                raise ClusterError(f"{folder}: {_EQUAL_MEMBERS}; leave out --learner, --witness and --votes")
            return committee.admit(folder, Joining(domain=domain or ""), count, wait, progress)
        request = Joining(domain=domain or "", learner=learner, witness=witness, votes=votes)
        for _ in range(count):
            result = _join(folder, _unfinished(folder, request) or request, wait, progress)
            joining.end(folder, result["node"])
        return result


def replace(
    folder: Path, name: str, domain: str | None, wait: float, progress: Progress, *, new_key: bool = False
) -> dict[str, Any]:
    """Replace a node by a new one in the same domain, or in `domain`. The old node may be lost already. It stays a member
    until the new one, a learner at first, has applied the log. A BFT member rejoins under its own name instead, unless it
    needs a `new_key`. Returns the members. Raises ClusterError. The same call finishes a replacement that was interrupted."""
    with changes.alone(folder):
        if not new_key and rejoining.can_rejoin(folder):
            if domain is not None:
                raise ClusterError(
                    "a BFT member rejoins under its own name, in its own domain; leave out --domain, or add --new-key"
                )
            return rejoining.rejoin(folder, name, wait, progress)
        if _load(folder).has_committee:
            return committee.admit(folder, Joining(domain=domain or "", replaces=name), 1, wait, progress) | {"removed": name}
        request = _unfinished(folder, Joining(domain=domain or "", replaces=name))
        if request is None:
            place = _load(folder).node(name)
            old = changes.check_replaceable(access.load(folder), name)
            joining.end(folder, name)  # an interrupted `add` of that node must not bring it back
            request = Joining(
                domain=domain or place.domain, replaces=name, learner=old.stage == LEARNER, witness=place.witness, votes=old.votes
            )
        return _join(folder, request, wait, progress) | _forget(folder, name, progress)


def remove(folder: Path, name: str, wait: float, progress: Progress, *, more: Sequence[str] = ()) -> dict[str, Any]:
    """Remove a node and any `more`, and revoke their certificates. Their folders stay. A local BFT cluster removes them in one
    change, any other one by one. Returns the members. Raises ClusterError."""
    names = list(dict.fromkeys([name, *more]))
    if deployment.load(folder) is not None:
        return [deployed.remove(folder, one, wait, progress) for one in names][-1]
    with changes.alone(folder):
        cluster = _load(folder)
        if cluster.has_committee:
            return committee.remove(folder, names, wait, progress)
        if more:
            # Those that an interrupted command has removed have only their folders left. Any other unknown name is a mistake,
            # which must not show only after the first change.
            present = {place.id for place in cluster.nodes} | set(Control(cluster.folder).ask(Supervisor.status).nodes)
            for unknown in sorted(set(names) - present - set(node_names(folder))):
                cluster.node(unknown)
            names = [one for one in names if one in present] or names
        return [_remove_from_raft(folder, one, wait, progress) for one in names][-1]


def _remove_from_raft(folder: Path, name: str, wait: float, progress: Progress) -> dict[str, Any]:
    if _runs_although_removed(folder, name):
        forgotten = _forget(folder, name, progress)
        return show(folder) | forgotten
    _load(folder).node(name)
    return changes.take_out(access.load(folder), name, wait, progress) | _forget(folder, name, progress)


def promote(folder: Path, name: str, wait: float, progress: Progress) -> dict[str, Any]:
    """Let a learner vote. Returns the members. Raises ClusterError."""
    if deployment.load(folder) is not None:
        return deployed.promote(folder, name, wait, progress)
    with changes.alone(folder):
        cluster = _load(folder)
        if cluster.has_committee:
            raise ClusterError(f"{folder}: {_EQUAL_MEMBERS}, so there is no learner to promote")
        cluster.node(name)
        return changes.promote(access.load(folder), name, wait, progress)


def warnings(folder: Path, members: Sequence[str]) -> list[str]:
    """Return the warnings about a cluster with these members, for example about a domain that has a majority of the votes.
    `members`: as in the result of a change. Raises ClusterError."""
    if (elsewhere := deployment.load(folder)) is not None:
        return deployed.warnings(elsewhere, members)
    cluster = layout.load(folder)
    if cluster.has_committee:
        return layout.warnings(cluster)
    return [*dict.fromkeys(layout.voter_warnings(cluster, members) + layout.warnings(cluster))]


def hand_out_again(folder: Path) -> str:
    """Return the advice to give the clients their files again, after the members have changed."""
    if (elsewhere := deployment.load(folder)) is not None:
        return deployed.hand_out_again(elsewhere)
    return changes.advice_to_copy(layout.client_file_names(layout.load(folder)))


def _load(folder: Path) -> LocalClusterFolder:
    if deployment.load(folder) is not None:
        raise ClusterError(f"{folder}: the nodes of this cluster run on other machines; say where with --host ADDRESS=DOMAIN")
    cluster = layout.load(folder)
    abilities = abilities_of(cluster.protocol)
    if not (abilities.changes_members or abilities.changes_committee):
        problem = f"{folder}: only the members of a Raft or BFT cluster can change; the protocol here is {cluster.protocol}"
        raise ClusterError(f"{problem}. {NO_REPLACEMENT}")
    if cluster.network != RELAY:
        raise ClusterError(f"{folder}: nodes in network namespaces cannot be added or removed while the cluster runs")
    if not Control(cluster.folder).running:
        raise Control(cluster.folder).not_running()
    return cluster


def _unfinished(folder: Path, request: Joining) -> Joining | None:
    """Return the node that an interrupted command has added to a local cluster's folder for the same request, or None."""
    for begun in joining.load(folder):
        if all(place.id != begun.node for place in layout.recover_added_node(folder, begun.node).nodes):
            joining.end(folder, begun.node)
    return joining.repeated(folder, request)


def _join(folder: Path, request: Joining, wait: float, progress: Progress) -> dict[str, Any]:
    """Start a node of a local cluster and make it a member. If `request` names the node, an earlier command has begun this, and
    each step that is done already changes nothing. The caller ends the record in `joining`, unless this raises."""
    cluster = _load(folder)
    control = Control(cluster.folder)
    resumed = bool(request.node)
    if resumed:
        progress(f"{request.node} is left from an interrupted command, which is finished now; no other node is added")
    else:
        cluster, request = _add_to_folder(cluster, request)
        progress(f"{request.node} starts in domain {request.domain}")
    name, replaced = request.node, request.replaces
    asked = trio.Event()
    joined = False
    try:
        ended = control.ask(Supervisor.reload, wait=wait).ended
        if name in ended:
            raise ChangeRefused(f"the members are unchanged: {name} {ended[name]}", FAILED)
        address = contact(next(member for member in cluster.members() if member.id == name))
        new = Member(name, LEARNER if request.learner else VOTER, address, request.votes)

        def finally_(members: Sequence[Member]) -> list[Member]:
            return [*(one for one in members if one.name not in (replaced, name)), new]

        def at_first(members: Sequence[Member]) -> Sequence[Member]:
            if not replaced or any(one.name == name and one.stage == VOTER for one in members):  # no first change is needed
                return finally_(members)
            # The leader knows only what a member has stored, and applying that can take much longer. So the old node would be
            # removed too early if this were one change.
            return [*(one for one in members if one.name != name), new.at(LEARNER)]

        result = changes.change(access.load(folder), at_first, wait, progress, asked, finally_)
        joined = True
        changes.catch_up(access.load(folder), name, wait, progress)
        if replaced:
            result = changes.change(access.load(folder), finally_, wait, progress)
    except BaseException as error:
        if resumed or joined or (asked.is_set() and not isinstance(error, ChangeRefused)):
            state = "has joined" if joined else "may still join"
            progress(f"{name} {state}; `members` shows it. To finish, repeat this command. To give it up: `remove {name}`")
            raise
        layout.drop_node(cluster, name)
        control.ask(Supervisor.reload)
        joining.end(folder, name)
        raise
    return {"node": name, **result}


def _add_to_folder(cluster: LocalClusterFolder, request: Joining) -> tuple[LocalClusterFolder, Joining]:
    """Write the files of a new node. Returns the changed cluster, and the request with the node's name and domain."""
    domain = request.domain
    if not domain:
        is_usable = Control(cluster.folder).ask(Supervisor.status).usable_domains()
        usable = [one for one in cluster.domains if is_usable.get(one)]
        domain = min(usable or cluster.domains, key=lambda one: len(cluster.of_domain(one)))
    request = dataclasses.replace(request, node=cluster.unused_name(place.id for place in cluster.nodes), domain=domain)
    joining.begin(cluster.folder, request)
    try:
        return layout.add_node(cluster, domain, request.witness, request.votes)[0], request
    except ClusterError:
        joining.end(cluster.folder, request.node)
        raise


def _runs_although_removed(folder: Path, name: str) -> bool:
    """Return whether only the last step of `_forget` is left, because its command was killed."""
    cluster = _load(folder)
    if any(place.id == name for place in cluster.nodes):
        return False
    return name in Control(cluster.folder).ask(Supervisor.status).nodes


def _forget(folder: Path, name: str, progress: Progress) -> dict[str, Any]:
    """Stop a removed node, and revoke its certificate. May be repeated."""
    cluster = layout.load(folder)
    if any(place.id == name for place in cluster.nodes):
        renewing.revoke(folder, f"node/{name}")
        layout.drop_node(cluster, name)
    Control(cluster.folder).ask(Supervisor.reload)
    progress(hand_out_again(folder))
    progress(f"{name} is removed; its data stays in {cluster.node_folder(name)}")
    changes.end_changes_of(folder, name)
    return {"removed": name}
