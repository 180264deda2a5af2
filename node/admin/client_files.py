"""Keeps the members current in the `client.toml` that an operator has made for further clients, in `clients/NAME/`."""

from collections.abc import Sequence
from pathlib import Path

from node.admin.folder import ClusterFolder, member_tables
from node.io import documents
from node.io.client.file import CLIENT_FILE
from node.io.config import file as config_file
from node.io.config.config import ConfigError, Member
from node.io.durable_file import replace
from node.io.file_lookup import glob, require_readable


def of_cluster(cluster: ClusterFolder) -> list[Path]:
    """Return the `client.toml` of all folders in `clients/`, except files that are invalid or belong to another cluster. Raises
    OSError, because a client that is left out would keep its old members."""
    found = []
    for path in glob(cluster.folder / "clients", f"*/{CLIENT_FILE}"):
        require_readable(path)  # `parse` would not tell an error of the disk from an invalid file
        try:
            if config_file.parse(path).get("cluster") == cluster.cluster:
                found.append(path)
        except ConfigError:
            continue
    return found


def set_members(path: Path, members: Sequence[Member], lie: int | None = None) -> None:
    """Write the members into a `client.toml`, and for a BFT cluster how many of them may `lie`. Its other keys stay, such as the
    paths of the client's certificate."""
    values = config_file.parse(path)
    changed = {**values, "members": member_tables(members)}
    if lie is not None:
        changed["lie"] = lie
    if changed != values:
        replace(path, documents.dump(changed).encode())
