"""Changes the committee of a BFT cluster that has several operators. One of them makes the file of the next committee
(`propose`), and each asks only their own node to consent to it (`consent`). The functions raise ClusterError."""

from collections.abc import Sequence
from pathlib import Path
from typing import TypedDict

from node.admin import blocking
from node.admin.deployment import files as deployment
from node.admin.deployment import kubernetes, operators
from node.admin.deployment.files import COMMITTEE_FILE, Deployment
from node.admin.deployment.operators import CommitteeFile, PublicMember
from node.admin.errors import FAILED, ClusterError
from node.admin.members import changes, committee_change
from node.admin.members.deployed_committee import DeployedSite, catch_up
from node.admin.members.member_changes import ChangeRefused, Progress
from node.io.file_lookup import exists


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
        lineage = catch_up(_load(folder)).lineage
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
    with changes.alone(folder):
        return blocking.run(_consent, DeployedSite(_load(folder)), later, progress, withdraw)


async def _consent(site: DeployedSite, later: CommitteeFile, progress: Progress, withdraw: bool) -> Outcome:
    lineage, roster, own = site.lineage, later.roster, site.own
    await _learn(site, later, progress)
    if lineage.epoch < roster.epoch:
        if withdraw:
            if own not in lineage.newest.names:
                raise ClusterError(f"{own} is no member yet, so it has no consent to withdraw; stop its node to keep it out")
            await committee_change.give_up(site, progress)
            standing = await committee_change.standing_of(site, roster)
        else:
            standing = await committee_change.pursue(site, roster, changes.WAIT_SECONDS, progress, lasting=True)
    if lineage.epoch < roster.epoch:
        consenting = ", ".join(standing.asked) or "none"
        progress(f"Operators who have consented: {consenting}. The change needs {lineage.newest.quorum}.")
        if step := standing.describe():
            progress(step)
        progress("Run this command again to see how far the change is, and to update your folder after it.")
        return {"changed": False, "consenting": standing.asked}

    members = ", ".join(lineage.newest.names)
    if withdraw:
        raise ClusterError(f"it is too late to withdraw: the members are {members}", FAILED)
    if lineage.roster(roster.epoch) != roster:
        advice = "Make a new file with `committee --follows`"
        raise ClusterError(f"another change came first: the members are {members}. {advice}", FAILED)
    progress(f"The members are {members}, and {site.deployed.folder} is up to date.")
    if own in lineage.newest.names:
        await committee_change.settle(site, changes.WAIT_SECONDS, progress)
        progress("The new committee has the state, so the nodes that have left may be stopped.")
        progress(f"{changes.advice_to_copy(['clients/default'])}.")
    else:
        # The members refuse this operator, who therefore cannot see whether they have the state.
        progress(f"{own} has left. Stop its node when `consent` has told a member that the old nodes may be stopped.")
    return {"changed": True, "consenting": []}


async def _learn(site: DeployedSite, later: CommitteeFile, progress: Progress) -> None:
    """Learn the newest committee. If all the nodes that the folder knows have left, the file shows the way to it."""
    lineage, claimed = site.lineage, later.lineage()
    await committee_change.learn(site)
    known = lineage.epoch

    # Former members can sign another past, and a newcomer would trust it. The origin of a committee covers the handover that
    # began it, and so all earlier ones.
    common = min(known, claimed.epoch)
    if claimed.committee(common) != lineage.committee(common):
        raise ClusterError("the history in this file is forged: your cluster has had other committees. Warn the other operators")
    for handover in claimed.handovers_from(known):
        lineage.extend(handover)
    if lineage.epoch < later.roster.epoch:
        await committee_change.learn(site, later.roster)

    if lineage.epoch > known:
        home = site.deployed.node_folder(site.own)
        progress(f"If your node has missed these changes, install it again from {home}. It then knows the present members.")


def _load(folder: Path) -> Deployment:
    deployed = deployment.load(folder)
    if deployed is None or not deployed.own:
        raise ClusterError(
            f"{folder}: not a folder that `deploy --committee` has made. A cluster with one operator changes its members with"
            " `add`, `remove` and `replace`"
        )
    if exists(folder / kubernetes.SECRETS):
        raise ClusterError(f"{folder}: a member in Kubernetes cannot take part in a change of the members yet")
    return deployed
