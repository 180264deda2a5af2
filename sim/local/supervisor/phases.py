"""The phases of a node's process, and which phase may follow which."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Final


class Phase(StrEnum):
    """State of a node's process, as the supervisor (the process that runs the nodes) knows it."""

    STOPPED = "stopped"
    """There is no process: it was stopped on request, or has not been started yet."""
    STARTING = "starting"
    SERVING = "serving"
    PAUSED = "paused"
    """The process is suspended (SIGSTOP)."""
    EXITED = "exited"
    """The process ended, although nobody had asked the supervisor to stop it."""
    DARK = "dark"
    """The node's power domain (the nodes with a common power supply) has no power."""


_ENDS: Final = frozenset({Phase.STOPPED, Phase.EXITED, Phase.DARK})
NEXT: Final[Mapping[Phase, frozenset[Phase]]] = {
    Phase.STOPPED: frozenset({Phase.STARTING, Phase.DARK}),
    Phase.STARTING: _ENDS | {Phase.SERVING, Phase.PAUSED},
    Phase.SERVING: _ENDS | {Phase.PAUSED},
    Phase.PAUSED: _ENDS | {Phase.STARTING, Phase.SERVING},
    Phase.EXITED: frozenset({Phase.STARTING, Phase.DARK}),
    Phase.DARK: frozenset({Phase.STOPPED}),
}
"""Phase -> the phases that may follow it."""


def follows(phase: Phase, now: Phase) -> bool:
    """Whether a node may change from the phase `now` to `phase`. Staying in the same phase is allowed."""
    return phase is now or phase in NEXT[now]
