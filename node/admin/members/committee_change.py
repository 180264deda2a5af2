"""The procedure with which an operator changes the committee of a BFT cluster. It is the same for local, deployed and virtual
clusters, which differ only in their `Site`:

1. Learn the newest committee (`learn`).
2. Plan the next one. Refuse it if it cannot succeed, and only then start its new nodes (`_plan`). With several operators, a file
   takes the place of this step (`node.admin.members.consenting`).
3. Ask the members, and wait for the handover (`pursue`). They decide by themselves when to consent
   (`consensus.bft.epochs.change`). There is one way back, `give_up`.
4. Adopt the new committee, wait until it has the state (`settle`), and stop those who have left.

Each step does only what is not done yet, so a command that was interrupted can be run again. All functions raise ClusterError.
"""

import contextlib
import dataclasses
import string
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from hashlib import sha256
from typing import Final, Protocol

import trio

from consensus.bft.committee import Committee, CommitteeError
from consensus.bft.epochs.lineage import Lineage
from consensus.bft.roster import Roster, RosterMember
from node.admin import joining
from node.admin.errors import FAILED, NOT_RUNNING, ClusterError
from node.admin.joining import Joining
from node.admin.members import committee_statuses as statuses
from node.admin.members.committee_statuses import ANSWER_SECONDS, Standing, sentences
from node.admin.members.member_changes import ChangeRefused, Progress
from node.io.client.client import Client
from node.io.client.types import BadCommand, ClientError, NodeUnavailable

REQUEST_SECONDS: Final = 5
"""A command that waits repeats its request, and each one holds for this long. So the request ends soon after a killed command."""
LASTING_REQUEST_SECONDS: Final = 86_400
"""For how long the members wait for a node that is installed later, or for the consents of other operators."""
_ROLL_CALL_SECONDS: Final = 1.0
"""A member that has just got the request needs about this long to find out who is ready."""
_STANDSTILL_SECONDS: Final = 10.0
"""Enough time to commit another block, even if some leaders have failed."""
_CONNECT_SECONDS: Final = 10.0
"""How long an operator waits for their own node, which may be farther away than a quorum of the others."""
_POLL_SECONDS: Final = 0.2


class Site(Protocol):
    """How the nodes of one kind of cluster are started and reached."""

    lineage: Lineage
    """The committees so far. The procedure extends it."""
    own: str
    """With several operators: the only member that this one may ask. Otherwise empty."""
    liars: Collection[str]
    """The nodes that an experiment has made Byzantine."""
    unfinished: Callable[[], list[Joining]]
    """Returns the nodes that commands have begun to add."""
    remember: Callable[[Sequence[Joining]], None]
    """Replaces that list, so that it outlasts this command."""

    def connect(self, roster: Roster | None) -> AbstractAsyncContextManager[Client]:
        """Open the operator's client. `roster`: the nodes to reach, if they may be others than the site knows."""

    def nodes(self) -> Mapping[str, RosterMember]:
        """Return the nodes that exist, whether they are members or not."""

    def domains(self) -> Mapping[str, bool]:
        """Return power domain -> whether it has power and network, as far as that is known."""

    def require_room(self, further: int, resumed: Collection[str]) -> None:
        """Refuse a change that finishes adding the nodes `resumed`, and makes `further` ones, if the site cannot have it."""

    def unused_name(self, used: Collection[str]) -> str:
        """Return the name of the next new node."""

    def prepare(self, new: Sequence[Joining]) -> None:
        """Make the new nodes that do not exist yet, and let all run."""

    def adopt(self) -> None:
        """Make the site's files describe the newest committee of `lineage`."""

    async def stop(self, name: str, *, discard: bool) -> None:
        """End a node for good that is not a member. `discard`: it has never been one, and its files are not needed."""


async def admit(
    site: Site, request: Joining, count: int, wait: float, progress: Progress, *, lasting: bool = False
) -> list[Joining]:
    """Add `count` members, or one in the place of `request.replaces`, and return them. For `lasting`, see `pursue`. The caller
    must then end their records in `Site.unfinished`."""
    await learn(site)
    present, nodes = site.lineage.newest, site.nodes()
    resumed = joining.matching([one for one in site.unfinished() if one.node in nodes], request)[:count]
    leaving = [request.replaces] if request.replaces else []
    if resumed:
        progress(f"finishing the command that was adding {', '.join(one.node for one in resumed)}")
    elif leaving:
        _require_known(site, leaving)
        if request.replaces not in present.names:
            raise ClusterError(f"{request.replaces} is not a member; `remove {request.replaces}` also revokes its certificate")
        request = dataclasses.replace(request, domain=request.domain or nodes[request.replaces].domain)

    entering = [one for one in resumed if one.node not in present.names]
    fresh: list[Joining] = []
    if entering or len(resumed) < count:
        site.require_room(count - len(resumed), [one.node for one in entering])
        fresh = await _change(site, entering, [request] * (count - len(resumed)), leaving, wait, progress, lasting)
    if not lasting:
        await _finish(site, [one.node for one in (*resumed, *fresh)], leaving, wait, progress)
    return [*resumed, *fresh]


