"""Writes the files of further clients, in `clients/NAME/`, and keeps the members current in their `client.toml`."""

import shutil
from collections.abc import Sequence
from pathlib import Path

from node.admin.folder import ClusterFolder, member_tables
from node.io import documents
from node.io.client.file import CLIENT_FILE
from node.io.config import committees
from node.io.config import file as config_file
from node.io.config.config import ConfigError, Member
from node.io.durable_file import replace
from node.io.file_lookup import exists, glob, is_dir, require_readable
from node.io.security.certificates import AUTHORITIES, AUTHORITY, CERTIFICATE, KEY
from node.io.security.revocation import REVOKED


def of_cluster(cluster: ClusterFolder) -> list[Path]:
    """Return the `client.toml` of all folders in `clients/`, except files that are invalid or belong to another cluster. Raises
    OSError, because a client that is left out would keep its old members."""
    found = []
    for path in glob(cluster.folder / "clients", f"[!.]*/{CLIENT_FILE}"):
        require_readable(path)  # `parse` would not tell an error of the disk from an invalid file
        try:
            if config_file.parse(path).get("cluster") == cluster.cluster:
                found.append(path)
        except ConfigError:
            continue
    return found


def copy_public(source: Path, home: Path) -> None:
    """Give the folder of a new client all that it needs besides its certificate and key. `source`: the folder with another
    client's `client.toml`. Raises ConfigError, OSError."""
    values = config_file.parse(source / CLIENT_FILE)
    authority = values["tls"]["ca"]
    if not exists(source / AUTHORITY):
        authority = f"../../{authority}"  # `source` is a local cluster's folder, whose clients share these files
    values["tls"] = {"ca": authority, "certificate": CERTIFICATE, "key": KEY}
    replace(home / CLIENT_FILE, documents.dump(values).encode())

    for name in (AUTHORITY, AUTHORITIES, REVOKED):
        if exists(source / name):
            shutil.copy(source / name, home)
    if is_dir(source / committees.FOLDER):
        shutil.copytree(source / committees.FOLDER, home / committees.FOLDER)


def set_members(path: Path, members: Sequence[Member], lie: int | None = None) -> None:
    """Write the members into a `client.toml`, and for a BFT cluster how many of them may `lie`. Its other keys stay, such as the
    paths of the client's certificate."""
    values = config_file.parse(path)
    changed = {**values, "members": member_tables(members)}
    if lie is not None:
        changed["lie"] = lie
    if changed != values:
        replace(path, documents.dump(changed).encode())
