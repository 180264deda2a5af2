"""Oracle (a check that watches a simulated run) for the log that nodes apply. It does not read journals, so it also works for
protocols whose journals have a format of their own."""

from __future__ import annotations

from consensus.core import entry_position
from sim.virtual.base_world import BaseWorld
from sim.virtual.host import Host
from sim.virtual.oracles.oracle import Oracle


class CommittedLog(Oracle):
    """At each index, all nodes apply the same entry. No node applies an entry before some node has applied the previous one. A
    lost entry is only detected when a node applies another one at the same index. After the run, the final checks compare the log
    with the replies that clients have received."""

    name = "committed log"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._entries: list[bytes] = []
        self._first: list[str] = []

    def entered(self, host: Host, entry: bytes) -> None:
        index = entry_position(entry)[0]
        known = len(self._entries)
        if index == known + 1:
            self._entries.append(entry)
            self._first.append(host.name)
        elif index > known:
            self.violated(f"{host.name} applies entry {index}, but no node has applied entry {known + 1}", host.name)
        elif self._entries[index - 1] != entry:
            other = self._first[index - 1]
            self.violated(f"{host.name} applies another entry at index {index} than {other} did", host.name, other)

    def log(self) -> list[bytes]:
        """Returns the committed entries, from index 1 on."""
        return list(self._entries)
