"""A plugin with an oracle that cannot be created."""

from typing import Any

from sim.virtual.oracles.oracle import Oracle


class Unmade(Oracle):
    """An oracle whose constructor fails."""

    def __init__(self, world: Any) -> None:
        raise ZeroDivisionError
