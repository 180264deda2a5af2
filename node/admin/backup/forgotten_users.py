"""Keeps forgotten users out of the backup of a BFT cluster.

Such a backup has the last signed snapshot and the blocks after it, and nothing can be left out of these without breaking their
signatures. So if the blocks forget a user, the backup waits for the checkpoint that the members then make
(`node.replica.erasure`)."""

import time
from collections.abc import Callable
from typing import Final

from consensus.core import entry_kind, entry_payload
from consensus.hashing import has_commands
from node.admin.backup import bft_backup
from node.admin.backup.bft_backup import Description
from node.admin.backup.bft_history import History
from node.admin.backup.bft_salvage import Snapshot
from node.admin.backup.source import Source
from node.admin.errors import FAILED, ClusterError
from node.admin.progress import Watch
from node.replica import erasure
from node.state import blocks
lazy from node.ranking.costs import forget_anybody

RESTS: Final = 2
"""The wait may take this many of the members' rests between two erasures: one for the rest, and one for the snapshot."""
SHORTEST_PAUSE_S: Final = 0.5
PAUSE_FACTOR: Final = 3
"""After reading a history, wait this many times as long before the next attempt, because each one reads the whole state."""

type Found = tuple[History, Snapshot | None]


def read_without(read: Callable[[], Found], cluster: Source, description: Description, progress: Watch) -> Found:
    """Call `read` until its result has no user that was forgotten before the first call. Raises ClusterError."""
    began_s = time.monotonic()
    history, signed = read()
    reading_s = time.monotonic() - began_s
    index = _last_forgetting(history, signed, cluster, description)
    deadline_s = time.monotonic() + RESTS * erasure.rest_us(signed[0].meta.size if signed else 0) / 1e6

    while _checkpoint_index(history) < index:
        is_stopped = cluster.supervisor is not None and not cluster.supervisor.running
        if is_stopped or time.monotonic() > deadline_s:
            advice = "Start the cluster" if is_stopped else "Do what `ridethrough cluster status` says about forgotten users"
            raise ClusterError(
                f"{cluster.files.folder}: there is no backup, because it would contain the users that entry {index} has"
                f" forgotten: the members have not signed a later snapshot yet. {advice}, and try again",
                FAILED,
            )
        progress(0, "the members have not yet signed a snapshot without the forgotten users")
        time.sleep(max(SHORTEST_PAUSE_S, PAUSE_FACTOR * reading_s))
        history, signed = read()
    return history, signed


def _checkpoint_index(history: History) -> int:
    return 0 if history.checkpoint is None else history.checkpoint.checkpoint.index


def _last_forgetting(history: History, signed: Snapshot | None, cluster: Source, description: Description) -> int:
    """Return the last entry of the history that forgets users, or 0."""
    if description.machine != "ranking" or not any(map(_may_forget, history.entries())):
        return 0
    # Only the state tells whether the command had that effect: model 1 declines it.
    chunks = signed[1] if signed else bft_backup.first_chunks(cluster.files, description)
    return bft_backup.rebuild(description, chunks, history).erasing_index


def _may_forget(entry: bytes) -> bool:
    if not has_commands(entry_kind(entry)):
        return False
    groups = blocks.decode_block(entry_payload(entry))
    return any(forget_anybody(group[4]) for group in groups if group[0] in blocks.WITH_COMMANDS)