async def remove(site: Site, names: Sequence[str], wait: float, progress: Progress) -> None:
    """Remove members in one change, and give up nodes that were about to join."""
    await learn(site)
    _require_known(site, names)
    if not _ever_members(site.lineage).issuperset(names):
        await give_up(site, progress)  # if that comes too late, the node is a member, and is removed like any other
    if set(names).intersection(site.lineage.newest.names):
        site.require_room(0, names)
        await _change(site, [], [], names, wait, progress, lasting=False)
    await _finish(site, [], names, wait, progress)


async def _change(
    site: Site, resumed: Sequence[Joining], wanted: Sequence[Joining], leaving: Sequence[str], wait: float, progress: Progress,
    lasting: bool,
) -> list[Joining]:  # fmt: skip
    """Take steps 2 and 3. Returns the `wanted` nodes with their names and domains."""
    present = site.lineage.newest
    staying = [name for name in present.names if name not in leaving]
    fresh = await _plan(site, staying, resumed, wanted)
    names = [one.node for one in (*resumed, *fresh)]
    site.remember([*(one for one in site.unfinished() if one.node in site.nodes()), *fresh])
    try:
        try:
            site.prepare([*resumed, *fresh])
        except ClusterError as error:
            raise ChangeRefused(f"the members are unchanged: {error}", error.code) from None
        for one in () if lasting else fresh:
            progress(f"{one.node} starts in domain {one.domain}")
        roster = next_roster(present, [site.nodes()[name] for name in (*staying, *names)])
        await pursue(site, roster, wait, progress, lasting=lasting)
    except ChangeRefused:
        if resumed:
            progress(f"To finish, repeat this command. To give it up: `remove {' '.join(names)}`")
        else:
            await _stop(site, names, discard=True)
        raise
    return fresh


async def _finish(site: Site, joined: Collection[str], leaving: Collection[str], wait: float, progress: Progress) -> None:
    await settle(site, wait, progress)
    gone = _ever_members(site.lineage).difference(site.lineage.newest.names).union(leaving)
    await _stop(site, gone, discard=False)
    site.remember([one for one in site.unfinished() if one.node not in joined])


async def _stop(site: Site, names: Collection[str], *, discard: bool) -> None:
    for name in sorted(set(names).intersection(site.nodes())):
        await site.stop(name, discard=discard)
    site.remember([one for one in site.unfinished() if one.node not in names])


def _require_known(site: Site, names: Sequence[str]) -> None:
    if unknown := [name for name in names if name not in site.nodes() and name not in _ever_members(site.lineage)]:
        raise ClusterError(f"there is no node {unknown[0]!r}; there are: {', '.join(site.nodes())}")


def _ever_members(lineage: Lineage) -> set[str]:
    return {*roster.names for roster in lineage.rosters}


# ------------------------------------------------------------------------------------------------------------- learn


@contextlib.asynccontextmanager
async def _connected(site: Site, roster: Roster | None = None) -> AsyncIterator[Client]:
    """Give the members time to connect. The first one may be behind, but a quorum knows of every change that has ended."""
    async with site.connect(roster) as client:
        with contextlib.suppress(NodeUnavailable):  # later steps name the members that are missing
            await client.wait_connected((roster or site.lineage.newest).quorum, timeout_s=ANSWER_SECONDS)
        yield client


async def learn(site: Site, roster: Roster | None = None) -> None:
    """Ask the nodes for later committees, and adopt these. `roster`: the nodes to ask first, instead of the known members."""
    known = 0
    while site.lineage.epoch > known:  # the new members may know more
        known = site.lineage.epoch
        async with _connected(site, roster) as client:
            await client.lineage(site.lineage, timeout_s=ANSWER_SECONDS)
        site.adopt()  # also without news, because an earlier command may have been interrupted
        roster = None


# -------------------------------------------------------------------------------------------------------------- plan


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
        raise _refusal(f"{error}. First `add` a node, or use `replace --new-key`") from None


