"""Opens the data folders of a cluster's nodes, or copies of them, for a backup or a recovery."""

import contextlib
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final

from consensus.bft.block import Block
from node.admin.backup import bft_salvage
from node.admin.backup.bft_backup import Description
from node.admin.backup.bft_history import History
from node.admin.backup.bft_salvage import Snapshot
from node.admin.backup.source import Source
from node.admin.errors import FAILED, ClusterError
from node.admin.folder import ClusterFolder, node_names
from node.admin.known_committees import folders_of_others
from node.disk import Disk, DiskError, UnusableData
from node.io.disk.file_disk import FileDisk
from node.io.disk.frozen_disk import FrozenDisk
from node.io.file_lookup import explain, is_dir
from node.storage.segment import Identity

READ_ATTEMPTS: Final = 10
"""How often the disks of running nodes are read, if a node removes a snapshot while it is being read."""
_DISK_ERRORS: Final = (UnusableData, DiskError, OSError, ValueError)


def folders_to_read(cluster: Source, disks: Mapping[str, Path | None]) -> dict[str, Path]:
    """Return node -> the data folder to read. `disks`: as in `surveying.survey`. Raises ClusterError."""
    if cluster.supervisor is None:
        # Its nodes/*/data are only what the nodes began with. They would pass for a complete cluster without any writes.
        if not disks or None in disks.values():
            raise ClusterError(
                f"{cluster.files.folder}: the disks of this cluster are on other machines. Recover from a backup, or copy the"
                " nodes' data folders here, and name each with --disk NODE=FOLDER"
            )
    elif not disks:
        folders = cluster.data_folders()
        if cluster.description is not None:
            # Right after a change, only those who have left may have the state. The folder may also not know of a change yet.
            folders |= folders_of_others(cluster.files, folders)
        return folders
    # Nodes that were replaced still have a folder. The members of other operators have none.
    known = sorted({*node_names(cluster.files.folder), *cluster.names})
    for node, copy in disks.items():
        may_have_joined = cluster.description is not None and copy is not None  # the handovers on the disks tell
        if node not in known and not may_have_joined:
            raise ClusterError(f"--disk: there is no node {node!r}; there are: {', '.join(known)}")
    return {node: copy or cluster.files.node_folder(node) / "data" for node, copy in disks.items()}


def read_bft_disks(
    cluster: Source, description: Description, folders: Mapping[str, Path]
) -> tuple[History, Snapshot | None, Block | None, dict[str, int], dict[str, str]]:
    """Return what `bft_salvage.Remains.history` returns, and the fields `found` and `lost` of a `Survey`."""
    for _ in range(READ_ATTEMPTS):
        remains = bft_salvage.Remains(description.signers)
        with read_disks(cluster.files, folders, remains.read) as (found, lost, disks):
            try:
                return (*remains.history(), found, lost)
            except ValueError as error:
                problem = str(error)
                if not any(disk.outdated for disk in disks):
                    break
    raise ClusterError(f"{cluster.files.folder}: {problem}", FAILED)


@contextlib.contextmanager
def read_disks[T](
    cluster: ClusterFolder, folders: Mapping[str, Path], read: Callable[[Disk, Identity], T]
) -> Iterator[tuple[dict[str, T], dict[str, str], list[FrozenDisk]]]:
    """Yield node -> what `read` has found on its disk, node -> why its disk cannot be used, and the usable disks. These stay open
    inside the `with` block. The nodes may be running. Raises ClusterError if no disk can be used."""
    usable: dict[str, T] = {}
    lost: dict[str, str] = {}
    disks: list[FrozenDisk] = []
    with contextlib.ExitStack() as stack:
        for node, data in folders.items():
            try:
                if not is_dir(data):
                    lost[node] = "there is no data folder"
                    continue
                disk, usable[node] = _read_disk(data, Identity(cluster.cluster, node), read)
                disks.append(stack.enter_context(contextlib.closing(disk)))
            except OSError as error:
                lost[node] = explain(error)
            except _DISK_ERRORS as error:
                lost[node] = error.problem if isinstance(error, UnusableData) else str(error)
        if not usable:
            reasons = "; ".join(f"{node}: {reason}" for node, reason in lost.items())
            raise ClusterError(f"{cluster.folder}: no node's disk can be used: {reasons}", FAILED)
        yield usable, lost, disks


def _read_disk[T](data: Path, identity: Identity, read: Callable[[Disk, Identity], T]) -> tuple[FrozenDisk, T]:
    """Return the open disk, and what `read` has found on it. Raises one of `_DISK_ERRORS`."""
    attempts = READ_ATTEMPTS
    while True:
        disk = FrozenDisk(data)
        try:
            return disk, read(disk, identity)
        except _DISK_ERRORS:
            disk.close()
            attempts -= 1
            if not (attempts and disk.outdated):
                raise


@contextlib.contextmanager
def opened(folder: Path, durability_record: Path | None = None) -> Iterator[FileDisk]:
    """Open a data folder for writing. Raises ClusterError if the disk fails, also in the `with` block."""
    try:
        with contextlib.closing(FileDisk(folder, durability_record)) as disk:
            yield disk
    except DiskError as error:
        raise ClusterError(f"{error}; nothing was written", FAILED) from None
