"""Remembers the nodes whose `add` or `replace` has not ended, in the file `joining.toml` of a local or deployed cluster.

The members alone do not tell whether an `add` repeats one that was killed, or asks for a further node. So a command writes down
what it was asked for before it changes anything, and deletes that as its last step. Callers hold the folder's lock.
"""

import dataclasses
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from node.admin.errors import ClusterError
from node.io import documents
from node.io.documents import MissingFile, read_toml
from node.io.durable_file import replace, sync_folder
from node.io.file_lookup import exists
from node.io.schema import Reader

FILE: Final = "joining.toml"


@dataclass(frozen=True, slots=True, kw_only=True)
class Joining:
    """A node that is being added."""

    node: str = ""
    """Empty until the node has a name."""
    domain: str = ""
    """Empty in a request that leaves the choice to the command."""
    address: str = ""
    """Only in a deployed cluster."""
    replaces: str = ""
    learner: bool = False
    witness: bool = False
    votes: int = 1


def load(folder: Path) -> list[Joining]:
    """Return the nodes that are being added. Raises ClusterError."""
    path, reader = folder / FILE, Reader()
    advice = "Delete the file; `members` shows which nodes have joined"
    try:
        found = reader.value(tuple[Joining, ...], read_toml(path).get("nodes", []), "nodes")
    except MissingFile:
        return []
    except ValueError as error:
        raise ClusterError(f"{path}: {error}. {advice}") from None
    if reader.problems:
        raise ClusterError(f"{path}: {'; '.join(reader.problems)}. {advice}")
    return list(found)


def repeated(folder: Path, request: Joining) -> Joining | None:
    """Return the first unfinished node that `request` asks for again, or None. Raises ClusterError as `matching` does."""
    return next(iter(matching(load(folder), request)), None)


def matching(unfinished: Sequence[Joining], request: Joining) -> list[Joining]:
    """Return the nodes that `request` asks for again. Raises ClusterError if the same member is being replaced by a node in
    another place."""
    found = []
    for begun in unfinished:
        if begun.replaces != request.replaces:
            continue
        same_place = begun.address == request.address and request.domain in ("", begun.domain)
        if request.replaces and not same_place:
            host = f" at {begun.address}" if begun.address else ""
            raise ClusterError(
                f"{begun.replaces} is being replaced by {begun.node}{host} in domain {begun.domain}. Repeat that command to"
                f" finish it, or first give it up with `remove {begun.node}`"
            )
        same_role = (begun.learner, begun.witness, begun.votes) == (request.learner, request.witness, request.votes)
        if same_place and (request.replaces or same_role):  # a replacement has the role of the old node
            found.append(begun)
    return found


def begin(folder: Path, new: Joining) -> None:
    """Remember a node, durably."""
    save(folder, [*(one for one in load(folder) if one.node != new.node), new])


def end(folder: Path, node: str) -> None:
    """Forget a node."""
    save(folder, [one for one in load(folder) if one.node != node])


def save(folder: Path, nodes: Sequence[Joining]) -> None:
    """Remember exactly these nodes, durably."""
    path = folder / FILE
    if nodes:
        replace(path, documents.dump({"nodes": [dataclasses.asdict(one) for one in nodes]}).encode())
    elif exists(path):
        path.unlink()
        sync_folder(folder)
