"""Runs nodes with another version of this program, to test upgrades of a running cluster."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Final

from node.admin.errors import FAILED, ClusterError
from sim.local.folder.layout import Cluster

_CREATE: Final = """
import sys
from pathlib import Path
from node.io.disk import FileDisk
from node.journal import Identity, Journal
data, platter, cluster, node = sys.argv[1:]
disk = FileDisk(Path(data), Path(platter))
disk.perform(Journal.create_ops(Identity(cluster, node), disk.journal_reserve(8 << 20)))
disk.close()
"""
"""Runs in the other version, so it uses the import paths that every version knows."""


def _python(program: Path) -> list[str]:
    """Return the beginning of a command that runs Python code with the modules of the other version. `program`: the folder with
    its sources."""
    return ["env", f"PYTHONPATH={program}", sys.executable, "-P"]


def node_command(program: Path) -> list[str]:
    """Return the command line that runs a node with the other version, for `sim.local.supervisor.control.start`."""
    return [*_python(program), "-m", "node.io", "--config", "{config}"]


def create_journals(program: Path, cluster: Cluster) -> None:
    """Let the other version create the empty journals of a new cluster again, because it may not be able to read ours. Raises
    ClusterError."""
    if not (program / "node" / "io").is_dir():
        raise ClusterError(f"{program}: not a checkout of this project; the folder must contain node/ and consensus/")
    for place in cluster.nodes:
        folders = [cluster.node_folder(place.id) / name for name in ("data", "platter")]
        for path in [path for folder in folders for path in folder.iterdir()]:
            path.unlink()
        words = [*_python(program), "-c", _CREATE, *map(str, folders), cluster.cluster, place.id]
        done = subprocess.run(words, capture_output=True, text=True, check=False)
        if done.returncode:
            raise ClusterError(f"{program}: cannot create a journal: {done.stderr.strip()[-300:]}", FAILED)
