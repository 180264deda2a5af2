"""Themes for protocols that tolerate Byzantine nodes. See `themes.py`. In most of these themes a Byzantine node acts while other
faults affect the honest nodes. A theme has several groups of faults. In all functions, `begins` are the virtual times at which
the groups begin, and `topology` is the cluster.
"""

from random import Random
from typing import Final

from sim.faults.fault import Topology
from sim.faults.themes import Theme, Themes, crowd, hard_starts

_BUSY: Final = {"pause": (130_000, 400_000), "beat": 0, "batch": 5, "window": 12, "sleep": 0.0}
"""Fields of `sim.virtual.clients.client.Load` for clients that write often."""


def _add_byzantine(theme: Theme, rng: Random, topology: Topology, begins: list[int], variants: tuple[str, ...]) -> str:
    """Make a node Byzantine, if the protocol tolerates that, from the first group of faults until after the last. `variants`: the
    strategies to draw from. Returns the node's name."""
    node = rng.choice(topology.liars or topology.damageable)
    variant = rng.choice(variants)
    if topology.liars:
        theme.add("byzantine", begins[0], begins[-1] + 2_500_000 - begins[0], node=node, variant=variant)
    return node


def blackouts(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """All nodes lose power repeatedly, while a Byzantine node votes for everything or proposes conflicting or old blocks. A block
    is a part of the log on which the nodes vote."""
    theme = Theme(
        load=dict(_BUSY),
        timing={"round": 60_000, "backoff_most": 400_000},
        # In this protocol the log says when to take snapshots, so even a small value must have no effect.
        settings={"snapshot_bytes": rng.choice((1_000, 8 << 20))},
    )
    _add_byzantine(theme, rng, topology, begins, ("equivocate", "stale", "replay", "hasty", "whimsical"))
    for begin in begins:
        for at in range(begin, begin + 2_000_000, 800_000):
            theme.add(
                "blackout", at + rng.randrange(300_000), rng.randrange(40_000, 200_000),
                stagger=rng.choice((0, 20_000)),
            )  # fmt: skip
        theme.add("delay", begin, 2_300_000, links="all", rate=0.3, low=2_000, high=rng.choice((6_000, 40_000)))
    return theme


def behind_a_liar(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """Honest nodes restart far behind the others and fetch states, blocks and payload (the commands of blocks), sometimes from a
    Byzantine node."""
    theme = Theme(
        load=dict(_BUSY),
        timing={"snapshot_bytes": rng.choice((600, 1_500)), "mark_heights": 2, "turns": 4, "exile": 8},
        weather={"bulk": rng.choice((10, 100_000)), "loss": 0.0},
    )
    byzantine = _add_byzantine(
        theme, rng, topology, begins, ("state liar", "bad payload", "forge", "lies about reads", "whimsical")
    )
    others = [node for node in topology.nodes if node != byzantine]
    for begin in begins:
        behind = rng.choice(others)
        theme.add("outage", begin, rng.randrange(500_000, 1_200_000), place=behind)
        shape = rng.choice(("single-link", "one", "random-halves"))
        theme.add("partition", begin + 1_000_000 + rng.randrange(400_000), 600_000, shape=shape)
    return theme


def slow_source(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """A node misses many blocks, and a Byzantine node then sends them as slowly as it can. There is no other fault, so the time
    to catch up is judged (`sim.virtual.oracles.bft_catching_up`)."""
    theme = Theme(
        load={**_BUSY, "pause": (300_000, 700_000)},
        timing={
            "round": 60_000, "idle": 10_000, "backoff_most": 400_000, "resend": 200_000,
            "snapshot_bytes": rng.choice((5_000, 8 << 20, 8 << 20, 8 << 20)), "served_bytes": 8 << 20,
        },
        # A round trip takes longer than the strategy waits between its messages, so it is the first that the node hears.
        weather={"low": 1_500, "spread": 300, "bulk": 10, "loss": 0.0},
    )  # fmt: skip
    byzantine = _add_byzantine(theme, rng, topology, begins, ("trickle",))
    behind = rng.choice([node for node in topology.nodes if node != byzantine])
    theme.add("outage", begins[0], rng.randrange(1_500_000, 2_500_000), place=behind)
    return theme


def slow_member(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """A node limps and recovers. Later, a Byzantine node tells the others that they are slow. There is no other fault, so it is
    judged who gives up turns (`sim.virtual.oracles.bft_slow_members`)."""
    theme = Theme(
        load=dict(_BUSY),
        timing={"round": 300_000, "probe": 35_000, "slow": rng.choice((0, 8_000, 8_000, 8_000))},
        weather={"low": 150, "spread": 300, "bulk": 10, "loss": 0.0},
    )
    variant, late = rng.choice(("sends late", "hears late")), rng.choice((50_000, 120_000))
    theme.add("limp", begins[0], 4_000_000, node=rng.randrange(len(topology.nodes)), variant=variant, late=late)
    _add_byzantine(theme, rng, topology, begins[-1:], ("slander",))
    return theme


def forked_rounds(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """In each round, one node leads and proposes a block. A Byzantine node proposes two blocks in one round, or invalid ones, or
    ones that branch off an old block, or it delays or withholds messages. Meanwhile the connections between nodes change and
    leaders are killed."""
    theme = Theme(
        load={**_BUSY, "pause": (90_000, 300_000)},
        timing={"round": 60_000, "backoff_most": 400_000, "exile": 8, "turns": 4, "mark_heights": 2,
                "snapshot_bytes": rng.choice((1_500, 8 << 20))},
    )  # fmt: skip
    _add_byzantine(theme, rng, topology, begins, ("equivocate", "fabulist", "stale", "late", "silent", "slow leader"))
    for begin in begins:
        theme.add("partition", begin, 2_200_000, shape="grudge", again=rng.randrange(60_000, 250_000))
        theme.add("duplicate", begin, 2_200_000, links="all", rate=0.3, low=0, high=rng.choice((200_000, 1_900_000)))
        theme.add("kill", begin + 300_000, 1_200_000, node="leader", times=2, rest=rng.randrange(30_000, 200_000))
    return theme


def torn_fetches(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """A node restarts far behind the others and loses power again while it fetches a newer state from them. Another node has a
    slow disk, so its snapshots are late. Nodes delete old blocks only after a snapshot, so the slow node still has blocks that
    the others have deleted."""
    theme = Theme(
        load=dict(_BUSY),
        timing={"snapshot_bytes": rng.choice((1_500, 5_000)), "mark_heights": 2, "resend": 50_000},
        weather={"bulk": rng.choice((10, 10, 30_000, 100_000)), "loss": 0.0},
    )
    for begin in begins:
        place = rng.randrange(len(topology.nodes))
        slow = (place + rng.randrange(1, len(topology.nodes))) % len(topology.nodes)
        theme.add("disk slow", begin, 2_400_000, node=slow, times=rng.choice((40, 300)))
        if rng.random() < 0.5:  # write the fetched state slowly, so that blocks arrive meanwhile
            theme.add("disk slow", begin + 1_000_000, 1_400_000, node=place, times=rng.choice((40, 300)))
        theme.add("outage", begin, rng.randrange(500_000, 1_000_000), place=topology.nodes[place])
        theme.add(
            "trap", begin + 1_000_000, 1_200_000, node=place, how="power", again=True, rest=rng.randrange(3_000, 9_000),
            variant=rng.choice(("before the sync", "after the sync", "before the messages")),
        )  # fmt: skip
    return theme


def unsigned_states(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """Nodes sign their states, and delete old blocks only after a quorum has signed the same state. Here one node has a wrong
    state, because its memory is faulty, while another has no power. So there is often no such quorum. Messages are duplicated,
    and the copies arrive late."""
    theme = Theme(
        load={**_BUSY, "pause": (90_000, 300_000)},
        timing={"snapshot_bytes": 1_500, "mark_heights": 2, "resend": 50_000},
        settings={"digest": 200_000},
        weather={"bulk": rng.choice((10, 100_000)), "loss": 0.0},
    )
    faulty = rng.choice(topology.damageable)
    others = [node for node in topology.nodes if node != faulty]
    theme.add("memory", begins[0], begins[-1] + 2_400_000 - begins[0], node=faulty, rest=200_000, leader=True)
    for begin in begins:
        theme.add("outage", begin, rng.randrange(700_000, 1_600_000), place=rng.choice(others))
        theme.add("duplicate", begin, 2_400_000, links="all", rate=0.3, low=0, high=1_900_000)
    return theme


BFT_THEMES: Final = Themes(
    0.138,
    (
        blackouts,
        behind_a_liar,
        forked_rounds,
        torn_fetches,
        unsigned_states,
        hard_starts,
        crowd,
        *[slow_source] * 3,
        *[slow_member] * 2,
    ),
)
