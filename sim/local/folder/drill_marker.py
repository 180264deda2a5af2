"""Marks the folder of a cluster while a drill uses it. A drill is a run with planned power cuts and faults; other programs must
not disturb it."""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from sim.local.supervisor.process import is_alive

MARKER: Final = "drill.json"


@contextlib.contextmanager
def marked(cluster: Path, run: Path) -> Iterator[None]:
    """Mark the cluster in the folder `cluster` as used by this process inside the `with` block. `run`: the folder of the run."""
    marker = cluster / MARKER
    marker.write_text(json.dumps({"pid": os.getpid(), "run": str(run.resolve())}) + "\n", encoding="utf-8")
    try:
        yield
    finally:
        marker.unlink(missing_ok=True)


def running_drill(cluster: Path) -> Path | None:
    """Return the folder of the drill that uses a cluster now, or None if no drill uses it."""
    try:
        mark = json.loads((cluster / MARKER).read_text(encoding="utf-8"))
        return Path(mark["run"]) if is_alive(int(mark["pid"])) else None
    except (OSError, ValueError, KeyError, TypeError):
        return None
