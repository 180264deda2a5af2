"""Checks the packages behind `ridethrough`. Their names are common ones, so a user's file may hide one of them."""

import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Final

KNOWN_BY: Final = {"consensus": "nesting.py", "node": "hash_tree.py", "sim": "invocation.py"}
"""Package -> a file that tells it from a user's package of that name. Each package needs those before it."""


class HiddenPackage(ImportError):
    """Python finds a user's module in the place of one of ours. The text says which, and what to do."""


def require(package: str) -> None:
    """Raises HiddenPackage if Python would not find this package of ours, or one that it needs. Runs no module of the user."""
    names = list(KNOWN_BY)
    for name in names[: names.index(package) + 1]:
        place = _place(name)
        if place is not None and not (place / KNOWN_BY[name]).is_file():
            raise HiddenPackage(
                f"{place} hides Ridethrough's package {name!r}, which has the same name; rename it, or move it into a package "
                "of your own",
                name=name,
            )


def _place(name: str) -> Path | None:
    """Returns the file or folder that `import name` gives, or None if there is none."""
    spec = getattr(sys.modules[name], "__spec__", None) if name in sys.modules else find_spec(name)
    if spec is None:
        return None
    places = [*(spec.submodule_search_locations or ()), spec.origin]
    return Path(places[0]) if places[0] else None
