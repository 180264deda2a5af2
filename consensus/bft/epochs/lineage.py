"""How one committee ends and the next begins. The time of one committee is an *epoch*, and the committees of all epochs so far
are the cluster's *lineage*.

E1  A member *consents* to the roster of the next epoch only if its own operator has asked for it (`change`). The consent names
    this epoch, the whole roster, and a log index and a height at which it expires.
E2  A block *ends* the epoch if it contains that roster and unexpired consents of a quorum. Its only entry is a checkpoint. No
    descendant of it has an entry (`chain`). They are proposed only to commit it.
E3  The certificate of that checkpoint is the *handover*. It contains the block, and so the roster.
E4  A node enters the next epoch when it has a handover that a quorum of its present committee has signed. It records the
    handover before anything that it signs there, and never signs in an earlier epoch again. The new chain begins with a genesis
    block that has the checkpoint's index, and whose digest covers the checkpoint. Heights and rounds begin at 0 again.
E5  A node applies an entry of the new epoch only to the state that the handover names, or to a later certified one. If it lacks
    that state, it fetches it, and takes part in the rounds meanwhile.
E6  A node answers no read barrier once it has committed the end of its epoch (`reads`).
E7  A member that has forgotten what it signed (`rejoining`) stays silent in the next epoch, where it may have signed, too.

Proof that the log stays one log, if at most r members of each committee are Byzantine during its epoch: By `rules`, the committed
blocks of an epoch form one chain, and by E2 at most one of them ends it. The quorum of a handover has an honest member, who signs
only a checkpoint that it has committed and applied. So all handovers of an epoch name the same block, roster and state, and no
entry of that epoch is committed after it. By induction, all nodes that reach an epoch have the same committee, the same genesis
block and the same state there. The state contains the sessions, so a command that is sent in both epochs takes effect once. Every
signature names its epoch (`signing`), so none counts in another one, and each epoch can begin with a new `rules.Safety`.

Proof that reads stay linearizable: Suppose that a later committee has acknowledged a write. Then a quorum of this one has signed
the handover, and any quorum that answers a barrier has an honest member among these signers. If that member has entered a later
epoch, its answer is no valid certificate here. Otherwise it answers with the certificate of the ending block or a higher one. The
reader then has to commit the end first, and by E6 does not answer.

Who can change the committee: A quorum has more than r members, so Byzantine members and clients alone cannot cause a change, nor
alter a roster. The honest members are a quorum, so the others cannot block one. If a block that ends the epoch is abandoned, the
next leader proposes another. Once one is committed, every honest member signs its checkpoint, if need be after a restart. They
must sign the same one, which a `dry_run` has tested before they consented.

What is trusted: Members that have left may all turn Byzantine, and can then sign any handover of their epoch. A node or client
that has entered a later epoch never looks at such a signature again. One that knows only their epoch can be misled by them.
"""

from hashlib import sha256

from consensus.bft.certificates import CertificateError, CheckpointCertificate, decode_checkpoint
from consensus.bft.committee import Committee, CommitteeError
from consensus.bft.roster import Roster, RosterKeyring, Verify
from consensus.bft.storage import records
from consensus.bft.storage.checkpoints import read_header
from consensus.core import NodeId, Record


def successor(cluster: str, roster: Roster, handover: bytes, verify: Verify) -> Roster:
    """Return the roster that follows `roster`. Raises CertificateError unless `handover` is the encoded certificate with which a
    quorum of `roster` has ended its epoch."""
    certificate = decode_checkpoint(handover)
    header = read_header(certificate)
    if header.epoch != roster.epoch or header.successor is None:
        raise CertificateError(f"the checkpoint at {header.index} does not end epoch {roster.epoch}")
    certificate.verify(roster.committee(cluster), RosterKeyring(roster, verify))
    return header.successor


