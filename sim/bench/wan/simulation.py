"""Simulates one client and a cluster of real protocol cores in regions, and measures the latency of the client's updates.

Raft and a user's protocol: the first member is made the leader. The client sends each update to the leader, which replies
when it is committed. If a user's protocol has no leader, the nearest member takes that part.
BFT, built in or a user's: the client sends each update to the nearest member. Every member replies when it has committed the
update, and the client waits for r + 1 replies, of which one is from an honest member.

Only messages and writes to disk take time. Processors and bandwidth are unlimited.
"""

import random
from dataclasses import dataclass
from typing import Any, Final

from consensus.bft.committee import Committee
from consensus.bft.core import BftCore
from consensus.bft.timing import Timing as BftTiming
from consensus.core import Core, CoreAbilities, EntryKind, NodeId, entry_kind, entry_payload
from consensus.raft.core import RaftCore
from consensus.raft.messages import PreVote
from consensus.raft.timing import Timing as RaftTiming
from node.io.config.config import BFT, RAFT
from sim.bench import plugins
from sim.bench.systems.system import BenchError
from sim.bench.wan.network import Conditions, Network
from sim.faults.byzantine.keys import Notary
from sim.virtual.cores import FaultlessDriver
from sim.virtual.determinism.timeline import Timeline

CLIENT: Final = "client"
WARM_UP_US: Final = 2_000_000
"""Updates that start in this first part of the load are not measured."""
MAX_TIMEOUTS: Final = 30
"""How many time-outs to wait for the first leader, and for the last acknowledgements."""
RESEND_AFTER: Final = 3
"""After how many time-outs without an acknowledgement the client sends an update again."""


@dataclass(frozen=True, slots=True)
class Setup:
    """A cluster, its network and its load. Times in microseconds."""

    regions: tuple[str, ...]
    """The region of each member."""
    conditions: Conditions
    rate: float
    """Updates a second."""
    duration_us: int
    sync_us: int
    """How long a write to disk takes."""
    timeout_us: int
    """Raft's shortest election time-out, and the time-out of a BFT round."""


