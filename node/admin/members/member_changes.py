"""The steps of a change of members that need only a client. They are the same for local, deployed and virtual clusters."""

import contextlib
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Any, Final

import trio

from consensus.quorum import is_quorum
from consensus.raft.extensions.commit_domains import Domains
from consensus.raft.membership import LEARNER, LEAVING, OLD, VOTER, Member, Membership, read_texts
from node.admin.errors import FAILED, ClusterError
from node.io.client.client import Client
from node.io.client.types import ClientError, NodeUnavailable
from node.replica.status import SILENT_US, SLOW_SILENT_US, StatusFields

LEADER_SECONDS: Final = 3.0
"""How long `show` waits for a leader. After that, it asks every connected node for the members."""
LAG_SECONDS: Final = 0.5
"""A node has caught up if it applies everything that is committed at some moment within this time, apart from the round
trips between the nodes and to them."""
REPORT_SECONDS: Final = 2.0
"""Time between two reports of how far a new node is."""
_POLL_SECONDS: Final = 0.05

Progress = Callable[[str], None]
"""Called with a line of text whenever the change has made a step."""
type Wanted = Callable[[Sequence[Member]], Sequence[Member]]
"""Returns the members after a change, given the present ones."""
Connection = AbstractAsyncContextManager[Client]


class ChangeRefused(ClusterError):
    """The cluster has not begun the change."""


@dataclass(frozen=True, kw_only=True)
class Configured:
    """What decides whether a change can succeed, but is only in the nodes' configurations, and not in the leader's status."""

    witnesses: Collection[str]
    """The names of all witnesses. They may include former members."""
    commit_domains: int
    """In how many power domains a write must be."""


async def show(connection: Connection) -> dict[str, Any]:
    """Return `leader`, `members` and `spare`, as `node.admin.members.changes.show` describes them."""
    async with connection as client:
        try:
            await client.wait_connected(1, leader=True, timeout_s=LEADER_SECONDS)
            until = trio.current_time() + LEADER_SECONDS
            while True:
                found = _described(await client.status(client.leader or ""))
                # A new leader needs a moment to find out which members are behind.
                if found["spare"] is not None or trio.current_time() >= until:
                    return found
                await trio.sleep(_POLL_SECONDS)
        except NodeUnavailable:
            statuses = []
            for node in client.connected:
                with contextlib.suppress(NodeUnavailable):
                    statuses.append(await client.status(node))
            if not statuses:
                raise
            return _described(max(statuses, key=lambda status: status["last_index"])) | {"leader": None, "spare": None}


def _described(status: StatusFields) -> dict[str, Any]:
    alone = status["role"] == "leader" and len(status["members"]) == 1  # a leader without followers reports no `spare`
    return {"leader": status["leader"], "members": status["members"], "spare": 0 if alone else status["spare"]}


async def change(
    connection: Connection, configured: Configured, wanted: Wanted, wait: float, progress: Progress,
    asked: trio.Event | None = None, goal: Wanted | None = None,
) -> dict[str, Any]:  # fmt: skip
    """Change the members to `wanted(present members)`, and wait until the change is committed.
    `asked`, `goal`: see `begin`."""
    async with connection as client:
        members = await begin(client, wanted, configured, wait, trio.Event() if asked is None else asked, goal)
        with trio.move_on_after(wait):
            return await _finished(client, {member.name for member in members}, progress)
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
    except ClientError, KeyError:
        return ""
    if not status["silent"]:
        return ""
    return (
        f". {status['node']} does not hear {', '.join(status['silent'])}. A node that runs is refused if its settings differ, or"
        f" if its program is too old; the log of {status['node']} then says so"
    )


async def begin(
    client: Client, wanted: Wanted, configured: Configured, wait: float, asked: trio.Event, goal: Wanted | None = None,
) -> Sequence[Member]:  # fmt: skip
    """Begin to change the members to `wanted(present members)`.
    `asked`: is set before the first request. Until then, the change has certainly not begun, whatever this raises.
    `goal`: the members after a second change; they are checked instead, so that the first is not made in vain.
    Returns the wanted members. Raises ChangeRefused if the change has not begun, and another ClusterError if it is not
    known whether it has."""
    until = trio.current_time() + wait
    before: list[str] | None = None
    while True:
        try:
            await client.wait_connected(1, leader=True, timeout_s=max(0.0, round(until - trio.current_time(), 2)))
            status = await _roll_call(client)
            members = wanted(_stable(status["members"]))
            if _is_under_way(status["members"], members):
                return members
            # If the members have changed since a request that was not answered, the change has begun.
            if before is None or before == status["members"]:
                checked = members if goal is None else goal(members)
                placement = {link.member.id: link.member.domain for link in client.links}
                if problem := _missing_quorum(status, checked, placement, configured.commit_domains):
                    if status.get("behind") and trio.current_time() < until:
                        continue  # a member that has just returned needs a while to catch up
                    raise ChangeRefused(f"the members are unchanged: {problem}", FAILED)
                _check_witnesses(checked, configured.witnesses)
                before = status["members"]
                asked.set()
                await client.change_members([str(member) for member in members], status["members"])
            return members
        except NodeUnavailable as error:
            if trio.current_time() >= until:
                if before is None:
                    raise ChangeRefused(f"the members are unchanged: {error}", FAILED) from None
                raise ClusterError(f"it is not known whether the change has begun: {error}; `members` shows it", FAILED) from None
            await trio.sleep(_POLL_SECONDS)
        except ClientError as error:
            raise ChangeRefused(f"the members are unchanged: {error}", FAILED) from None


