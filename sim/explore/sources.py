"""Computes a fingerprint of the code that a process runs. Results of two processes are combined only if their fingerprints are
equal."""

from __future__ import annotations

import hashlib
import importlib.util
from collections.abc import Sequence
from pathlib import Path

from sim.engine import LOADED


class OtherSources(Exception):
    """A worker runs different code than the main process."""


def fingerprint(modules: Sequence[str] = ()) -> str:
    """Returns a hash of the Python version, the project's packages and these additional modules. Modules that cannot be found
    count as empty."""
    digest = hashlib.sha256(LOADED.encode())
    for name in modules:
        try:
            spec = importlib.util.find_spec(name)
        except (ImportError, ValueError):
            spec = None
        origin = Path(spec.origin) if spec is not None and spec.origin is not None else None
        source = origin.read_bytes() if origin is not None and origin.is_file() else b""
        digest.update(name.encode() + b"\0" + source + b"\0")
    return digest.hexdigest()[:16]