def outline(present: Roster, names: Sequence[str]) -> Roster:
    """Like `next_roster`, for nodes whose keys may not exist yet. The result is good for its tolerance and its quorum."""
    return next_roster(present, [RosterMember(name, sha256(name.encode()).digest()) for name in names])


async def _plan(site: Site, staying: Sequence[str], resumed: Sequence[Joining], wanted: Sequence[Joining]) -> list[Joining]:
    """Return the `wanted` nodes with names and domains. Writes nothing."""
    names = [*staying, *(one.node for one in resumed)]
    named = []
    for one in wanted:
        names.append(site.unused_name({*names, *_ever_members(site.lineage)}))
        named.append(dataclasses.replace(one, node=names[-1]))
    planned = outline(site.lineage.newest, names)
    if len(liars := [name for name in names if name in site.liars]) > planned.lie:
        raise _refusal(f"{', '.join(liars)} are set to be Byzantine, and the new committee would tolerate {planned.lie}")

    await _require_quorums(site, planned)
    return _with_domains(site, named, planned)


async def _require_quorums(site: Site, planned: Roster) -> None:
    """Raises ChangeRefused unless a quorum of the present committee works, and one of the `planned` committee would."""
    present, until = site.lineage.newest, trio.current_time() + ANSWER_SECONDS
    async with _connected(site) as client:
        while True:
            found = await statuses.ask(client, present.names)
            failed = statuses.failed(present, found)
            working = len(present.members) - len(failed)
            will_work = sum(name not in failed for name in planned.names)
            if (working >= present.quorum and will_work >= planned.quorum) or trio.current_time() >= until:
                break
            await trio.sleep(_POLL_SECONDS)
    if not found:
        raise ChangeRefused("the members are unchanged: no node answers", NOT_RUNNING)
    if working < present.quorum:
        problem = f"a change needs {present.quorum} of the {len(present.members)} members, and {working} can take part"
        raise _refusal(f"{problem}. {sentences(failed)}")
    if will_work < planned.quorum:
        problem = f"only {will_work} members of the new committee would work, and a write needs {planned.quorum}"
        raise _refusal(f"{problem}. {sentences(failed)}")


def _with_domains(site: Site, new: Sequence[Joining], planned: Roster) -> list[Joining]:
    """Give each new node without a power domain the one with the fewest members, among those with power and network. If the
    `planned` committee would not survive the loss of that domain, the node gets a new one."""
    is_usable = site.domains()
    if dark := [one.domain for one in new if not is_usable.get(one.domain, True)]:
        raise _refusal(f"domain {dark[0]} has no power or no network; bring it back first, or give another domain")
    usable = [name for name in is_usable if is_usable[name]]
    unused = [letter for letter in string.ascii_uppercase if letter not in is_usable]
    sizes = Counter(node.domain for name, node in site.nodes().items() if name in planned.names)
    sizes.update(one.domain for one in new)
    largest_size = len(planned.members) - planned.quorum

    placed = []
    for one in new:
        domain = one.domain
        if not domain:
            if unused and all(sizes[name] >= largest_size for name in usable):
                usable.append(unused.pop(0))
            domain = min(usable or is_usable, key=lambda name: sizes[name])
            sizes[domain] += 1
        placed.append(dataclasses.replace(one, domain=domain))
    return placed


def _refusal(reason: str) -> ChangeRefused:
    return ChangeRefused(f"the members are unchanged: {reason}", FAILED)


# ------------------------------------------------------------------------------------------------------ ask and wait


async def pursue(site: Site, roster: Roster, wait: float, progress: Progress, *, lasting: bool = False) -> Standing:
    """Ask for the committee `roster`, and adopt it when it has begun. If that takes more than `wait` seconds, or the members find
    that they could not hand over, give it up and raise ChangeRefused.

    A `lasting` request is not given up, but holds for a day. The call then returns as soon as the change waits for a node or for
    another operator, and says how far it is."""
    lineage, began = site.lineage, trio.current_time()
    present, reported = lineage.newest, ""
    async with _connected(site) as client:
        await _ask(site, client, roster, LASTING_REQUEST_SECONDS if lasting else REQUEST_SECONDS, insist=lasting)
        while True:
            await trio.sleep(_POLL_SECONDS)
            standing = Standing(present, roster, await statuses.ask(client, present.names))
            waited = trio.current_time() - began
            if (await client.lineage(lineage)).newest is not present or standing.disagreement or waited >= wait:
                break
            if lasting and waited >= _ROLL_CALL_SECONDS and not standing.goes_on_by_itself:
                break
            if not lasting:
                await _ask(site, client, roster, REQUEST_SECONDS, insist=False)  # a member forgets it when it restarts
                if standing.describe() not in ("", reported):
                    reported = standing.describe()
                    progress(reported)

    if lineage.newest is present and lasting:
        if standing.disagreement:
            raise ClusterError(f"the members refuse the change while {standing.disagreement}. The request still holds", FAILED)
        return standing
    if lineage.newest is present:
        await give_up(site, progress)
    if lineage.newest is present:
        raise _refusal(standing.disagreement or f"the new committee was not ready in time. {standing.why_not()}")
    site.adopt()
    if lineage.roster(roster.epoch) != roster:
        raise ChangeRefused(f"another change came first: the members are {', '.join(lineage.newest.names)}", FAILED)
    progress(f"members: {', '.join(roster.names)}")
    return standing


