"""Themes: combinations of faults that random schedules produce too rarely. A small share of the runs uses a theme instead of a
random schedule. Each theme reaches branches of the code that random schedules missed.

A theme has several groups of faults, like a random schedule. `begins` are the virtual times at which the groups begin, in
microseconds. `topology` describes the cluster.

Runs with themes are expensive: most have many snapshots, restarts or commands, and take two to five times as long as others. So
each theme is drawn only as often as is necessary to reach its rarest branches.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final

from sim.faults.fault import Fault, Topology


@dataclass(slots=True)
class Theme:
    """The faults of a run, and overrides for the fields of the same names in `sim.virtual.plan.Plan`."""

    faults: list[Fault] = field(default_factory=list)
    timing: dict[str, int] = field(default_factory=dict)
    settings: dict[str, int] = field(default_factory=dict)
    weather: dict[str, Any] = field(default_factory=dict)
    load: dict[str, Any] = field(default_factory=dict)

    def add(self, kind: str, at: int, lasts: int, **params: Any) -> None:
        """Schedule a fault from `at` on for `lasts` microseconds."""
        self.faults.append(Fault(len(self.faults), kind, at, at + lasts, params))


def _small_log(rng: Random) -> Theme:
    """Returns a theme without faults in which nodes take a snapshot after every few entries, keep almost no log entries before
    it, and transfer snapshots slowly."""
    return Theme(
        timing={"retain_bytes": 200},
        settings={"snapshot_bytes": rng.choice((500, 900)), "max_sessions": 4096, "session_ttl": 600_000_000},
        weather={"bulk": rng.choice((60_000, 200_000, 500_000)), "loss": 0.0},
        load={"beat": 0, "pause": (200_000, 500_000), "batch": 3},
    )


def slow_fetch(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """A node restarts far behind the others and fetches a snapshot slowly. Meanwhile another leader takes over, the log
    is compacted further, or late copies of old messages arrive."""
    theme = _small_log(rng)
    written_slowly = rng.random() < 0.5  # a slow disk instead of a slow transfer
    if written_slowly:
        theme.weather["bulk"] = 10
    for begin in begins:
        place = rng.randrange(len(topology.nodes))
        node = topology.nodes[place]
        theme.add("outage", begin, 1_000_000, place=node)
        if written_slowly:
            theme.add("disk slow", begin, 2_400_000, node=place, times=300)
            theme.add("duplicate", begin, 2_400_000, links="all", rate=0.9, low=300_000, high=1_900_000)
        for _ in range(rng.randint(1, 3)):
            at = begin + 1_000_000 + rng.randrange(900_000)
            draw = rng.randrange(6)
            if draw == 0:
                theme.add("kill", at, 700_000, node="leader", times=1, rest=rng.randrange(50_000, 400_000))
            elif draw == 1:
                theme.add("partition", at, 600_000, shape="leader")
            elif draw == 2:
                theme.add("duplicate", begin, 2_400_000, links="all", rate=0.9, low=0, high=1_900_000)
            elif draw == 3:
                theme.add("reorder", begin + 900_000, 1_400_000, links="all", rate=0.4, low=0, high=500_000)
            elif draw == 4:
                theme.add("leave", at, 600_000, node="leader", linger=2_000, rest=100_000)
            else:
                theme.add("flap", at, 700_000, place=node, off=40_000, on=rng.randrange(60_000, 400_000))
    return theme


def overtaken_fetch(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """Nodes take snapshots at different times while leaders fail, so a new leader still sends log entries that the old one had
    compacted. Either disks are very slow, or messages of earlier leaders arrive late."""
    late = rng.random() < 0.5
    theme = Theme(
        timing={"retain_bytes": 0, "uncommitted_bytes": 64 << 20},
        settings={"snapshot_bytes": 1_500, "max_sessions": 4096, "session_ttl": 600_000_000, "queries_in_queue": 512},
        weather={"loss": 0.0, "bulk": 10},
        load={"beat": 0, "pause": (200_000, 600_000), "wander": 0.3, "sleep": 0.0, "batch": 5, "window": 12},
    )
    nodes = range(len(topology.nodes))
    for begin in begins:
        for at in range(begin, begin + 2_000_000, 900_000):
            shape = rng.choice(("one", "follower", "leader", "minority-third"))
            theme.add("partition", at + rng.randrange(300_000), 500_000, shape=shape)
        for at in range(begin, begin + 2_000_000, 700_000):
            times = rng.choice((20, 60) if late else (60, 150))
            theme.add("disk slow", at, 900_000, node=rng.choice(nodes), times=times)
        for at in range(begin, begin + 2_000_000, 400_000):
            node = rng.choice(("leader", "leader", *nodes))
            theme.add("kill", at + rng.randrange(200_000), 100_000, node=node, times=1, rest=20_000)
        if late:
            theme.add("reorder", begin, 2_400_000, links="all", rate=0.3, low=0, high=600_000)
    return theme


def snapshot_before_journal(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """Writes to a node's journal stall, so a new term is not durable yet. The node fetches a snapshot in that term and then loses
    power."""
    theme = _small_log(rng)
    theme.weather["bulk"] = 10
    for begin in begins:
        place = rng.randrange(len(topology.nodes))
        theme.add("outage", begin, 1_000_000, place=topology.nodes[place])
        theme.add("kill", begin + 300_000, 500_000, node="leader", times=1, rest=200_000)
        theme.add("disk stall", begin + 1_010_000, 700_000, node=place, journal=True)
        theme.add("outage", begin + 1_100_000 + rng.randrange(400_000), 500_000, place=topology.nodes[place])
    return theme


def two_leaders_snapshots(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """A leader with faulty memory sends snapshots of a wrong state until the nodes detect the error. Then another leader takes
    over."""
    theme = _small_log(rng)
    theme.settings["digest"] = rng.choice((50_000, 300_000, 1_000_000))
    faulty = rng.choice(topology.damageable)
    others = [node for node in topology.nodes if node != faulty]
    for begin in begins:
        theme.add("outage", begin, 900_000, place=rng.choice(others))
        theme.add("kill", begin + 100_000, 700_000, node="leader", times=2, rest=300_000)
        theme.add("memory", begin + 300_000, 1_900_000, node=faulty, rest=200_000, leader=True)
        theme.add("kill", begin + 1_000_000 + rng.randrange(600_000), 500_000, node="leader", times=1, rest=200_000)
    return theme


def caught_while_giving(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """A leader's memory fails while another node fetches its snapshot. The comparison of state digests reveals the error before
    the transfer ends."""
    theme = _small_log(rng)
    theme.settings["digest"] = 300_000
    theme.weather["bulk"] = rng.choice((200_000, 500_000))
    for begin in begins[: len(topology.damageable)][:2]:  # each time another node is damaged
        theme.add("outage", begin, 900_000, place=rng.choice(topology.nodes))
        at = begin + 900_000 + rng.randrange(300_000)
        theme.add("memory", at, 100_000, node="leader", rest=2_000_000, leader=True)
    return theme


def hard_starts(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """Nodes lose power repeatedly, while they write and while they read their disks at a restart."""
    theme = Theme(load={"beat": 0, "pause": (300_000, 700_000)}, settings={"snapshot_bytes": 8 << 20})
    for begin in begins:
        theme.add("storm", begin, 250_000, variant=rng.choice(("huge", "burst")))
        for node in rng.sample(range(len(topology.nodes)), 2):
            theme.add(
                "trap", begin + rng.randrange(100_000), 500_000,
                node=node, variant="before the sync", how="power", rest=20_000, again=False,
            )  # fmt: skip
            theme.add(
                "trap", begin + 600_000, 1_700_000,
                node=node, variant="amid the start", how="power", rest=rng.randrange(5_000, 90_000), again=True,
            )  # fmt: skip
    return theme


def crowd(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """Very many queries at once, to nodes that learn of commits late."""
    theme = Theme(settings={"queries_in_queue": 512}, load={"beat": 0})
    for begin in begins:
        theme.add("storm", begin, 700_000, variant="queries")
        theme.add("slow", begin, 2_400_000, node=rng.randrange(len(topology.nodes)), cost=rng.choice((1_000, 6_000)))
        theme.add("delay", begin, 2_400_000, links="all", rate=0.5, low=2_000, high=20_000)
    return theme


def full_disks(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """The disks of a majority fill up under load. Meanwhile leaders have entries that no node can store, or a slow disk writes a
    snapshot while many entries arrive."""
    theme = Theme(
        timing={"stall": 150_000},
        settings={"snapshot_bytes": 2_500, "max_state_bytes": 1 << 30},
        load={"beat": 0, "pause": (200_000, 500_000), "batch": 6, "window": 12, "sleep": 0.0},
    )
    for begin in begins:
        node = rng.randrange(len(topology.nodes))
        at = begin + rng.randrange(400_000)
        disks, room = rng.choice(("majority", "all")), rng.choice((0, 300, 30_000))
        greedy = rng.random() < 0.7
        theme.add("full disk", at, 1_900_000, node=node, disks=disks, room=room, greedy=greedy, restart=False)
        theme.add("disk slow", at, 1_900_000, node=node, times=rng.choice((60, 300)))
        theme.add("storm", at, 900_000, variant=rng.choice(("burst", "huge")))
    return theme


def slow_elections(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """Leaders fail while messages take about as long as election timeouts, so that several candidates compete."""
    theme = Theme()
    for begin in begins:
        theme.add("delay", begin, 2_400_000, links="all", rate=0.6, low=10_000, high=rng.choice((90_000, 200_000)))
        theme.add("kill", begin, 2_300_000, node="leader", times=4, rest=rng.randrange(150_000, 350_000))
        theme.add("disk slow", begin, 2_400_000, node=rng.randrange(len(topology.nodes)), times=rng.choice((40, 300)))
        if rng.random() < 0.5:
            theme.add("partition", begin, 2_000_000, shape="grudge", again=250_000)
    return theme


def stalled_leaders(rng: Random, topology: Topology, begins: list[int]) -> Theme:
    """A leader pauses for about as long as others need to start an election, and then continues. Slow disks delay a candidate's
    own vote, so its log may have fallen behind when it asks for votes."""
    theme = Theme(
        timing={"uncommitted_bytes": 64 << 20},
        settings={"snapshot_bytes": 8 << 20},
        weather={"loss": 0.0},
        load={"beat": 0, "pause": (150_000, 400_000), "wander": 0.2, "sleep": 0.0},
    )
    for begin in begins:
        for node in rng.sample(range(len(topology.nodes)), (len(topology.nodes) - 1) // 2):
            theme.add("disk slow", begin, 2_400_000, node=node, times=rng.choice((300, 500, 800)))
        on = rng.randrange(130_000, 250_000)
        theme.add("pause", begin, 2_300_000, node="leader", on=on, off=rng.randrange(30_000, 150_000))
    return theme


Draw = Callable[[Random, Topology, list[int]], Theme]
"""Draws a theme: (random number generator, the cluster, `begins`) -> theme."""


@dataclass(slots=True, frozen=True)
class Themes:
    """The themes of a protocol. `share`: share of the runs that use a theme, if the user does not restrict the kinds of faults.
    `draws`: one is chosen at random. Repeated entries are chosen more often."""

    share: float
    draws: tuple[Draw, ...]


THEMES: Final = Themes(
    0.13,
    (
        *[slow_fetch] * 10,
        *[overtaken_fetch] * 16,
        *[snapshot_before_journal] * 6,
        *[two_leaders_snapshots] * 14,
        *[caught_while_giving] * 10,
        *[hard_starts] * 14,
        *[slow_elections] * 16,
        *[stalled_leaders] * 110,
        *[crowd] * 7,
        *[full_disks] * 6,
    ),
)
