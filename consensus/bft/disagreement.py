"""Tells an operator why the members cannot sign a common checkpoint. A certificate needs a quorum whose states have the same
digest, and whose snapshots have the same bytes."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from consensus.core import NodeId

type Hashes = tuple[bytes, bytes]
"""The digest of a member's state, and the root of its snapshot. The digest is empty if the member has not computed it, and both
are empty if it could not take the snapshot."""

NO_SNAPSHOT: Final[Hashes] = (b"", b"")


@dataclass(slots=True)
class DryRunResult:
    """A member's `Hashes` after entry `index`, the last one of the block at `height` (`epochs.dry_run`)."""

    height: int
    index: int
    digest: bytes
    root: bytes


def largest_group(hashes: Mapping[NodeId, Hashes]) -> list[NodeId]:
    """Return the most members that agree with each other."""
    return max(_groups(hashes), key=len, default=[])


def has_equal_states(hashes: Mapping[NodeId, Hashes]) -> bool:
    """Whether all digests are known and equal. If the members disagree all the same, their machine is at fault."""
    digests = {digest for digest, _ in hashes.values()}
    return len(digests) == 1 and b"" not in digests


def explain(index: int, hashes: Mapping[NodeId, Hashes], quorum: int) -> str:
    """Return a sentence that says why these members' snapshots of entry `index` make no quorum, and what to do."""
    if failed := [member for member in sorted(hashes) if hashes[member] == NO_SNAPSHOT]:
        return f"{', '.join(failed)} cannot take a snapshot of entry {index}. The node's log has the error of its machine"

    groups = " | ".join([", ".join(group) for group in _groups(hashes)])
    if has_equal_states(hashes):
        return (
            f"the members have the same state at entry {index}, but their snapshots differ ({groups}), and {quorum} must be"
            " equal. The machine's `snapshot` must give the same bytes in every process, so it must sort its sets"
        )
    return (
        f"the members have different states at entry {index} ({groups}), and {quorum} must agree. Start the members that are"
        " down, so that a majority can find and repair the wrong state"
    )


def _groups(hashes: Mapping[NodeId, Hashes]) -> list[list[NodeId]]:
    groups: dict[Hashes, list[NodeId]] = {}
    for member in sorted(hashes):
        if hashes[member] != NO_SNAPSHOT:
            groups.setdefault(hashes[member], []).append(member)
    return list(groups.values())
