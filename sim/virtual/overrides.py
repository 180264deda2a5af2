"""Settings that a fault changes for a while, such as the speed of a CPU. Faults that change the same setting may overlap."""

from __future__ import annotations

from collections.abc import Hashable
from typing import Any

from sim.virtual.faults.running import Running


class Overrides:
    """For each changed setting: its original value, and the values of the active faults. The fault that has begun last
    decides."""

    def __init__(self) -> None:
        self._values: dict[Hashable, list[tuple[Running | None, Any]]] = {}

    def begin(self, setting: Hashable, by: Running, value: Any, present: Any) -> Any:
        """Record that a fault changes a setting to `value`, and return `value`. `present`: what the setting is now."""
        self._values.setdefault(setting, [(None, present)]).append((by, value))
        return value

    def end(self, setting: Hashable, by: Running) -> Any:
        """Return what the setting must be after this fault has ended."""
        left = self._values[setting] = [one for one in self._values[setting] if one[0] is not by]
        value = left[-1][1]
        if len(left) == 1:
            del self._values[setting]
        return value
