"""Draws the attacks of the fault `aimed`.

A fork needs two quorums that decide differently, and any two quorums share a correct member. So most attacks make two sides that
are each just short of a quorum, with one instance of every twin on each. The correct members that are left over, the *pivots*,
complete one side at a time. A protocol is safe only if a pivot carries enough from one side to the other: its lock, its last
vote, its highest certificate. The attacks move the pivots at every point at which they might drop that.
"""

from collections.abc import Sequence
from random import Random
from typing import Final

from sim.faults import twins
from sim.faults.aimed import attacks
from sim.faults.aimed.attacks import COMMITS, LEADS, SIGNS, STORES
from sim.faults.fault import Params, Topology

PATIENCE_US: Final = 12_000_000
"""The time that members get to recover. An attack wastes rounds on purpose, so their time-outs may have doubled several times."""

VIEW_CHANGE_SHARE: Final = 0.25
"""The share of attacks that lie in a change of view. A protocol without such messages meets them as a plain hidden decision."""

FIRST, SECOND, ALONE = 0, 1, 2
"""Where the pivots can be. The second side has the second instances of the twins, which are those that lie."""

_FORGED_CERTIFICATES: Final = (attacks.TOO_FEW_SIGNERS, attacks.REPEATED_SIGNERS, attacks.INVENTED_SIGNERS, attacks.OTHER_NAMES)
_LIES: Final[dict[tuple[str, ...], int]] = {
    (): 6,
    (attacks.ANY_VOTE,): 4,
    (attacks.IGNORED_CLAIMS,): 2,
    (attacks.IGNORED_CLAIMS, attacks.ANY_VOTE): 2,
    (attacks.CHANGED_PROPOSAL, attacks.ANY_VOTE): 6,
    (attacks.CHANGED_CLAIM,): 3,
    (attacks.OUT_OF_TURN, attacks.ANY_VOTE): 1,
    (attacks.UNSIGNED_REQUEST,): 1,
    **{(lie,): 1 for lie in _FORGED_CERTIFICATES},
    **{(lie, attacks.ANY_VOTE): 1 for lie in _FORGED_CERTIFICATES},
}
"""The lies of an attack -> their weight."""


def until_leader(nodes: Sequence[str], doubled: Sequence[str], leader: str) -> Params:
    """Returns a step in which the second instances only listen, until a member leads."""
    partition = twins.write([*nodes, *(name + twins.PRIME for name in doubled)], [FIRST] * len(nodes) + [SECOND] * len(doubled))
    return {"partition": partition, "heard": [name for name in nodes if name not in doubled], "until": f"{leader} {LEADS}"}


