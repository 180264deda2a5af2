"""The members of a Raft cluster, and the steps from one set of members to the next (joint consensus; paper, section 6).

A membership is stored in the log. Each server uses the latest one in its log, even if that entry is not committed yet. A change
takes up to three entries:

1. New members get the log, but do not vote yet. Members that will be removed still vote.
2. Once the new members have caught up, the membership is *joint*: every decision needs a majority of the old voters and also a
   majority of the new ones.
3. Once the joint membership is committed, only the new voters count.

The paper leaves some questions open, which we answer like this:

- Every step is in the log, including the plan to remove a member. So a new leader continues a change that an earlier one began.
- A leader that is to be removed hands over first. If no other voter is up to date, it makes the change itself and then steps
  down. If the voters that are up to date cannot reach a majority without it, the change waits, and writes go on.
- A server may ask for votes until its removal is committed (thesis 4.2.2). If the last entry is only on servers that it removes,
  these are the only servers that can be elected.
- The first members come from `founders` in the configuration, which must never change. If an operator edited that list, a server
  that had slept through several changes might find itself alone in it, and elect itself.
- A name is never used twice. A server with an empty disk has forgotten its votes, so it comes back as another member.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

import msgpack

from consensus.core import NodeId
from consensus.marks import sometimes
from consensus.quorum import Group, has_majority

MAX_MEMBERS: Final = 31
MAX_VOTES: Final = 9
"""Maximum number of votes of one member."""
MAX_MEMBER_CHARS: Final = 300
"""Maximum number of characters of a member's name and contact together."""


class Stage(IntEnum):
    """What a member does, and what it will do after the current change. All members get the log."""

    VOTER = 0
    LEARNER = 1
    """Does not vote."""
    NEW = 2
    """Does not vote yet. Votes once all new members have caught up."""
    OLD = 3
    """Still votes. The current change will remove it."""
    JOINING = 4
    """In a joint membership: belongs to the new voters only."""
    LEAVING = 5
    """In a joint membership: belongs to the old voters only."""


VOTER: Final = Stage.VOTER
LEARNER: Final = Stage.LEARNER
NEW: Final = Stage.NEW
OLD: Final = Stage.OLD
JOINING: Final = Stage.JOINING
LEAVING: Final = Stage.LEAVING

_NUMBERS: Final = [str(number) for number in range(1, MAX_VOTES + 1)]
_WORDS: Final = {stage.name.lower(): stage for stage in Stage}


@dataclass(slots=True, frozen=True)
class Member:
    """A member. In text form: `name`, `name stage` or `name stage contact`; a name alone is a voter with one vote. Another number
    of votes follows the stage: `n1 voter*2`."""

    name: NodeId
    stage: Stage = VOTER
    contact: str = ""
    """How other nodes reach it: address and power domain. Empty if the configuration of every node contains it."""
    votes: int = 1
    """How many votes it has once it is a voter."""

    def __str__(self) -> str:
        if self.stage == VOTER and not self.contact and self.votes == 1:
            return self.name
        votes = f"*{self.votes}" if self.votes > 1 else ""
        return f"{self.name} {self.stage.name.lower()}{votes} {self.contact}".rstrip()

    @property
    def domain(self) -> str:
        """Its power domain, or an empty string if `contact` does not say it."""
        return self.contact.partition(" ")[2]

    def at(self, stage: Stage) -> Member:
        """Return the same member in another stage."""
        return Member(self.name, stage, self.contact, self.votes)


def read_member(text: str) -> Member:
    """Read the text form of a member. Raises ValueError."""
    name, _, rest = text.partition(" ")
    word, _, contact = rest.partition(" ")
    word, star, votes = word.partition("*")
    stage = _WORDS.get(word or "voter")
    if not name or stage is None or len(name) + len(contact) > MAX_MEMBER_CHARS:
        raise ValueError(
            f"{text[:80]!r} is not a member: expected a name, a stage ({', '.join(_WORDS)}) and a contact, and at most "
            f"{MAX_MEMBER_CHARS} characters"
        )
    if star and votes not in _NUMBERS:
        raise ValueError(f"{text[:80]!r} is not a member: it can have 1 to {MAX_VOTES} votes, not {votes[:20]!r}")
    return Member(name, stage, contact, int(votes or 1))


