"""The oracles for a BFT log whose committee changes. The rules E1 to E7 are those of `consensus.bft.epochs.lineage`."""

from collections.abc import Sequence
from contextlib import suppress
from hashlib import sha256
from typing import Any, ClassVar, Final

import msgpack

from consensus.bft.epochs.dry_run import decode_results
from consensus.bft.messages import (
    Batch,
    Blocks,
    Certificates,
    ChangeConsent,
    CheckpointVote,
    Handover,
    Presence,
    Proposal,
    ReadReply,
    Rejected,
    Timeout,
    Vote,
)
from consensus.bft.roster import Roster, decode_roster
from consensus.core import CoreView, Record, entry_position
from sim.check.history import Operation
from sim.faults.byzantine.committee import EPOCH
from sim.faults.byzantine.epochs import epoch_of
from sim.virtual.base_world import BaseWorld
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.bft_chain import Chain
from sim.virtual.oracles.bft_demand import OnDemand
from sim.virtual.oracles.bft_reader import CHANGE, HANDOVER_RECORD, PRESENCE, Bad, Reader, SeenBlock, reader_of, u64
from sim.virtual.oracles.bft_rejoining import Rejoins
from sim.virtual.oracles.bft_rules import DurableMessages, OneMessagePerRound, VoteRules
from sim.virtual.oracles.oracle import Oracle
from sim.virtual.records.observers import Observer, Observers

CHANGES: Final = "changes of the committee"
"""A counter in `RunResult.notes`."""
CONSENT_ENTRIES: Final = 1 << 14
CONSENT_BLOCKS: Final = 256
"""The manual promises that a consent expires after so many log entries, or so many blocks at most."""
PRESENT_FOR_US: Final = 1_000_000
"""An answer to a roll call counts for this long, unless the members measure how slow the cluster is."""
_SIGNED_FOR_THE_LOG: Final = (Proposal, Vote, Timeout, CheckpointVote)


class Endings(Oracle):
    """E2: an honest member votes for the end of an epoch only with the valid, unexpired consents of a quorum to exactly that
    roster. It votes for no batch in that block, and for no entry after it."""

    name = "end of an epoch"
    listens: ClassVar[tuple[type, ...]] = (Proposal, Vote)

    def __init__(self, world: BaseWorld, reader: Reader) -> None:
        super().__init__(world)
        self._reader = reader
        self._blocks: dict[bytes, SeenBlock] = {}

    def overheard(self, host: Host, dest: str, message: Any) -> None:
        if type(message) is Proposal:
            try:
                block = self._reader.block(message.block)
            except Bad:
                return
            self._blocks[block.digest] = block

    def said(self, host: Host, dest: str, message: Any) -> None:
        self.overheard(host, dest, message)
        block = self._blocks.get(message.block) if type(message) is Vote else None
        if block is None:
            return
        what, parent = (
            f"{host.name} votes in round {block.round} of epoch {block.epoch} for a block",
            self._blocks.get(block.parent),
        )
        if parent is not None and parent.is_ending and (block.index != parent.index or not block.is_ending):
            self.violated(f"{what} that goes on after the end of the epoch", host.name, block.author)
        if block.is_ending and block.payload:
            self.violated(f"{what} with batches, although the epoch ends", host.name, block.author)
        if block.successor and (problem := why_no_end(block, self._reader)):
            self.violated(f"{what} that ends the epoch, but {problem}", host.name, block.author)


def why_no_end(block: SeenBlock, reader: Reader) -> str:
    """Returns why the consents in a block do not allow it to end the epoch, or an empty text."""
    try:
        reader.check_signers(block.consents, "consents")
    except Bad as error:
        return str(error)
    roster = sha256(block.successor).digest()
    for member, last_index, last_height, signature in block.consents:
        if not reader.signed(member, CHANGE, u64(last_index) + u64(last_height) + roster, signature):
            return f"{member} has not consented to this roster in this epoch"
        if block.index > last_index or block.height > last_height:
            return f"the consent of {member} has expired at index {last_index} or height {last_height}"
    return ""


