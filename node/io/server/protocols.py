"""Creates the core of the consensus protocol that a node's configuration names, and builds finality proofs from it."""

import random
from dataclasses import replace

from consensus.core import Core, CoreAbilities
from consensus.raft import RaftCore
from consensus.raft import Timing as RaftTiming
from node.io.config import plugins
from node.io.config.config import BY_DOMAINS, EPOCH, Limits, NodeConfig, Storage, Timing
from node.io.security import keys
from node.machine import Machine, MachineAbilities
from node.replica.finality import NoProof, Proof, first_index, prove
from node.state.signed_requests import RequestCheck, nonce_batch
lazy from consensus.bft.core import BftCore
lazy from consensus.bft.timing import Timing as BftTiming
lazy from consensus.seat import Seat
lazy from node.io.config.committees import lineage_of


def make_core(config: NodeConfig, machine: Machine, rng: random.Random) -> tuple[Core, RequestCheck | None]:
    """Returns (protocol core, check of signed client requests). Clients sign requests only if the protocol tolerates Byzantine
    members; otherwise the check is None. Raises SigningKeyError if the node's signing key cannot be read, ConfigError if its
    committees cannot, and PluginError if a plugin protocol cannot be used."""
    if config.committee is not None:
        return _seated_core(config, machine, rng)
    if plugins.is_plugin(config.protocol):
        members = plugins.in_order([member.id for member in config.members])
        core = plugins.protocol(config.protocol).make(config.node, members, rng)
        return _with_timeouts(core, config.timing.heartbeat_ms, config.timing.election_ms), None
    timing = RaftTiming(**raft_times(config.timing, config.limits, config.storage))
    domains = {member.id: member.domain for member in config.members}
    founders = config.founders or tuple(member.id for member in config.members)
    return RaftCore(config.node, founders, rng, timing, domains), None


def raft_times(timing: Timing, limits: Limits, storage: Storage) -> dict[str, int]:
    """Returns the fields of `consensus.raft.Timing` that follow from these sections of a configuration. Simulated drills use it,
    too."""
    return {
        "heartbeat": timing.heartbeat_ms * 1000,
        "election": timing.election_ms * 1000,
        "stall": max(4 * timing.election_ms * 1000, RaftTiming().stall),
        "settle": timing.settle_s * 1_000_000,
        "uncommitted_bytes": limits.max_inflight_bytes,
        "commit_domains": storage.commit_domains,
        # Rare heartbeats ask for little traffic. Frequent ones must not make the rule for slow leaders hasty.
        "pulse": 3 * max(timing.heartbeat_ms * 1000, RaftTiming().heartbeat),
        "slow": timing.slow_ms * 1000,
        "longest": timing.longest_ms * 1000,
    }