class Simulation:
    """One run of `protocol` (`raft`, `bft` or `module:Class`) with a client in `client_region`. Equal arguments give equal
    results."""

    def __init__(self, setup: Setup, protocol: str, client_region: str, seed: int) -> None:
        self._setup = setup
        self._rng = random.Random(f"{seed}/cluster")
        self._names = names = plugins.names(len(setup.regions))
        regions = {**dict(zip(names, setup.regions, strict=True)), CLIENT: client_region}
        self._network = Network(setup.conditions, regions, seed)
        self._protocol = protocol
        self._byzantine = plugins.tolerates_byzantine(protocol)
        self._electing = not self._byzantine
        committee = Committee.usual("wan", 1, names)
        self._replies_needed = committee.honest if self._byzantine else 1
        usual = self._network.usual_us
        self._contact = min(names, key=lambda name: usual[CLIENT, name] + usual[name, CLIENT])
        if protocol == BFT:
            cores = self._bft_cores(committee)
        else:
            cores = self._raft_cores() if protocol == RAFT else self._plugin_cores()
            for core in cores.values():
                core.recover([], None)
        self._replies: dict[int, set[NodeId]] = {}
        """Number of an update that is not acknowledged yet -> the members whose reply has arrived."""
        self._acknowledged: dict[int, int] = {}
        """Number of an update -> when it was acknowledged."""
        self._timeline = Timeline()
        self._cluster = FaultlessDriver(cores, self._route, setup.sync_us, self._on_commit, self._timeline)
        self._leaderless = self._cluster.is_leaderless()

    def _raft_cores(self) -> dict[NodeId, Core]:
        timeout = self._setup.timeout_us
        timing = RaftTiming(heartbeat=timeout // 10, election=timeout, stall=4 * timeout, longest=0)
        return {name: RaftCore(name, self._names, random.Random(self._rng.getrandbits(60)), timing) for name in self._names}

    def _plugin_cores(self) -> dict[NodeId, Core]:
        cores = plugins.new_cores(self._protocol, self._names, self._rng)
        for core in cores.values():
            if (timeouts := CoreAbilities(core).timeouts) is not None:
                timeouts.set_timeouts(self._setup.timeout_us // 10, self._setup.timeout_us)
        return cores

    def _bft_cores(self, committee: Committee) -> dict[NodeId, Core]:
        timeout = self._setup.timeout_us
        timing = BftTiming(
            probe=0,  # every region keeps its turns, however far away it is
            round=timeout, idle=timeout // 10, resend=timeout * 2 // 3, stall=3 * timeout, backoff_most=8 * timeout,
            linger=timeout // 15, deferred_bytes=4096, longest=0,
        )  # fmt: skip
        notary = Notary(self._names)
        return {
            name: BftCore(name, committee, notary.keyring(name), random.Random(self._rng.getrandbits(60)), timing)
            for name in self._names
        }

    def run(self) -> tuple[list[int], int]:
        """Send updates at fixed times. Returns the latencies of the measured updates in microseconds, and how many of them were
        never acknowledged. Raises BenchError if no leader is elected."""
        setup, timeline = self._setup, self._timeline
        if not self._leaderless:
            self._elect()
        self._electing = False
        interval = 1_000_000 / setup.rate
        first = timeline.now + self._rng.uniform(0, interval)
        unmeasured = round(WARM_UP_US / interval)
        count = unmeasured + max(1, round(setup.duration_us / interval))
        starts = [round(first + number * interval) for number in range(count)]
        for number, start in enumerate(starts):
            self._replies[number] = set()
            timeline.at(start, self._send, number)
        timeline.run_until(starts[-1] + MAX_TIMEOUTS * setup.timeout_us, lambda: not self._replies)
        latencies = [at - starts[number] for number, at in self._acknowledged.items() if number >= unmeasured]
        return latencies, count - unmeasured - len(latencies)

    def _elect(self) -> None:
        """Make the first member the leader; or any, if a user's protocol does not let it lead. Raises BenchError."""
        cluster, timeline = self._cluster, self._timeline

        def elected() -> bool:
            return timeline.run_until(timeline.now + MAX_TIMEOUTS * self._setup.timeout_us, lambda: cluster.leader() is not None)

        if self._protocol != RAFT and cluster.leader() is None:  # for Raft, see `_route`
            others = [cluster.hosts[name] for name in self._names[1:]]
            for host in others:
                cluster.give(host, "resign")
            elected()
            for host in others:
                cluster.give(host, "rejoin")
        if cluster.leader() is None and not elected():
            raise BenchError("no leader was elected")

    def _leader(self) -> NodeId | None:
        return None if self._leaderless else self._cluster.leader()

    def _replies_to_client(self, member: NodeId) -> bool:
        if self._leaderless:
            return self._byzantine or member == self._contact
        return self._cluster.hosts[member].up.observe().role == "leader"

    def _route(self, sender: NodeId, receiver: NodeId, message: Any) -> int | None:
        if self._electing and type(message) is PreVote and sender != self._names[0]:
            return None  # so that the first member becomes the leader
        return self._network.delay_us(sender, receiver, self._timeline.now)

    def _send(self, number: int) -> None:
        """The client sends an update, unless it is acknowledged. It learns of a new leader without delay."""
        if number in self._replies:
            self._contact = self._leader() or self._contact
            timeline = self._timeline
            timeline.after(self._network.delay_us(CLIENT, self._contact, timeline.now), self._propose, (self._contact, number))
            timeline.after(RESEND_AFTER * self._setup.timeout_us, self._send, number)

    def _propose(self, request: tuple[NodeId, int]) -> None:
        member, number = request
        self._cluster.propose(member, (EntryKind.BLOCK, b"%d" % number))

    def _on_commit(self, member: NodeId, entry: bytes) -> None:
        if entry_kind(entry) == EntryKind.BLOCK and self._replies_to_client(member):
            timeline = self._timeline
            delay = self._network.delay_us(member, CLIENT, timeline.now)
            timeline.after(delay, self._on_reply, (member, int(entry_payload(entry))))

    def _on_reply(self, reply: tuple[NodeId, int]) -> None:
        member, number = reply
        if number in self._replies:
            self._replies[number].add(member)
            if len(self._replies[number]) >= self._replies_needed:
                del self._replies[number]
                self._acknowledged[number] = self._timeline.now
