"""What a backup of a BFT cluster has besides that of a Raft cluster (`saving.py`), and how it is verified.

The signatures in a backup prove its state to whoever knows the members' public keys. The backup lists these keys, but a forger
would list others. So `recover` compares them with something that comes from elsewhere: the old cluster's folder, or a
*fingerprint*. That is a hash of all in the backup that no quorum has signed: the cluster's id, keys, machine and settings.

If the committee has changed, the backup lists the first one, and has the handovers that lead to the one that has signed it. Each
epoch has a fingerprint, which also covers the handovers before it. An earlier fingerprint verifies the later backups, too, but
only the newest is safe from members who have left."""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from hashlib import sha256
from pathlib import Path
from typing import Any, Final

import msgpack

from consensus.bft.committee import Committee
from node.admin.backup import bft_history
from node.admin.backup.bft_history import History, PublicKeys
from node.admin.backup.bft_salvage import Snapshot
from node.admin.deployment.files import Deployment
from node.admin.errors import FAILED, ClusterError
from node.admin.folder import CONFIG, SETTINGS, ClusterFolder, node_names
from node.admin.known_committees import known_lineage
from node.formats import NewerFormat
from node.io.config import config
from node.io.config import file as config_file
from node.io.disk.read_only_disk import ReadOnlyDisk
from node.io.file_lookup import exists, is_file
from node.io.server.machines import make_machine
from node.limits import Limits
from node.state.state import ReplicatedState
from node.storage import first_state, snapshot

BLOCKS_FILE: Final = "blocks.bin"
HANDOVERS_FILE: Final = "handovers.bin"
_FINGERPRINT: Final = re.compile(r"[0-9a-f]{64}")
_STATE_LIMITS: Final = ("max_sessions", "max_result_bytes", "max_state_bytes")


@dataclass(frozen=True, slots=True)
class Description:
    """What one must know about a BFT cluster to verify its history and to compute its state."""

    signers: PublicKeys
    """The newest known committee."""
    machine: str
    settings: Mapping[str, Mapping[str, Any]]
    deployed: Deployment | None = field(default=None, compare=False)
    """The operator's folder, if the description comes from there. It also has the members' addresses and power domains."""

    @property
    def founders(self) -> PublicKeys:
        """The first committee."""
        return PublicKeys.of(self.signers.lineage, config.EPOCH)

    def table(self) -> dict[str, Any]:
        """Return the table `committee` of backup.toml, which describes the first committee."""
        founders = self.founders
        keys = [f"{member}={founders.keys[member].hex()}" for member in founders.committee.members]
        return {"stop": founders.committee.stop, "lie": founders.committee.lie, "keys": keys}

    @property
    def fingerprint(self) -> str:
        """The hash of this description, in hexadecimal."""
        return self.fingerprints()[-1]

    def fingerprints(self) -> list[str]:
        """Return the fingerprint that the cluster had in each epoch, oldest first."""
        lineage = self.signers.lineage
        settings = {name: dict(table) for name, table in self.settings.items() if table}
        values = [self.signers.committee.cluster, self.table(), self.machine, settings]
        hashed = sha256(b"ridethrough/backup/1" + json.dumps(values, sort_keys=True, default=str).encode())
        found = []
        for roster in lineage.rosters:
            hashed.update(lineage.committee(roster.epoch).origin)  # which is empty in the first epoch
            found.append(hashed.hexdigest())
        return found

    @property
    def first_root(self) -> str:
        """The hash of the cluster's first state. Empty if it began with an empty state."""
        return str(self.settings.get("first_state", {}).get("root", ""))

    @property
    def first_limits(self) -> Limits:
        """The limits at the beginning of the log."""
        given, defaults = self.settings.get("limits", {}), config.Limits()
        return Limits(0, *(given.get(key, getattr(defaults, key)) for key in _STATE_LIMITS))


def describe(cluster: Deployment, settings: Mapping[str, Mapping[str, Any]]) -> Description | None:
    """Return the description of a deployed cluster, or None if its protocol is not BFT. Raises ClusterError."""
    paths = [cluster.node_folder(member.id) / CONFIG for member in cluster.members]
    path = next((path for path in paths if exists(path)), None)
    if path is None:
        return None
    try:
        node, _ = config_file.load(path, check_files=False)
    except config.ConfigError as error:
        raise ClusterError(str(error)) from None
    if node.committee is None:
        return None
    keys = {member.id: member.key for member in node.members}
    return Description(signers_of(node.bft_committee(), keys, cluster), cluster.machine, settings, cluster)


def signers_of(committee: Committee, keys: dict[str, bytes], cluster: ClusterFolder | None = None) -> PublicKeys:
    """Return the newest committee of `known_lineage` with its keys. The first one has no power domains: a backup does not name
    them, and stays valid when the schedule of leaders is switched."""
    return PublicKeys.of(known_lineage(cluster, committee, keys))


def encode_handovers(signers: PublicKeys) -> bytes:
    """Return the contents of HANDOVERS_FILE for a backup that the newest committee has signed."""
    packed: bytes = msgpack.packb(signers.lineage.handovers)
    return packed


