"""Lets simulated runs test the BFT protocol, which tolerates Byzantine nodes. `BFT` at the end collects the functions of this
module; `sim.virtual.subjects.ProtocolSubject` describes them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from random import Random

from consensus.bft.committee import Committee, CommitteeError
from consensus.bft.core import BftCore
from consensus.bft.timing import Timing
from consensus.core import Core, NodeId
from consensus.hashing import SHA256
from node.machine import MachineAbilities
from node.state.signed_requests import RequestCheck, nonce_batch
from sim.faults.bft_themes import BFT_THEMES
from sim.faults.byzantine.client_lies import STRATEGIES
from sim.faults.byzantine.committee import CLUSTER, EPOCH, budget, committee, max_byzantine, notary, quorum
from sim.faults.byzantine.strategy import ByzantineContext, Statement, Strategy
from sim.virtual import subjects
from sim.virtual.base_world import BaseWorld
from sim.virtual.clients.bft_client import BftClient
from sim.virtual.oracles.bft import BFT_ORACLES
from sim.virtual.plan import Plan
from sim.virtual.subjects import ProtocolSubject, SubjectError


def timing(plan: Plan) -> Timing:
    """Returns the default timing with the plan's overrides. Raises SubjectError for an unknown override. Members ask for
    probation only if the plan has a `probation_height`, so that plans without one keep the leaders with which they were saved."""
    found = subjects.timing_of(plan, Timing, "BFT")
    return found if "probation_height" in plan.timing else replace(found, probation_height=0)


def requests(plan: Plan) -> RequestCheck:
    """Returns the check with which nodes reject client requests that are malformed or not signed by the client's key."""
    names = tuple(plan.node_names)
    limit = plan.settings.get("max_command_bytes", 65_536)
    machine = subjects.machine(plan.machine).make()
    verify, formats = notary(names, plan.clients).verify_key, MachineAbilities(machine).formats
    return RequestCheck(CLUSTER, verify, machine.check, limit, plan.settings.get("hash", SHA256), formats)


def make(node: NodeId, members: Sequence[NodeId], rng: Random) -> Core:
    """Returns the core of a node with the default settings."""
    return planned(node, members, rng, Plan(0, nodes=len(members)))


def planned(node: NodeId, members: Sequence[NodeId], rng: Random, plan: Plan) -> Core:
    """Returns the core of a node with the settings of a plan and simulated keys. Raises SubjectError if the plan has an unknown
    timing, or an invalid committee (how many nodes may fail, and how many of these may be Byzantine)."""
    keys = notary(tuple(members), plan.clients)

    def draw_nonce() -> tuple[int, bytes]:
        signer = keys.nonce_signer(rng.randbytes(16))  # each process of a run has its own `rng`
        return nonce_batch(CLUSTER, signer.public, signer.sign)

    return BftCore(node, _committee(members, plan), keys.keyring(node), rng, timing(plan), requests(plan).check, draw_nonce)


def _committee(members: Sequence[NodeId], plan: Plan) -> Committee:
    """Returns the committee of a plan. It names power domains only if the plan has a `switch_height`, so that plans without one
    keep the schedule of leaders with which they were saved."""
    domains: tuple[str, ...] = ()
    if "switch_height" in plan.timing:
        domains = tuple(path.rpartition("/")[0] for path in plan.power_paths.values())
    try:
        return replace(committee(members, plan.committee), domains=domains)
    except CommitteeError as error:
        raise SubjectError(f"committee: {error}") from None


def client(world: BaseWorld, name: str) -> BftClient:
    """Returns a client that accepts a result after r + 1 nodes have reported it, if r nodes may be Byzantine."""
    keys = notary(tuple(world.names), world.plan.clients)
    return BftClient(world, name, world.plan.load, keys, world.may_lie + 1)


def leader(world: BaseWorld) -> NodeId | None:
    """Returns the leader of the highest round that an honest node has reached, or None if it is unknown. Each round has one
    leader, like a term in Raft."""
    best, found = -1, None
    for host in world.hosts.values():
        if host.replica is None or host.name in world.byzantine:
            continue
        view = host.replica.core.observe()
        if view.term > best:
            best, found = view.term, view.facts.get("leader")
    return found if found in world.hosts else None


def byzantine_strategy(world: BaseWorld, node: NodeId, name: str, rng: Random) -> Strategy:
    """Returns the strategy called `name`, which changes what a Byzantine node sends. Raises SubjectError for an unknown name."""
    if name not in STRATEGIES:
        raise SubjectError(f"no strategy {name!r} for Byzantine nodes; known: {', '.join(STRATEGIES)}")
    here = _committee(world.names, world.plan)
    keys = notary(tuple(world.names), world.plan.clients)

    def elsewhere(member: NodeId, statement: Statement) -> bytes:
        """Returns a signature for another cluster or for the previous committee (epoch), as if the same keys had been used
        there."""
        other = replace(here, epoch=EPOCH - 1) if rng.random() < 0.5 else replace(here, cluster="elsewhere")
        return keys.signer(member).sign(statement(other))

    own = ByzantineContext(node, here, keys.keyring(node), rng, timing(world.plan), elsewhere)
    return STRATEGIES[name](own)


def takes_part(core: Core, since: int) -> bool:
    """Returns whether a node has voted in a round above `since`."""
    return bool(core.observe().facts["voted_round"] > since)


def nodes(rng: Random) -> int:
    """Draw the number of nodes: mostly 4."""
    return rng.choice((4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 6, 7))


def draws(rng: Random) -> dict[str, int]:
    """Draw timing and limits for a run. Many limits are small, so that checkpoints (log entries at which all nodes take a
    snapshot), the exclusion of failed leaders, and backoff occur within seconds. Returns overrides for `Plan.timing`."""
    return {
        "round": rng.choice((60_000, 120_000, 300_000)),
        "idle": rng.choice((50_000, 100_000, 150_000)),
        "backoff_most": rng.choice((400_000, 1_200_000)),
        "resend": rng.choice((50_000, 100_000, 200_000)),
        "mark_heights": rng.choice((2, 8, 32)),
        "snapshot_bytes": rng.choice((1_500, 5_000, 8 << 20)),
        "block_bytes": rng.choice((4_000, 2 << 20)),
        "turns": rng.choice((4, 16)),
        "exile": rng.choice((8, 64)),
        "served_bytes": rng.choice((4_000, 8 << 20, 8 << 20, 8 << 20)),
        "author_bytes": rng.choice((4_000, 32 << 20, 32 << 20, 32 << 20)),
    }


BFT = ProtocolSubject(
    "bft",
    make,
    planned=planned,
    oracles=BFT_ORACLES,
    least=2,
    quorum=quorum,
    budget=budget,
    liars=max_byzantine,
    nodes=nodes,
    timing=draws,
    themes=BFT_THEMES,
    client=client,
    requests=requests,
    leader=leader,
    liar=byzantine_strategy,
    takes_part=takes_part,
    rejoins=True,
)
