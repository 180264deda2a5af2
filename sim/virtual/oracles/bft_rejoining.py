"""The oracle for BFT members that have forgotten what they signed (`consensus.bft.storage.rejoining`).

`OneMessagePerRound` and `VoteRules` remember a member's messages across the loss of its disk, too. But they fire only if it
really contradicts itself, and a member that rejoins too early rarely gets the chance. This oracle detects its first message.
"""

from typing import Any, ClassVar

import msgpack

from consensus.bft.messages import Batch, CheckpointVote, Proposal, ReadReply, Timeout, Vote
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.bft_chain import Chain
from sim.virtual.oracles.bft_reader import Reader, batch_digest, reader_of
from sim.virtual.oracles.oracle import Oracle


class Rejoins(Oracle):
    """A member that has forgotten signs nothing, and answers no read barrier, until a nonce is committed that it has sent since
    then, and that nobody had sent before. Afterwards it signs only in rounds above the nonce's block, and above all in which it
    had signed before. It never names a certificate below that of the nonce's block.

    Counts a *rejoin* when such a member sends its first vote."""

    name = "rejoining"
    listens: ClassVar[tuple[type, ...]] = (Batch, Proposal, Vote, Timeout, CheckpointVote, ReadReply)

    def __init__(
        self, world: BaseWorld, reader: Reader | None = None, chain: Chain | None = None, earlier: Rejoins | None = None
    ) -> None:
        """If the committee changes, each epoch has its own `reader` and `chain`. `earlier`: the oracle of the previous one."""
        super().__init__(world)
        self._reader = reader or reader_of(world)
        self._chain = chain
        self._earlier = earlier
        self._last_signed: dict[str, int] = {}
        """Member -> the highest round in which it has ever signed."""
        self._forgotten: dict[str, int] = {}
        """The same when the member last forgot."""
        self._nonces: set[bytes] = set()
        """Digests of all nonces that were sent."""
        self._fresh: dict[str, set[bytes]] = {}
        """Member that must be silent -> its nonces that prove the present."""
        self._nonce_round: dict[str, int] = {}
        """Member that has rejoined -> the round of the block with its nonce."""
        self._without_vote: set[str] = set()
        """Members that have not voted since they forgot."""
        if earlier is not None:  # a silence outlasts its epoch
            self._nonces, self._fresh, self._without_vote = earlier._nonces, earlier._fresh, earlier._without_vote

    def forgot(self, host: Host) -> None:
        self._forgotten[host.name] = self._last_signed.get(host.name, 0)
        self._fresh[host.name] = set()
        self._without_vote.add(host.name)

    def said(self, host: Host, dest: str, message: Any) -> None:
        name, kind = host.name, type(message)
        if kind is Batch:
            if name in self._fresh and message.author == name:
                self._note_nonce(name, message)
            return
        if name in self._fresh:
            self._end_silence(name, kind.__name__)
        if kind is Vote or kind is Timeout:
            self._check_round(name, kind.__name__, message.round)
        elif kind is Proposal:
            self._check_round(name, kind.__name__, self._reader.block(message.block).round)
        elif kind is CheckpointVote:
            self._check_round(name, kind.__name__, msgpack.unpackb(message.checkpoint, raw=False)[1])
        if name in self._nonce_round and (kind is Timeout or kind is ReadReply) and message.high_qc:
            self._check_certificate(name, kind.__name__, message.high_qc)
        if kind is Vote and name in self._without_vote:
            self._without_vote.remove(name)
            self.world.count("rejoins")

    def _note_nonce(self, name: str, batch: Batch) -> None:
        digest = batch_digest(batch.kind, batch.payload)
        if digest not in self._nonces and self._reader.is_nonce(batch.payload):
            self._nonces.add(digest)
            self._fresh[name].add(digest)

    def _end_silence(self, name: str, what: str) -> None:
        round = self._round_of(self._fresh.pop(name))
        if round is None:
            self.violated(f"{name} has forgotten what it signed, and sends a {what} before a fresh nonce is committed", name)
        self._nonce_round[name] = round

    def _round_of(self, nonces: set[bytes]) -> int | None:
        """Returns the round in which the first of these nonces was committed: 0 if in an earlier epoch, None if in none."""
        if self._earlier is not None and self._earlier._round_of(nonces) is not None:
            return 0
        chain = self._chain or next(oracle for oracle in self.world.observers.oracles if isinstance(oracle, Chain))
        return chain.first_committed_round(nonces)

    def _check_round(self, name: str, what: str, round: int) -> None:
        forgotten, nonce_round = self._forgotten.get(name, 0), self._nonce_round.get(name, 0)
        if round <= forgotten:
            self.violated(f"{name} signs a {what} of round {round}, but has forgotten what it signed up to {forgotten}", name)
        if round <= nonce_round:
            self.violated(f"{name} signs a {what} of round {round}, but its nonce is in round {nonce_round}", name)
        if round > self._last_signed.get(name, 0):
            self._last_signed[name] = round

    def _check_certificate(self, name: str, what: str, certificate: bytes) -> None:
        round, _ = self._reader.qc(certificate)
        if round < self._nonce_round[name]:
            self.violated(
                f"{name} sends a {what} with a certificate of round {round}, but its nonce is in round {self._nonce_round[name]}",
                name,
            )