class Consents(Oracle):
    """E1: an honest member consents only while its operator asks for it, and not for ever. Each new member, and a quorum of the
    next committee, have just told it with their own keys that they have caught up. Honest nodes say so only if it is true.
    A quorum of the present committee has reported the same result of a dry run."""

    name = "consents"
    listens: ClassVar[tuple[type, ...]] = (ChangeConsent, Presence)
    hears: ClassVar[tuple[type, ...]] = (Presence,)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        assert world.lineage is not None
        self._lineage = world.lineage
        self._answers: dict[tuple[str, bytes, str], tuple[int, int]] = {}
        """(member, digest of a roster, node that has proved its key) -> (when by the member's clock, highest index claimed)."""
        self._dry_runs: dict[tuple[str, bytes], dict[Any, set[str]]] = {}
        """(member, digest of a roster) -> a result -> the nodes that have reported it."""

    def heard(self, host: Host, sender: str, message: Any) -> None:
        reported = self._dry_runs.setdefault((host.name, message.roster), {})
        with suppress(Rejected):
            for one in decode_results(message.dry_runs):
                reported.setdefault((one.index, one.digest, one.root), set()).add(sender)
        roster = self._lineage.requested.get(message.roster)
        member = None if roster is None else roster.member(sender)
        if roster is None or member is None:
            return
        if reader_of(self.world, roster.epoch - 1).signed_with(member.key, PRESENCE, message.roster, message.signature):
            key = (host.name, message.roster, sender)
            applied = max(message.applied, self._answers.get(key, (0, 0))[1])
            self._answers[key] = (host.clock.read(self.world.timeline.now), applied)

    def said(self, host: Host, dest: str, message: Any) -> None:
        assert host.replica is not None
        name, view = host.name, host.replica.core.observe()
        if view.facts["rejoining"] and view.node not in view.members:
            self.violated(f"{name} has forgotten what it signed, and sends a {type(message).__name__}", name)
        if type(message) is Presence:
            if message.applied > max(host.applied, view.durable_index):
                self.violated(f"{name} claims to have applied entry {message.applied}, but is at {host.applied}", name)
            return
        local = host.clock.read(self.world.timeline.now)
        request = self._lineage.requests.get((name, message.roster))
        if request is None or request.life != host.life or local > request.until:
            self.violated(f"{name} consents to a committee for which its operator does not ask", name)
        if view.epoch == message.epoch:
            # An operator who withdraws waits only until the height that the status names.
            latest = min(view.facts["committed_height"] + CONSENT_BLOCKS, view.facts["consents_end_height"])
            too_late = message.last_height > latest
            if too_late or message.last_index > view.commit_index + CONSENT_ENTRIES:
                self.violated(f"{name} gives a consent that holds until {message.last_index}/{message.last_height}", name)
        self._check_readiness(name, self._lineage.requested[message.roster], request.committed_index, local)
        self._check_dry_run(name, message.roster, self._lineage.rosters[message.epoch - 1])

    def _check_dry_run(self, name: str, digest: bytes, present: Roster) -> None:
        reported = self._dry_runs.get((name, digest), {})
        groups = [{name}, *[{name} | agreeing for agreeing in reported.values()]]
        if all(len(group.intersection(present.names)) < present.quorum for group in groups):
            self.violated(f"{name} consents, although no quorum has told it of the same snapshot in a dry run", name)

    def _check_readiness(self, name: str, roster: Roster, due_index: int, local: int) -> None:
        ready, digest = [name], roster.digest()
        for other in roster.names:
            answered_at, applied = self._answers.get((name, digest, other), (0, -1))
            is_recent = local - answered_at <= PRESENT_FOR_US or bool(self.world.plan.timing.get("probe"))
            if is_recent and applied >= due_index:
                ready.append(other)
        unready = [other for other in roster.names if other not in ready]
        present = self._lineage.rosters[roster.epoch - 2].names
        working = len(roster.names) - len(unready)
        if any(other not in present for other in unready) or 2 * working - len(roster.names) <= roster.lie:
            self.violated(
                f"{name} consents to the committee {', '.join(roster.names)}, although these have not shown it that they have "
                f"their keys and entry {due_index}: {', '.join(unready)}",
                name,
            )


class ClientsFollow(Oracle):
    """A client uses only true rosters, never returns to an earlier one, and talks only to the members of its own."""

    name = "clients follow"

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        self._epochs: dict[str, int] = {}

    def returned(self, operation: Operation) -> None:
        assert self.world.lineage is not None
        for endpoint in self.world.any_clients():
            client = getattr(endpoint, "client", endpoint)  # the project's client, or a simulated one
            if client is None or client.roster is None:
                continue
            roster, before = client.roster, self._epochs.get(endpoint.name, 0)
            if roster not in self.world.lineage.rosters or roster.epoch < before:
                self.violated(f"{endpoint.name} takes {', '.join(roster.names)} for the committee of epoch {roster.epoch}")
            if not set(client.members) <= set(roster.names) and roster.epoch > EPOCH:
                self.violated(f"{endpoint.name} listens to {', '.join(client.members)} in epoch {roster.epoch}")
            self._epochs[endpoint.name] = roster.epoch


