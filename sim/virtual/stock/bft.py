"""Lets simulated runs test the built-in BFT protocol. It makes the same declaration as a plugin (`byzantine.py`), and adds
time-outs, oracles and strategies of its own. `sim.virtual.subjects.ProtocolSubject` describes the fields of `BFT` at the end."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random

from consensus.bft.committee import Committee
from consensus.bft.core import BftCore
from consensus.bft.epochs.lineage import Lineage
from consensus.bft.roster import Roster, RosterKeyring
from consensus.bft.signing import Keyring
from consensus.bft.storage.tree import TreeBlock
from consensus.bft.timing import Timing
from consensus.core import Core, NodeId, encode_entry
from consensus.seat import OnSign, Seat
from node.io.config.config import BFT as NAME
from node.io.config.plugins import ProtocolDescription
from node.protocol import Committees
from sim.faults import twins
from sim.faults.aimed.attacks import KIND as AIMED
from sim.faults.bft_themes import BFT_THEMES
from sim.faults.byzantine.base import ByzantineContext, ByzantineStrategy, Statement
from sim.faults.byzantine.committee import CLUSTER, notary, roster_of
from sim.faults.byzantine.epochs import USURPER, InEveryEpoch, Usurper, forged_handover
from sim.faults.catalogue import AMNESIA
from sim.virtual import subjects
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import first_roster
from sim.virtual.oracles.answers import PromptAnswers
from sim.virtual.oracles.bft import BFT_ORACLES
from sim.virtual.oracles.byzantine import NearForks
from sim.virtual.oracles.slow_progress import SlowProgress
from sim.virtual.plan import Plan
from sim.virtual.stock import byzantine


def timing(plan: Plan) -> Timing:
    """Returns the default timing with the plan's overrides. Raises PluginError for an unknown override. Members ask for
    probation and send probes only if the plan says so, so that older plans keep the leaders with which they were saved."""
    found = subjects.timing_of(plan, Timing, "BFT")
    return replace(found, probation_height=plan.timing.get("probation_height", 0), probe=plan.timing.get("probe", 0))


class WatchedKeyring:
    """Reports the signatures of the built-in protocol, which names no slots."""

    def __init__(self, keyring: Keyring, on_sign: OnSign) -> None:
        self._keyring, self._on_sign = keyring, on_sign

    def sign(self, data: bytes) -> bytes:
        signature = self._keyring.sign(data)
        self._on_sign(None, data, signature)
        return signature

    def verify(self, node: NodeId, data: bytes, signature: bytes) -> bool:
        return self._keyring.verify(node, data, signature)


def seated(
    seat: Seat, rng: Random, times: Timing | None = None, draw_nonce: Callable[[], tuple[int, bytes]] | None = None,
    lineage: Lineage | None = None,
) -> Core:  # fmt: skip
    keyring = seat.keyring if seat.on_sign is None else WatchedKeyring(seat.keyring, seat.on_sign)
    return BftCore(seat.node, seat.committee, keyring, rng, times, seat.check, draw_nonce, lineage)


def planned(node: NodeId, members: Sequence[NodeId], rng: Random, plan: Plan, on_sign: OnSign | None = None) -> Core:
    """Returns the core of a node with the settings of a plan and simulated keys. Raises PluginError if the plan has an unknown
    timing, or an invalid committee (how many nodes may fail, and how many of these may be Byzantine)."""
    is_watched = any(fault.kind == AIMED for fault in plan.schedule)  # in other runs, that would only cost time
    seat = byzantine.seat_of(node, members, plan, on_sign if is_watched else None)
    seat.committee = _with_domains(seat.committee, plan)
    lineage = None
    if plan.changes_committee:
        lineage = Lineage(CLUSTER, first_roster(plan), notary(tuple(plan.node_names), plan.clients).verify_key)
        seat.keyring = RosterKeyring(lineage.newest, lineage.verify, seat.keyring)
    # Each process has its own `rng`.
    return seated(seat, rng, timing(plan), lambda: byzantine.new_request(members, plan, rng), lineage)


def _with_domains(committee: Committee, plan: Plan) -> Committee:
    """A committee names power domains only if the plan has a `switch_height`, so that plans without one keep the schedule of
    leaders with which they were saved."""
    domains = tuple(plan.power_domains.values())[: len(committee.members)]
    return replace(committee, domains=domains) if "switch_height" in plan.timing else committee


def byzantine_strategy(world: BaseWorld, node: NodeId, name: str, rng: Random) -> ByzantineStrategy:
    """Returns the strategy called `name`, which changes what a Byzantine node sends. Raises PluginError for an unknown name."""
    own = byzantine.context_of(world, node, rng)
    own = replace(own, committee=_with_domains(own.committee, world.plan), timing=timing(world.plan))
    lineage = world.lineage
    if lineage is None:
        return byzantine.strategy_class(NAME, name)(_with_borrowed_signatures(world, own))
    kind = Usurper if name == USURPER else byzantine.strategy_class(NAME, name)

    def present() -> ByzantineContext:
        nonlocal own
        core = world.core(node)
        if isinstance(core, BftCore) and core.committee.epoch != own.committee.epoch:
            own = replace(own, committee=core.committee, timing=core.timing)
        return own

    def begin() -> ByzantineStrategy:
        context = _with_borrowed_signatures(world, present())
        if kind is not Usurper and node in context.committee.members:
            return kind(context)
        # Outside the committee, a node can attack nothing but the changes.
        rival = roster_of(context.committee.epoch + 1, [node], notary(tuple(world.names), world.plan.clients))
        return Usurper(context, rival, lineage.requested, lineage.handovers, world.names, lambda: _other_past(world, rival, rng))

    named: type[InEveryEpoch] = type(kind.__name__, (InEveryEpoch,), {"name": kind.name, "every": kind.every})
    return named(lambda: present().committee.epoch, begin)


def _other_past(world: BaseWorld, rival: Roster, rng: Random) -> Committees | None:
    """Returns a second handover, to the members of `rival`, of an epoch that all clients have left behind. All members of that
    epoch sign it, because their keys must count for nothing now."""
    assert world.lineage is not None
    oldest_in_use = world.oldest_client_epoch()
    ended = [roster for roster in world.lineage.rosters if roster.epoch < oldest_in_use]
    if not ended:
        return None
    roster, keys = rng.choice(ended), notary(tuple(world.names), world.plan.clients)
    signers = [(name, keys.signer(name).sign) for name in roster.names]
    handover = forged_handover(roster.committee(CLUSTER), replace(rival, epoch=roster.epoch + 1), signers)
    return Committees(0, roster.epoch + 1, roster.epoch, b"", [handover])


def _with_borrowed_signatures(world: BaseWorld, own: ByzantineContext) -> ByzantineContext:
    here, rng = own.committee, own.rng
    keys = notary(tuple(world.names), world.plan.clients)

    def elsewhere(member: NodeId, statement: Statement) -> bytes:
        """Returns a signature for another cluster or for the previous committee (epoch), as if the same keys had been used
        there."""
        other = replace(here, epoch=here.epoch - 1) if rng.random() < 0.5 else replace(here, cluster="elsewhere")
        return keys.signer(member).sign(statement(other))

    return replace(own, elsewhere=elsewhere)


def takes_part(core: Core, since: int) -> bool:
    """Returns whether a node has voted in a round above `since`."""
    return bool(core.observe().facts["voted_round"] > since)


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


def make(node: NodeId, members: Sequence[NodeId], rng: Random) -> Core:
    """Returns the core of a node with the default settings."""
    return planned(node, members, rng, Plan(0, nodes=len(members)))


def entries(core: Core) -> list[bytes]:
    """Returns the entries of the newest block and its ancestors, as far as the core has not handed them out."""
    assert isinstance(core, BftCore)
    tree = core.ledger.tree
    placed: TreeBlock | None = max([tree.committed, *tree.open.values()], key=lambda one: one.block.round)
    found = []
    while placed is not None and placed.block.index > core.ledger.delivered_index:
        block = placed.block
        contents = [(kind, payload) for _, kind, payload in placed.batches]
        if block.mark:
            contents.append((block.mark, b""))
        first = block.index - len(contents) + 1
        found += [encode_entry(index, block.round, *content) for index, content in enumerate(contents, first)]
        placed = placed.parent
    return found


BFT = replace(
    byzantine.common(ProtocolDescription(NAME, make, seated=seated)),
    make=make,
    planned=planned,
    watched=planned,
    oracles=(*BFT_ORACLES, NearForks, SlowProgress, PromptAnswers),
    least=2,
    timing=draws,
    themes=BFT_THEMES,
    liar=byzantine_strategy,
    takes_part=takes_part,
    rejoins=True,
    entries=entries,
    # Its own strategies and `partition twins` cover these more thoroughly.
    left_out=(twins.KIND, AMNESIA),
)
