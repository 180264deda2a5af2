"""The fault that changes the members of a cluster again and again."""

from collections.abc import Sequence
from random import Random
from typing import Any, Final

from consensus.quorum import max_witnesses
from node.protocol import ChangeMembers, MembersAnswer, MoveLeadership
from node.replica.replica import Replica
from sim.faults.fault import Params, Topology
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import ActiveFault, Course
from sim.virtual.faults.kind import built_in
from sim.virtual.hosts.host import Host
from sim.virtual.oracles.raft_quorums import can_work, names_of, voters_of
from sim.virtual.plan import Plan

MEMBERS: Final = "members"


class Operator:
    """A client that may change the members and the leader. It sends its requests directly to a process, without a network.
    `life`: the number of that process (`Host.life`)."""

    closed = forgotten = False

    def __init__(self, host: Host, running: ActiveFault | None = None) -> None:
        """`running`: the fault that counts the changes."""
        self.life = host.life
        self._host = host
        self._running = running

    def ask(self, wanted: list[str]) -> None:
        """Ask the node to make `wanted` the only members. They are in the text form of `consensus.raft.membership`."""
        replica = self._host.replica
        if replica is not None:
            seen = list(replica.core.observe().membership)
            self._host.hear_client((self, ChangeMembers(1, wanted, seen)))

    def choose_leader(self, successor: str) -> None:
        """Ask the node to hand over to `successor`."""
        self._host.hear_client((self, MoveLeadership(1, successor)))

    def pass_on(self, message: Any, replica: Replica, local: int) -> None:
        """Called in the node's next turn: pass the request to its replica."""
        if self.life == self._host.life:
            replica.receive_client(self, message, local, replica.settings.operator)

    def to_client(self, message: Any) -> None:
        """Called with the node's answer."""
        if self._running is not None and type(message) is MembersAnswer:
            self._running.took_effect("refused a change" if message.code else "began a change")


def is_sound(voters: Sequence[str], damaged: Sequence[str], plan: Plan) -> bool:
    """Whether a careful operator would choose these voters, which are in text form: at most half of them are witnesses, and they
    can write without the `damaged` nodes."""
    counted = voters_of(voters)
    names = names_of(counted)
    few_witnesses = len({*names}.intersection(plan.witness_names)) <= max_witnesses(len(names))
    return few_witnesses and can_work(counted, [name for name in names if name not in damaged], plan)


def with_learners(host: Host, voters: list[str], share: float, rng: Random) -> list[str]:
    """Returns `voters`, and a share of the other nodes as learners. Nodes that vote now, according to `host`, cannot become
    learners."""
    assert host.view is not None
    taken = {*names_of(voters_of(voters)), *names_of(voters_of(host.view.membership))}
    return [*voters, *(f"{name} learner" for name in host.world.names if name not in taken and rng.random() < share)]


def _members(world: BaseWorld, running: ActiveFault) -> Course:
    """Every `pace` microseconds, an operator asks a node that considers itself the leader to replace the members by a random
    selection of nodes. `damaged`: the nodes that other faults may damage permanently. They are a minority in each selection.
    `learners`: share of the other nodes that become or stay learners."""
    if not world.protocol.changes_members:
        yield from _one_voter_at_a_time(world, running)
    rng, params = running.rng, running.fault.params
    while True:
        leaders = [host for host in world.hosts.values() if host.view is not None and host.view.role == "leader"]
        wanted = rng.sample(world.names, rng.randint(1, len(world.names)))
        healthy = [name for name in wanted if name not in params["damaged"]]
        if leaders and healthy:
            others = [name for name in wanted if name not in healthy][: len(healthy) - 1]
            leader, wanted = rng.choice(leaders), [*healthy, *others]
            if is_sound(wanted, params["damaged"], world.plan):
                share = params.get("learners")
                Operator(leader, running).ask(with_learners(leader, wanted, share, rng) if share else wanted)
        yield params["pace"]


def _one_voter_at_a_time(world: BaseWorld, running: ActiveFault) -> Course:
    """For a plugin, which may know no other change: the operator adds or removes a random node."""
    while True:
        leaders = [host for host in world.hosts.values() if host.view is not None and host.view.role in ("leader", "replica")]
        if leaders:
            leader, changed = running.rng.choice(leaders), running.rng.choice(world.names)
            assert leader.replica is not None
            members = leader.replica.core.observe().members
            if wanted := [name for name in world.names if (name in members) != (name == changed)]:
                Operator(leader, running).ask(wanted)
        yield running.fault.params["pace"]


def _draw(rng: Random, topology: Topology) -> Params:
    return {"pace": rng.choice((30_000, 150_000, 500_000)), "damaged": list(topology.damageable)}


KINDS: Final = (built_in(MEMBERS, _members, _draw),)
