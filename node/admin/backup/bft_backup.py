"""What a backup of a BFT cluster has besides that of a Raft cluster (`saving.py`), and how it is verified.

The signatures in a backup prove its state to whoever knows the members' public keys. The backup lists these keys, but a forger
would list others. So `recover` compares them with something that comes from elsewhere: the old cluster's folder, or a
*fingerprint*. That is a hash of all in the backup that no quorum has signed: the cluster's id, keys, machine and settings."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from hashlib import sha256
from pathlib import Path
from typing import Any, Final

from consensus.bft.committee import Committee
from node.admin.backup import bft_history
from node.admin.backup.bft_history import History, PublicKeys
from node.admin.backup.bft_salvage import Snapshot
from node.admin.deployment.files import Deployment
from node.admin.errors import FAILED, ClusterError
from node.admin.folder import CONFIG, SETTINGS, ClusterFolder, node_names
from node.io.config import config
from node.io.config import file as config_file
from node.io.disk.read_only_disk import ReadOnlyDisk
from node.io.server.recovery import make_machine
from node.limits import Limits
from node.state.state import ReplicatedState
from node.storage import first_state, snapshot

BLOCKS_FILE: Final = "blocks.bin"
_FINGERPRINT: Final = re.compile(r"[0-9a-f]{64}")
_STATE_LIMITS: Final = ("max_sessions", "max_result_bytes", "max_state_bytes")


@dataclass(frozen=True, slots=True)
class Description:
    """What one must know about a BFT cluster to verify its history and to compute its state."""

    signers: PublicKeys
    machine: str
    settings: Mapping[str, Mapping[str, Any]]
    deployed: Deployment | None = field(default=None, compare=False)
    """The operator's folder, if the description comes from there. It also has the members' addresses and power domains."""

    def table(self) -> dict[str, Any]:
        """Return the table `committee` of backup.toml."""
        committee = self.signers.committee
        keys = [f"{member}={self.signers.keys[member].hex()}" for member in committee.members]
        return {"stop": committee.stop, "lie": committee.lie, "keys": keys}

    @property
    def fingerprint(self) -> str:
        """The hash of this description, in hexadecimal."""
        settings = {name: dict(table) for name, table in self.settings.items() if table}
        values = [self.signers.committee.cluster, self.table(), self.machine, settings]
        return sha256(b"ridethrough/backup/1" + json.dumps(values, sort_keys=True, default=str).encode()).hexdigest()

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
    path = next((path for path in paths if path.exists()), None)
    if path is None:
        return None
    try:
        node, _ = config_file.load(path, check_files=False)
    except config.ConfigError as error:
        raise ClusterError(str(error)) from None
    if node.committee is None:
        return None
    keys = {member.id: member.key for member in node.members}
    return Description(signers_of(node.bft_committee(), keys), cluster.machine, settings, cluster)


def signers_of(committee: Committee, keys: dict[str, bytes]) -> PublicKeys:
    """Return a committee with its keys, but without the power domains. A backup does not name them, and stays valid when the
    schedule of leaders is switched."""
    return PublicKeys(replace(committee, domains=()), keys)


def read_description(about: Mapping[str, Any]) -> Description:
    """Return the description in the contents of backup.toml. Raises KeyError, TypeError or ValueError."""
    table = about["committee"]
    pairs = [str(text).partition("=") for text in table["keys"]]
    keys = {member: bytes.fromhex(key) for member, _, key in pairs}
    committee = Committee(str(about["cluster"]), config.EPOCH, tuple(sorted(keys)), table["stop"], table["lie"])
    settings = {name: dict(about[name]) for name in SETTINGS if name in about}
    found = Description(PublicKeys(committee, keys), str(about["machine"]), settings)
    if found.fingerprint != about["fingerprint"]:
        raise ValueError("its keys or settings are not those with which it was written")
    return found


def trusted(claimed: Description, trust: str | Description | None, folder: Path) -> Description:
    """Return the description with which the backup in `folder` is read. `claimed`: the one in the backup. `trust`: a fingerprint,
    or the description in the cluster's own folder. Raises ClusterError if there is none, or if the backup differs from it."""
    if trust is None:
        # Not the backup's own fingerprint: whoever copies it from this message has checked nothing.
        raise ClusterError(
            f"{folder} is a backup of a BFT cluster, and a forged one would bring its own keys. Add --trust with the fingerprint"
            " that `backup` has printed, or with the old cluster's folder"
        )
    if isinstance(trust, str):
        if trust != claimed.fingerprint:
            raise ClusterError(
                f"{folder}: the backup does not have the fingerprint of --trust. It is forged, or of another cluster, or the"
                " cluster's settings were changed in between",
                FAILED,
            )
        return claimed
    if (claimed.signers, claimed.machine) != (trust.signers, trust.machine):
        raise ClusterError(
            f"{folder}: the backup has other keys than the cluster of --trust. It is forged, or of another", FAILED
        )
    return replace(claimed, settings=trust.settings, deployed=trust.deployed)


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


def read_state(folder: Path, description: Description) -> ReplicatedState:
    """Verify the backup in `folder`, and return its state. Raises ValueError, OSError, SnapshotError or ApplyFailed."""
    if not (folder / BLOCKS_FILE).is_file():
        raise ValueError(f"the file {BLOCKS_FILE} is missing")
    try:
        history = bft_history.decode((folder / BLOCKS_FILE).read_bytes(), description.signers)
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
    if not (folder / name).is_file():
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
