"""Computes a fingerprint of the code that a process runs. Results of two processes are combined only if their fingerprints are
equal."""

from __future__ import annotations

import contextlib
import hashlib
import importlib.util
from collections.abc import Sequence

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
        source = b""
        # Ask the loader, because a module that was sent to a worker has no file there.
        if spec is not None and spec.has_location and (read := getattr(spec.loader, "get_data", None)):
            with contextlib.suppress(OSError):
                source = read(spec.origin)
        digest.update(name.encode() + b"\0" + source + b"\0")
    return digest.hexdigest()[:16]
