"""Measures how many writes are in time while a trouble comes and goes, and the leader's domain then loses power. It uses only
the scripting interface, and so runs on virtual time and on real processes."""

import math
from dataclasses import dataclass
from random import Random

import trio
from troubled_failover import SHAPES, leader_of

from ridethrough import VirtualCluster, kv

WRITES_PER_S = 10
TROUBLED_S = 18
"""A trouble recurs for this long, and at least twice."""
LONGEST_CALM_S = 3
"""The power fails at a random time between the end of the last spell and this much later."""
AFTER_CUT_S = 5
DEADLINE_S = 30


@dataclass(frozen=True)
class Protocol:
    """What a write may take without a trouble, how many hops and syncs in a row it needs, and the fixed time-outs to try."""

    in_time_s: int
    hops: int
    syncs: int
    timeout_key: str
    timeouts_ms: tuple[int, ...]


RAFT = Protocol(in_time_s=1, hops=2, syncs=3, timeout_key="election_ms", timeouts_ms=(120, 250, 500, 1000, 2500))
BFT = Protocol(in_time_s=2, hops=6, syncs=5, timeout_key="round_ms", timeouts_ms=(300, 600, 1200, 2500, 5000))


def protocol_of(shape):
    return BFT if SHAPES[shape].get("protocol") == "bft" else RAFT


@dataclass(frozen=True)
class Trouble:
    """A trouble that lasts for `spell_s` in every `period_s`. `size` is a delay in ms, or a share of the packets in percent."""

    kind: str
    spell_s: float
    period_s: int
    size: int = 0

    def __str__(self):
        return f"{self.kind.format(self.size)}, {self.spell_s:g} s in {self.period_s}"

    def unavoidable_s(self, protocol):
        """Returns how much longer a write takes during a spell, whatever the time-outs are."""
        times = {LATE_LINKS: protocol.hops, SLOW_SYNCS: protocol.syncs}.get(self.kind, 0)
        return times * self.size / 1000


LATE_LINKS = "links {} ms late"
SILENT_LINKS = "silent links"
SLOW_SYNCS = "syncs of {} ms"
PAUSES = "leader paused"
LOST_PACKETS = "{} % of packets lost"
FLAPPING_POWER = "leader without power"

TROUBLES = (
    Trouble(LATE_LINKS, 2, 6, size=300),
    Trouble(LATE_LINKS, 0.5, 3, size=300),
    Trouble(LATE_LINKS, 0.5, 1, size=50),
    Trouble(LATE_LINKS, 3, 10, size=800),
    Trouble(LATE_LINKS, 10, 30, size=2000),
    Trouble(SILENT_LINKS, 0.05, 1),
    Trouble(SILENT_LINKS, 0.4, 3),
    Trouble(SILENT_LINKS, 2, 10),
    Trouble(SLOW_SYNCS, 0.5, 1, size=50),
    Trouble(SLOW_SYNCS, 2, 6, size=500),
    Trouble(SLOW_SYNCS, 10, 30, size=2000),
    Trouble(PAUSES, 0.05, 1),
    Trouble(PAUSES, 0.4, 3),
    Trouble(PAUSES, 2, 10),
    Trouble(LOST_PACKETS, 0.5, 1, size=5),
    Trouble(LOST_PACKETS, 2, 6, size=20),
    Trouble(LOST_PACKETS, 15, 30, size=5),
    Trouble(FLAPPING_POWER, 0.05, 1),
    Trouble(FLAPPING_POWER, 0.4, 3),
    Trouble(FLAPPING_POWER, 2, 10),
)


@dataclass(frozen=True)
class Service:
    """How long the writes of a run have taken: those that were acknowledged before the last cut, and all others. A write that has
    failed took for ever."""

    troubled_s: list[float]
    after_cut_s: list[float]
    percent_in_time: float
    elections: int
    """New terms of a Raft cluster before the last cut."""


