"""Identifies the code of this process. Results are accepted only from workers that run the same."""

from __future__ import annotations

import hashlib
import platform
from typing import Final

from sim.installation import ROOT

PACKAGES: Final = ("consensus", "node", "sim")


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
