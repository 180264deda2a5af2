"""What `LocalCluster` and `VirtualCluster` share: the faults of links and nodes, waiting, and the clients' history.

A fault is an entry of the catalogue with the keys that it has in a scenario, and the world of a drill carries it out
(`sim.drill.world`). So a script and a scenario mean the same by it, in both worlds.
"""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from typing import Final

from consensus.raft.membership import read_texts
from node.admin.errors import FAILED, ClusterError
from sim.check.history import Operation
from sim.drill.world import DrillWorld
from sim.faults.catalogue import cuts_links
from sim.faults.shapes import Pair
from sim.local import results
from sim.local.results import ClusterStatus
from sim.scenario.scenario import HOUR_S, ScenarioError, ScenarioFault, read_as
from sim.script import groups as targets
from sim.script.groups import Group
from sim.script.options import require_seconds
from sim.script.recording import Recording
from sim.values import plain

START_SECONDS: Final = 10.0
"""How long `restore` and `start` wait by default until nodes serve."""
WAIT_SECONDS: Final = 30.0
"""Default timeout of `wait_for`."""


class WaitTimeout(ClusterError):
    """A condition did not become true in time. `last` is the last status that was seen; the message shows it, too."""

    def __init__(self, what: str, seconds: float, last: ClusterStatus) -> None:
        super().__init__(f"waited {seconds:g} s for {what}; last seen:\n{last}", FAILED)
        self.last = last


def quiet(_: str) -> None:
    """Show no progress."""


