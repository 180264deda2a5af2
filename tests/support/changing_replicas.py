"""A cluster of complete replicas whose committee can change."""

import random
from collections.abc import Callable, Iterable
from typing import Any

from bft_replicas import COMMITTEE, NAMES, SETTINGS, Cluster
from signers import Signer

from consensus.bft.core import BftCore
from consensus.bft.epochs.lineage import Lineage
from consensus.bft.roster import Roster, RosterKeyring, RosterMember
from node.kv import append, get
from node.protocol import ChangeCommittee, MembersAnswer, Outcome
from node.state.signed_requests import RequestCheck, nonce_batch
from node.storage.journal import Journal
from node.storage.segment import Identity
from sim.virtual.hosts.disk.memory_disk import MemoryDisk

KEY = b"log"


class OwnKey:
    """The keyring of a node in the first epoch."""

    def __init__(self, signer: Signer, founders: RosterKeyring) -> None:
        self.sign = signer.sign
        self.verify = founders.verify


class ChangingCluster(Cluster):
    """`drops`: (sender, receiver, message) -> whether the network loses it. `kept`: node -> the handovers beside its
    configuration."""

    def __init__(self, **options: Any) -> None:
        self.drops: Callable[[str, str, Any], bool] = lambda source, dest, message: False
        self.kept: dict[str, list[bytes]] = {}
        self.keys: dict[str, Signer] = {}
        self._nonces = 0
        super().__init__(**options)
        self.client = self.ring.signer("ann")
        self.session = self.open(self.client)
        self.written = 0

    def key_of(self, name: str) -> Signer:
        if name not in self.keys:
            self.keys[name] = self.ring.signer(name)
        return self.keys[name]

    def roster(self, epoch: int, names: Iterable[str]) -> Roster:
        members = tuple(RosterMember(name, self.key_of(name).key, name if epoch > 1 else "") for name in names)
        faults = (len(members) - 1) // 3
        return Roster(epoch, members, faults, faults)

    def make_core(self, name: str, check: RequestCheck) -> BftCore:
        lineage = Lineage("bench", self.roster(1, NAMES), self.ring.verify)
        keyring = OwnKey(self.key_of(name), lineage.keyring(1))
        for handover in self.kept.get(name, ()):
            lineage.extend(handover)
        return BftCore(name, COMMITTEE, keyring, random.Random(name), self.timing, check.check, self._nonce, lineage)

    def _nonce(self) -> tuple[int, bytes]:
        self._nonces += 1
        signer = self.ring.signer(f"nonce {self._nonces}")
        return nonce_batch("bench", signer.key, signer.sign)

    def delivers(self, source: str, dest: str, message: Any) -> bool:
        return dest in self.replicas and not self.drops(source, dest, message)

    def core(self, name: str) -> BftCore:
        return self.replicas[name].core

    def add_node(self, name: str, records: Iterable[tuple[int, bytes]] = ()) -> None:
        """Start a node on a new disk, whose journal has these records."""
        disk = self.disks[name] = MemoryDisk()
        disk.perform(Journal.create_ops(Identity("bench", name), 4096))
        journal, _ = Journal.open(disk, Identity("bench", name), archive=True, reserve=4096)
        if records:
            disk.perform(journal.append(list(records))[0])
        self.said[name] = []
        self.boot(name)

    def stop(self, *names: str) -> None:
        for name in names:
            del self.replicas[name]
            if name in self.jobs:
                self.jobs[name].clear()

    def request(self, roster: Roster | None, at: Iterable[str], owner: str = SETTINGS.operator) -> list[MembersAnswer]:
        """Ask these members to consent. Returns their answers."""
        message = ChangeCommittee(1, b"" if roster is None else roster.encode(), 60)
        for name in at:
            self.replicas[name].receive_client("operator", message, self.now, owner)
        self.run(5)
        return [self.answers(name, MembersAnswer)[-1] for name in at]

    def epochs(self) -> dict[str, int]:
        return {name: self.core(name).committee.epoch for name in self.replicas}

    def run_until(self, condition: Callable[[], object], milliseconds: int = 3000) -> None:
        until = self.now + milliseconds * 1000
        while not condition():
            assert self.now < until, f"still waiting, in the epochs {self.epochs()}"
            self.run(5)

    def change(self, *names: str) -> None:
        """Make these nodes the committee. Those that are new are started."""
        present = max((self.core(name).committee for name in self.replicas), key=lambda committee: committee.epoch)
        for name in names:
            if name not in self.disks:
                self.add_node(name)
        self.run(200)
        self.request(self.roster(present.epoch + 1, names), [name for name in present.members if name in self.replicas])
        self.run_until(lambda: set(self.epochs().values()) == {present.epoch + 1})

    def write(self, at: str) -> None:
        """Append the next number to `KEY`, and wait until this node reports the outcome."""
        self.written = seq = self.written + 1
        self.ask(at, self.client.submit(self.session, seq - 1, [seq], [append(KEY, b"%d;" % seq)]))
        self.run_until(lambda: any(seq in outcome.seqs for outcome in self.answers(at, Outcome)))

    def has_each_write_once(self, name: str) -> bool:
        expected = b"".join(b"%d;" % seq for seq in range(1, self.written + 1))
        return self.replicas[name].state.query(get(KEY)).endswith(expected)
