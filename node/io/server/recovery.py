"""Creates a node's replica from its configuration and the journal and snapshots on its disk."""

import contextlib
import os
import random
from pathlib import Path
from typing import Final

import structlog

from node.disk import DiskError
from node.formats import NewerFormat
from node.io.config import plugins
from node.io.config.abilities import NO_REPLACEMENT, abilities_of
from node.io.config.config import ConfigError, NodeConfig, Storage
from node.io.disk.file_disk import FileDisk
from node.io.file_lookup import exists, is_dir
from node.io.security.keys import SigningKeyError
from node.io.server.applied_log import AppliedLog
from node.io.server.machines import code_of, make_machine
from node.io.server.protocols import make_core
from node.machine import ApplyFailed, MachineMistake
from node.replica.output_check import ProtocolError, RealMessageCheck
from node.replica.replica import Replica, Settings
from node.state.state import ReplicatedState, WatchedState
from node.storage import first_state, forgetting
from node.storage.archive import ArchiveSettings
from node.storage.disk_contents import declare_advice, read_disk
from node.storage.segment import Identity

SNAPSHOT_SHARE: Final = 16
"""The node takes a snapshot at the latest when the journal has grown by 1/16 of the file system's size."""
BUSY_JOURNAL_BYTES: Final = 256 << 20
"""`Settings.snapshot_bytes_at_most`, unless the operator has asked for a shorter journal than the default."""

log = structlog.get_logger()


class NodeFailed(Exception):
    """The node cannot start (`code` 2) or must stop (`code` 1). `code` is the exit code of the process."""

    def __init__(self, reason: str, code: int = 1) -> None:
        super().__init__(reason)
        self.code = code


def explain(error: Exception) -> str:
    """Returns why a node must stop after an error of its protocol, its state machine or its disk."""
    if isinstance(error, ProtocolError):
        return f"the protocol {error}"
    if isinstance(error, MachineMistake):
        return str(error)
    if isinstance(error, ApplyFailed):
        return (
            f"{error}. Other nodes have applied this entry, so this node must not continue without it. It tries again after a"
            " restart"
        )
    return f"the disk failed: {str(error) or type(error).__name__}. Nothing more is acknowledged; the node stops"


def staggered(interval: int, config: NodeConfig) -> int:
    """Returns after how many bytes or microseconds this node takes a snapshot: up to a quarter less than `interval`, and each
    member at another point. All journals grow alike. If all members took their snapshots together, no majority would be quick
    meanwhile."""
    earlier = sum(member.id < config.node for member in config.members)
    return interval - interval * earlier // (4 * len(config.members))


def _begin_with_first_state(state: ReplicatedState, folder: Path, root: str) -> None:
    """Give the node of a recovered BFT cluster the state before entry 1. Raises NodeFailed."""
    try:
        state.restore(first_state.read(folder, root))
    except NewerFormat as error:
        raise NodeFailed(f"{folder / first_state.FILE}: {error}", code=2) from None
    except ValueError as error:
        raise NodeFailed(f"{folder}: {error}. Copy it from another member; all have the same", code=2) from None


