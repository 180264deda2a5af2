"""Rosters and handovers with real keys, made without a cluster."""

from collections.abc import Iterable
from functools import cache

from consensus.bft import chain
from consensus.bft.block import Ending, genesis, genesis_qc
from consensus.bft.certificates import Checkpoint, CheckpointCertificate
from consensus.bft.epochs.lineage import Lineage
from consensus.bft.roster import Roster, RosterMember
from consensus.bft.signing import checkpoint_statement
from consensus.bft.timing import Timing
from node.io.security import keys


@cache
def key_of(name: str) -> keys.SigningKey:
    return keys.SigningKey()


def roster_of(epoch: int, names: str) -> Roster:
    """`names`: separated by spaces. The members of later epochs have an address."""
    members = [RosterMember(name, key_of(name).public, name, "127.0.0.1:7101") for name in names.split()]
    if epoch == 1:
        members = [RosterMember(member.name, member.key) for member in members]
    faults = (len(members) - 1) // 3
    return Roster(epoch, tuple(members), faults, faults)


def handover_of(
    cluster: str, present: Roster, following: Roster | None, signers: Iterable[str] | None = None, start_index: int = 0
) -> bytes:
    """Returns the certificate of a checkpoint in the first block of an epoch. By default, a quorum has signed it. Without
    `following`, it does not end the epoch."""
    committee = present.committee(cluster, start_index)
    ending = None if following is None else Ending(following)
    justify = genesis_qc(committee).encode()
    block = chain.extend(genesis(committee), justify, 1, present.names[0], [], committee, Timing(idle_heights=1), (), ending)
    checkpoint = Checkpoint(block.height, block.round, block.digest, block.index, bytes(32), bytes(32), bytes(32), 1)
    statement = checkpoint_statement(committee, checkpoint.body())
    signatures = tuple((name, key_of(name).sign(statement)) for name in signers or present.names[: present.quorum])
    return CheckpointCertificate(checkpoint, block.encoded, signatures).encode()


def lineage_of(cluster: str, *committees: str) -> Lineage:
    """Each committee is given as for `roster_of`. Epoch n ends with log entry n."""
    lineage = Lineage(cluster, roster_of(1, committees[0]), keys.verify)
    for epoch, names in enumerate(committees[1:], 2):
        lineage.extend(handover_of(cluster, lineage.newest, roster_of(epoch, names), start_index=epoch - 2))
    return lineage
