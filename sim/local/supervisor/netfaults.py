"""The operations of a cluster's supervisor (the process that runs the nodes) on network links: partitions, delays and rate
limits."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from sim.local.folder.layout import FAILED, ClusterError
from sim.local.network.links import Links, LinksError, Pair, total


class LinkFaults:
    """Starts and ends faults on the links of one cluster. The caller gives each fault a label, and ends it with this label.
    Effects are counted by label. Each operation returns plain data, and raises ClusterError if it fails."""

    def __init__(self, links: Links, emit: Callable[..., None]) -> None:
        """`emit` is called with every event; see `sim.local.supervisor.event_log.EventLog`."""
        self._links = links
        self._emit = emit
        self.active: dict[str, dict[str, Any]] = {}
        """Label -> `kind` and `pairs` of each active fault."""

    async def partition(self, label: str, pairs: Sequence[Sequence[str]]) -> dict[str, Any]:
        """Block the directions (sender, receiver) until `heal`."""
        return self._begin("partition", label, pairs, lambda: self._links.block(label, _pairs(pairs)))

    async def delay(
        self, label: str, pairs: Sequence[Sequence[str]], delay_us: int, jitter_us: int = 0, seed: int = 0
    ) -> dict[str, Any]:
        """Delay everything sent in these directions until `heal`."""

        def begin() -> int:
            return self._links.delay(label, _pairs(pairs), delay_us, jitter_us, seed)

        return self._begin("delay", label, pairs, begin)

    async def rate(self, label: str, pairs: Sequence[Sequence[str]], bytes_per_s: int) -> dict[str, Any]:
        """Limit the rate of each of these directions until `heal`."""
        return self._begin("rate", label, pairs, lambda: self._links.limit(label, _pairs(pairs), bytes_per_s))

    async def heal(self, label: str) -> dict[str, Any]:
        """End a fault and return its effects."""
        if label not in self.active:
            raise ClusterError(f"no fault {label!r} is active; active faults: {', '.join(self.active) or 'none'}")
        kind = self.active.pop(label)["kind"]
        try:
            at = self._links.lift(label)
        except LinksError as error:
            raise ClusterError(str(error), FAILED) from None
        result = {"label": label, "kind": kind, "healed_at": at, **self._counts(label)}
        self._emit("heal", at, **result)
        return result

    async def faults(self, labels: Sequence[str]) -> dict[str, Any]:
        """Return the effects of active or ended faults. They can still grow after the end of a fault, because the connections
        that it broke go on losing bytes."""
        return {label: self._counts(label) for label in labels}

    def _begin(self, kind: str, label: str, pairs: Sequence[Sequence[str]], begin: Callable[[], int]) -> dict[str, Any]:
        if label in self.active:
            raise ClusterError(f"fault {label!r} is already active; `heal` it first")
        if not pairs:
            raise ClusterError(f"fault {label!r} names no direction")
        try:
            at = begin()
        except (ValueError, LinksError) as error:
            raise ClusterError(str(error)) from None
        self.active[label] = {"kind": kind, "pairs": [list(pair) for pair in pairs]}
        self._emit(kind, at, label=label, pairs=self.active[label]["pairs"])
        return {"label": label, "laid_at": at}

    def _counts(self, label: str) -> dict[str, Any]:
        tolls = self._links.tolls(label)
        return {
            "counts": total(tolls).as_json(),
            "by_direction": [
                {"sender": a, "receiver": b, **toll.as_json()} for (a, b), toll in sorted(tolls.items()) if toll.as_json()
            ],
        }


def _pairs(pairs: Sequence[Sequence[str]]) -> list[Pair]:
    for pair in pairs:
        if len(pair) != 2 or not all(isinstance(end, str) for end in pair):
            raise ValueError(f"{pair!r} is not a direction; write [sender, receiver]")
    return [(pair[0], pair[1]) for pair in pairs]
