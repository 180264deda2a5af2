"""The status of a deployed cluster. No supervisor knows its power and its processes, so there is only what the nodes answer."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final, cast

import trio

from consensus.bft.committee import Committee, CommitteeError
from consensus.patience import LONGEST_US
from node.admin import blocking, connection
from node.admin.access import Access
from node.admin.due_switches import DueSwitch, due_switches
from node.admin.errors import NOT_RUNNING, ClusterError
from node.admin.results import JsonResult, ModelUsage
from node.admin.statuses import ask_statuses, lags, leader_among
from node.io.client.client import Client
from node.io.config.config import EPOCH
from node.io.monitoring.alarms import raised_by
from node.replica.status import StatusFields, is_rejoining, known_usage

ANSWER_SECONDS: Final = 3.0
"""How long a node on another machine may take to accept a connection and report its status."""
ELECTION_SECONDS: Final = 2.0
"""Without a quorum, the nodes are asked again for this long, so that an election is not reported as a failure."""
UNREADABLE: Final = "has sent a status that cannot be read"
_POLL_SECONDS: Final = 0.2
_ROUND_TRIPS: Final = 4
"""TCP, TLS, the greeting and the request for the status take one round trip each."""


@dataclass(frozen=True, kw_only=True)
class DeployedNode(JsonResult):
    """A member. The fields mean the same as in a local cluster's `NodeStatus`."""

    domain: str
    address: str
    listed: bool
    """Whether the folder's client.toml has this member."""
    status: StatusFields | None
    error: str | None
    lag: int | None


@dataclass(frozen=True, kw_only=True)
class DeployedStatus(JsonResult):
    """The result of `status`. The fields mean the same as in a local cluster's `ClusterStatus`."""

    cluster: str
    machine: str | None
    """None if the folder is a client's."""
    folder: Path
    nodes: dict[str, DeployedNode]
    former: list[str]
    """The nodes that the folder's client.toml has, but that are no members."""
    leader: str | None
    has_quorum: bool
    """Whether the nodes that answer are enough for writes: with Raft a leader and a quorum that follows it, with BFT a quorum
    that signs."""
    alarms: dict[str, list[str]]
    model: ModelUsage | None
    due_switches: list[DueSwitch]


def status(access: Access) -> DeployedStatus:
    """Ask all members for their status, also those that only the cluster knows. Raises ClusterError if none answers."""
    return blocking.run(_ask, access)


async def _ask(access: Access) -> DeployedStatus:
    async with connection.connected(access) as client:
        answers = await ask_statuses(client, lambda: client.members, ANSWER_SECONDS)
        answers |= await _ask_distant(client, answers)
        found = _judge(access, client, answers)
        with trio.move_on_after(ELECTION_SECONDS):
            while not found.has_quorum:
                await trio.sleep(_POLL_SECONDS)
                answers |= await ask_statuses(client, lambda: client.connected, ANSWER_SECONDS)
                found = _judge(access, client, answers)
        return found


async def _ask_distant(client: Client, answers: Mapping[str, StatusFields | str]) -> dict[str, StatusFields]:
    """Give more time to the members that have not answered, if the others say that the links between the nodes are slow. A
    command on the host of one node cannot tell that from its own link."""
    statuses = [answer for answer in answers.values() if not isinstance(answer, str) and is_readable(answer)]
    round_trip_us = max((status.get("round_trip_us") or 0 for status in statuses), default=0)
    missing = [name for name in client.members if isinstance(answers.get(name), str)]
    later = await ask_statuses(client, lambda: missing, min(_ROUND_TRIPS * round_trip_us, LONGEST_US) / 1e6)
    return {name: answer for name, answer in later.items() if not isinstance(answer, str)}


