"""The steps of a change of a BFT committee that need only a client. They are the same for local, deployed and virtual clusters.

The members decide by themselves when the next committee is ready (`consensus.bft.epochs.change`). These functions only pass on
the operator's request, wait, and explain a refusal.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

import trio

from consensus.bft.committee import Committee, CommitteeError
from consensus.bft.epochs.change import BEHIND, SILENT, WRONG_KEY
from consensus.bft.epochs.lineage import Lineage
from consensus.bft.roster import Roster, RosterMember
from node.admin.errors import FAILED, ClusterError
from node.admin.members.member_changes import ChangeRefused, Progress
from node.admin.members.rejoining import count_signing
from node.admin.statuses import ask_statuses, leader_among
from node.io.client.client import Client
from node.io.client.types import BadCommand, ClientError, NodeUnavailable
from node.io.config.config import BFT, EPOCH
from node.replica.status import StatusFields

REQUEST_SECONDS: Final = 5
"""`change` repeats its request, and each one holds for this long. So the request ends soon after a command that was killed."""
CHECK_SECONDS: Final = 3.0
"""How long `check` waits for members that do not answer, or are not in the newest epoch."""
_BLOCKS_UNDER_WAY: Final = 4
"""More than the blocks that are proposed and not yet committed while rounds succeed."""
_GOES_ON_SECONDS: Final = 10.0
"""Enough time to commit these blocks, even if some of their leaders have failed."""
_STATUS_SECONDS: Final = 1.0
_POLL_SECONDS: Final = 0.2
_UNREADY: Final = {
    SILENT: "does not answer the members",
    BEHIND: "has not caught up",
    WRONG_KEY: "does not have the key that the new committee names",
}


def next_roster(present: Roster, members: Sequence[RosterMember]) -> Roster:
    """Return the roster with these members that follows `present`. It tolerates as many faults as its size allows, unless the
    operator has chosen other numbers for `present`. Raises ChangeRefused if the members are too few."""
    ordered = tuple(sorted(members, key=lambda member: member.name))
    stop, lie = present.stop, present.lie
    if stop == lie == Committee.usual("", present.epoch, present.names).lie:
        # A cluster that tolerates a Byzantine member must not lose this by the way.
        stop = lie = max((len(ordered) - 1) // 3, min(lie, 1))
    try:
        return Roster(present.epoch + 1, ordered, stop, lie)
    except CommitteeError as error:
        raise ChangeRefused(
            f"the members are unchanged: {error}. First `add` a node, or use `replace --new-key`", FAILED
        ) from None


async def show(client: Client, lie: int) -> dict[str, Any]:
    """Return `leader`, `members` and `spare`, as `node.admin.members.changes.show` describes them. The members are those that the
    client has verified. `lie`: that of its configuration, which counts while it has no roster. Raises NodeUnavailable."""
    await client.wait_connected(1, timeout_s=CHECK_SECONDS)
    # A node tells of later committees before it answers, so the client knows them when all have answered.
    answers = await ask_statuses(client, lambda: client.members, _STATUS_SECONDS)
    roster, names = client.roster, sorted(client.members)
    epoch = EPOCH if roster is None else roster.epoch
    quorum = (len(names) + lie) // 2 + 1 if roster is None else roster.quorum
    answered = {name: status for name in names if isinstance(status := answers.get(name), dict)}
    present = {name: status for name, status in answered.items() if _facts(status).get("epoch", EPOCH) == epoch}
    leader = leader_among(present, BFT, in_turn=True, needed=quorum)
    return {"leader": leader, "members": names, "spare": count_signing(present) - quorum}


async def check(client: Client, lineage: Lineage, staying: Collection[str], added: int, quorum: int) -> None:
    """Refuse a change that cannot succeed, before any node is made for it. The next committee has the `staying` members and
    `added` new ones, and needs `quorum` of them. Brings `lineage` up to date. Raises ChangeRefused."""
    until = trio.current_time() + CHECK_SECONDS
    while True:
        present = (await client.lineage(lineage)).newest
        failed = _failed(present, await _statuses(client, present.names))
        working = len(present.members) - len(failed)
        will_work = added + sum(name not in failed for name in staying)
        if working >= present.quorum and will_work >= quorum:
            return
        if trio.current_time() >= until:
            break
        await trio.sleep(_POLL_SECONDS)
    if working < present.quorum:
        problem = f"a change needs {present.quorum} of the {len(present.members)} members, and {working} can take part"
    else:
        problem = f"only {will_work} members of the new committee would work, and a write needs {quorum}"
    raise ChangeRefused(f"the members are unchanged: {problem}. {_sentences(failed)}", FAILED)


async def upgraded(client: Client) -> list[str]:
    """Return the connected members that answer, and run a release with epochs."""
    return [name for name, status in (await _statuses(client, client.members)).items() if "epoch" in _facts(status)]


async def request(client: Client, roster: Roster | None, members: Sequence[str], seconds: int) -> list[str]:
    """Ask these members to consent to `roster` as soon as it is ready, within `seconds`. None withdraws an earlier request.
    Returns the members that have accepted. Raises ChangeRefused if all that answer refuse."""
    accepted: list[str] = []
    refusals: dict[str, str] = {}

    async def ask(name: str) -> None:
        try:
            await client.change_committee(name, roster, seconds)
        except BadCommand as error:
            refusals[name] = f"refuses: {error}"
        except ClientError:
            return
        else:
            accepted.append(name)

    async with trio.open_nursery() as nursery:
        for name in members:
            nursery.start_soon(ask, name)
    if refusals and not accepted:
        raise ChangeRefused(f"the members are unchanged: {_sentences(refusals)}", FAILED)
    return sorted(accepted)


async def change(client: Client, lineage: Lineage, roster: Roster, wait: float, progress: Progress) -> None:
    """Make `roster` the committee, as the operator of all members. Returns when `lineage` has it, which may be at once. The
    members that have left must keep running until `settle` has returned.

    Raises ChangeRefused if the committee is unchanged after `wait` seconds, and another ClusterError if that is not certain."""
    present = lineage.roster(roster.epoch - 1)
    statuses: dict[str, StatusFields] = {}
    reported = ""
    until = trio.current_time() + wait
    while (await client.lineage(lineage)).epoch < roster.epoch:
        if trio.current_time() >= until:
            await _give_up(client, lineage, roster, statuses)
            break
        # Members that have just entered the next epoch refuse. A refusal that lasts is explained by `_give_up`.
        with contextlib.suppress(ChangeRefused):
            await request(client, roster, [name for name in present.names if name in client.connected], REQUEST_SECONDS)
        await trio.sleep(_POLL_SECONDS)
        statuses = await _statuses(client, present.names)
        if (step := describe(present, roster, statuses)) and step != reported:
            reported = step
            progress(step)
    if lineage.roster(roster.epoch) != roster:
        raise ChangeRefused(f"another change came first: the members are {', '.join(lineage.newest.names)}", FAILED)
    progress(f"members: {', '.join(roster.names)}")


async def _give_up(client: Client, lineage: Lineage, roster: Roster, statuses: Mapping[str, StatusFields]) -> None:
    """Withdraw the request, and raise the reason why it has failed. Returns only if the change has happened after all."""
    present = lineage.roster(roster.epoch - 1)
    reasons = _sentences(_obstacles(present, roster, statuses) | _failed(present, statuses))
    try:
        await request(client, roster, present.names, 0)
    except ChangeRefused:
        if (await client.lineage(lineage)).epoch < roster.epoch:
            raise
    # A consent that was sent holds for a while. Without a quorum of answers, some may have been sent unseen.
    changes = [change_in(status, roster) for status in statuses.values()]
    had_no_consents = sum(found is not None and not found["consents"] for found in changes) >= present.quorum
    is_unchanged = had_no_consents and await _goes_on(client, present)
    if (await client.lineage(lineage)).epoch >= roster.epoch:
        return
    if is_unchanged:
        raise ChangeRefused(f"the members are unchanged: the new committee was not ready in time. {reasons}", FAILED)
    raise ClusterError(f"the change may have begun, but is not finished. {reasons} Run the command again to finish it", FAILED)


async def _goes_on(client: Client, present: Roster) -> bool:
    """Return whether a quorum commits further blocks of this epoch. The members may have consented between their last status and
    the withdrawal, and a block that ends the epoch would then be among the next ones."""
    first_heights: dict[str, int] = {}
    advanced: set[str] = set()
    with trio.move_on_after(_GOES_ON_SECONDS):
        while len(advanced) < present.quorum:
            for name, status in (await _statuses(client, present.names)).items():
                height = _facts(status).get("committed_height")
                if type(height) is not int or _facts(status).get("epoch") != present.epoch or not status.get("members_settled"):
                    continue
                if height >= first_heights.setdefault(name, height) + _BLOCKS_UNDER_WAY:
                    advanced.add(name)
            await trio.sleep(_POLL_SECONDS)
    return len(advanced) >= present.quorum


async def settle(client: Client, lineage: Lineage, wait: float, progress: Progress) -> None:
    """Wait until a quorum of the newest committee has the state on disk. Then the members that have left may be stopped. Raises
    ClusterError after `wait` seconds."""
    roster, start_index = lineage.newest, lineage.committee(lineage.epoch).start_index
    until, reported = trio.current_time() + wait, False
    while True:
        statuses = await _statuses(client, roster.names)
        holders = [name for name, status in statuses.items() if _has_state(status, roster.epoch, start_index)]
        if len(holders) >= roster.quorum:
            return
        lacking = ", ".join(name for name in roster.names if name not in holders)
        if trio.current_time() >= until:
            raise ClusterError(
                f"the members have changed, but {lacking} do not have the state after {wait:g} s. Keep the old members running,"
                " and run the command again",
                FAILED,
            )
        await trio.sleep(_POLL_SECONDS)
        if not reported:
            reported = True
            progress("waiting until the new committee has the state on disk")


def describe(present: Roster, roster: Roster, statuses: Mapping[str, StatusFields]) -> str:
    """Return a line that says what the change to `roster` is waiting for, according to these members. Empty if none knows."""
    if any(status.get("members_settled") is False and change_in(status, roster) for status in statuses.values()):
        return "the old committee has ended, and signs its last state"
    if obstacles := _obstacles(present, roster, statuses):
        return f"waiting: {_sentences(obstacles)}"
    changes = [found for status in statuses.values() if (found := change_in(status, roster)) is not None]
    if not changes:
        return ""
    consents = {name for found in changes for name in _names_in(found.get("consents")) if name in present.names}
    return f"{len(consents)} members have consented, and {present.quorum} are needed"


async def _statuses(client: Client, names: Sequence[str]) -> dict[str, StatusFields]:
    """Return the status of each of these nodes that is connected and answers."""
    found: dict[str, StatusFields] = {}

    async def ask(name: str) -> None:
        with contextlib.suppress(NodeUnavailable):
            found[name] = await client.status(name)

    async with trio.open_nursery() as nursery:
        for name in names:
            if name in client.connected:
                nursery.start_soon(ask, name)
    return found


# A status may come from a Byzantine member, so the following functions rely on none of its keys or types.


def _facts(status: StatusFields) -> dict[str, Any]:
    facts = status.get("facts")
    return facts if isinstance(facts, dict) else {}


def _names_in(value: object) -> list[str]:
    return [name for name in value if isinstance(name, str)] if isinstance(value, list) else []


def change_in(status: StatusFields, roster: Roster) -> dict[str, Any] | None:
    """Return how far a member is with the change to `roster`, or None if it has no such request."""
    found = _facts(status).get("change")
    return {"consents": [], **found} if isinstance(found, dict) and found.get("roster") == roster.digest().hex() else None


def _has_state(status: StatusFields, epoch: int, start_index: int) -> bool:
    index = status.get("snapshot_index")
    return _facts(status).get("epoch") == epoch and type(index) is int and index >= start_index


def _failed(roster: Roster, statuses: Mapping[str, StatusFields]) -> dict[str, str]:
    """Return the members that cannot take part in a change, each with the reason."""
    reasons = {}
    for name in roster.names:
        status = statuses.get(name)
        if status is None:
            reasons[name] = "does not answer (start it)"
        elif "epoch" not in _facts(status):
            reasons[name] = "runs a release before 0.7.0 (upgrade it)"
        elif _facts(status).get("rejoining"):
            reasons[name] = "has lost its disk, and has not rejoined yet"
        elif _facts(status)["epoch"] != roster.epoch:
            reasons[name] = "has not learned of the last change yet"
    return reasons


def _obstacles(present: Roster, roster: Roster, statuses: Mapping[str, StatusFields]) -> dict[str, str]:
    """Return the nodes for which the members wait, each with the reason. A reason counts if an honest member must be among those
    that give it, or if all that were asked give it."""
    changes = [found for status in statuses.values() if (found := change_in(status, roster)) is not None]
    given: Counter[tuple[str, str]] = Counter()
    for found in changes:
        unready = found.get("unready")
        for name in set(_names_in(found.get("waits_for"))).intersection(roster.names):
            if isinstance(unready, dict) and unready.get(name) in tuple(_UNREADY):
                given[name, unready[name]] += 1
    enough = min(present.lie + 1, len(changes))
    return {name: _UNREADY[reason] for (name, reason), count in sorted(given.items()) if count >= enough}


def _sentences(reasons: Mapping[str, str]) -> str:
    return " ".join(f"{name} {reason}." for name, reason in sorted(reasons.items()))
