"""Changes the committee of a BFT cluster that has several operators. One of them makes the file of the next committee
(`propose`), and each asks only their own node to consent to it (`consent`). The functions raise ClusterError."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final, TypedDict

import trio

from consensus.bft.roster import Roster
from node.admin.deployment import files as deployment
from node.admin.deployment import kubernetes, operators
from node.admin.deployment.files import COMMITTEE_FILE, Deployment
from node.admin.deployment.operators import CommitteeFile, PublicMember
from node.admin.errors import FAILED, ClusterError
from node.admin.members import changes, committee_change
from node.admin.members.deployed_committee import ANSWER_SECONDS, REQUEST_SECONDS, catch_up, lineage_of, with_client
from node.admin.members.member_changes import ChangeRefused, Progress
from node.admin.statuses import ask_statuses
from node.io.client.client import Client

ROLL_CALL_SECONDS: Final = 1.0
"""A node that has just got the request needs about this long to find out who is ready."""


class Outcome(TypedDict):
    """The result of `consent`."""

    changed: bool
    """Whether the committee has begun."""
    consenting: list[str]
    """Until then: the members that say that their operators have consented."""


def propose(folder: Path, members: Sequence[PublicMember], tolerance: tuple[int, int] | None) -> CommitteeFile:
    """Return the committee with these members that is to follow the present one. `tolerance`: `stop` and `lie`, if the operator
    has chosen them."""
    with changes.alone(folder):
        lineage = lineage_of(catch_up(_load(folder)))
        earlier = operators.read_committee(folder / COMMITTEE_FILE)
    if tolerance is None:
        try:
            usual = committee_change.next_roster(lineage.newest, [member.listed for member in members])
        except ChangeRefused:  # `succeed` says what is wrong with these members
            usual = lineage.newest
        tolerance = usual.stop, usual.lie
    return operators.succeed(earlier, lineage, members, *tolerance)


def check(folder: Path, later: CommitteeFile) -> None:
    """Refuse a file that is not a later committee of this folder's cluster. Equal ids also mean equal settings."""
    deployed = _load(folder)
    if later.history is None:
        raise ClusterError("this is the first committee of a cluster; make the next one with `committee --follows`")
    if later.cluster != deployed.cluster:
        raise ClusterError(
            f"this committee is for the cluster {later.cluster}, but {folder} has {deployed.cluster}. The file is for another"
            " cluster, or its first members or its settings were altered; ask for one that is made with `committee --follows`"
        )


def consent(folder: Path, later: CommitteeFile, progress: Progress, *, withdraw: bool = False) -> Outcome:
    """Ask the operator's own node to consent to `later`, or to withdraw its consent, and report how far the change is. If the
    change has happened, only update the folder."""
    check(folder, later)
    roster = later.roster
    consenting: list[str] = []
    with changes.alone(folder):
        deployed = catch_up(_load(folder))
        _check_history(deployed, later)
        lineage = lineage_of(deployed)
        if lineage.epoch < roster.epoch:
            consenting, step = with_client(deployed, lambda client: _ask(client, deployed, roster, withdraw))
            deployed = catch_up(deployed)
            _check_history(deployed, later)
        if lineage.epoch < roster.epoch:
            needed = lineage.newest.quorum
            progress(f"Operators who have consented: {', '.join(consenting) or 'none'}. The change needs {needed}.")
            if step:
                progress(step)
            progress("Run this command again to see how far the change is, and to update your folder after it.")
            return {"changed": False, "consenting": consenting}
        if withdraw:
            raise ClusterError(f"it is too late to withdraw: the members are {', '.join(lineage.newest.names)}", FAILED)
        _finish(deployed, progress)
    return {"changed": True, "consenting": []}


def _load(folder: Path) -> Deployment:
    deployed = deployment.load(folder)
    if deployed is None or not deployed.own:
        raise ClusterError(
            f"{folder}: not a folder that `deploy --committee` has made. A cluster with one operator changes its members with"
            " `add`, `remove` and `replace`"
        )
    if (folder / kubernetes.SECRETS).exists():
        raise ClusterError(f"{folder}: a member in Kubernetes cannot take part in a change of the members yet")
    return deployed


def _check_history(deployed: Deployment, later: CommitteeFile) -> None:
    """Refuse a file whose past is not the one that this operator knows. Former members can sign another past, and a newcomer
    would trust it."""
    known, claimed, roster = lineage_of(deployed), later.lineage(), later.roster
    if claimed.epoch > known.epoch:
        raise ClusterError(
            f"this file follows committee {claimed.epoch}, but the nodes that answer know only committee {known.epoch}; check"
            " with `status` that they run",
            FAILED,
        )
    # The origin of a committee covers the handover that began it, and so all earlier ones.
    if claimed.committee(claimed.epoch) != known.committee(claimed.epoch):
        raise ClusterError("the history in this file is forged: your cluster has had other committees. Warn the other operators")
    if known.epoch >= roster.epoch and known.roster(roster.epoch) != roster:
        raise ClusterError(
            f"another change came first: the members are {', '.join(known.newest.names)}. Make a new file with `committee"
            " --follows`",
            FAILED,
        )


async def _ask(client: Client, deployed: Deployment, roster: Roster, withdraw: bool) -> tuple[list[str], str]:
    """Send the request, unless this operator is a newcomer. Returns who has consented, and what the members wait for."""
    present, own = lineage_of(deployed).newest, deployed.own
    if own in present.names:
        if not await committee_change.request(client, None if withdraw else roster, [own], REQUEST_SECONDS):
            raise ClusterError(
                f"your node {own} does not answer, or runs a release before 0.7.0. Start or upgrade it, and repeat the command",
                FAILED,
            )
        await trio.sleep(ROLL_CALL_SECONDS)
    elif withdraw:
        raise ClusterError(f"{own} is no member yet, so it has no consent to withdraw; stop its node to keep it from joining")
    answers = await ask_statuses(client, lambda: client.connected, ANSWER_SECONDS)
    statuses = {name: status for name, status in answers.items() if name in present.names and not isinstance(status, str)}
    asked = [name for name, status in statuses.items() if committee_change.change_in(status, roster) is not None]
    return sorted(asked), committee_change.describe(present, roster, statuses)


def _finish(deployed: Deployment, progress: Progress) -> None:
    """Say what remains to be done after a change."""
    lineage = lineage_of(deployed)
    progress(f"The members are {', '.join(lineage.newest.names)}, and {deployed.folder} is up to date.")
    if deployed.own not in lineage.newest.names:
        # The members refuse this operator, who therefore cannot see whether they have the state.
        progress(f"{deployed.own} has left. Stop its node when `consent` has told a member that the old nodes may be stopped.")
        return
    with_client(deployed, lambda client: committee_change.settle(client, lineage, changes.WAIT_SECONDS, progress))
    progress("The new committee has the state, so the nodes that have left may be stopped.")
    progress(f"{changes.advice_to_copy(['clients/default'])}.")
