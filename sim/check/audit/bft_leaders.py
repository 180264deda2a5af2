"""Checks who leads the rounds of a BFT chain, for the audit of journals and for the simulator's oracles.

To be independent of the code under test, this module decodes blocks itself, and has its own code for the rules L1 to L5 of
`consensus.bft.policy.rotation`, with and without probation. Of a chain that has not switched to these rules, it checks only that
authors follow its schedule.
"""

import contextlib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

import msgpack

from sim.check.audit.bft_handovers import FIRST_EPOCH, HANDOVER_RECORD, Round, block_fields, read_handover
from sim.check.audit.folders import Item
from sim.check.verdict import Check

_BLOCK_RECORD: Final = 2
_EXILES: Final = (0, 1, 4, 16, 64)
"""By the number of turns that a member has missed in a row: for how many times `exile` blocks it is passed over."""
_PROBATION: Final = 32
"""With probation, a record stays for so many times `exile` blocks after the exile."""
_RESERVED_EVERY: Final = 32


@dataclass(slots=True, frozen=True)
class Header:
    """The fields of a block that determine leaders. Lists are by member. `domains` is empty before the switch."""

    digest: bytes
    parent: bytes
    round: int
    height: int
    author: str
    voters: list[str]
    active_at: list[int]
    skipped_at: list[int]
    schedule: list[int]
    domains: list[int]
    exile: int
    failures: list[int]
    consents: list[bytes]
    probation: bool
    epoch: int = FIRST_EPOCH


def read_header(data: bytes) -> Header:
    """Decode a block. Raises ValueError, TypeError or IndexError if it is malformed."""
    fields = block_fields(data)
    _, parent, votes = msgpack.unpackb(fields[5], raw=False)
    domains, exile, failures, consents = fields[13] if fields[0] in (2, 3) else ([], 0, [], [])
    return Header(
        digest=sha256(b"ridethrough/bft/1/block" + data).digest(),
        parent=parent,
        round=fields[2],
        height=fields[3],
        author=fields[4],
        voters=[name for name, _ in votes],
        active_at=[row[0] for row in fields[11]],
        skipped_at=[row[1] for row in fields[11]],
        schedule=fields[12],
        domains=domains,
        exile=exile,
        failures=failures,
        consents=consents,
        probation=fields[0] == 3,
        epoch=fields[1],
    )


def leader(parent: Header, round: int) -> int:
    """Return the number of the member that may propose a child of `parent` in `round`."""
    size, period = len(parent.domains), _RESERVED_EVERY * parent.exile
    if size and round >= period and round % period < 2:
        earlier_pairs = round // period - 1
        distance = 0
        if round % period == 0 and size > 1:
            distance = 1 + earlier_pairs // size % (size - 1)
        return (earlier_pairs + distance) % size
    return parent.schedule[round % len(parent.schedule)]


def why_wrong(block: Header, parent: Header, members: Sequence[str], stop: int) -> str:
    """Return what is wrong with the author of a block or with the leaders that it names, or an empty string. `stop`: how many
    members may fail."""
    due = members[leader(parent, block.round)]
    if block.author != due:
        return f"a block of {block.author}, but {due} leads that round"
    if parent.domains and (block.domains, block.exile) != (parent.domains, parent.exile):
        return "a block with other power domains or another exile than its parent"
    if not block.domains:
        return ""
    if (parent.probation and not block.probation) or (block.probation and not parent.domains):
        return "a block that ends probation, or begins it before the chain has power domains"
    switches = not parent.domains or block.probation != parent.probation
    if switches and len(block.consents) != len(members):
        return f"a block that switches the schedule with the consent of {len(block.consents)} of {len(members)} members"
    return _why_wrong_record(block, parent, members) or _why_wrong_schedule(block, members, stop)


