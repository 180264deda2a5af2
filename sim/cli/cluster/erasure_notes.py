"""What `status` says about forgotten users on the nodes' disks."""

from typing import Any

from node.replica.status import ErasureFields
from node.storage import first_state

_GUIDE = "docs/how-to/manage-the-model.md#when-the-last-copy-leaves-the-disks"


def erasures(result: dict[str, Any]) -> list[str]:
    """Return a line for each group of nodes that are equally far. There is none if no user was ever forgotten."""
    statuses = {name: node["status"] for name, node in result["nodes"].items()}
    known = [status["erasure"] for status in statuses.values() if status and "erasure" in status]
    if not known:
        return []

    due_index = max(erasure["due_index"] for erasure in known)
    found: dict[str, list[str]] = {}
    for name, status in statuses.items():
        if status is None:
            text = "no answer, so forgotten users may still be on the disk"
        else:
            text = _progress(status.get("erasure"), due_index)
        found.setdefault(text, []).append(name)
    return [f"{', '.join(names)}: {text}" for text, names in found.items()]


def _progress(erasure: ErasureFields | None, due_index: int) -> str:
    if erasure is None or erasure["due_index"] < due_index:
        return f"forgotten users may still be on the disk: the node has not heard of entry {due_index}, or runs 0.8.0"

    files = ", ".join(erasure["files"])
    if erasure["obstacle"]:
        return f"forgotten users may still be in {files}, because {erasure['obstacle']}"
    if erasure["done_index"] < due_index:
        return f"forgotten users are about to be erased from {files}"

    done = f"the users forgotten up to entry {due_index} are erased from the disk"
    if not files:
        return done
    why = "a member needs if it loses its disk" if first_state.FILE in erasure["files"] else "is older than the upgrade"
    return f"{done}, except from {files}, which {why} ({_GUIDE})"
