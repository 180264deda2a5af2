"""A replicated log without elections: the first member always leads. Entries are never deleted. No entry is lost as long as the
leader keeps its disk. Progress needs the leader and a majority. For the numbered rules see `consensus/core.py`."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Any

import ridethrough
from ridethrough import NEVER, Core, CoreView, Out, Record, Refusal, RefusalCode, SnapshotMeta, encode_entry, register


@register(120)
@dataclass(slots=True)
class Append:  # from the leader: the entries after `index`; from a follower: it has the log up to `index` on its disk
    index: int
    commit_index: int
    entries: list[bytes]


class FixedLeader(Core):  # the methods of `Core` that are not defined here do nothing
    vital = 1  # no progress without the first member, so the simulator never damages it permanently

    def __init__(self, node: str, members: Sequence[str], rng: Random) -> None:
        self.node, self.members, self.leader = node, tuple(members), members[0]
        self.leads, self.deadline = False, NEVER
        self.refusal = Refusal(RefusalCode.NOT_LEADER, f"{self.leader} leads", self.leader)
        self.match_index = dict.fromkeys(members[1:], 0) if node == self.leader else {}  # what the followers have on disk
        self.barriers: list[tuple[int, int]] = []  # read barriers: (token, index)

    def recover(self, records: Iterable[Record], snapshot: SnapshotMeta | None) -> None:
        self.log = [entry for _, entry in records]
        self.durable_index = len(self.log)
        self.commit_index = self.delivered_index = snapshot.index if snapshot else 0

    def start(self, now: int, out: Out) -> None:
        self.leads, out.changed = self.node == self.leader, True
        self.deadline = now if self.leads else NEVER

    def timeout(self, now: int, out: Out) -> None:
        if now >= self.deadline:
            self.deadline = now + 30_000  # microseconds until the next heartbeat
            for peer, index in self.match_index.items():  # sent when the leader's log is on its own disk (rule 1)
                out.wait.append((peer, Append(index, self.commit_index, self.log[index:])))

    def propose(self, payloads: Sequence[tuple[int, bytes]], now: int, out: Out) -> Refusal | None:
        if not self.leads:
            return self.refusal
        first = len(self.log) + 1
        self._append([encode_entry(first + place, 1, *payload) for place, payload in enumerate(payloads)], out)
        self.deadline = now  # send the entries to the followers at once
        return None

    def _append(self, entries: list[bytes], out: Out) -> None:
        if entries:
            self.log += entries
            out.records += [(1, entry) for entry in entries]
            out.ticket = len(self.log)  # so `persisted` is called with the index up to which the log is durable

    def receive(self, sender: str, message: Any, now: int, out: Out) -> None:
        if type(message) is not Append or sender not in self.members:
            return
        if sender == self.leader != self.node and message.index <= len(self.log):
            self._append(message.entries[len(self.log) - message.index :], out)
            self.commit_index = max(self.commit_index, min(message.commit_index, len(self.log)))
            out.wait.append((sender, Append(len(self.log), 0, [])))
        elif sender in self.match_index:
            self.match_index[sender] = max(self.match_index[sender], message.index)
        self._deliver(out)

    def persisted(self, ticket: int, now: int, out: Out) -> None:
        self.durable_index = ticket
        self._deliver(out)

    def _deliver(self, out: Out) -> None:
        if self.node == self.leader:
            on_disks = [self.durable_index, *self.match_index.values()]
            self.commit_index = max(self.commit_index, ridethrough.reached_by_majority(on_disks))
        end = max(self.delivered_index, min(self.commit_index, self.durable_index))  # committed and on this disk (rule 3)
        out.committed += self.log[self.delivered_index : end]
        out.reads += [barrier for barrier in self.barriers if barrier[1] <= end]
        self.barriers, self.delivered_index = [barrier for barrier in self.barriers if barrier[1] > end], end

    def read(self, token: int, now: int, out: Out, lazy: bool = False) -> None:
        if self.leads:  # only the leader extends the log, so its own log contains every acknowledged entry
            self.barriers.append((token, len(self.log)))
            self._deliver(out)
        else:
            out.refused_reads.append((token, self.refusal))

    def resign(self, now: int, out: Out) -> None:
        self.leads, self.deadline, out.changed = False, NEVER, True

    def state_records(self) -> list[Record]:
        return [(1, entry) for entry in self.log]

    def observe(self) -> CoreView:
        role, indexes = "leader" if self.leads else "follower", (self.delivered_index, self.durable_index, 1, len(self.log))
        return CoreView(self.node, role, 1, None, self.leader, *indexes, self.members, dict(self.match_index), False)