def _is_under_way(texts: Sequence[str], wanted: Sequence[Member]) -> bool:
    """Return whether the cluster has the `wanted` members, or will have them when the present change is finished."""
    present = read_texts(texts).members
    later = {(one.name, one.stage == LEARNER) for one in present if one.stage not in (OLD, LEAVING)}
    return later == {(one.name, one.stage == LEARNER) for one in wanted}


async def _roll_call(client: Client) -> StatusFields:
    """Return a status of the leader in which every member is `silent` that had failed before this call. Raises NodeUnavailable.

    A leader goes on counting a member for a while after its last message, and a new leader at first counts all. So this waits
    for that long. Asking the members themselves would not do, because it matters whether the leader reaches them."""
    first = await client.status(client.leader or "")
    status, began = first, trio.current_time()
    # The time that the leader allows may grow meanwhile.
    while (left_s := began + _longest_unnoticed_s(status) - trio.current_time()) > 0:
        await trio.sleep(max(left_s, _POLL_SECONDS))
        status = await client.status(first["node"])
    if status["role"] != "leader" or first["role"] != "leader" or status["term"] != first["term"]:
        raise NodeUnavailable(f"{first['node']} no longer leads")
    return status


def _longest_unnoticed_s(status: StatusFields) -> float:
    """Return for how long after its failure a member may be missing from `silent` (`node.replica.tolerance.with_leader`)."""
    timeout_us = status.get("timeout_us") or SLOW_SILENT_US  # a user's protocol may not say
    allowed_us = timeout_us + SILENT_US
    if status.get("slow"):
        allowed_us = max(allowed_us, SLOW_SILENT_US)
    # Its last message may still have been on its way.
    return (allowed_us + (status.get("round_trip_us") or 0)) / 1e6


def _missing_quorum(status: StatusFields, members: Sequence[Member], placement: Mapping[str, str], commit_domains: int) -> str:
    """Return why the members who work now could not commit a change, or a write after it. Empty if they could. `status`: the
    leader's. `members`: after the change. `placement`: node -> its power domain."""
    # A member that is behind answers, but writes would wait for it as if it were down.
    unable = dict.fromkeys(status.get("behind", ()), "is behind") | dict.fromkeys(status["silent"], "does not answer")

    def lack_in(membership: Membership, verb: str) -> str:
        up = [name for name in membership.voters if name not in unable]
        causes = ", ".join(f"{name} {unable[name]}" for name in membership.voters if name in unable)
        if not is_quorum(membership.quorums, up):
            return f"only {len(up)} of the {len(membership.voters)} voters {verb} up, because {causes}"
        domains = Domains(membership, placement, commit_domains)
        if not domains.covered_by(up):
            return f"fewer than {domains.needed} power domains (storage.commit_domains) {verb} up, because {causes}"
        return ""

    present = read_texts(status["members"])
    if lack := lack_in(present, "are"):
        return f"{lack}. A change is committed like a write, so first bring a member back; if you cannot, see `recover`"

    later = Membership(members)
    if lack := lack_in(later, "would be"):
        name = next(name for name in later.voters if name in unable)
        return f"{lack}, and writes would stop. First bring {name} back, or `replace {name}` or `remove {name}`"
    return ""


def _check_witnesses(members: Sequence[Member], witnesses: Collection[str]) -> None:
    """Refuse a change after which witnesses alone could be a majority. Raises ChangeRefused."""
    wanted = Membership(members)
    found = [name for name in wanted.voters if name in witnesses]
    if found and is_quorum(wanted.quorums, found):
        raise ChangeRefused(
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
        except ClientError, KeyError:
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


async def catch_up(connection: Connection, name: str, wait: float, progress: Progress) -> None:
    """Wait until a member has applied the log, and keeps up with new entries. Raises ClusterError after `wait` seconds."""
    state = "does not answer"
    async with connection as client:
        with trio.move_on_after(wait):
            target, due, report_at = None, 0.0, trio.current_time() + REPORT_SECONDS
            while True:
                try:
                    if target is None:
                        asked_at = trio.current_time()
                        leader = await client.status(client.leader or "")
                        links_s = trio.current_time() - asked_at + (leader.get("round_trip_us") or 0) / 1e6
                        target, due = leader["commit_index"], trio.current_time() + LAG_SECONDS + 2 * links_s
                    status = await client.status(name)
                except ClientError, KeyError:
                    pass  # the leader has changed, or the node is busy with a snapshot
                else:
                    state = f"has applied {status['applied_index']} of {target} log entries"
                    if status["quarantined"]:
                        state = "is in quarantine"
                    elif status["applied_index"] >= target and not status.get("not_a_member"):
                        if trio.current_time() <= due:
                            return
                        target = None
                if trio.current_time() >= report_at:
                    report_at += REPORT_SECONDS
                    progress(f"{name} {state}")
                await trio.sleep(_POLL_SECONDS)
    raise ClusterError(f"{name} has not caught up after {wait:g} s: it {state}; `status` shows how far it is", FAILED)


def _describe_member(member: Member) -> str:
    return f"{member.name} ({member.stage.name.lower()})" if member.stage else member.name
