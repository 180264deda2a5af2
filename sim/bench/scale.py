"""How a protocol behaves with more and more simulated nodes: messages take a millisecond, a write to disk 200 microseconds.

A hundred real processes would only measure the processor that they share. Here each node has a processor and a network to itself,
so the figures show the protocol: how many messages an entry needs, and how long until it is committed.
"""

import random
import time
from dataclasses import dataclass
from functools import partial
from statistics import median
from typing import Any, Final

from consensus.core import Core, EntryKind, NodeId, entry_kind
from consensus.raft.core import RaftCore
from consensus.raft.timing import Timing
from node.io.config.config import RAFT
from sim.bench import plugins
from sim.virtual.cores import FaultlessDriver

MESSAGE_US: Final = 1_000
SYNC_US: Final = 200
LOOK_US: Final = 500
"""How often to ask all nodes whether one of them leads."""
LIMIT_US: Final = 60_000_000
"""Longest time that an election or an entry may take."""


@dataclass(frozen=True, slots=True)
class Scale:
    """Figures for one size of cluster. Times are virtual, except for `processor_us`."""

    nodes: int
    election_ms: float
    """From the start of all nodes until one is the leader."""
    commit_ms: float
    """Median time from the proposal of an entry until the leader has committed it."""
    messages_per_entry: float
    processor_us: float
    """Time that this machine's processor needed for an entry, for all nodes together."""
    protocol: str = RAFT


def measure_scale(nodes: int, entries: int = 100, seed: int = 1, protocol: str = RAFT) -> Scale:
    """Elect a leader, and commit entries one after the other. `nodes`: size of the cluster. `entries`: how many to commit.
    `protocol`: `raft` or `module:Class`. Raises PluginError, and TimeoutError if the election or an entry takes longer than
    `LIMIT_US`."""
    rng = random.Random(seed)
    names = plugins.names(nodes)
    cores: dict[NodeId, Core]
    if protocol == RAFT:
        cores = {name: RaftCore(name, names, random.Random(rng.getrandbits(60)), Timing()) for name in names}
    else:
        cores = plugins.new_cores(protocol, names, rng)
    for core in cores.values():
        core.recover([], None)
    messages = 0
    committed: dict[NodeId, int] = dict.fromkeys(names, 0)

    def route(sender: NodeId, receiver: NodeId, message: Any) -> int:
        nonlocal messages
        messages += 1
        return int(MESSAGE_US * rng.uniform(0.8, 1.2))

    def on_commit(node: NodeId, entry: bytes) -> None:
        committed[node] += entry_kind(entry) == EntryKind.BLOCK

    cluster = FaultlessDriver(cores, route, SYNC_US, on_commit)
    leader = names[0] if cluster.is_leaderless() else cluster.leader()
    while leader is None and cluster.now < LIMIT_US:
        cluster.timeline.run(cluster.now + LOOK_US)
        leader = cluster.leader()
    if leader is None:
        raise TimeoutError(f"{nodes} nodes elected no leader within {LIMIT_US // 1_000_000} s")
    election = cluster.now
    inherited = cores[leader].observe().last_index
    cluster.timeline.run_until(cluster.now + LIMIT_US, lambda: cores[leader].observe().commit_index >= inherited)
    times, before, began = [], messages, time.process_time()
    for number in range(entries):
        proposed, already = cluster.now, committed[leader]
        cluster.propose(leader, (EntryKind.BLOCK, b"%d" % number))
        cluster.timeline.run_until(cluster.now + LIMIT_US, partial(lambda old: committed[leader] > old, already))
        if committed[leader] <= already:
            raise TimeoutError(f"{nodes} nodes committed no entry within {LIMIT_US // 1_000_000} s")
        times.append((cluster.now - proposed) / 1000)
    spent = time.process_time() - began
    return Scale(nodes, election / 1000, median(times), (messages - before) / entries, spent * 1e6 / entries, protocol)
