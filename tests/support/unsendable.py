"""Protocols with one mistake each in what they send or store."""

from typing import Any

from consensus.core import Out, Record
from sim.examples.fixed_leader import Append, FixedLeader


class NegativeIndex(FixedLeader):
    def receive(self, sender: str, message: Any, now: int, out: Out) -> None:
        super().receive(sender, message, now, out)
        for _, reply in out.wait:
            reply.commit_index = -1


class TupleOfEntries(FixedLeader):
    def timeout(self, now: int, out: Out) -> None:
        super().timeout(now, out)
        for _, append in out.wait:
            append.entries = tuple(append.entries)


class SendsToItself(FixedLeader):
    def start(self, now: int, out: Out) -> None:
        super().start(now, out)
        out.now.append((self.node, Append(0, 0, [])))


class ForgetsTheReceiver(FixedLeader):
    def start(self, now: int, out: Out) -> None:
        super().start(now, out)
        out.wait.append(Append(0, 0, []))


class RecordsText(FixedLeader):
    def _append(self, entries: list[bytes], out: Out) -> None:
        super()._append(entries, out)
        out.records[:] = [(kind, "entry") for kind, _ in out.records]


class LargeKindInState(FixedLeader):
    def state_records(self) -> list[Record]:
        return [(256, entry) for entry in self.log]


class ClearsWhatItReceives(FixedLeader):
    """No mistake: on a real node, a received message belongs to the receiver. The leader sends one object to all peers."""

    def timeout(self, now: int, out: Out) -> None:
        super().timeout(now, out)
        if out.wait:
            longest = min((append for _, append in out.wait), key=lambda append: append.index)
            out.wait[:] = [(peer, longest) for peer, _ in out.wait]

    def receive(self, sender: str, message: Any, now: int, out: Out) -> None:
        super().receive(sender, message, now, out)
        message.entries[:] = [b"damaged"] * len(message.entries)
