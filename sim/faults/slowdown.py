"""The parameters of the fault `slowdown`, for the code that carries it out and for the oracle that judges the cluster by them."""

from dataclasses import dataclass
from typing import Final

SLOWDOWN: Final = "slowdown"


@dataclass(slots=True, frozen=True)
class Slowness:
    """How slow all nodes are. Times are in microseconds. `sim.faults.catalogue` explains each field."""

    sync: int = 0
    turn: int = 0
    delay: int = 0
    bytes_per_s: int = 0
    uplink: bool = False
    clients: bool = False
