"""Tells an operator which members have yet to rejoin, and whom the writes wait for meanwhile."""

from collections.abc import Mapping

from node.replica.status import StatusFields, is_rejoining


def explain_rejoining(statuses: Mapping[str, StatusFields | None], *, has_leader: bool) -> list[str]:
    """Return sentences about the members that have yet to rejoin, and about whom the writes then wait for. `statuses`: member ->
    its status, or None if it does not answer."""
    answers = {name: status for name, status in statuses.items() if status is not None}
    rejoining = sorted(name for name, status in answers.items() if is_rejoining(status))
    if not rejoining:
        return []
    lines = [f"rejoining after a disk was lost or set back, and counting for no quorum until then: {', '.join(rejoining)}"]
    if has_leader and all((status.get("spare") or 0) >= 0 for status in answers.values()):
        return lines

    recover = "`ridethrough cluster recover` makes a new cluster from the disks that are left, and says what it may lack"
    if missing := [name for name in statuses if name not in answers]:
        lines.append(f"writes wait for {', '.join(missing)}, which may have the only copy of some. If lost for good, {recover}")
    else:
        lines.append(
            f"writes wait for a quorum of the other members. If they are too few, as in a copy of a running cluster, {recover}"
        )
    return lines