def bft_times(timing: Timing) -> dict[str, int]:
    """Returns the fields of `consensus.bft.timing.Timing` that follow from the section [timing] of a configuration."""
    round_ms = timing.round_ms
    return {
        "round": round_ms * 1000,
        "idle": timing.idle_ms * 1000,
        "resend": max(round_ms * 2000 // 3, 20_000),
        "linger": round_ms * 1000 // 15,
        "deferred_bytes": 4096,
        "on_demand_height": 1,
        "stall": max(3 * round_ms * 1000, 500_000),
        # Rare empty blocks ask for little traffic. Frequent ones must not make the rule for slow members hasty.
        "probe": max(timing.idle_ms, Timing().idle_ms) * 1000,
        "slow": timing.slow_ms * 1000,
        "longest": timing.longest_ms * 1000,
    }


def _with_timeouts(core: Core, heartbeat_ms: int, election_ms: int) -> Core:
    if (timeouts := CoreAbilities(core).timeouts) is not None:
        timeouts.set_timeouts(heartbeat_ms * 1000, election_ms * 1000)
    return core


def keyring_of(config: NodeConfig) -> keys.MemberKeyring:
    """Returns the keys of a member of a committee. Raises SigningKeyError."""
    assert config.committee is not None
    return keys.MemberKeyring(keys.load_key(config.committee.key), {member.id: member.key for member in config.members})


def _seated_core(config: NodeConfig, machine: Machine, rng: random.Random) -> tuple[Core, RequestCheck]:
    formats = MachineAbilities(machine).formats
    requests = RequestCheck(
        config.cluster, keys.verify, machine.check, config.limits.max_command_bytes, config.storage.hash, formats
    )
    if not plugins.is_plugin(config.protocol):
        return _bft(config, requests, rng), requests
    seat = Seat(config.node, config.bft_committee(), keyring_of(config), requests.check)
    seated = plugins.protocol(config.protocol).seated
    assert seated is not None  # otherwise the configuration would have no committee
    return _with_timeouts(seated(seat, rng), config.timing.idle_ms, config.timing.round_ms), requests


def _bft(config: NodeConfig, requests: RequestCheck, rng: random.Random) -> Core:
    assert config.committee is not None
    timing = BftTiming(
        **bft_times(config.timing),
        probation_from_start=int(config.committee.probation),
        snapshot_bytes=config.storage.snapshot_bytes,
        author_bytes=config.limits.max_inflight_bytes,
    )
    lineage = lineage_of(config)
    founders = lineage.roster(EPOCH)
    committee = lineage.committee(EPOCH)
    # The first roster has no power domains, because each founder says in its own configuration which schedule it asks for.
    domain_of = {member.id: member.domain for member in config.members}
    if config.committee.leaders == BY_DOMAINS and all(name in domain_of for name in founders.names):
        committee = replace(committee, domains=tuple(domain_of[name] for name in founders.names))
    keyring = keys.MemberKeyring(keys.load_key(config.committee.key), {one.name: one.key for one in founders.members})
    return BftCore(config.node, committee, keyring, rng, timing, requests.check, lambda: draw_nonce(config.cluster), lineage)


def draw_nonce(cluster: str) -> tuple[int, bytes]:
    """Returns a new nonce, with which a BFT member can rejoin (`consensus.bft.storage.rejoining`)."""
    # The key comes from the operating system, not from the node's `rng`, whose seed may be the same after a restart.
    key = keys.SigningKey()
    return nonce_batch(cluster, key.public, key.sign)


def proof_of(core: Core, index: int) -> Proof:
    """Returns a finality proof of a log entry: signed evidence that it is committed and will never change. The proof is built
    from the blocks that a BFT core has in memory. Raises NoProof if the core is not a BFT core, if the entry is not committed
    yet, if its block was deleted after a checkpoint or with its epoch, or if `prove` raises it."""
    if not isinstance(core, BftCore):
        raise NoProof("only the protocol bft makes finality proofs; with this one, ask several nodes and compare their answers")
    tree = core.tree
    if index > tree.committed.block.index:
        raise NoProof(f"entry {index} is not committed here yet; the newest committed entry is {tree.committed.block.index}")
    committee = core.committee
    if 0 < index <= committee.start_index:
        raise NoProof(
            f"entry {index} is of a committee that has ended, and its block was deleted; the present epoch {committee.epoch}"
            f" begins with entry {committee.start_index + 1}"
        )
    if not tree.root.block.index < index:
        raise NoProof(
            f"entry {index} is covered by a checkpoint, and its block was deleted; the oldest entry with a block is"
            f" {tree.root.block.index + 1}"
        )
    # Follow the chain of blocks from the newest certified block back to the block that contains the entry.
    step, certificate = tree.get(core.high_qc.block), core.high_qc.encode()
    if step is None:
        # The newest certificate has arrived before its block. Use the newest certificate that a stored block contains. Each block
        # contains the certificate of its parent.
        child = max((tree.committed, *tree.open.values()), key=lambda placed: placed.block.parent.round)
        step, certificate = child.parent, child.block.justify
    path = []
    while step is not None and step.block.index >= index:
        path.append(step)
        if first_index(step.block) <= index:
            break
        step = step.parent
    blocks = [placed.block for placed in reversed(path)]
    batches = dict(zip(path[-1].block.payload, path[-1].batches, strict=False)) if path else {}

    def batch(digest: bytes) -> tuple[int, bytes] | None:
        """See the parameter `batch` of `prove`."""
        found = batches.get(digest)
        return None if found is None else (found[1], found[2])

    return prove(committee, blocks, certificate, batch, index, () if core.lineage is None else core.lineage.handovers)
