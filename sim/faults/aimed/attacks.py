"""The parameters of the fault `aimed`. It is a list of attacks, and an attack is a list of steps.

A step is a partition (written as in `sim.faults.twins`) that lasts until a member does something, such as `n4 signs`. After the
last step of an attack, the links heal, and the members catch up before the next attack begins.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Annotated, Any, Final

from node.io.schema import Reader, Whole, one_of, shown
from sim.faults import twins
from sim.faults.fault import Params, Topology

KIND: Final = "aimed"

SIGNS: Final = "signs"
STORES: Final = "stores"
COMMITS: Final = "commits"
LEADS: Final = "leads"
EVENTS: Final = (SIGNS, STORES, COMMITS, LEADS)

ANY_VOTE: Final = "any vote"
IGNORED_CLAIMS: Final = "ignored claims"
CHANGED_PROPOSAL: Final = "changed proposal"
CHANGED_CLAIM: Final = "changed claim"
TOO_FEW_SIGNERS: Final = "too few signers"
REPEATED_SIGNERS: Final = "repeated signers"
INVENTED_SIGNERS: Final = "invented signers"
OTHER_NAMES: Final = "other names"
OUT_OF_TURN: Final = "out of turn"
UNSIGNED_REQUEST: Final = "unsigned request"
SHORTENED_LIST: Final = "shortened list"
RAISED_CLAIM: Final = "raised claim"
VIEW_CHANGE_LIES: Final = (SHORTENED_LIST, RAISED_CLAIM)
LIES: Final = {
    ANY_VOTE: "signs whatever the members on its side sign",
    IGNORED_CLAIMS: "ignores what members report about the other side, such as their locks",
    CHANGED_PROPOSAL: "changes its proposals, and signs them again",
    CHANGED_CLAIM: "changes its certificates and some other messages, and signs them again",
    TOO_FEW_SIGNERS: "makes certificates with too few signers",
    REPEATED_SIGNERS: "repeats its votes, and the signers of its certificates",
    INVENTED_SIGNERS: "fills its certificates with signers who have not signed them",
    OTHER_NAMES: "also sends its messages in the names of others",
    OUT_OF_TURN: "proposes in the rounds of another member",
    UNSIGNED_REQUEST: "proposes a request that no client has signed",
    SHORTENED_LIST: "leaves what was prepared on the other side out of the lists in a change of view",
    RAISED_CLAIM: "claims in a change of view that another value was prepared in a later round",
}
"""What the second instance of a twin can do besides following the protocol."""


@dataclass(slots=True, frozen=True, kw_only=True)
class Step:
    """One partition. A step also ends if its event does not come, because the members are stuck or go on without it."""

    partition: str = ""
    heard: tuple[str, ...] = ()
    """Members whose messages reach every side. They themselves hear only their own side."""
    restart: tuple[str, ...] = ()
    """Members that lose power for a moment when the step begins, as soon as their latest message has left."""
    starve: bool = False
    """Whether new proposals of correct members are lost until a second instance has proposed, so that its turn comes first."""
    until: str
    """A member and one of `EVENTS`."""
    times: Annotated[int, Whole(1, 1_000)] = 1

    @property
    def member(self) -> str:
        return self.until.partition(" ")[0]

    @property
    def event(self) -> str:
        return self.until.partition(" ")[2]


@dataclass(slots=True, frozen=True, kw_only=True)
class Attack:
    steps: tuple[Step, ...]
    lies: tuple[Annotated[str, one_of(*LIES)], ...] = ()
    censor: bool = False
    """Whether a message is also held back if it passes on a signature that was made on another side."""
    lose: bool = False
    """Whether messages between the sides are lost. Otherwise they wait until their sender and receiver are connected."""
    seed: Annotated[int, Whole(0, 1 << 32)] = 0
    """Determines the details of the lies, which thus stay the same when other attacks are removed from the plan."""

    @property
    def lies_in_view_change(self) -> bool:
        return any(lie in VIEW_CHANGE_LIES for lie in self.lies)


def read(value: Any, reader: Reader | None = None) -> tuple[Attack, ...]:
    """Convert the parameter `attacks`."""
    attacks: tuple[Attack, ...] = (reader or Reader(json=True)).value(tuple[Attack, ...], value, "attacks")
    return attacks


def describe(attacks: tuple[Attack, ...]) -> Iterator[str]:
    """Yields a line for each attack and each step."""
    for number, attack in enumerate(attacks, 1):
        options = [*attack.lies, *["censor"] * attack.censor, *["lose"] * attack.lose]
        yield f"Attack {number}" + (f" ({', '.join(options)}):" if options else ":")
        for step in attack.steps:
            parts = [f"{{{step.partition}}} until {step.until}" + (f" {step.times} times" if step.times > 1 else "")]
            if step.heard:
                parts.append(f"all hear {' '.join(step.heard)}")
            if step.restart:
                parts.append(f"first restart {' '.join(step.restart)}")
            if step.starve:
                parts.append("starve correct leaders")
            yield f"  {'; '.join(parts)}"


def problem_of_twins(value: Any, params: Params, topology: Topology | None) -> str:
    if not isinstance(value, list) or not all(type(name) is str for name in value) or len(set(value)) < len(value):
        return f"{shown(value)} is not a list of different nodes"
    return _unknown(value, topology)


def problem(value: Any, params: Params, topology: Topology | None) -> str:
    """Returns what is wrong with a list of attacks, or an empty text."""
    reader = Reader(json=True)
    attacks = read(value, reader)
    if reader.problems:
        return reader.problems[0]
    doubled = params.get("twins", [])
    if problem_of_twins(doubled, params, topology):
        return ""  # that parameter's own rule reports it
    for number, attack in enumerate(attacks):
        for place, step in enumerate(attack.steps):
            if wrong := _problem_of_step(step, doubled, topology):
                return f"attacks[{number}].steps[{place}]: {wrong}"
    return ""


def _problem_of_step(step: Step, doubled: list[str], topology: Topology | None) -> str:
    if step.event not in EVENTS:
        return f'until must be a node and one of {", ".join(EVENTS)}, as in "n2 signs", not {shown(step.until)}'
    wrong = twins.problem_of_partition(step.partition, doubled, topology)
    return wrong or _unknown([step.member, *step.heard, *step.restart], topology)


def _unknown(names: list[str], topology: Topology | None) -> str:
    for name in names:
        if topology is not None and name not in topology.nodes:
            return f"there is no node {shown(name)}; the nodes are {', '.join(topology.nodes)}"
    return ""