class Cast:
    """The roles of the members in one attack, and the steps that can be made with them."""

    def __init__(self, rng: Random, nodes: Sequence[str], doubled: Sequence[str], quorum: int) -> None:
        self.rng, self.nodes, self.doubled = rng, nodes, doubled
        self.correct = [name for name in nodes if name not in doubled]
        size = min(len(nodes) - quorum, (len(self.correct) - 1) // 2)  # a quorum can do without the whole other side
        order = rng.sample(self.correct, len(self.correct))
        self.sides = (order[:size], order[size : 2 * size])
        self.pivots = order[2 * size :]
        self.starves = False
        """Whether the second side has to wait for a proposal of a twin before it can decide."""
        self._acts = SIGNS if doubled else STORES
        self._restart_share = rng.choice((0.0, 0.0, 0.3, 1.0))

    def partition(self, pivots_at: int) -> str:
        groups = [[*self.doubled, *self.sides[FIRST]], [*self._second_instances(), *self.sides[SECOND]], []]
        groups[pivots_at] += self.pivots
        return " | ".join(" ".join(sorted(group)) for group in groups if group)

    def _second_instances(self) -> list[str]:
        return [name + twins.PRIME for name in self.doubled]

    def until_pivot_acts(self, side: int, most: int) -> Params:
        return self._step(side, f"{self.pivots[0]} {self._acts}") | {"times": self.rng.randint(1, most)}

    def until_commit(self, side: int) -> Params:
        step = self._step(side, f"{(self.sides[side] or self.pivots)[0]} {COMMITS}")
        return step | {"starve": True} if side == SECOND and self.starves else step

    def until_leader(self) -> Params:
        """Returns a step that lasts until it is the turn of a twin, or nearly so."""
        ahead = self.rng.randrange(3)
        return until_leader(self.nodes, self.doubled, self.nodes[(self.nodes.index(self.doubled[0]) - ahead) % len(self.nodes)])

    def at_random(self, sides: int) -> Params:
        rng, instances = self.rng, [*self.nodes, *self._second_instances()]
        partition = twins.write(instances, [rng.randrange(sides) for _ in instances])
        return {"partition": partition, "until": f"{rng.choice(self.correct)} {self._acts}", "times": rng.randint(1, 4)}

    def in_halves(self) -> list[Params]:
        """Returns steps in which the pivots are divided as well. If a quorum is too small, each half is one."""
        order = [*self.sides[FIRST], *self.pivots, *self.sides[SECOND]]
        half = len(order) // 2
        groups = ([*self.doubled, *order[:half]], [*self._second_instances(), *order[half:]])
        partition = " | ".join(" ".join(sorted(group)) for group in groups)
        return [{"partition": partition, "until": f"{member} {COMMITS}"} for member in (order[-1], order[0])]

    def swap_a_pivot(self) -> None:
        if side := self.rng.choice(self.sides):
            side[0], self.pivots[0] = self.pivots[0], side[0]

    def _step(self, side: int, until: str) -> Params:
        step: Params = {"partition": self.partition(side), "heard": sorted(self.pivots), "until": until}
        if self.rng.random() < self._restart_share:
            step["restart"] = list(self.correct) if self.rng.random() < 0.25 else sorted(self.pivots)
        return step


def hidden_decision(cast: Cast) -> list[Params]:
    """One side decides, and the pivots leave it before they learn that."""
    # In a protocol with a pipeline, the first commits are of blocks that both sides know.
    return [cast.until_commit(FIRST) | {"times": cast.rng.choice((1, 1, 2))}, cast.until_commit(SECOND)]


def interrupted_round(cast: Cast) -> list[Params]:
    """The pivots leave a side between two votes, and return when the other side has decided."""
    one, other = (FIRST, SECOND) if cast.rng.random() < 0.7 else (SECOND, FIRST)
    return [cast.until_pivot_acts(one, 4), cast.until_commit(other), cast.until_commit(one)]


def back_and_forth(cast: Cast) -> list[Params]:
    """The pivots change sides several times, so both sides collect certificates before one of them decides."""
    rng = cast.rng
    side, steps = rng.choice((FIRST, SECOND)), []
    swaps = rng.random() < 0.3
    for _ in range(rng.randint(2, 7)):
        steps.append(cast.until_pivot_acts(side, rng.choice((1, 2, 4))))
        side = SECOND - side
        if rng.random() < 0.15:
            steps.append(cast.until_pivot_acts(ALONE, 1))
        if swaps and rng.random() < 0.5:
            cast.swap_a_pivot()
    return [*steps, cast.until_commit(side), cast.until_commit(SECOND - side)]


def blackout(cast: Cast) -> list[Params]:
    """All correct members lose power in the middle of a round, and the second instances never come back."""
    return [cast.until_pivot_acts(SECOND, 4), cast.until_pivot_acts(FIRST, 1) | {"restart": list(cast.correct)}]


def deceived_minority(cast: Cast) -> list[Params]:
    """The first side keeps its quorum, so the second can decide only by believing a forgery."""
    return [{"partition": cast.partition(FIRST), "until": cast.until_commit(SECOND)["until"]}]


def draw_attack(rng: Random, nodes: Sequence[str], doubled: Sequence[str], quorum: int, sides: int = 2) -> Params:
    """Returns one attack. `doubled`: the members that run twice. `sides`: the most sides of a random partition."""
    cast = Cast(rng, nodes, doubled, quorum)
    lies = rng.choices(list(_LIES), list(_LIES.values()))[0] if doubled else ()
    cast.starves = bool(doubled) and rng.random() < (0.7 if set(lies) - {attacks.ANY_VOTE} else 0.3)
    steps = [cast.until_leader()] if doubled and rng.random() < 0.4 else []
    if lies and lies[0] in _FORGED_CERTIFICATES and rng.random() < 0.4:
        steps += deceived_minority(cast)
    elif rng.random() < 0.05 * len(cast.pivots):
        steps += cast.in_halves()
    else:
        if rng.random() < 0.15:
            steps += [cast.at_random(sides) for _ in range(rng.randint(1, 3))]
        steps += rng.choices((hidden_decision, interrupted_round, back_and_forth, blackout), (5, 2, 4, 1))[0](cast)
    attack = {
        "steps": steps,
        "lies": list(lies),
        "censor": bool(doubled) and rng.random() < (0.2 if cast.starves else 0.6),
        "lose": rng.random() < 0.25,
        "seed": rng.randrange(1_000) if lies else 0,
    }
    return {key: value for key, value in attack.items() if value}


def draw_view_change(rng: Random, nodes: Sequence[str], doubled: Sequence[str], quorum: int) -> Params:
    """Returns an attack in which the first side decides, and the twins deny that when the second side changes its view."""
    cast = Cast(rng, nodes, doubled, quorum)
    lie = rng.choice(attacks.VIEW_CHANGE_LIES)
    # Only a leader can leave out the reports of others, whereas a raised claim may also deceive a correct leader.
    cast.starves = lie == attacks.SHORTENED_LIST or rng.random() < 0.6
    # Messages that have waited would let the second side complete the old view.
    return {"steps": hidden_decision(cast), "lies": [lie], "lose": True, "seed": rng.randrange(1_000)}


def draw_attacks(
    rng: Random, nodes: Sequence[str], doubled: Sequence[str], quorum: int, *, count: int, view_changes: bool, sides: int = 2
) -> list[Params]:
    """Returns `count` attacks. `view_changes`: whether some of them lie in a change of view."""
    drawn = [draw_attack(rng, nodes, doubled, quorum, sides) for _ in range(count)]
    if view_changes and doubled:
        for place in range(count):
            if rng.random() < VIEW_CHANGE_SHARE:
                drawn[place] = draw_view_change(rng, nodes, doubled, quorum)
    return drawn


def draw(rng: Random, topology: Topology, count: int = 4, view_changes: bool = False) -> Params:
    """Returns the parameters of a fault with `count` attacks, in which every member that may be Byzantine runs twice."""
    doubled = sorted(topology.liars)
    quorum = (len(topology.nodes) + len(doubled)) // 2 + 1
    drawn = draw_attacks(rng, topology.nodes, doubled, quorum, count=count, view_changes=view_changes)
    return {"twins": doubled, "attacks": drawn}