class Lineage:
    """The rosters from the first one to the newest that this node or tool knows, and the verified handovers between them."""

    def __init__(self, cluster: str, founders: Roster, verify: Verify) -> None:
        self.cluster = cluster
        self.verify = verify
        self.rosters = [founders]
        self.handovers: list[bytes] = []
        """The encoded handovers. Each ends the epoch of the roster at the same position."""
        self._certificates: list[CheckpointCertificate] = []

    @property
    def newest(self) -> Roster:
        return self.rosters[-1]

    @property
    def epoch(self) -> int:
        """The newest epoch."""
        return self.newest.epoch

    def extend(self, handover: bytes) -> None:
        """Add the epoch that follows the newest one. Raises CertificateError if the handover is invalid."""
        roster = successor(self.cluster, self.newest, handover, self.verify)
        self._certificates.append(decode_checkpoint(handover))
        self.handovers.append(handover)
        self.rosters.append(roster)

    def replay(self, journal: list[Record]) -> tuple[list[Record], list[Record]]:
        """Add the handovers in a node's journal. Return the records that count in the newest epoch, and those of the handovers
        that the journal lacks. Raises ValueError if the journal has an invalid handover."""
        recorded = first = 0
        for position, (kind, data) in enumerate(journal):
            if kind != records.HANDOVER:
                continue
            if recorded == len(self.handovers):
                self.extend(data)
            elif decode_checkpoint(data).checkpoint != self._certificates[recorded].checkpoint:
                raise ValueError(f"the journal has another end of epoch {self.rosters[recorded].epoch} than the known committees")
            recorded, first = recorded + 1, position + 1
        unrecorded: list[Record] = [(records.HANDOVER, handover) for handover in self.handovers[recorded:]]
        if unrecorded:
            first = len(journal)
        return records.after_handover(journal[:first]) + journal[first:], unrecorded

    def roster(self, epoch: int) -> Roster:
        """Return the roster of an epoch. Raises KeyError if the epoch is not known."""
        return self.rosters[self._position(epoch)]

    def handovers_from(self, epoch: int) -> list[bytes]:
        """Return the handovers that lead from this epoch to the newest one. Empty if the epoch is not known."""
        position = epoch - self.rosters[0].epoch
        return self.handovers[position:] if position >= 0 else []

    def beginning(self, epoch: int) -> CheckpointCertificate | None:
        """Return the handover with which an epoch has begun; None for the first one. Raises KeyError."""
        position = self._position(epoch)
        return self._certificates[position - 1] if position else None

    def committee(self, epoch: int) -> Committee:
        """Return the committee of an epoch, with the place in the log at which it begins. Raises KeyError."""
        roster, handover = self.roster(epoch), self.beginning(epoch)
        if handover is None:
            return roster.committee(self.cluster)
        return roster.committee(self.cluster, handover.checkpoint.index, sha256(handover.checkpoint.body()).digest())

    def keyring(self, epoch: int) -> RosterKeyring:
        """Return the public keys of an epoch's members. Raises KeyError."""
        return RosterKeyring(self.roster(epoch), self.verify)

    def roster_at(self, index: int) -> Roster:
        """Return the roster of the committee that orders log entry `index`, as far as it is known."""
        ended = sum([certificate.checkpoint.index < index for certificate in self._certificates])
        return self.rosters[ended]

    def check_successor(self, roster: Roster) -> None:
        """Raise CommitteeError if an honest member must not consent to `roster`."""
        if roster.epoch != self.epoch + 1:
            raise CommitteeError(f"the next committee is that of epoch {self.epoch + 1}, not of epoch {roster.epoch}")
        # TLS knows a node by its name alone. If a name could get a new key, the holder of the old one could pose as the new node.
        key_of: dict[NodeId, bytes] = {member.name: member.key for earlier in self.rosters for member in earlier.members}
        owner_of = {key: name for name, key in key_of.items()}
        for member in roster.members:
            if key_of.get(member.name, member.key) != member.key:
                raise CommitteeError(f"{member.name} has had another key; a new key needs a name that was never used")
            if owner_of.get(member.key, member.name) != member.name:
                raise CommitteeError(f"{member.name} has the key of {owner_of[member.key]}; a new member needs a new key")

    def _position(self, epoch: int) -> int:
        position = epoch - self.rosters[0].epoch
        if not 0 <= position < len(self.rosters):
            raise KeyError(epoch)
        return position
