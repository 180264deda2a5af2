"""Warns about voters that are placed badly: the loss of one power domain would stop all writes, or one voter adds nothing."""

from collections import Counter
from collections.abc import Iterable, Mapping

from consensus.quorum import majority
from consensus.raft.membership import LEARNER, LEAVING, OLD, Member


def raft_warnings(members: Iterable[Member], domains: Mapping[str, str], commit_domains: int) -> list[str]:
    """Return the warnings about the members of a Raft cluster. Learners do not count, witnesses do, and a member with several
    votes counts several times. During a change, the warnings are about the members after it.

    `domains`: node -> its power domain, where the member itself does not say it. `commit_domains`: that key of [storage]."""
    voters = [member for member in members if member.stage not in (LEARNER, OLD, LEAVING)]
    equal = len({member.votes for member in voters}) == 1
    # The power domain of each vote. Equal votes are as good as one each.
    votes = [domains.get(one.name) or one.domain or one.name for one in voters for _ in range(1 if equal else one.votes)]
    warnings = []
    if equal and (total := len(voters)) % 2 == 0:
        warnings.append(
            f"members: {total} is an even number; they tolerate no more failures ({(total - 1) // 2}) than {total - 1} would."
            f" To tolerate one more, you need {total + 1}"
        )
    warnings += domain_warnings(Counter(votes), majority(votes), "members" if equal else "votes")
    if commit_domains >= (count := len(set(votes))) > 1:
        warnings.append(
            f"storage.commit_domains: each write must be in all {count} power domains; while one of them has no power,"
            " nothing can be written"
        )
    return warnings


def domain_warnings(counts: Mapping[str, int], quorum: int, unit: str = "members") -> list[str]:
    """Return warnings about power domains whose loss would stop all writes. `counts`: domain -> how many members or votes
    (`unit`) it has. `quorum`: how many of them a write needs."""
    warnings = []
    total = sum(counts.values())
    for domain, count in counts.items():
        if count >= quorum:
            warnings.append(
                f"members: domain {domain} has a quorum ({count} of {total} {unit}; a quorum is {quorum}): while it has no"
                " power, nothing can be written, and data that only its members have cannot be read"
            )
        elif total - count < quorum:
            warnings.append(
                f"members: without domain {domain} ({count} of {total} {unit}) no quorum of {quorum} is left, so"
                " writes will stop if it loses power"
            )
    return warnings
