"""The stored samples of earlier releases. `tests/compat/make_samples.py` makes them."""

import json
import os
import tarfile
from functools import cache
from pathlib import Path

from node.io.security import certificates
from sim.local.folder import layout

SAMPLES = Path(__file__).parents[1] / "compat" / "samples"
RELEASES = ("13f445f9", "360b5e8b", "31bbd3b0", "1f3032a7", "2ac7050b", "0bc71828", "679293b8", "e6a87f5b")
WRITERS = (*RELEASES, "36b58541")
"""The last one was no release. It is the only one that wrote journals of version 2."""


@cache
def recorded(release):
    return json.loads((SAMPLES / f"{release}.json").read_text())


@cache
def files(release):
    """Returns name -> (bytes without the zeros at the end, size). Most of the bytes are reserved space."""
    with tarfile.open(SAMPLES / f"{release}.tar.xz") as archive:
        found = ((member, archive.extractfile(member).read()) for member in archive)
        return {member.name: (data.rstrip(b"\0"), member.size) for member, data in found}


def unpack(release, folder):
    for name, (data, size) in files(release).items():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch(0o600)
        path.write_bytes(data)
        os.truncate(path, size)
    return folder


def make_usable(folder):
    """Give a sample cluster what it lacks on this machine: certificates."""
    cluster = layout.load(folder)
    certificates.create_authority(folder / "ca", cluster.cluster)
    certificates.issue_client(folder / "ca", folder / "clients" / "default", cluster.cluster, "default")
    for node in cluster.nodes:
        certificates.issue_node(folder / "ca", cluster.node_folder(node.id), cluster.cluster, node.id)
    return cluster