class Membership:
    """An immutable list of members. `quorums`: each decision needs a majority of every group in it. There are two groups while
    the membership is joint, and otherwise one."""

    __slots__ = ("changing", "joint", "members", "names", "quorums", "successors", "texts", "voters")

    def __init__(self, members: Iterable[Member]) -> None:
        """Raises ValueError if there are too many members, or two of the same name."""
        self.members = tuple(members)
        self.names: tuple[NodeId, ...] = tuple([member.name for member in self.members])
        self.texts = tuple([str(member) for member in self.members])
        if len(set(self.names)) != len(self.names):
            raise ValueError(f"a member is named twice: {', '.join(self.names)}")
        if len(self.names) > MAX_MEMBERS:
            raise ValueError(f"{len(self.names)} members; at most {MAX_MEMBERS} are possible")
        before = self._votes_of(VOTER, OLD, LEAVING)
        after = self._votes_of(VOTER, OLD, JOINING)
        self.joint = before != after
        self.quorums: tuple[Group, ...] = (before, after) if self.joint else (before,)
        self.voters = self._in(VOTER, OLD, JOINING, LEAVING)
        self.successors = self._in(VOTER, JOINING)
        """Those of `voters` that still vote after the current change."""
        self.changing = bool(self._in(NEW, OLD, JOINING, LEAVING))

    def _in(self, *stages: Stage) -> Group:
        return tuple([member.name for member in self.members if member.stage in stages])

    def _votes_of(self, *stages: Stage) -> Group:
        """Return the members in these stages, each as often as it has votes."""
        return tuple([member.name for member in self.members if member.stage in stages for _ in range(member.votes)])

    def encode(self) -> bytes:
        """Return the payload of a log entry with this membership."""
        packed: bytes = msgpack.packb(list(self.texts))
        return packed

    def towards(self, wanted: Membership) -> Membership:
        """Return the membership with which a change from this one to `wanted` begins. `wanted` contains only voters and learners.
        The present membership must not be joint. If it is the first step of another change, that change is given up. A voter
        keeps its number of votes: `wanted` gives the same number, or 1 (the default). Raises ValueError if the change is not
        possible."""
        if not wanted.voters or wanted.changing:
            raise ValueError("the new membership needs at least one voter, and every member must be a voter or a learner")
        known = {member.name: member for member in self.members}
        members = []
        for member in wanted.members:
            before = known.get(member.name)
            voted = before is not None and before.stage in (VOTER, OLD)
            if member.stage == LEARNER and voted:
                raise ValueError(f"{member.name} votes, and a voter cannot become a learner; remove it first")
            votes = before.votes if before is not None and voted else member.votes
            if member.votes not in (1, votes):
                raise ValueError(
                    f"{member.name} has a fixed number of votes, {votes}; to change it, add a new member and remove this one"
                )
            contact = member.contact or (before.contact if before is not None else "")
            stage = member.stage if member.stage == LEARNER or voted else NEW
            members.append(Member(member.name, stage, contact, votes))
        names = wanted.names
        members += [member.at(OLD) for member in self.members if member.stage in (VOTER, OLD) and member.name not in names]
        return Membership(members)

    def following(self, caught_up: Collection[NodeId]) -> Membership | None:
        """Return the membership that comes after this one in a change. This one must be committed. Returns None if there is no
        change, or if it must wait for more members to catch up. `caught_up`: the members that lack at most a few entries,
        including the leader."""
        if not self.changing:
            return None
        if self.joint:
            return Membership(
                [member.at(VOTER) if member.stage == JOINING else member for member in self.members if member.stage != LEAVING]
            )
        if not self._can_become_joint(caught_up):
            sometimes("a change of the members waits until enough of them have caught up")
            return None
        after = {NEW: JOINING, OLD: LEAVING}
        return Membership([member.at(after.get(member.stage, member.stage)) for member in self.members])

    def _can_become_joint(self, caught_up: Collection[NodeId]) -> bool:
        """Return whether enough members have caught up: all new ones, and a majority of those that will vote after the change. A
        joint membership cannot be given up: if too few of these future voters are up, nothing can be written until they
        return."""
        later = self._votes_of(VOTER, NEW)
        new = [member.name for member in self.members if member.stage == NEW]
        return has_majority(later, caught_up) and all(name in caught_up for name in new)


def of_names(names: Sequence[NodeId]) -> Membership:
    """Return the membership in which all these nodes are voters."""
    return Membership([Member(name) for name in names])


def read_texts(texts: Iterable[str]) -> Membership:
    """Read a membership from the text forms of its members. Raises ValueError."""
    return Membership([read_member(text) for text in texts])


def decode(payload: bytes) -> Membership:
    """Read a membership from the payload of its log entry. Raises ValueError if it is malformed."""
    try:
        texts = msgpack.unpackb(payload, use_list=True)
    except Exception as error:
        raise ValueError(f"not a membership: {str(error) or type(error).__name__}") from None
    if type(texts) is not list or not all(type(text) is str for text in texts):
        raise ValueError("not a membership: expected a list of texts")
    return read_texts(texts)