PER_EPOCH: Final = (OneMessagePerRound, DurableMessages, VoteRules, OnDemand, Chain, Rejoins)
"""The oracles that know rounds or heights, which begin again in each epoch."""


class Epochs(Oracle):
    """E3 and E4: a node enters an epoch only with a valid handover, and all nodes enter it with the same roster and state. No
    entry of an epoch follows its end. An honest node signs only as a member, and never returns to an earlier epoch.

    It also runs the oracles of `PER_EPOCH` and `Endings` once for each epoch, and passes them what belongs to theirs."""

    name = "epochs"
    listens: ClassVar[tuple[type, ...]] = (*_SIGNED_FOR_THE_LOG, Batch, Blocks, Certificates, ReadReply, Handover)

    def __init__(self, world: BaseWorld) -> None:
        super().__init__(world)
        assert world.lineage is not None
        self._lineage = world.lineage
        self._readers: dict[int, Reader] = {}
        self._oracles: dict[int, Observers] = {}
        self._ends: dict[int, list[Any]] = {}
        """Epoch -> the fields of the checkpoint that has ended it."""
        self._verified: set[bytes] = set()
        self._journal_epochs: dict[str, int] = {}
        """Node -> the epoch to which its next records belong."""
        self._signed_epochs: dict[str, int] = {}
        """Node -> the latest epoch in which it has signed."""
        self._highest_index = 0
        self._rejoins: Rejoins | None = None
        self._begin_epoch(1)

    def _begin_epoch(self, epoch: int) -> None:
        world = self.world
        reader = self._readers[epoch] = reader_of(world, epoch)
        chain = Chain(world, reader)
        self._rejoins = Rejoins(world, reader, chain, self._rejoins)
        rules = [OneMessagePerRound(world, reader), DurableMessages(world, reader), VoteRules(world, reader)]
        oracles = self._oracles[epoch] = Observers(
            [Endings(world, reader), *rules, OnDemand(world, reader), chain, self._rejoins]
        )
        for name in self._journal_epochs:
            _call(oracles.formatted, world.hosts[name])

    # ------------------------------------------------------------------------------------------------- handovers

    def _follow(self, host: Host) -> int:
        """Check the handovers on which a running node relies, and return its epoch."""
        assert host.replica is not None
        assert host.replica.abilities.committee_changes is not None
        handovers = host.replica.abilities.committee_changes.lineage.handovers
        for epoch, handover in enumerate(handovers, 1):
            self._check_handover(host.name, epoch, handover)
        return len(handovers) + 1

    def _check_handover(self, name: str, epoch: int, handover: bytes) -> None:
        if handover in self._verified and epoch in self._ends:
            return
        reader = self._readers[epoch]
        try:
            fields = reader.checkpoint(handover)
        except Bad as error:
            self.violated(f"{name} relies on an invalid handover of epoch {epoch}: {error}", name)
        block = reader.block(msgpack.unpackb(handover, raw=False)[1])
        problem = why_no_end(block, reader) if block.successor else "it names no next committee"
        if problem:
            self.violated(f"{name} leaves epoch {epoch} at entry {block.index}, but {problem}", name)
        self._verified.add(handover)
        if epoch in self._ends:
            if fields != self._ends[epoch]:
                self.violated(f"{name} leaves epoch {epoch} with another roster or state than an earlier node", name)
            return
        if self._highest_index > block.index:
            self.violated(f"epoch {epoch} ends at entry {block.index}, but entry {self._highest_index} was applied in it", name)
        self._ends[epoch] = fields
        self.world.hand_over(handover, decode_roster(block.successor))
        self.world.count(CHANGES)
        self._begin_epoch(epoch + 1)

    def changed(self, host: Host, view: CoreView) -> None:
        name, epoch = host.name, self._follow(host)
        reader = self._readers[epoch]
        assert host.replica is not None
        assert host.replica.abilities.attendance is not None
        used = (view.epoch, tuple(view.members), host.replica.abilities.attendance.quorum_size)
        if used != (epoch, reader.members, reader.quorum):
            self.violated(f"{name} works with (epoch, members, quorum) = {used}, which is not its roster of epoch {epoch}", name)
        if epoch < self._signed_epochs.get(name, 0) and not view.facts["rejoining"]:
            self.violated(f"{name} has signed in epoch {self._signed_epochs[name]}, and is back in epoch {epoch}", name)

    # -------------------------------------------------------------------------------------------------- messages

    def said(self, host: Host, dest: str, message: Any) -> None:
        name, kind = host.name, type(message)
        epoch = self._epoch_of(host, message)
        if epoch not in self._oracles:
            self.violated(f"{name} sends a {kind.__name__} of epoch {epoch}, which has not begun", name)
        if kind is Handover:
            self._check_handover(name, epoch, message.certificate)
        elif kind in _SIGNED_FOR_THE_LOG:
            if name not in self._readers[epoch].members:
                self.violated(f"{name} signs a {kind.__name__} in epoch {epoch}, in which it is no member", name)
            if epoch < self._signed_epochs.get(name, 0):
                self.violated(f"{name} signs a {kind.__name__} in epoch {epoch} after one in a later epoch", name)
            self._signed_epochs[name] = epoch
        _call(self._oracles[epoch].said.get(kind, []), host, dest, message)

    def overheard(self, host: Host, dest: str, message: Any) -> None:
        if host.name in self._lineage.turncoats:
            return  # together, they can forge the certificates of their epoch
        epoch = self._epoch_of(host, message)
        if epoch in self._oracles and host.name in self._readers[epoch].members:
            _call(self._oracles[epoch].overheard.get(type(message), []), host, dest, message)

    def _epoch_of(self, host: Host, message: Any) -> int:
        present = len(self._oracles) if host.replica is None else self._follow(host)
        if type(message) is ReadReply:
            # It names no epoch, and its sender may have entered the next one later in the same turn.
            for epoch in range(present, 0, -1):
                try:
                    self._readers[epoch].qc(message.high_qc)
                except Bad:
                    continue
                return epoch
        return epoch_of(message) or present

    # ----------------------------------------------------------------------------------------- journals and the log

    def formatted(self, host: Host) -> None:
        self._journal_epochs[host.name] = 1
        for oracles in self._oracles.values():
            _call(oracles.formatted, host)

    def forgot(self, host: Host) -> None:
        for oracles in self._oracles.values():
            _call(oracles.forgot, host)

    def recovered(self, host: Host, records: Sequence[Record]) -> None:
        self._journal_epochs[host.name] = 1
        parts = self._by_epoch(host, records)
        for epoch in range(self._journal_epochs[host.name], len(self._oracles) + 1):
            _call(self._oracles[epoch].recovered, host, parts.get(epoch, []))

    def recorded(self, host: Host, records: Sequence[Record]) -> None:
        for epoch, part in self._by_epoch(host, records).items():
            _call(self._oracles[epoch].recorded, host, part)

    def _by_epoch(self, host: Host, records: Sequence[Record]) -> dict[int, list[Record]]:
        parts: dict[int, list[Record]] = {}
        for record in records:
            epoch = self._journal_epochs[host.name]
            if record[0] == HANDOVER_RECORD:
                self._check_handover(host.name, epoch, record[1])
                self._journal_epochs[host.name] = epoch + 1
            else:
                parts.setdefault(epoch, []).append(record)
        return parts

    def written(self, host: Host, job: int) -> None:
        for oracles in self._oracles.values():
            _call(oracles.written, host, job)

    def synced(self, host: Host, job: int) -> None:
        for oracles in self._oracles.values():
            _call(oracles.synced, host, job)

    def went_down(self, host: Host) -> None:
        for oracles in self._oracles.values():
            _call(oracles.went_down, host)

    def entered(self, host: Host, entry: bytes) -> None:
        index = entry_position(entry)[0]
        if host.replica is not None:
            self._follow(host)
        self._highest_index = max(self._highest_index, index)
        _call(self._oracles_at(index).entered, host, entry)

    def applied(self, host: Host, index: int, chain: bytes) -> None:
        _call(self._oracles_at(index).applied, host, index, chain)

    def _oracles_at(self, index: int) -> Observers:
        return self._oracles[1 + sum([fields[3] < index for fields in self._ends.values()])]


def _call(hooks: list[Any], *arguments: Any) -> None:
    for hook in hooks:
        hook(*arguments)


def across_epochs(oracles: Sequence[type[Observer]]) -> list[type[Observer]]:
    """Returns what takes the place of these oracles if the committee can change. `Epochs` comes first, because the others look up
    the rosters that it has found."""
    return [Epochs, Consents, ClientsFollow, *[kind for kind in oracles if kind not in PER_EPOCH]]