async def standing_of(site: Site, roster: Roster) -> Standing:
    """Return how far the change to `roster` is, without asking for it."""
    present = site.lineage.newest
    async with _connected(site) as client:
        return Standing(present, roster, await statuses.ask(client, present.names))


async def _ask(site: Site, client: Client, roster: Roster | None, seconds: int, *, insist: bool) -> list[str]:
    """Send the request to the members that this operator may ask. None withdraws it. Returns those that have accepted. With
    `insist`, it is an error if these are too few to decide."""
    present = site.lineage.newest
    members = [name for name in present.names if site.own in ("", name)]
    problems = {}

    async def ask(name: str) -> None:
        try:
            if insist or name in client.connected:
                await client.change_committee(name, roster, seconds, timeout_s=_CONNECT_SECONDS if site.own else 1.0)
        except BadCommand as error:
            problems[name] = f"refuses: {error}"
        except ClientError:
            problems[name] = "does not answer (start it)"

    async with trio.open_nursery() as nursery:
        for name in members:
            nursery.start_soon(ask, name)
    accepted = [name for name in members if name not in problems]
    # Members that have just entered the next epoch refuse.
    if insist and len(accepted) < min(present.quorum, len(members)) and (await client.lineage(site.lineage)).newest is present:
        what = "request" if roster is not None else "withdrawal, so the change may still happen"
        raise ClusterError(f"too few members have got the {what}. {sentences(problems)} Repeat the command", FAILED)
    return accepted


async def give_up(site: Site, progress: Progress) -> None:
    """Withdraw this operator's request, and wait until the consents that it has caused have expired. If that comes too late,
    adopt the committee that has begun."""
    lineage = site.lineage
    present = lineage.newest
    ends: dict[str, int] = {}
    heights: dict[str, int] = {}
    expired: set[str] = set()
    async with _connected(site) as client:
        withdrawn = await _ask(site, client, None, 0, insist=True)
        progress("waiting until the consents have expired")
        # The other members and the Byzantine ones among a quorum are too few to end the epoch.
        needed, advanced_at = min(present.quorum, len(withdrawn)), trio.current_time()
        while len(expired) < needed and (await client.lineage(lineage)).newest is present:
            found = await statuses.ask(client, withdrawn)
            for name in found.keys() - expired:
                if (height := statuses.committed_height(found[name], present.epoch)) is None:
                    continue
                if height > heights.get(name, -1):
                    heights[name], advanced_at = height, trio.current_time()
                if height >= ends.setdefault(name, statuses.consents_end(found[name], height)):
                    expired.add(name)
            if trio.current_time() - advanced_at > _STANDSTILL_SECONDS:
                reason = statuses.hanging_handover(found, min(present.lie, needed - 1)) or "its log stands still"
                raise ClusterError(f"the change cannot be given up, and may still happen: {reason}. Repeat the command", FAILED)
            await trio.sleep(_POLL_SECONDS)
    site.adopt()


async def settle(site: Site, wait: float, progress: Progress) -> None:
    """Wait until a quorum of the newest committee has the state on disk. Then the members that have left may be stopped."""
    roster, start_index = site.lineage.newest, site.lineage.committee(site.lineage.epoch).start_index
    until, reported = trio.current_time() + wait, False
    async with _connected(site) as client:
        while True:
            found = await statuses.ask(client, roster.names)
            holders = [name for name, status in found.items() if statuses.has_state(status, roster.epoch, start_index)]
            if len(holders) >= roster.quorum:
                return
            if trio.current_time() >= until:
                lacking = ", ".join(name for name in roster.names if name not in holders)
                raise ClusterError(
                    f"the members have changed, but {lacking} do not have the state after {wait:g} s. Keep the old members"
                    " running, and run the command again",
                    FAILED,
                )
            await trio.sleep(_POLL_SECONDS)
            if not reported:
                reported = True
                progress("waiting until the new committee has the state on disk")
