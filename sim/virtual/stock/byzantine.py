"""What the simulator gives every protocol that tolerates Byzantine members: keys, signed requests, clients that distrust a single
node, and Byzantine members. `subject_of` adds the oracles and themes for a plugin; those of the built-in protocol are in
`bft.py`."""

from collections.abc import Sequence
from dataclasses import replace
from random import Random

from consensus.bft.committee import Committee, CommitteeError
from consensus.core import Core, CoreAbilities, NodeId
from consensus.hashing import SHA256
from consensus.seat import OnSign, Seat
from node.io.config.plugins import PluginError, ProtocolDescription, byzantine_budget_of, byzantine_quorum_of
from node.machine import MachineAbilities
from node.state.signed_requests import RequestCheck, nonce_batch
from sim.faults.byzantine.base import ByzantineContext, ByzantineStrategy
from sim.faults.byzantine.committee import CLUSTER, committee, max_byzantine, notary
from sim.faults.byzantine.keys import Notary
from sim.faults.byzantine.naming import strategies_of
from sim.faults.byzantine_themes import PLUGIN_THEMES
from sim.virtual import subjects
from sim.virtual.base_world import BaseWorld
from sim.virtual.clients.bft_client import BftClient
from sim.virtual.oracles.byzantine import NearForks, SignedLog, TrueAges
from sim.virtual.oracles.slots import OneValuePerSlot
from sim.virtual.plan import Plan
from sim.virtual.subjects import ProtocolSubject


def requests(plan: Plan) -> RequestCheck:
    """Returns the check with which nodes reject client requests that are malformed or not signed by the client's key."""
    names = tuple(plan.node_names)
    limit = plan.settings.get("max_command_bytes", 65_536)
    machine = subjects.machine(plan.machine).make()
    verify, formats = notary(names, plan.clients).verify_key, MachineAbilities(machine).formats
    return RequestCheck(CLUSTER, verify, machine.check, limit, plan.settings.get("hash", SHA256), formats)


def committee_of(members: Sequence[NodeId], plan: Plan) -> Committee:
    """Returns the committee of a plan. Raises PluginError if it has too few members for the faults that it is to tolerate."""
    try:
        return committee(members, plan.committee)
    except CommitteeError as error:
        raise PluginError(f"committee: {error}") from None


def _notary(members: Sequence[NodeId], plan: Plan) -> Notary:
    return notary(tuple(plan.node_names if plan.changes_committee else members), plan.clients)


def seat_of(node: NodeId, members: Sequence[NodeId], plan: Plan, on_sign: OnSign | None = None) -> Seat:
    """Returns a member's seat, with simulated keys. Raises PluginError."""
    keyring = _notary(members, plan).keyring(node)
    return Seat(node, committee_of(members, plan), keyring, requests(plan).check, on_sign)


def new_request(members: Sequence[NodeId], plan: Plan, rng: Random) -> tuple[int, bytes]:
    """Returns the kind and payload of a valid entry that opens a session for a new key."""
    signer = _notary(members, plan).nonce_signer(rng.randbytes(16))
    return nonce_batch(CLUSTER, signer.public, signer.sign)


def client(world: BaseWorld, name: str) -> BftClient:
    """Returns a client that accepts a result after r + 1 nodes have reported it, if r nodes may be Byzantine."""
    keys = notary(tuple(world.names), world.plan.clients)
    enough = world.may_lie + 1
    return BftClient(world, world.hosts, name, world.plan.load, keys, enough, all_clients=lambda: world.clients)


def leader(world: BaseWorld) -> NodeId | None:
    """Returns the leader of the highest round that an honest node has reached, or None if it is unknown. Each round has one
    leader, like a term in Raft."""
    best, found = (0, -1), None
    for host in world.hosts.values():
        core = world.core(host.name)
        if core is None or host.name in world.byzantine:
            continue
        view = core.observe()
        if (view.epoch, view.term) > best:
            best, found = (view.epoch, view.term), view.facts.get("leader")
    return found if found in world.hosts else None


def context_of(world: BaseWorld, node: NodeId, rng: Random) -> ByzantineContext:
    """Returns what a Byzantine node can use."""
    names, plan = world.names, world.plan

    def blank_signature() -> bytes:
        world.blank_signatures += 1
        return notary(tuple(names), plan.clients).blank_signature(node, world.blank_signatures)

    return ByzantineContext(
        node,
        committee_of(names if world.lineage is None else world.founders, plan),
        notary(tuple(names), plan.clients).keyring(node),
        rng,
        new_request=lambda: new_request(names, plan, rng),
        on_sign=world.hosts[node].has_signed,
        blank_signature=blank_signature,
    )


def strategy_class(protocol: str, name: str) -> type[ByzantineStrategy]:
    """Raises PluginError if the protocol has no strategy of this name."""
    known = strategies_of(protocol)
    if name not in known:
        raise PluginError(f"no strategy {name!r} for Byzantine nodes; known: {', '.join(known)}")
    return known[name]


def _liar(world: BaseWorld, node: NodeId, name: str, rng: Random) -> ByzantineStrategy:
    return strategy_class(world.plan.protocol, name)(context_of(world, node, rng))


def nodes(rng: Random) -> int:
    """Draw the number of nodes: mostly 4."""
    return rng.choice((4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 6, 7))


def common(found: ProtocolDescription) -> ProtocolSubject:
    """Returns a subject with all that follows from the declaration that a protocol tolerates Byzantine members."""
    seated = found.seated
    assert seated is not None

    def make(node: NodeId, members: Sequence[NodeId], rng: Random) -> Core:
        """For experiments with bare cores, whose payloads no client has signed."""
        return seated(Seat(node, committee(members), notary(tuple(members), 0).keyring(node)), rng)

    return ProtocolSubject(
        found.name,
        make,
        quorum=byzantine_quorum_of,
        budget=byzantine_budget_of,
        seated=seated,
        strategies=tuple(strategies_of(found.name).values()),
        liars=max_byzantine,
        nodes=nodes,
        client=client,
        requests=requests,
        new_request=new_request,
        leader=leader,
        liar=_liar,
        context=context_of,
    )


def subject_of(found: ProtocolDescription) -> ProtocolSubject:
    """Returns the subject for a plugin that tolerates Byzantine members."""
    seated = found.seated
    assert seated is not None

    def watched(node: NodeId, members: Sequence[NodeId], rng: Random, plan: Plan, on_sign: OnSign | None) -> Core:
        core = seated(seat_of(node, members, plan, on_sign), rng)
        timeouts = CoreAbilities(core).timeouts
        if timeouts is not None and "idle" in plan.timing and "round" in plan.timing:  # in a drill
            timeouts.set_timeouts(plan.timing["idle"], plan.timing["round"])
        return core

    return replace(
        common(found),
        watched=watched,
        oracles=(SignedLog, OneValuePerSlot, TrueAges, NearForks),
        timing=lambda rng: {},
        themes=PLUGIN_THEMES,
        # Without snapshots, states are never compared or sent, so these faults would have no effect or go unnoticed.
        left_out=("memory", "misdirected write"),
    )