class Writer:
    """Begins writes at a fixed rate, whether or not it gets answers, and times them."""

    def __init__(self, cluster, client):
        self._cluster, self._client = cluster, client
        self._due_s = cluster.now()
        self.times_s = []

    def write_for(self, seconds):
        end_s = self._cluster.now() + seconds
        while self._due_s < end_s:
            self._sleep_until(self._due_s)
            self._client.run(self._begin)
            self._due_s += 1 / WRITES_PER_S
        self._sleep_until(end_s)

    def wait(self):
        end_s = self._cluster.now() + DEADLINE_S
        while math.inf in self.times_s and self._cluster.now() < end_s:
            self._cluster.sleep(0.5)

    def _sleep_until(self, time_s):
        self._cluster.sleep(max(time_s - self._cluster.now(), 0))

    async def _begin(self, client):
        number, began_s = len(self.times_s), trio.current_time()
        self.times_s.append(math.inf)

        def settled(write):
            if write.error is None:
                self.times_s[number] = trio.current_time() - began_s

        client.begin(kv.put(b"key", b"value"), deadline_s=DEADLINE_S, callback=settled)


def begin_spell(cluster, trouble, leader):
    """Returns the function that ends the spell."""
    if trouble.kind == FLAPPING_POWER:
        domain = cluster.domain_of(leader)
        cluster.cut(domain, at_once=True)
        return lambda: cluster.restore(domain)

    if trouble.kind == LATE_LINKS:
        cluster.delay(delay_ms=trouble.size)
    elif trouble.kind == SILENT_LINKS:
        cluster.partition(*cluster.nodes)
    elif trouble.kind == SLOW_SYNCS:
        cluster.slow_disk(cluster.nodes, delay_ms=trouble.size)
    elif trouble.kind == PAUSES:
        cluster.pause(leader)
    else:
        cluster.loss(share=trouble.size / 100)
    return cluster.heal


def highest_term(cluster):
    return max(node.status.term for node in cluster.status().nodes.values() if node.status)


def measure(shape, trouble, seed, *, timeout_ms=None, kind=VirtualCluster):
    """Returns the `Service` of a cluster with the default settings, or with a fixed time-out."""
    rng, protocol = Random(f"{shape} {trouble} {seed}"), protocol_of(shape)
    timing = {} if timeout_ms is None else {protocol.timeout_key: timeout_ms, "longest_ms": 0}
    cluster = kind(machine="kv", seed=seed, record=False, settings={"timing": timing}, **SHAPES[shape])
    with cluster, cluster.client() as client:
        client.submit(kv.put(b"key", b"first"))
        writer = Writer(cluster, client)
        writer.write_for(rng.uniform(1, 2))
        first_term = highest_term(cluster)

        calm_s = 0
        for _ in range(max(2, math.ceil(TROUBLED_S / trouble.period_s))):
            writer.write_for(calm_s)
            end_spell = begin_spell(cluster, trouble, leader_of(cluster, shape, rng))
            writer.write_for(trouble.spell_s)
            end_spell()
            calm_s = trouble.period_s - trouble.spell_s
        writer.write_for(rng.uniform(0, LONGEST_CALM_S))

        elections = highest_term(cluster) - first_term
        troubled_s = {number: seconds for number, seconds in enumerate(writer.times_s) if seconds < math.inf}
        begun_before_cut = len(writer.times_s)
        cluster.cut(cluster.domain_of(leader_of(cluster, shape, rng)), at_once=True)
        writer.write_for(AFTER_CUT_S)
        writer.wait()

    # After the cut, the trouble is over and excuses nothing. Otherwise a long time-out would have its slow failover for free.
    troubled_limit_s = protocol.in_time_s + trouble.unavoidable_s(protocol)
    in_time = [seconds <= troubled_limit_s for seconds in writer.times_s[:begun_before_cut]]
    in_time += [seconds <= protocol.in_time_s for seconds in writer.times_s[begun_before_cut:]]

    after_cut_s = [seconds for number, seconds in enumerate(writer.times_s) if number not in troubled_s]
    return Service(list(troubled_s.values()), after_cut_s, 100 * sum(in_time) / len(in_time), elections)
