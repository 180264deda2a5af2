"""The folder `committees`, in which a node or a client of a BFT cluster keeps the committees that it knows of
(`consensus.bft.epochs.lineage`). It lies beside the configuration and not in the data folder. So a node that has lost its disk,
or a client that has restarted, does not trust members again that have left.

The folder has one file for each epoch, with its roster and the handover that began it. A file is never changed, so processes that
share a folder cannot set each other back. A node has all the files, because others may ask it for any handover. A client needs
only the newest, and no handover. The tools put the first one beside each `client.toml`, which does not have the members' keys.
"""

import contextlib
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final

from consensus.bft.committee import MAX_MEMBERS
from consensus.bft.epochs.lineage import Lineage
from consensus.bft.roster import Roster, RosterMember
from node.formats import NewerFormat, check_version
from node.io import documents
from node.io.config.config import EPOCH, ConfigError, Member, NodeConfig, parse_address
from node.io.durable_file import sync_folder, write_new
from node.io.file_lookup import exists, is_dir
from node.io.schema import ParsedText, Reader, Whole
from node.io.security import keys
from node.io.security.names import Name, read_public

FOLDER: Final = "committees"
VERSION: Final = 1
_ADVICE: Final = f"Copy the folder `{FOLDER}` from a member that you trust"


@dataclass(frozen=True, slots=True)
class _StoredMember:
    id: Name
    key: Annotated[bytes, ParsedText(read_public)]
    domain: str = ""
    address: str = ""
    authority: str = ""


@dataclass(frozen=True, slots=True)
class _StoredCommittee:
    epoch: Annotated[int, Whole(1, 1 << 30)]
    stop: Annotated[int, Whole(0, MAX_MEMBERS)]
    lie: Annotated[int, Whole(0, MAX_MEMBERS)]
    members: tuple[_StoredMember, ...]
    handover: Annotated[bytes, ParsedText(bytes.fromhex)] = b""


def folder_of(config: NodeConfig) -> Path | None:
    """Return the folder of a node; None if its configuration was not read from a file."""
    return None if config.source is None else config.source.parent / FOLDER


def member_of(listed: RosterMember) -> Member | None:
    """Return a roster's member as a configuration has it, or None if the roster has no valid address for it."""
    try:
        return Member(listed.name, listed.domain, parse_address(listed.address), listed.key)
    except ValueError:
        return None


def founders_of(config: NodeConfig) -> Roster:
    """Return the first roster of a cluster whose configuration still lists its first members."""
    committee = config.bft_committee()
    key_of = {member.id: member.key for member in config.members}
    members = tuple(RosterMember(name, key_of[name]) for name in committee.members)
    return Roster(EPOCH, members, committee.stop, committee.lie)


def lineage_of(config: NodeConfig) -> Lineage:
    """Return the committees that a node knows before it has read its journal. Raises ConfigError."""
    assert config.committee is not None
    folder = folder_of(config)
    if folder is None and config.committee.epoch:
        raise ConfigError("the configuration", [f"committee.epoch: it needs the folder `{FOLDER}` beside a file"])
    found = None if folder is None else load_lineage(folder, config.cluster, required=config.committee.epoch)
    return found or Lineage(config.cluster, founders_of(config), keys.verify)


def load_lineage(folder: Path, cluster: str, founders: Roster | None = None, *, required: int = 0) -> Lineage | None:
    """Read all committees, and verify the handovers between them. Returns None if there are none. Raises ConfigError, which names
    a file that is missing. `required`: an epoch that the folder must reach.

    Give `founders` for a folder that clients may have written to, which keep only the newest committee. After the `required`
    epoch, the result then ends before a file that is missing, and `founders` stand in for the first one."""
    epochs = _epochs_in(folder, cluster)
    if not epochs and not required:
        return None
    first = founders if founders is not None and EPOCH not in epochs and not required else _read(folder, cluster, EPOCH)[0]
    lineage = Lineage(cluster, first, keys.verify)
    for epoch in range(EPOCH + 1, max([required, *epochs]) + 1):
        if founders is not None and epoch not in epochs and epoch > required:
            break
        roster, handover = _read(folder, cluster, epoch)
        try:
            lineage.extend(handover)
        except ValueError as error:
            raise ConfigError(_path(folder, cluster, epoch), [f"handover: {error}. {_ADVICE}"]) from None
        if lineage.newest != roster:
            raise ConfigError(_path(folder, cluster, epoch), [f"these are not the members that the handover names. {_ADVICE}"])
    return lineage


