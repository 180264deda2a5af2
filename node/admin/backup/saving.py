"""Writes the backup of a cluster, for `ridethrough cluster backup`. A backup is written completely or not at all.

The state of a local cluster is rebuilt from the nodes' disks. That of a deployed one comes over the network (`download.py`,
`bft_download.py`)."""

import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from consensus.bft.block import Block
from consensus.raft.membership import read_texts
from node.admin import blocking
from node.admin.backup import bft_backup, bft_download, download, forgotten_users
from node.admin.backup.bft_backup import Description
from node.admin.backup.bft_history import History, PublicKeys
from node.admin.backup.bft_salvage import Snapshot
from node.admin.backup.disks import folders_to_read, opened, read_bft_disks
from node.admin.backup.source import Source
from node.admin.backup.surveying import BACKUP_FILE, PLAIN_VERSION, VERSION, survey_disks
from node.admin.deployment.files import OPERATOR
from node.admin.errors import FAILED, ClusterError
from node.admin.folder import require_empty
from node.admin.progress import Watch
from node.io import documents, private_files
from node.io.client import file as client_file
from node.io.config.config import BFT, Timing
from node.io.durable_file import new_folder
from node.replica import salvage
from node.storage import first_state, snapshot
from node.storage.segment import Identity
from node.storage.snapshot import Manifest

FINALITY_S: Final = 30.0
"""How long a backup of a running local BFT cluster waits until the newest writes are final on the disks."""


def backup(cluster: Source, target: Path, progress: Watch = lambda percent, problem: None) -> dict[str, Any]:
    """Write the state of a cluster to `target`, a new or empty folder. A local cluster may be running, and a deployed one must
    be. Returns the contents of `backup.toml`. Raises ClusterError, also if the backup could lack a write that was acknowledged
    before."""
    require_empty(target)
    taken = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime())
    if (description := cluster.description) is not None:
        return _backup_bft(cluster, description, target, taken, progress)
    if cluster.supervisor is None:
        manifest, chunks, not_kept = _state_from_network(cluster, progress)
    else:
        manifest, chunks, not_kept = _state_from_disks(cluster)
    about = {
        "version": PLAIN_VERSION,
        "cluster": cluster.files.cluster,
        "machine": cluster.machine,
        "index": manifest.index,
        "term": manifest.term,
        "chain": manifest.chain.hex(),
        "nodes": len(manifest.members),
        "taken": taken,
        "not_kept": not_kept,
        **{name: dict(table) for name, table in cluster.settings.items()},
    }
    _write_backup(target, about, (manifest, chunks), {})
    return about


def _backup_bft(cluster: Source, description: Description, target: Path, taken: str, progress: Watch) -> dict[str, Any]:
    read = _history_from_network if cluster.supervisor is None else _final_history_from_disks
    history, signed = forgotten_users.read_without(partial(read, cluster, description, progress), cluster, description, progress)
    description = replace(description, signers=history.signers)  # the cluster may be further than its folder
    has_changed = history.signers.beginning is not None
    files = {bft_backup.BLOCKS_FILE: history.encode()}
    if has_changed:
        files[bft_backup.HANDOVERS_FILE] = bft_backup.encode_handovers(history.signers)
    if signed is None and description.first_root:
        files[first_state.FILE] = first_state.encode(bft_backup.first_chunks(cluster.files, description))
    about = {
        "version": VERSION if has_changed else PLAIN_VERSION,
        "cluster": cluster.files.cluster,
        "protocol": BFT,
        "machine": cluster.machine,
        "index": history.final_index,
        "nodes": len(description.signers.keys),
        "taken": taken,
        "fingerprint": description.fingerprint,
        "not_kept": cluster.peculiarities(read_texts(())),
        "committee": description.table(),
        **{name: dict(table) for name, table in description.settings.items()},
    }
    _write_backup(target, about, signed, files)
    return about


