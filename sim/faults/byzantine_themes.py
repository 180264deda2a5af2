"""Themes for plugin protocols that tolerate Byzantine members (see `themes.py`). A random schedule lets a member be Byzantine
for a second or two, in which it may never lead. In these themes it stays so, while other faults affect the correct members.
"""

from random import Random
from typing import Final

from sim.faults import twins
from sim.faults.fault import Topology
from sim.faults.themes import Theme, Themes, crowd, hard_starts

_STEADY: Final = {"pause": (400_000, 900_000), "beat": 0, "batch": 3, "sleep": 0.0}
"""Fields of `sim.virtual.plan.Load` for clients that write one after the other, not all at the same moments."""
_GROUP_US: Final = 2_400_000
"""How long a group of faults lasts."""


def _with_byzantine_member(rng: Random, topology: Topology, begins: list[int], twins_share: float) -> Theme:
    """Returns a theme in which one member is Byzantine throughout, if the committee tolerates that."""
    theme = Theme(load=dict(_STEADY))
    lasts = begins[-1] + _GROUP_US - begins[0]
    if topology.liars and rng.random() < twins_share:
        theme.add(twins.KIND, begins[0], lasts, **twins.draw(rng, topology))
    elif topology.liars:
        # The protocol's own strategies come last, and know best where it may break.
        variant = rng.choices(topology.strategies, range(1, len(topology.strategies) + 1))[0]
        theme.add("byzantine", begins[0], lasts, node=rng.choice(topology.liars), variant=variant)
    return theme


def _correct(theme: Theme, topology: Topology) -> list[int]:
    byzantine = [fault.params["node"] for fault in theme.faults[:1]]
    return [place for place, node in enumerate(topology.nodes) if node not in byzantine]


def lasting_twins(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """One member runs twice, and there is no other fault."""
    return _with_byzantine_member(rng, topology, begins, twins_share=1.0)


def lasting_attack(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """A member attacks while the correct ones fall behind, or hear each other late and in changing groups."""
    theme = _with_byzantine_member(rng, topology, begins, twins_share=0.0)
    correct = _correct(theme, topology)
    for begin in begins:
        match rng.randrange(4):
            case 0:
                theme.add("partition", begin, _GROUP_US, shape="grudge", again=rng.randrange(60_000, 400_000))
            case 1:
                theme.add("reorder", begin, _GROUP_US, links="all", rate=0.5, low=0, high=rng.choice((5_000, 60_000)))
            case 2:
                theme.add("outage", begin, rng.randrange(300_000, 1_500_000), place=topology.nodes[rng.choice(correct)])
    return theme


def _add_late_messages(theme: Theme, rng: Random, begin: int) -> None:
    # A protocol's time-outs are unknown, so the delays cover the usual range.
    theme.add("reorder", begin, _GROUP_US, links="all", rate=0.5, low=0, high=rng.choice((60_000, 200_000, 500_000)))


def close_calls(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """Messages take about as long as time-outs, so some members give up a round that others complete."""
    theme = _with_byzantine_member(rng, topology, begins, twins_share=0.3)
    for begin in begins:
        _add_late_messages(theme, rng, begin)
    return theme


def forgetful_voters(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """Correct members lose power just after they have begun to send, and are back within the same round. There they meet the
    other proposal of a Byzantine leader, or a time-out. A member that has sent a vote before storing it then votes again."""
    theme = _with_byzantine_member(rng, topology, begins, twins_share=0.3)
    correct, late = _correct(theme, topology), rng.random() < 0.5
    for begin in begins:
        for node in rng.sample(correct, min(2, len(correct))):
            # On a slow disk, a record is still unsynced long after a message that should have waited for it.
            theme.add("disk slow", begin, _GROUP_US, node=node, times=rng.choice((1, 20, 60)))
            moment = rng.choice(("amid the messages", "amid the messages", "before the sync"))
            rest = rng.choice((2_000, 10_000, 40_000))
            theme.add("trap", begin, _GROUP_US, node=node, variant=moment, how="power", rest=rest, again=True)
        if late:
            _add_late_messages(theme, rng, begin)
    return theme


def slow_voters(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """A sync takes about as long as a time-out, so rounds both time out and complete. Correct members run long enough to give up
    a round, and then lose power for a moment, mostly before they have stored that."""
    theme = _with_byzantine_member(rng, topology, begins, twins_share=0.3)
    correct = _correct(theme, topology)
    for begin in begins:
        for node in rng.sample(correct, min(3, len(correct))):
            # On a still slower disk, one of the rare long syncs would last for most of the time that a quorum has to recover.
            theme.add("disk slow", begin, _GROUP_US, node=node, times=rng.choice((200, 300, 400)))
            theme.add("flap", begin, _GROUP_US, place=topology.nodes[node], off=2_000, on=rng.randrange(220_000, 700_000))
    return theme


PLUGIN_THEMES: Final = Themes(
    0.6,
    (
        *[lasting_twins] * 3,
        *[lasting_attack] * 8,
        *[close_calls] * 2,
        *[forgetful_voters] * 4,
        *[slow_voters] * 3,
        hard_starts,
        crowd,
    ),
)