def recover(config: NodeConfig, disk: FileDisk) -> Replica:
    """Returns the replica, with the state that is stored on `disk`. Raises DiskError if the disk fails, JournalError or
    SnapshotError if its files are unusable, NodeFailed if they contradict each other or the node's signing key cannot be read,
    and PluginError if a plugin cannot be used."""
    identity = Identity(config.cluster, config.node)
    reserve = disk.journal_reserve(config.storage.reserve_bytes)
    growth = min(config.storage.snapshot_bytes, disk.capacity // SNAPSHOT_SHARE)
    at_most = min(BUSY_JOURNAL_BYTES, disk.capacity // SNAPSHOT_SHARE) if growth >= Storage().snapshot_bytes else 0
    machine = make_machine(config.machine)
    try:
        core, requests = make_core(config, machine, random.Random(os.urandom(16)))
    except (SigningKeyError, ConfigError) as error:
        raise NodeFailed(str(error), code=2) from None
    found = read_disk(disk, identity, core, config.storage.archive, reserve, entropy=os.urandom)
    for note in found.notes:
        log.warning("recovery", note=note)
    settings = Settings(
        operator=f"client/{config.operator}",
        barrier=config.timing.barrier_ms * 1000,
        fresh=config.timing.fresh_ms * 1000,
        election=config.timing.election_ms * 1000,
        round=config.timing.round_ms * 1000,
        digest=config.timing.digest_ms * 1000,
        session_ttl=config.timing.session_ttl_s * 1_000_000,
        max_command_bytes=config.limits.max_command_bytes,
        max_sessions=config.limits.max_sessions,
        max_result_bytes=config.limits.max_result_bytes,
        max_state_bytes=config.limits.max_state_bytes,
        limits_revision=config.limits.revision,
        first_command=config.first_command,
        hash=config.storage.hash,
        code=code_of(machine),
        priority=config.priority,
        witness=config.witness,
        queries_in_queue=config.limits.queries_in_queue,
        snapshot_bytes=staggered(growth, config),
        snapshot_bytes_at_most=staggered(at_most, config),
        snapshot_rest=staggered(Settings().snapshot_rest, config),
        snapshot_growth=growth if reserve else 0,
        model=config.serving.model_us,
        cold=config.serving.cold_ms * 1000,
        refuse_late=config.serving.refuse_late,
        cheaper=config.serving.cheaper,
    )
    first_limits = settings.first_limits(signed=requests is not None)
    applied = None
    if config.storage.archive and plugins.is_plugin(config.protocol):
        applied = AppliedLog(config.data)
        state: ReplicatedState = WatchedState(machine, first_limits, [applied.add], config.witness)
    else:
        state = ReplicatedState(machine, first_limits, config.witness)
    config_folder = config.source.parent if config.source else Path()
    if config.first_state is not None and found.newest is None:
        _begin_with_first_state(state, config_folder, config.first_state.root)
    plugin_check = None
    if plugins.is_plugin(config.protocol):
        members = [member.id for member in config.members]
        plugin_check = RealMessageCheck(config.node, members, byzantine=config.committee is not None)
    try:
        replica = Replica(
            node=config.node,
            identity=identity,
            core=core,
            journal=found.journal,
            recovered=found.recovered,
            state=state,
            disk=disk,
            newest=found.newest,
            settings=settings,
            requests=requests,
            domains={member.id: member.domain for member in config.members},
            plugin_check=plugin_check,
            archive=ArchiveSettings(config.storage.archive, config.storage.archive_bytes, applied),
        )
    except (NewerFormat, MachineMistake) as error:
        raise NodeFailed(f"{config.data}: {error}", code=2) from None
    except ValueError as error:
        if found.recovered.after_damage:
            problem = f"the data is damaged and cannot be repaired: {error} ({'; '.join(found.notes)})"
        else:
            problem = f"the journal and the snapshots contradict each other: {error}"
        abilities, advice = abilities_of(config.protocol), NO_REPLACEMENT
        if abilities.changes_members:
            advice = f"Keep the folder for inspection, and replace the node by a new one (`replace {config.node}`)"
        elif abilities.rejoins:
            # The node does not give up its files by itself, because a wrong configuration would make all members do so at once.
            advice = f"If its configuration is right, {declare_advice(config.node)}"
        raise NodeFailed(f"{config.data}: {problem}. This node must not vote with this data. {advice}", code=2) from None
    if config.first_state is not None:
        replica.erasure.files_elsewhere = lambda: [first_state.FILE] if exists(config_folder / first_state.FILE) else []
    return replica


def declare_lost(config: NodeConfig) -> None:
    """Note durably in the data folder of a stopped BFT member that its disk was lost or restored from a copy. Raises NodeFailed
    if the protocol is another one, or if the folder is in use or cannot be written."""
    abilities = abilities_of(config.protocol)
    if not abilities.rejoins:
        replace = f"Replace the node by a new one (`ridethrough cluster replace {config.node}`)"
        raise NodeFailed(
            f"only a member with the protocol bft can rejoin under its own name, and the protocol here is {config.protocol}. "
            f"{replace if abilities.changes_members else NO_REPLACEMENT}",
            code=2,
        )
    try:
        owner = next(folder for folder in (config.data, *config.data.absolute().parents) if exists(folder)).stat()
        before = set(config.data.iterdir()) if is_dir(config.data) else set()
        with contextlib.closing(FileDisk(config.data, config.storage.platter)) as disk:
            forgetting.declare_lost(disk)
        if os.geteuid() == 0:  # the node runs as another user, who must be able to write what root has made
            for path in (config.data, *(set(config.data.iterdir()) - before)):
                os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)
    except (DiskError, OSError) as error:
        raise NodeFailed(f"{config.node} is not declared lost: {error}", code=2) from None
