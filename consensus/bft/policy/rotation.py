"""The schedule of leaders that follows the power domains. docs/explanation/bft.md has an overview.

L1  Domains take turns: neighbours in the schedule are of different domains, unless one domain has more than half of it.
L2  A member whose turn was skipped is passed over for `Rotation.exile` blocks, and until a vote of it appears. Each further
    skipped turn makes that time `GROWTH` times as long, up to `MAX_FAILURES` turns. One block of its own clears its record.
L3  A skipped turn passes over the whole domain, until a vote or a block of any of its members appears.
L4  If no more members are left than may fail, all get turns.
L5  Some rounds are reserved. Their leaders depend only on the number of the round, so that nobody can take these turns away.

With `Rotation.probation`, with which a chain begins or to which it switches later (`switch`), two of these rules are stricter:

L2' A member's block clears its record only if the member's exile ended more than `PROBATION * Rotation.exile` blocks ago. So the
    exiles of a member that fails now and then grow like those of one that always fails.
L4' If no more members are left than may fail, only as many are added as make one more: first those that have shown a sign of
    life, and of these, those whose last skipped turn is longest ago. Records last long now, and a dead member must not get its
    turns back for all that time.

Everything is computed from the parent block and the round. So members that build on the same block agree on the leader.

Two forks may have different leaders in one round, which does no harm, because the safety rules do not depend on who leads.

Two of every 2,048 rounds are reserved (L5). The second goes to each member in turn, whatever its record, and the first goes to a
different member each time. That is why Byzantine members cannot keep an honest one from leading.

A Byzantine leader can leave a member's votes out of its certificates. But a missing vote matters only after that member's turn
was skipped, and only until another leader shows the vote. A Byzantine leader can also end its round at different times for
different members, so that the next leader's turn is skipped, or fail on purpose, so that its whole domain is passed over.

None of this affects the reserved rounds, so every member leads at least once in 2,048 rounds for each member of the committee.
The round before goes to each of the other members in turn, and only some of them may be faulty. After one try more than that
number, an honest member therefore follows an honest leader. Its block is then certified, provided that the network is timely and
the honest members are in the same round.
"""

from collections.abc import Sequence
from typing import Final

from consensus.bft.block import Rotation
from consensus.marks import sometimes

GROWTH: Final = 4
MAX_FAILURES: Final = 4
"""Skipped turns in a row beyond this number do not lengthen the time for which a member is passed over."""
PROBATION: Final = 32
"""After its exile, a member keeps its record for this many times `Rotation.exile` blocks."""
RESERVED_EVERY: Final = 32
"""Two consecutive rounds are reserved after every `RESERVED_EVERY * Rotation.exile` rounds."""


def reserved_leader(rotation: Rotation, round: int) -> int | None:
    """Return the number of the member for which `round` is reserved, or None if it is an ordinary round (L5).

    The second round of each reserved pair goes to one member after the other. A Byzantine leader can spoil the round after its
    own, so the first round goes to a different member each time."""
    pair, place = divmod(round, RESERVED_EVERY * rotation.exile)
    if pair == 0 or place > 1:
        return None
    size = len(rotation.domains)
    lap, member = divmod(pair - 1, size)
    if place == 1 or size == 1:
        return member
    return (member + 1 + lap % (size - 1)) % size


def count_failures(before: Rotation, skipped: Sequence[int], author: int, clean_blocks: int) -> tuple[int, ...]:
    """Return `Rotation.failures` of a block. `before` has those of its parent. `skipped`: the members whose turns it skips.
    `clean_blocks`: how many blocks ago a turn of its author was last skipped."""
    failures = list(before.failures)
    for member in skipped:
        failures[member] = min(failures[member] + 1, MAX_FAILURES)
    if not before.probation or clean_blocks > exile_blocks(before, failures[author]) + PROBATION * before.exile:
        failures[author] = 0
    return tuple(failures)


def exile_blocks(rotation: Rotation, failures: int) -> int:
    """Return for how many blocks a member with so many skipped turns is passed over."""
    if not failures:
        return 0
    growth: int = GROWTH ** (failures - 1)
    return rotation.exile * growth


def schedule(rotation: Rotation, standing: Sequence[tuple[int, int]], height: int, author: int, stop: int) -> tuple[int, ...]:
    """Return `Block.schedule` of a block with these fields. `stop`: how many members may fail."""
    domains = rotation.domains
    dark = _dark_domains(rotation, standing, author)
    leaders = []
    for member, (last_active, last_skipped) in enumerate(standing):
        failures = rotation.failures[member]
        if failures:
            exile_ends = last_skipped + exile_blocks(rotation, failures)
            if height <= exile_ends or last_active <= last_skipped:
                continue
        if domains[member] in dark:
            sometimes("a member is passed over because its domain seems dark")
            continue
        leaders.append(member)
    # The few members that are left could all have failed, and the schedule changes only with a certified block.
    if len(leaders) <= stop:
        if rotation.probation:
            sometimes("so few leaders are left that the best of the others get turns again")
            leaders = sorted(leaders + _substitutes(leaders, standing, domains, dark)[: stop + 1 - len(leaders)])
        else:
            sometimes("so few leaders are left that every domain gets its turns again")
            leaders = list(range(len(domains)))
    return _interleave(leaders, domains)


def _substitutes(leaders: list[int], standing: Sequence[tuple[int, int]], domains: Sequence[int], dark: set[int]) -> list[int]:
    """Return the members that are not among `leaders`, in the order in which they get turns if those are too few (L4')."""
    ranked = [
        (last_active <= last_skipped or domains[member] in dark, last_skipped, member)
        for member, (last_active, last_skipped) in enumerate(standing)
        if member not in leaders
    ]
    return [member for _, _, member in sorted(ranked)]


def _dark_domains(rotation: Rotation, standing: Sequence[tuple[int, int]], author: int) -> set[int]:
    """Return the domains that have shown no sign of life since a turn of theirs was skipped (L3)."""
    skipped_at: dict[int, int] = {}
    active_at: dict[int, int] = {}
    for member, (last_active, last_skipped) in enumerate(standing):
        domain = rotation.domains[member]
        active_at[domain] = max(active_at.get(domain, 0), last_active)
        if rotation.failures[member]:
            skipped_at[domain] = max(skipped_at.get(domain, 0), last_skipped)
    # The votes in the block that skips a turn were cast before that turn, so they prove nothing. Its author is alive, though.
    skipped_at.pop(rotation.domains[author], None)
    return {domain for domain, height in skipped_at.items() if active_at[domain] <= height}


def _interleave(members: Sequence[int], domains: Sequence[int]) -> tuple[int, ...]:
    """Return `members` in an order in which domains take turns (L1).

    They are dealt out like cards, the largest domain first, into as many hands as that domain has members. So every hand begins
    with the largest domain, and has no domain twice."""
    groups: dict[int, list[int]] = {}
    for member in members:
        groups.setdefault(domains[member], []).append(member)
    largest_first = sorted(groups.values(), key=len, reverse=True)
    deck = [member for group in largest_first for member in group]
    hands = len(largest_first[0])
    return tuple([member for hand in range(hands) for member in deck[hand::hands]])
