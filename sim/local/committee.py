"""Adds, removes and replaces the members of a running local BFT cluster. Each command is one change of the committee:

1. Learn the newest committee, and refuse a change that cannot succeed. Nothing has been written so far.
2. Note the new nodes in `joining.toml`, make their folders, and start them as followers.
3. Ask the members to consent, and wait for the handover (`node.admin.members.committee_change`).
4. Make the folder's files describe the new committee.
5. Wait until that committee has the state. Then stop those who have left, and revoke their certificates.

Each step does only what is not done yet, so a command that was interrupted can be run again. The callers hold the folder's lock.
All functions raise ClusterError.
"""

from __future__ import annotations

import contextlib
import dataclasses
import secrets
import string
from collections import Counter
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any, Final

from consensus.bft.epochs.lineage import Lineage
from consensus.bft.roster import Roster, RosterMember
from node.admin import blocking, joining
from node.admin.errors import FAILED, ClusterError
from node.admin.joining import Joining
from node.admin.members import changes, committee_change
from node.admin.members.member_changes import ChangeRefused, Progress
from node.io.client.types import NodeUnavailable
from node.io.config.config import EPOCH
from node.io.durable_file import remove_folder
from sim.local import access, operate
from sim.local.folder import layout, renewing
from sim.local.folder.layout import LocalClusterFolder
from sim.local.supervisor.control import Control
from sim.local.supervisor.supervisor import Supervisor
from sim.scenario.scenario import MAX_NODES

_KEY_BYTES: Final = 32


def add(folder: Path, domain: str | None, count: int, wait: float, progress: Progress) -> dict[str, Any]:
    """Add `count` members, and return the members. `domain`: their power domain; None: see `_with_domains`."""
    _require_room(count)
    cluster = _mended(folder)
    begun = [one for one in joining.load(folder) if not one.replaces and domain in (None, one.domain)][:count]
    new = _named(cluster, [*begun, *[Joining(domain=domain or "")] * (count - len(begun))])
    return {"node": new[-1].node, **_change(cluster, new, [], wait, progress)}


def replace(folder: Path, name: str, domain: str | None, wait: float, progress: Progress) -> dict[str, Any]:
    """Replace a member by a new one with another name and key, in the same domain or in `domain`. Returns the members."""
    cluster = _mended(folder)
    request = joining.repeated(folder, Joining(domain=domain or "", replaces=name))
    if request is None:
        if cluster.node(name).follower:
            raise ClusterError(f"{name} is not a member; `remove {name}` stops it, and revokes its certificate")
        request = Joining(domain=domain or cluster.node(name).domain, replaces=name)
    new = _named(cluster, [request])
    return {"node": new[0].node, "removed": name, **_change(cluster, new, [name], wait, progress)}


def remove(folder: Path, names: Sequence[str], wait: float, progress: Progress) -> dict[str, Any]:
    """Remove members, or nodes that an interrupted command was adding. Returns the members."""
    cluster = _mended(folder)
    for name in sorted(set(names) - _former(cluster.lineage())):
        cluster.node(name)
    return {"removed": names[-1], **_change(cluster, [], names, wait, progress)}


def _mended(folder: Path) -> LocalClusterFolder:
    """Return the cluster, after mending what a killed command has left half written."""
    for begun in joining.load(folder):
        if all(place.id != begun.node for place in layout.recover_added_node(folder, begun.node).nodes):
            joining.end(folder, begun.node)
    layout.undo_unfinished_change(folder)
    return layout.load(folder)


def _named(cluster: LocalClusterFolder, requests: Sequence[Joining]) -> list[Joining]:
    """Give each new node that has no name yet one that was never used."""
    used = [name for roster in cluster.lineage().rosters for name in roster.names]
    named = []
    for request in requests:
        named.append(dataclasses.replace(request, node=request.node or cluster.unused_name(used)))
        used.append(named[-1].node)
    return named


def _former(lineage: Lineage) -> set[str]:
    """Return the members that have left."""
    return {name for roster in lineage.rosters for name in roster.names}.difference(lineage.newest.names)


