"""What is needed to verify what the nodes of a BFT cluster have signed."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

Verify = Callable[[str, bytes, bytes], bool]
"""(node, data, signature) -> True if `signature` is the node's signature of `data`."""


@dataclass(slots=True, frozen=True)
class Signatures:
    """The function that verifies a signature, and two values that are part of every signed message: the cluster's name and the
    epoch, which is the number of its current set of members."""

    cluster: str
    epoch: int
    verify: Verify