def load_newest(folder: Path, cluster: str) -> Roster | None:
    """Return the newest roster, or None if there is none. Raises ConfigError."""
    epochs = _epochs_in(folder, cluster)
    return _read(folder, cluster, epochs[-1])[0] if epochs else None


def save_lineage(folder: Path, lineage: Lineage) -> None:
    """Write the committees that the folder lacks, oldest first. Raises OSError."""
    for roster, handover in zip(list(lineage.rosters), [b"", *lineage.handovers], strict=False):  # a core may extend them
        save(folder, lineage.cluster, roster, handover)


def save(folder: Path, cluster: str, roster: Roster, handover: bytes) -> None:
    """Write one committee durably, unless the folder has it. `handover`: the one that began its epoch. Raises OSError."""
    path = _path(folder, cluster, roster.epoch)
    if exists(path):
        return
    if not is_dir(folder):
        folder.mkdir(exist_ok=True)
        sync_folder(folder.parent)
    values = {
        "version": VERSION,
        "epoch": roster.epoch,
        "stop": roster.stop,
        "lie": roster.lie,
        "handover": handover.hex() or None,
    }
    members = [_table_of(member) for member in roster.members]
    with contextlib.suppress(FileExistsError):  # another process was quicker
        write_new(path, documents.dump({**values, "members": members}).encode(), 0o644)


def _table_of(member: RosterMember) -> dict[str, str]:
    optional = {"domain": member.domain, "address": member.address, "authority": member.authority}
    return {"id": member.name, "key": member.key.hex(), **{key: text for key, text in optional.items() if text}}


def _path(folder: Path, cluster: str, epoch: int) -> Path:
    # The name has the cluster's id, because a recovered cluster may be installed over the old one.
    return folder / f"{cluster}-{epoch}.toml"


def _epochs_in(folder: Path, cluster: str) -> list[int]:
    try:
        names = [path.name for path in folder.iterdir()]
    except FileNotFoundError, NotADirectoryError:
        return []
    except OSError as error:
        raise ConfigError(folder, [f"cannot be read: {error.strerror or error}"]) from None
    matches = [re.fullmatch(rf"{re.escape(cluster)}-([1-9][0-9]{{0,8}})\.toml", name) for name in names]
    return sorted(int(match[1]) for match in matches if match)


def _read(folder: Path, cluster: str, epoch: int) -> tuple[Roster, bytes]:
    path, reader = _path(folder, cluster, epoch), Reader()
    try:
        values = documents.read_toml(path)
        check_version("this file", values.get("version"), VERSION)
        stored = reader.read(_StoredCommittee, values, apart=("version",))
        if reader.problems:
            raise ValueError("; ".join(reader.problems))
        if stored.epoch != epoch:
            raise ValueError(f"it describes epoch {stored.epoch}, and its name says {epoch}")
        members = tuple(RosterMember(one.id, one.key, one.domain, one.address, one.authority) for one in stored.members)
        return Roster(epoch, members, stored.stop, stored.lie), stored.handover
    except documents.MissingFile:
        raise ConfigError(path, [f"this file, with the committee of epoch {epoch}, is missing. {_ADVICE}"]) from None
    except NewerFormat as error:
        raise ConfigError(path, [str(error)]) from None
    except ValueError as error:
        raise ConfigError(path, [f"{error}. {_ADVICE}"]) from None