def _require_room(nodes: int) -> None:
    if nodes > MAX_NODES:
        raise ClusterError(f"a local cluster has at most {MAX_NODES} nodes; add fewer, or remove some first")


def _change(
    cluster: LocalClusterFolder, new: Sequence[Joining], leaving: Sequence[str], wait: float, progress: Progress
) -> dict[str, Any]:
    """Take the steps in the module's docstring, and return the members."""
    lineage, nodes = cluster.lineage(), {place.id for place in cluster.nodes}
    if resumed := [one.node for one in new if one.node in nodes]:
        progress(f"finishing the interrupted command that was adding {', '.join(resumed)}")
    blocking.run(_learn, cluster, lineage)
    # To give up a node that was about to join is a change, too, although the members stay the same. They may have consented to
    # that node already, and only the end of the epoch makes those consents void.
    is_done = all(one.node in lineage.newest.names for one in new) and _former(lineage).issuperset(leaving)
    if not is_done:
        _hand_over(cluster, lineage, new, leaving, wait, progress)
    cluster = layout.keep_committees(layout.load(cluster.folder), lineage)
    blocking.run(_settle, cluster, lineage, wait, progress)
    gone = _former(lineage).union(leaving)
    for name in _stop_for_good(cluster, gone):
        progress(f"{name} is removed; its data stays in {cluster.node_folder(name)}")
    progress(changes.advice_to_copy(layout.client_file_names(cluster)))
    result = changes.show(access.load(cluster.folder))
    ended = gone.union(one.node for one in new)
    joining.save(cluster.folder, [one for one in joining.load(cluster.folder) if one.node not in ended])
    return result


def _hand_over(
    cluster: LocalClusterFolder, lineage: Lineage, new: Sequence[Joining], leaving: Sequence[str], wait: float, progress: Progress
) -> None:
    """Take steps 1 to 3. If this returns, the newest committee of `lineage` is the wanted one."""
    present, nodes = lineage.newest, {place.id for place in cluster.nodes}
    staying = [name for name in present.names if name not in leaving]
    entering = [one for one in new if one.node not in present.names]
    names = [*staying, *(one.node for one in entering)]
    # The new keys do not exist yet, and the quorum does not depend on them.
    planned = committee_change.next_roster(present, [RosterMember(name, secrets.token_bytes(_KEY_BYTES)) for name in names])
    _require_room(len(nodes.union(names)))
    _require_few_liars(cluster, planned)
    upgraded = blocking.run(_check, cluster, lineage, staying, len(entering), planned.quorum)

    fresh = [one for one in _with_domains(cluster, staying, entering, planned) if one.node not in nodes]
    is_first_attempt = len(fresh) == len(entering)
    cluster = layout.keep_committees(cluster, lineage, upgraded)
    try:
        cluster = _start(cluster, fresh, [one.node for one in entering], wait, progress)
        addresses = {member.id: str(member.address) for member in cluster.members()}
        places = [cluster.node(name) for name in names]
        members = [RosterMember(one.id, bytes.fromhex(one.key), one.domain, addresses[one.id]) for one in places]
        blocking.run(_consent, cluster, lineage, committee_change.next_roster(present, members), wait, progress)
    except ChangeRefused:
        if is_first_attempt:
            _discard(cluster.folder, lineage, [one.node for one in fresh])
        else:  # consents to the earlier attempt may still take effect
            progress(f"To finish, repeat this command. To give it up: `remove {' '.join(one.node for one in entering)}`")
        raise


def _require_few_liars(cluster: LocalClusterFolder, planned: Roster) -> None:
    liars = [name for name in planned.names if name in cluster.byzantine]
    if len(liars) > planned.lie:
        raise ChangeRefused(
            f"the members are unchanged: {', '.join(liars)} are set to be Byzantine, and the new committee would tolerate"
            f" {planned.lie}. Remove those first",
            FAILED,
        )