class ScriptedCluster(ABC):
    """The base class of `LocalCluster` and `VirtualCluster`."""

    _poll_seconds: float
    """How often `wait_for` looks at the status."""

    def __init__(self, seed: int, recording: Recording) -> None:
        self.seed = seed
        self._recording = recording

    # What each world provides

    @property
    @abstractmethod
    def domains(self) -> dict[str, list[str]]:
        """Power domain -> its nodes."""

    @abstractmethod
    def now(self) -> float:
        """Return the cluster's time in seconds. Results and `history` use the same clock, in microseconds."""

    @abstractmethod
    def sleep(self, seconds: float) -> None:
        """Let the cluster run for this long."""

    @abstractmethod
    def status(self, *, links: bool = False) -> ClusterStatus:
        """Return the power, role and progress of each node."""

    @abstractmethod
    def _state(self) -> ClusterStatus:
        """Return the processes and the active faults, without asking any node."""

    @abstractmethod
    def _act[T](self, action: Callable[[DrillWorld], Awaitable[T]]) -> T:
        """Do something to the world in which the nodes run."""

    @abstractmethod
    def _new_label(self, kind: str) -> str:
        """Return a label that no other fault on links has."""

    # Faults of links

    def partition(self, *groups: Group, one_way: bool = False) -> results.LinksAffected:
        """Cut the links between groups of nodes until `heal`. A group is a node, a domain, or a list of these. The nodes that are
        not named form the last group, so `partition("n1")` isolates n1. Clients still reach every node, unless a group has the
        name `clients` in it.

        `one_way`: drop only what a group sends to later groups."""
        return self._begin_on_links(_fault("partition"), targets.across(self.domains, groups, one_way))

    def disconnect(self, a: Group, b: Group | None = None, *, one_way: bool = False) -> results.LinksAffected:
        """Cut only the links between `a` and `b`, until `heal`. Each is a node, a domain, `clients`, or a list of these. Without
        `b`, all other nodes are meant. `one_way`: affect only what `a` sends to `b`."""
        return self._begin_on_links(_fault("partition"), targets.between(self.domains, a, b, one_way))

    def delay(
        self, a: Group | None = None, b: Group | None = None, *, delay_ms: float, jitter_ms: float = 0, one_way: bool = False
    ) -> results.LinksAffected:
        """Delay all data between `a` and `b` by `delay_ms` plus at most `jitter_ms` in each direction, until `heal`. The links
        are named as for `disconnect`. Without `a`, all links between nodes are meant."""
        fault = _fault("delay", delay_ms=delay_ms, jitter_ms=jitter_ms)
        return self._begin_on_links(fault, targets.between(self.domains, a, b, one_way))

    def rate(
        self, a: Group | None = None, b: Group | None = None, *, kbytes_per_s: float, one_way: bool = False
    ) -> results.LinksAffected:
        """Limit the bandwidth of each link in each direction, until `heal`. The links are named as for `delay`."""
        if kbytes_per_s == 0:
            raise ClusterError("rate(): kbytes_per_s must be above 0; disconnect() stops all data")
        return self._begin_on_links(_fault("rate", kbytes_per_s=kbytes_per_s), targets.between(self.domains, a, b, one_way))

    def loss(
        self, a: Group | None = None, b: Group | None = None, *, share: float, one_way: bool = False
    ) -> results.LinksAffected:
        """Lose this share of the packets, until `heal`. TCP sends them again, so the nodes see stalls, and no gaps. The links are
        named as for `delay`."""
        if share == 0:  # a scenario may not have this value, but a script that tries a range of shares begins with it
            return self.delay(a, b, delay_ms=0, one_way=one_way)
        return self._begin_on_links(_fault("loss", share=share), targets.between(self.domains, a, b, one_way))

    def _begin_on_links(self, fault: ScenarioFault, pairs: list[Pair]) -> results.LinksAffected:
        label = self._new_label(fault.kind)
        began_at = self._act(lambda world: world.begin_on_links(label, pairs, fault.kind, fault, self.seed))
        return results.LinksAffected(label, began_at, pairs)

    # Faults of nodes

    def pause(self, node: Group) -> results.NodesAffected:
        """Suspend the process of a node, or those of a domain or a list, until `resume` or `heal`. Its connections stay open, and
        its clock goes on. Like the other faults of a node, this also ends with its process."""
        return self._begin_on_nodes(_fault("pause"), node)

    def resume(self, node: Group) -> list[results.HealedFault]:
        """End `pause`."""
        return [self._end_on_node("pause", name) for name in targets.nodes_in(self.domains, node)]

    def throttle(self, node: Group, *, share: float) -> results.NodesAffected:
        """Take this share of its CPU time away from a node, until `heal`."""
        if share == 0:  # a scenario may not have this value, but a script that tries a range of shares begins with it
            return results.NodesAffected("throttle", self._state().now, nodes=[])
        return self._begin_on_nodes(_fault("throttle", share=share), node)

    def slow_disk(self, node: Group, *, delay_ms: float) -> results.NodesAffected:
        """Let each sync of a node's disk take this much longer, until `heal`."""
        return self._begin_on_nodes(_fault("slow_disk", delay_ms=delay_ms), node)

    def hang(self, node: Group) -> results.NodesAffected:
        """Let no sync of a node's disk return, until `heal`."""
        return self._begin_on_nodes(_fault("hang"), node)

    def _begin_on_nodes(self, fault: ScenarioFault, group: Group) -> results.NodesAffected:
        nodes = targets.nodes_in(self.domains, group)

        async def begin_on_all_or_none(world: DrillWorld) -> int:
            begun: dict[str, int] = {}
            try:
                for node in nodes:
                    begun[node] = await world.begin_on_node(node, fault.kind, fault)
            except ClusterError:
                for node in begun:
                    await world.end_on_node(node, fault.kind)
                raise
            return min(begun.values())

        return results.NodesAffected(fault.kind, self._act(begin_on_all_or_none), nodes)

    # The end of faults

    def heal(self, fault: results.LinksAffected | results.NodesAffected | None = None) -> list[results.HealedFault]:
        """End a fault of links or nodes, given what its method has returned. Without an argument, end all of them. A power cut
        needs `restore` instead, a killed node `start`, and a silenced domain `unsilence`."""
        if isinstance(fault, results.LinksAffected):
            return [self._end_on_links(fault.label)]
        if not isinstance(fault, results.NodesAffected | None):
            raise ClusterError(f"heal({fault!r}): give what partition() or another fault has returned, or nothing to heal all")
        state = self._state()
        on_nodes = [(kind, name) for name, node in state.nodes.items() for kind in node.faults]
        if fault is not None:
            return [self._end_on_node(kind, name) for kind, name in on_nodes if kind == fault.kind and name in fault.nodes]
        return [*map(self._end_on_links, state.faults), *(self._end_on_node(kind, name) for kind, name in on_nodes)]

    def heal_partitions(self) -> list[results.HealedFault]:
        """End what `partition` and `disconnect` have begun. Other faults stay, such as the delays between regions."""
        return [self._end_on_links(label) for label, fault in self._state().faults.items() if cuts_links(fault.kind)]

    def _end_on_links(self, label: str) -> results.HealedFault:
        async def heal(world: DrillWorld) -> results.HealedFault:
            healed_at = await world.heal(label)
            counts = dict((await world.effects(label)).counts)
            return results.HealedFault(label, healed_at, counts.get("dropped_bytes", 0), counts)

        return self._act(heal)

    def _end_on_node(self, kind: str, node: str) -> results.HealedFault:
        healed_at = self._act(lambda world: world.end_on_node(node, kind))
        return results.HealedFault(f"{kind} {node}", healed_at, dropped_bytes=0)

    # Looking and waiting

    def domain_of(self, node: str) -> str:
        """Return a node's power domain."""
        return targets.domain_of(self.domains, node)

    @property
    def history(self) -> list[Operation]:
        """The recorded operations of this object's clients, in the order in which they began."""
        return self._recording.operations()

    def wait_for(
        self, condition: Callable[[ClusterStatus], object], *, timeout: float = WAIT_SECONDS, what: str = "the condition"
    ) -> ClusterStatus:
        """Poll the status until `condition(status)` is true, and return that status. Raises WaitTimeout after `timeout` seconds;
        `what` names the condition in its message."""
        timeout = require_seconds("timeout", timeout)
        given: object = condition
        if not callable(given):
            raise ClusterError(f"wait_for({given!r}): give a function of the status, such as lambda status: status.leader")
        deadline = self.now() + timeout
        while not condition(status := self.status()):
            if self.now() >= deadline:
                raise WaitTimeout(what, timeout, status)
            self.sleep(self._poll_seconds)
        return status

    def leader(self, *, timeout: float = WAIT_SECONDS) -> str:
        """Return the leader, after waiting for one if necessary. With Raft, a leader counts only if a majority follows it and is
        not partitioned from it. With BFT, this is the leader of the current round, which changes with every block."""
        found = self._wait_until_led(timeout).leader
        if found is None:
            raise ClusterError("this protocol has no leader, because every node takes writes; name any node instead")
        return found

    def _wait_until_led(self, timeout: float) -> ClusterStatus:
        return self.wait_for(lambda status: status.leader or status.needs_no_leader, timeout=timeout, what="a leader")

    def wait_caught_up(self, *, timeout: float = WAIT_SECONDS) -> ClusterStatus:
        """Wait until there is a leader, and every honest member that runs has applied all that was committed before. A BFT
        member must also have rejoined."""
        target: int | None = None

        def caught_up(status: ClusterStatus) -> bool:
            nonlocal target
            running = [node.status for node in _members_in(status) if node.pid is not None and not node.lies]
            answers = [answer for answer in running if answer is not None]
            if not (status.leader or status.needs_no_leader) or not answers or len(answers) < len(running):
                return False
            if target is None:
                # A new Raft leader has all committed entries, but does not know yet that they are committed.
                leader = _raft_leader(status)
                known = leader.last_index if leader is not None else 0
                target = max(known, *(answer.commit_index for answer in answers))
            return all(answer.applied_index >= target and not answer.rejoining for answer in answers)

        return self.wait_for(caught_up, timeout=timeout, what="all running nodes to catch up")