def _write_backup(target: Path, about: Mapping[str, Any], state: Snapshot | None, files: Mapping[str, bytes]) -> None:
    try:
        with new_folder(target, last=BACKUP_FILE) as unfinished:
            if state is not None:
                # `new_folder` has locked its folder, and a disk needs a lock, too.
                data, name = unfinished / "data", snapshot.snapshot_name(state[0].index)
                with opened(data) as disk:
                    disk.perform(snapshot.write_ops(*state))
                (data / name).rename(unfinished / name)
                data.rmdir()
            for name, contents in files.items():
                private_files.write_bytes(unfinished / name, contents)
            private_files.write_text(unfinished / BACKUP_FILE, documents.dump(about))
    except OSError as error:
        raise ClusterError(f"{target}: cannot write the backup: {error.strerror or error}", FAILED) from None


def _too_few_disks(cluster: Source, lost: Mapping[str, str]) -> ClusterError:
    """`lost`: node -> why its disk cannot be used."""
    reasons = "".join(f"{node}: {reason}. " for node, reason in lost.items())
    return ClusterError(
        f"{cluster.files.folder}: {', '.join(lost)}: unreadable, so a backup could lack acknowledged writes. {reasons}"
        "If these disks are lost, see `recover`",
        FAILED,
    )


def _history_from_network(cluster: Source, description: Description, progress: Watch) -> tuple[History, Snapshot | None]:
    where = client_file.load(cluster.files.client_folder(OPERATOR))
    return blocking.run(bft_download.fetch, where, description.signers, progress)


def _final_history_from_disks(cluster: Source, description: Description, progress: Watch) -> tuple[History, Snapshot | None]:
    """Read the disks until the highest block that was certified at first is final, or has no entries that are not. If the
    committee changes meanwhile, begin again in the next epoch."""
    deadline = time.monotonic() + FINALITY_S
    needed: Block | None = None
    while True:
        history, signed, tip, found, lost = read_bft_disks(cluster, description, folders_to_read(cluster, {}))
        newest = PublicKeys.of(history.signers.lineage).committee
        if not newest.is_quorum(found):
            raise _too_few_disks(cluster, lost)
        if needed is None or needed.epoch != newest.epoch:
            needed = tip
        if history.signers.ended_at is None and history.successor is None and _has_all_of(history, needed, tip):
            return history, signed
        if not (cluster.supervisor and cluster.supervisor.running) or time.monotonic() > deadline:
            raise ClusterError(
                f"{cluster.files.folder}: the disks do not prove that the entries after {history.final_index} are final, but they"
                " may have been acknowledged. Take the backup while a quorum runs, or give this folder to `recover`",
                FAILED,
            )
        progress(0, "the newest writes are not final on the disks yet")
        time.sleep(download.POLL_S)


def _has_all_of(history: History, needed: Block | None, tip: Block | None) -> bool:
    """Return whether the entries up to the block `needed` are final. `tip`: the highest certified block now."""
    if needed is None or history.final_round >= needed.round:
        return True
    return needed is tip and history.final_index == needed.index


def _state_from_disks(cluster: Source) -> tuple[Manifest, Sequence[bytes], list[str]]:
    """Return the manifest and the chunks of a snapshot, and what a recovered cluster does not get."""
    found = survey_disks(cluster, {}, may_run=True)
    if found.doubt:
        raise ClusterError(f"the disks could lack acknowledged writes: {found.doubt}. Start the other nodes first", FAILED)
    if not found.complete:
        raise _too_few_disks(cluster, found.lost)
    manifest, chunks = salvage.snapshot_of(found.state, Identity(cluster.files.cluster, "backup"), cluster.names)
    return manifest, chunks, found.not_kept


def _state_from_network(cluster: Source, progress: Watch) -> tuple[Manifest, Sequence[bytes], list[str]]:
    """Like `_state_from_disks`."""
    where = client_file.load(cluster.files.client_folder(OPERATOR))
    barrier_ms = cluster.settings.get("timing", {}).get("barrier_ms", Timing().barrier_ms)
    fetched = blocking.run(download.fetch, where, barrier_ms, progress)
    return fetched.manifest, fetched.chunks, cluster.peculiarities(read_texts(fetched.manifest.members))