def _with_domains(cluster: LocalClusterFolder, staying: Sequence[str], new: Sequence[Joining], planned: Roster) -> list[Joining]:
    """Give each new node without a power domain the one with the fewest members, among those with power and network. If the
    `planned` committee would not survive the loss of that domain, the node gets a new one."""
    states = Control(cluster.folder).ask(Supervisor.status).domains
    usable = [name for name, state in states.items() if state.power == "lit" and not state.silenced]
    unused = [letter for letter in string.ascii_uppercase if letter not in cluster.domains]
    sizes = Counter([*(cluster.node(name).domain for name in staying), *(one.domain for one in new)])
    largest_size = len(planned.members) - planned.quorum
    placed = []
    for one in new:
        domain = one.domain
        if not domain:
            if unused and all(sizes[name] >= largest_size for name in usable):
                usable.append(unused.pop(0))
            domain = min(usable or cluster.domains, key=lambda name: sizes[name])
            sizes[domain] += 1
        placed.append(dataclasses.replace(one, domain=domain))
    return placed


def _start(
    cluster: LocalClusterFolder, fresh: Sequence[Joining], entering: Sequence[str], wait: float, progress: Progress
) -> LocalClusterFolder:
    """Make the `fresh` nodes, and see to it that all `entering` ones run. Returns the changed cluster. Raises ChangeRefused."""
    control = Control(cluster.folder)
    try:
        for one in fresh:
            joining.begin(cluster.folder, one)
            cluster = layout.add_node(cluster, one.domain, name=one.node)[0]
            progress(f"{one.node} starts in domain {one.domain}")
        for name, how in control.ask(Supervisor.reload, wait=wait).ended.items():
            raise ClusterError(f"{name} {how}", FAILED)
        for name, node in control.ask(Supervisor.status).nodes.items():
            if name in entering and node.pid is None:
                control.ask(Supervisor.start, name, wait=wait)
    except ClusterError as error:
        raise ChangeRefused(f"the members are unchanged: {error}", error.code) from None
    return cluster


def _discard(folder: Path, lineage: Lineage, names: Sequence[str]) -> None:
    """Undo step 2 for nodes to which no member has consented. Only the revocations stay, and keep their names from being used
    again: running members remember their addresses."""
    cluster = layout.load(folder)
    for name in _stop_for_good(cluster, names):
        remove_folder(cluster.node_folder(name))
    joining.save(folder, [one for one in joining.load(folder) if one.node not in names])
    if lineage.epoch == EPOCH:
        layout.forget_committees(layout.load(folder))


def _stop_for_good(cluster: LocalClusterFolder, names: Collection[str]) -> list[str]:
    """Revoke the certificates of these nodes, and stop them. Returns those that the folder still had."""
    found = [place.id for place in cluster.nodes if place.id in names]
    for name in found:
        renewing.revoke(cluster.folder, f"node/{name}")
        cluster = layout.drop_node(cluster, name)
    control = Control(cluster.folder)
    if control.running:
        control.ask(Supervisor.reload)
    return found


# The steps that need a client


async def _learn(cluster: LocalClusterFolder, lineage: Lineage) -> None:
    async with operate.connected(cluster) as client:
        with contextlib.suppress(NodeUnavailable):  # `_check` names the members that are missing
            await client.wait_connected(lineage.newest.quorum, timeout_s=committee_change.CHECK_SECONDS)
        await client.lineage(lineage)


async def _check(cluster: LocalClusterFolder, lineage: Lineage, staying: Sequence[str], added: int, quorum: int) -> list[str]:
    """Refuse a change that cannot succeed. Returns the members that are known to run a release with epochs."""
    async with operate.connected(cluster) as client:
        await committee_change.check(client, lineage, staying, added, quorum)
        return await committee_change.upgraded(client)


async def _consent(cluster: LocalClusterFolder, lineage: Lineage, roster: Roster, wait: float, progress: Progress) -> None:
    async with operate.connected(cluster) as client:
        await committee_change.change(client, lineage, roster, wait, progress)


async def _settle(cluster: LocalClusterFolder, lineage: Lineage, wait: float, progress: Progress) -> None:
    async with operate.connected(cluster) as client:
        await committee_change.settle(client, lineage, wait, progress)
