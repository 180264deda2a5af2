"""Identifies the code of this process. Results are accepted only from workers that run the same."""

import contextlib
import hashlib
import importlib.util
import platform
from collections.abc import Sequence
from typing import Final

from sim.installation import ROOT

PACKAGES: Final = ("consensus", "node", "ridethrough", "sim")


class EngineError(Exception):
    """The engine does not exist or cannot be used. The text says what to do."""


def _of_packages() -> str:
    digest = hashlib.sha256(platform.python_version().encode())
    for package in PACKAGES:
        for path in sorted((ROOT / package).rglob("*.py")):
            digest.update(path.relative_to(ROOT).as_posix().encode() + b"\0" + path.read_bytes() + b"\0")
    return digest.hexdigest()


LOADED: Final = _of_packages()
"""Hash of the Python version and the project's packages. It is computed on import, because files that change later do not affect
this process."""


class OtherSources(Exception):
    """A worker runs different code than the main process."""


def fingerprint(modules: Sequence[str] = ()) -> str:
    """Returns a hash of the Python version, the project's packages and these additional modules. Modules that cannot be found
    count as empty."""
    digest = hashlib.sha256(LOADED.encode())
    for name in modules:
        try:
            spec = importlib.util.find_spec(name)
        except ImportError, ValueError:
            spec = None
        source = b""
        # Ask the loader, because a module that was sent to a worker has no file there.
        if spec is not None and spec.has_location and (read := getattr(spec.loader, "get_data", None)):
            with contextlib.suppress(OSError):
                source = read(spec.origin)
        digest.update(name.encode() + b"\0" + source + b"\0")
    return digest.hexdigest()[:16]