def _why_wrong_record(block: Header, parent: Header, members: Sequence[str]) -> str:
    gap = range(parent.round + 1, block.round)
    skipped = {leader(parent, round) for round in gap[: len(parent.schedule)]}
    for number, name in enumerate(members):
        active_at, skipped_at = parent.active_at[number], parent.skipped_at[number]
        failures = parent.failures[number] if parent.domains else 0
        if number in skipped:
            skipped_at, failures = block.height, min(failures + 1, len(_EXILES) - 1)
        if name in block.voters:
            active_at = block.height
        if name == block.author:
            active_at = block.height
            if not block.probation or block.height - skipped_at > (_EXILES[failures] + _PROBATION) * block.exile:
                failures = 0
        recorded = (block.active_at[number], block.skipped_at[number], block.failures[number])
        if recorded != (active_at, skipped_at, failures):
            return f"a block in which (active, skipped, failures) of {name} are {recorded}, not {active_at, skipped_at, failures}"
    return ""


def _why_wrong_schedule(block: Header, members: Sequence[str], stop: int) -> str:
    everybody = list(range(len(members)))
    due = [number for number in everybody if not _is_passed_over(block, number, members.index(block.author))]
    while len(due) <= stop and block.probation:
        others = [number for number in everybody if number not in due]
        alive = [number for number in others if _seems_alive(block, number, members.index(block.author))]
        due = sorted([*due, min(alive or others, key=lambda number: block.skipped_at[number])])
    if len(due) <= stop:
        due = everybody
    if sorted(block.schedule) != due:
        return f"a block that gives turns to the members {sorted(block.schedule)}, not to {due}"
    order = [block.domains[number] for number in block.schedule]
    can_alternate = 2 * max(Counter(order).values()) <= len(order)
    if can_alternate and any(order[place - 1] == order[place] for place in range(len(order))):
        return f"a block in whose schedule a domain leads twice in a row: {order}"
    return ""


def _is_passed_over(block: Header, member: int, author: int) -> bool:
    if block.height - block.skipped_at[member] <= _EXILES[block.failures[member]] * block.exile and block.failures[member]:
        return True
    return _is_unheard(block, member, author)


def _seems_alive(block: Header, member: int, author: int) -> bool:
    return block.active_at[member] > block.skipped_at[member] and not _is_unheard(block, member, author)


def _is_unheard(block: Header, member: int, author: int) -> bool:
    """Whether a sign of life is missing since a turn of the member, or of its domain, was skipped."""
    domain = [number for number, other in enumerate(block.domains) if other == block.domains[member]]
    for failed in domain:
        if not block.failures[failed]:
            continue
        # A member that failed needs a sign of life of its own. For the rest of its domain, that of any of them will do.
        witnesses = [member] if failed == member else domain
        if author not in witnesses and all(block.active_at[number] <= block.skipped_at[failed] for number in witnesses):
            return True
    return False


def check_leaders(journals: Mapping[str, Iterable[Item]], members: Sequence[str], stop: int) -> Check:
    """Check every block that is in a journal together with its parent. `journals`: honest node -> its records. `members` and
    `stop` are those of the first committee; the handovers in the journals name the later ones. Skips damaged and malformed
    records, which other checks report."""
    headers: dict[bytes, Header] = {}
    committees: dict[int, tuple[Sequence[str], int]] = {}
    for items in journals.values():
        for item in items:
            if not isinstance(item, tuple):
                continue
            kind, data = item[1]
            with contextlib.suppress(ValueError, TypeError, IndexError):
                if kind == _BLOCK_RECORD:
                    header = read_header(data)
                    headers[header.digest] = header
                elif kind == HANDOVER_RECORD:
                    handover = read_handover(data)
                    committees[handover.epoch + 1] = (handover.members, handover.stop)
    children = [block for block in headers.values() if block.parent in headers]
    for block in children:
        problem = why_wrong(block, headers[block.parent], *committees.get(block.epoch, (members, stop)))
        if problem:
            round = Round(block.epoch, block.round)
            return Check("leaders_in_turn", False, f"in round {round}, a node accepted {problem}", len(children))
    by_domains = sum(bool(block.domains) for block in children)
    detail = f"{len(children):,} blocks are of the leaders of their rounds; in {by_domains:,} of them, domains take turns"
    if on_probation := sum(block.probation for block in children):
        detail += f", and {on_probation:,} follow the rules of probation"
    return Check("leaders_in_turn", True, detail, len(children))
