"""Gives a cluster some ordinary troubles, heals them, and then measures how long a power cut stops its writes. It uses only the
scripting interface, and so runs on virtual time and on real processes."""

from random import Random

from ridethrough import VirtualCluster, kv

SHAPES = {
    "three nodes": {"nodes": 3},
    "five nodes": {"nodes": 5, "domains": 3},
    "two nodes and a witness": {"nodes": 3, "witnesses": 1},
    "four BFT members": {"nodes": 4, "domains": 4, "protocol": "bft"},
}
WRITES_PER_S = 5
WATCHED_S = 2
TROUBLES = ("late links", "lost packets", "pause", "hung disk", "slow disk", "partition")


def write_for(cluster, client, seconds):
    for _ in range(round(seconds * WRITES_PER_S)):
        client.begin(kv.put(b"key", b"value"))
        cluster.sleep(1 / WRITES_PER_S)


def leader_of(cluster, shape, rng):
    """Returns any node if there is no leader, and in the BFT log, whose members take turns."""
    leader = None if SHAPES[shape].get("protocol") == "bft" else cluster.status().leader
    return leader or rng.choice(cluster.nodes)


def begin_trouble(cluster, shape, rng):
    """Begin a trouble of the leader, of any node, or of all nodes. Returns its description."""
    kind = rng.choice(TROUBLES)
    node = rng.choice([leader_of(cluster, shape, rng), rng.choice(cluster.nodes), None])
    nodes = node or cluster.nodes
    if kind == "late links":
        cluster.delay(node, delay_ms=rng.choice([100, 300, 1000, 2000]))
    elif kind == "lost packets":
        cluster.loss(node, share=rng.choice([0.02, 0.1, 0.3]))
    elif kind == "pause":
        cluster.pause(nodes)
    elif kind == "hung disk":
        cluster.hang(nodes)
    elif kind == "slow disk":
        cluster.slow_disk(nodes, delay_ms=rng.choice([100, 500, 2000]))
    else:
        node = node or rng.choice(cluster.nodes)
        cluster.disconnect(node)
    return f"{kind} of {node or 'all'}"


def outage_s(shape, seed, calm_s, *, troubles=None, kind=VirtualCluster):
    """Returns for how many seconds a cut of the leader's domain stops writes, and the troubles that have ended `calm_s` before.
    There are one to three, unless `troubles` gives their number."""
    rng = Random(f"{shape} {seed}")
    with kind(machine="kv", seed=seed, record=False, **SHAPES[shape]) as cluster, cluster.client() as client:
        write_for(cluster, client, 1)
        story = []
        for _ in range(rng.randint(1, 3) if troubles is None else troubles):
            story.append(begin_trouble(cluster, shape, rng))
            write_for(cluster, client, rng.uniform(2, 8))
            cluster.heal()
        write_for(cluster, client, calm_s)

        domain = cluster.domain_of(leader_of(cluster, shape, rng))
        cut_at_s = cluster.now()  # on real processes, `cut` returns some time after the nodes have died
        cluster.cut(domain, at_once=True)
        return longest_write_s(cluster, client, cut_at_s), story


def longest_write_s(cluster, client, since_s):
    """The first write is not enough, because the BFT log stops only when the turn of a dark member comes."""
    longest_s, began_s = 0.0, since_s
    while began_s < since_s + WATCHED_S:
        client.submit(kv.put(b"key", b"after"), deadline_s=120)
        longest_s = max(longest_s, cluster.now() - began_s)
        cluster.sleep(0.05)
        began_s = cluster.now()
    return longest_s