def _judge(access: Access, client: Client, answers: Mapping[str, StatusFields | str]) -> DeployedStatus:
    """`answers`: node -> its status, or why there is none. It may have nodes that are no members."""
    members = {link.member.id: link.member for link in client.links}
    statuses: dict[str, StatusFields] = {}
    errors: dict[str, str] = {}
    for name in members:
        answer = answers.get(name, f"{name} is not connected yet")
        if isinstance(answer, str):
            errors[name] = answer
        elif is_readable(answer):
            statuses[name] = answer
        else:
            errors[name] = f"{name} {UNREADABLE}"
    if not statuses:
        raise ClusterError(f"no node answers: {'; '.join(errors.values())}", NOT_RUNNING)
    if access.address.lie is not None:
        # The leader changes with every round, and is a member that is down in some of them. So it says nothing about writes.
        quorum = _bft_quorum(access) if client.roster is None else client.roster.quorum
        leader = leader_among(statuses, access.protocol, in_turn=True, needed=quorum)
        has_quorum = sum(_signs(one) for one in statuses.values()) >= quorum
    else:
        leader = leader_among(statuses, access.protocol)
        has_quorum = leader is not None
    listed = [member.id for member in access.address.members]
    lag = lags(statuses)
    nodes = {
        name: DeployedNode(
            domain=member.domain,
            address=str(member.address),
            listed=name in listed,
            status=statuses.get(name),
            error=errors.get(name),
            lag=lag.get(name),
        )
        for name, member in members.items()
    }
    return DeployedStatus(
        cluster=access.address.cluster,
        machine=access.machine,
        folder=access.folder.resolve(),
        nodes=nodes,
        former=[name for name in listed if name not in members],
        leader=leader,
        has_quorum=has_quorum,
        alarms=raised_by({name: node.status for name, node in nodes.items()}),
        model=ModelUsage.newest(statuses),
        due_switches=due_switches(statuses.values(), access.folder.resolve(), is_local=False),
    )


def is_readable(status: StatusFields) -> bool:
    """Return whether a status can be shown. A member of another operator may send anything, and that must not hide what the
    other members say."""
    try:
        json.dumps(status)
        raised_by({"": status})
        facts = status.get("facts", {})
        numbers = [status["term"], status["commit_index"], status["applied_index"], status["age_us"] or 0]
        numbers += [status["commands_applied"], status["queries_answered"], status["uptime_us"]]
        numbers += [status.get("spare") or 0, status["disk_free_bytes"]]
        numbers += [status.get("sync_us") or 0, status.get("timeout_us") or 0, status.get("round_trip_us") or 0]
        texts = [status["role"], status["tier"], status.get("version", ""), facts.get("leader") or ""]
        texts += [*(status.get("failed") or ()), *(status.get("behind") or ()), *(status.get("critical_domains") or ())]
        texts += [*(status.get("silent") or ()), *(status.get("slow") or ()), *(status.get("missed") or ())]
        texts += status.get("rejoining", ())
        texts += [status.get("committee_unsaved", ""), facts.get("handover_hangs") or "", facts.get("snapshots_differ") or ""]
        if advice := status.get("timing_advice"):
            numbers += [cast(int, status["round_trip_us"]), *advice.values()]
        for usage in known_usage(status).values():
            numbers += [usage["used"], usage["limit"], usage["expired"]]
        if "erasure" in status:
            erasure = status["erasure"]
            numbers += [erasure["due_index"], erasure["done_index"]]
            texts += [erasure["obstacle"] or "", *erasure["files"]]
        for piece in facts.get("evidence", ()):
            numbers.append(piece["round"])
            texts += [piece["node"], piece["kind"]]
    except AttributeError, KeyError, TypeError, ValueError, OverflowError, RecursionError:
        return False
    complete = status.keys() >= {"quarantined", "digest", "digest_index"}
    return complete and all(type(one) is int for one in numbers) and all(type(one) is str for one in texts)


def _signs(status: StatusFields) -> bool:
    """Return whether a BFT member takes part, and does not say that too many of the others have failed."""
    return not is_rejoining(status) and not status.get("storage_stalled") and (status.get("spare") or 0) >= 0


def _bft_quorum(access: Access) -> int:
    where, lie = access.address, access.address.lie or 0
    try:
        # A client's file does not say how many members may fail in total, but the quorum does not depend on that.
        return Committee(where.cluster, EPOCH, tuple(member.id for member in where.members), lie, lie).quorum
    except CommitteeError as error:
        raise ClusterError(f"{access.folder}: client.toml does not describe a whole cluster: {error}") from None