def read_handovers(folder: Path) -> list[bytes]:
    """Return the handovers of a backup, which are not verified yet. Raises ValueError or OSError."""
    if not is_file(folder / HANDOVERS_FILE):
        raise ValueError(f"the file {HANDOVERS_FILE} is missing")
    try:
        handovers = msgpack.unpackb((folder / HANDOVERS_FILE).read_bytes())
    except ValueError, msgpack.UnpackException:
        handovers = None
    if type(handovers) is not list or any(type(handover) is not bytes for handover in handovers):
        raise ValueError(f"{HANDOVERS_FILE} is malformed or cut off")
    return handovers


def read_description(about: Mapping[str, Any], handovers: Sequence[bytes] = ()) -> Description:
    """Return the description in the contents of backup.toml and the backup's handovers. Raises KeyError, TypeError or
    ValueError."""
    table = about["committee"]
    pairs = [str(text).partition("=") for text in table["keys"]]
    keys = {member: bytes.fromhex(key) for member, _, key in pairs}
    committee = Committee(str(about["cluster"]), config.EPOCH, tuple(sorted(keys)), table["stop"], table["lie"])
    settings = {name: dict(about[name]) for name in SETTINGS if name in about}
    found = Description(signers_of(committee, keys).after(handovers), str(about["machine"]), settings)
    if found.fingerprint != about["fingerprint"]:
        raise ValueError("its keys or settings are not those with which it was written")
    return found


def trusted(claimed: Description, trust: str | Description | None, folder: Path) -> Description:
    """Return the description with which the backup in `folder` is read. `claimed`: the one in the backup. `trust`: a fingerprint,
    or the description in the cluster's own folder. The result has the newest committee that either of them knows. Raises
    ClusterError if there is no `trust`, or if the backup differs from it."""
    if trust is None:
        # Not the backup's own fingerprint: whoever copies it from this message has checked nothing.
        raise ClusterError(
            f"{folder} is a backup of a BFT cluster, and a forged one would bring its own keys. Add --trust with the fingerprint"
            " that `backup` has printed, or with the old cluster's folder"
        )
    if isinstance(trust, str):
        if trust not in claimed.fingerprints():
            raise ClusterError(
                f"{folder}: the backup does not have the fingerprint of --trust. It is forged, or of another cluster, or the"
                " cluster's settings were changed in between, or the fingerprint is of a later committee than the backup",
                FAILED,
            )
        return claimed
    if (claimed.founders, claimed.machine) != (trust.founders, trust.machine):
        raise ClusterError(
            f"{folder}: the backup has other keys than the cluster of --trust. It is forged, or of another", FAILED
        )
    try:
        signers = trust.founders.after(claimed.signers.lineage.handovers)
    except ValueError as error:
        raise ClusterError(f"{folder}: the backup is forged, by members who have left: {error} to --trust", FAILED) from None
    return replace(trust, signers=PublicKeys.of(signers.lineage))


def is_fingerprint(text: str) -> bool:
    """Whether a text has the form of a fingerprint."""
    return _FINGERPRINT.fullmatch(text) is not None


def first_chunks(cluster: ClusterFolder, description: Description) -> Sequence[bytes]:
    """Return the snapshot of the state with which a cluster began; nothing if that was empty. Raises ClusterError."""
    if not description.first_root:
        return []
    problems = []
    for node in node_names(cluster.folder):
        try:
            return first_state.read(cluster.node_folder(node), description.first_root)
        except ValueError as error:
            problems.append(f"{node}: {error}")
    raise ClusterError(f"{cluster.folder}: {'; '.join(problems)}. Copy that file from another member", FAILED)


def read_state(folder: Path, description: Description, signers: PublicKeys | None = None) -> ReplicatedState:
    """Verify the backup in `folder`, and return its state. `signers`: the committee that has signed it, if that is not the
    newest. Raises ValueError, OSError, SnapshotError or ApplyFailed."""
    if not is_file(folder / BLOCKS_FILE):
        raise ValueError(f"the file {BLOCKS_FILE} is missing")
    try:
        history = bft_history.decode((folder / BLOCKS_FILE).read_bytes(), signers or description.signers)
    except NewerFormat as error:
        raise NewerFormat(f"{BLOCKS_FILE}: {error}") from None
    except ValueError as error:
        raise ValueError(f"{BLOCKS_FILE}: {error}") from None
    chunks: Sequence[bytes] = []
    if history.checkpoint is not None:
        chunks = _signed_snapshot(folder, history.checkpoint.checkpoint.index, history.checkpoint.checkpoint.root)[1]
    elif description.first_root:
        chunks = first_state.read(folder, description.first_root)
    return rebuild(description, chunks, history)


def _signed_snapshot(folder: Path, index: int, root: bytes) -> Snapshot:
    name = snapshot.snapshot_name(index)
    if not is_file(folder / name):
        raise ValueError(f"the snapshot file {name} is missing")
    manifest, chunks = snapshot.read(ReadOnlyDisk(folder), name)
    if manifest.root != root:
        raise ValueError(f"{name} is not the snapshot that a quorum has signed")
    return manifest, chunks


def rebuild(description: Description, chunks: Sequence[bytes], history: History, also_certified: bool = False) -> ReplicatedState:
    """Return the state after a history. `chunks`: the state before it. `also_certified`: see `History.entries`. Raises ValueError
    or ApplyFailed."""
    state = ReplicatedState(make_machine(description.machine), description.first_limits)
    if chunks:
        state.restore(chunks)
    for entry in history.entries(also_certified=also_certified):
        state.apply(entry, compare=False)
    return state
