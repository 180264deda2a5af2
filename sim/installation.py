"""Where this copy of the project is: in a checkout, or installed as a package. Imports no module that can be compiled."""

import hashlib
import os
import sys
from pathlib import Path
from typing import Final

from node import cache

ROOT: Final = Path(__file__).resolve().parents[1]
"""The folder that contains the packages `consensus`, `node` and `sim`."""
IS_CHECKOUT: Final = (ROOT / "pyproject.toml").is_file() and (ROOT / "scripts" / "partition.py").is_file()


def needs_checkout(what: str) -> str:
    """Returns the error text for something that an installed package cannot do, because it has no tests."""
    return f"{what} needs the project's own tests, which are not installed: clone the repository, and run it there"


def cache_folder(root: Path = ROOT) -> Path:
    """Returns the folder for files that can be made again. It need not exist. `root`: see `ROOT`."""
    if root != ROOT or (IS_CHECKOUT and not os.environ.get(cache.VARIABLE)):
        return root / ".cache"
    # Installations do not share a folder, because each removes the compiled modules of other sources.
    own = hashlib.sha256(os.fsencode(root)).hexdigest()[:12]
    return (cache.writable_folder() or Path(os.devnull)) / own  # nothing can be found or made below /dev/null


def module_command(module: str) -> list[str]:
    """Returns the command line that runs a module of this project in a new process.

    `python -m` searches the current folder first, where a user's `node.py`, `sim.py` or `random.py` would take the place of ours
    or of Python's. `-P` prevents that. Plugins are still found there (`node.io.config.plugins.load`).
    """
    # The current folder may be the only reason why this process has found the project.
    in_root = os.path.samefile(".", ROOT)
    return [sys.executable, *([] if in_root else ["-P"]), "-m", module]
