"""Oracle (a check that watches a simulated run): does a replica notice that its own state is wrong?"""

from __future__ import annotations

from typing import Any, ClassVar

from node.protocol import DigestReport
from sim.virtual.base_world import BaseWorld
from sim.virtual.host import Host
from sim.virtual.oracles.oracle import Oracle


class DivergenceIsFound(Oracle):
    """A replica stops serving when it knows that its state digest differs from the one that a majority has at the same log index.
    Only the newest digests are checked."""

    name = "divergence is found"
    listens: ClassVar[tuple[type, ...]] = (DigestReport,)
    hears: ClassVar[tuple[type, ...]] = (DigestReport,)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._majority = len(world.names) // 2 + 1
        self._known: dict[str, tuple[int, int, dict[str, bytes]]] = {}
        """The newest digests that a node knows: node -> (`Host.life`, their log index, member -> its digest)."""
        self._replaced: dict[str, int] = {}
        """Node -> log index up to which its digests do not count, because its state has been replaced since."""

    def said(self, host: Host, dest: str, message: Any) -> None:
        self._add(host, host.name, message)

    def heard(self, host: Host, sender: str, message: Any) -> None:
        self._add(host, sender, message)

    def event(self, host: Host, name: str, fields: dict[str, Any]) -> None:
        if name in ("installed", "repaired") or (name == "diverged" and fields["node"] == host.name):
            known = self._known.get(host.name)
            self._replaced[host.name] = max(host.applied, known[1] if known else 0)

    def _add(self, host: Host, member: str, message: Any) -> None:
        life, newest, digests = self._known.get(host.name, (0, 0, {}))
        if life != host.life or message.index > newest:
            newest, digests = message.index, {}
            self._known[host.name] = (host.life, newest, digests)
        if message.index < newest:
            return
        own, replica = digests.get(host.name), host.replica
        if replica is None or member in replica.digests.members:
            digests[member] = message.digest
            own = digests.get(host.name)
        if own is None or replica is None or replica.quarantined or newest <= self._replaced.get(host.name, 0):
            return
        others = list(digests.values())
        if any(digest != own and others.count(digest) >= self._majority for digest in others):
            self.violated(f"{host.name} still serves, though a majority has another state at index {newest}", host.name)
