"""Watches a node's surroundings: its certificates and its power supply."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import trio

from node.io.security.credentials import POLL_S, Credentials
from node.io.security.expiry import ExpiryWatch

BATTERY_S: Final = 0.1
"""Interval between checks whether the node runs on battery."""


async def watch_certificates(status: dict[str, Any], node: Credentials, http: Credentials | None) -> None:
    """Update the field `certificates` of `status`: certificate -> whole days until it expires. `node`: the credentials for
    connections to peers and clients. `http`: those of the HTTP server. Runs until cancelled."""
    watch = ExpiryWatch()
    while True:
        lives = dict(node.lives)
        if http is not None:
            lives |= {f"http_{name}": life for name, life in http.lives.items()}
        status["certificates"] = watch.look(lives)
        await trio.sleep(POLL_S)


async def watch_battery(set_battery: Callable[[bool], None], flag: Path) -> None:
    """Tell the replica regularly whether this node runs on battery power. The program that monitors the power supply creates the
    file `flag` when battery operation begins, and removes it afterwards. Runs until cancelled."""
    while True:
        with contextlib.suppress(OSError):  # if the folder cannot be read, the last value stays
            set_battery(flag.exists())
        await trio.sleep(BATTERY_S)