def _members_in(status: ClusterStatus) -> list[results.NodeStatus]:
    """Return the nodes, without those that a Raft leader does not count as members. A node that has missed its removal goes on
    running, and never catches up."""
    leader = _raft_leader(status)
    members = leader.fields.get("members") if leader is not None else None
    if not members or not isinstance(members, list):
        return list(status.nodes.values())
    names = read_texts(members).names
    return [node for name, node in status.nodes.items() if name in names]


def _raft_leader(status: ClusterStatus) -> results.ReplicaStatus | None:
    """Return the leader's own status, if it has answered and has the role `leader`."""
    if status.leader is None:
        return None
    answer = status.nodes[status.leader].status
    return answer if answer is not None and answer.role == "leader" else None


def _fault(kind: str, **keys: float) -> ScenarioFault:
    """Return a fault whose values are checked like those of a scenario. Its times mean nothing, because the script ends it."""
    try:
        return read_as(ScenarioFault, {"at_s": 0, "for_s": HOUR_S, "kind": kind, **plain(keys)}, f"{kind}()")
    except ScenarioError as error:
        raise ClusterError(str(error)) from None


def require_ranking(machine: str) -> None:
    """Raises ClusterError if a cluster with this state machine can have no feed."""
    if machine != "ranking":
        raise ClusterError(f"a feed needs the machine 'ranking', and this cluster has {machine!r}; use client()")
