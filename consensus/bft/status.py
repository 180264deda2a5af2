"""What a member reports about itself and the others, for its status and its alarms. The protocol never uses these reports."""

from collections import Counter
from typing import Any

from consensus.bft.chain import Leader
from consensus.bft.demand.part import Demand
from consensus.bft.epochs.transition import Transition
from consensus.bft.pacemaker import Pacemaker
from consensus.bft.storage.ledger import Ledger
from consensus.bft.tuning.attendance import Attendance
from consensus.bft.tuning.health import Health
from consensus.bft.tuning.slowness import Slowness
from consensus.bft.tuning.switch import Switch
from consensus.bft.votes import Evidence
from consensus.core import CoreView, NodeId


def absent_members(ledger: Ledger, attendance: Attendance, health: Health, slowness: Slowness, now: int) -> list[NodeId] | None:
    """Return the members that take no part in the rounds or are slow, or None if this node cannot tell."""
    absent = _absent(ledger, attendance, health, now)
    if absent is None:
        return None
    if not absent and ledger.node in health.slow and attendance.absent(now):
        return None  # this node is slow and misses votes, so it cannot tell whether their senders are well

    slow = _slow(ledger, health, slowness, now)
    return [member for member in ledger.committee.members if member in absent or member in slow]


def slow_members(ledger: Ledger, attendance: Attendance, health: Health, slowness: Slowness, now: int) -> list[NodeId]:
    """Return the members that take part in the rounds, but are slow."""
    slow = _slow(ledger, health, slowness, now)
    absent = _absent(ledger, attendance, health, now) if slow else None
    return [member for member in slow if absent is not None and member not in absent]


def _absent(ledger: Ledger, attendance: Attendance, health: Health, now: int) -> list[NodeId] | None:
    if not ledger.is_member:
        return None  # a follower gets no votes
    absent = attendance.absent(now)
    if absent and ledger.node in health.slow:
        # The others' votes may be late only because this node is slow, so it blames nobody but itself.
        return [member for member in absent if member == ledger.node]
    return absent


def _slow(ledger: Ledger, health: Health, slowness: Slowness, now: int) -> list[NodeId]:
    """Return the members that respond slowly, and those that respond quickly but propose late."""
    late = slowness.slow(now)
    return [member for member in ledger.committee.members if member in health.slow or member in late]


def view(
    *, ledger: Ledger, pacemaker: Pacemaker, leader: Leader, health: Health, switch: Switch, transition: Transition,
    demand: Demand, evidence: Evidence, rejected: Counter[str], rejoining: bool, rolled_back_from: int, now: int,
) -> CoreView:  # fmt: skip
    """Return the result of `Core.observe`."""
    committee, tree, state = ledger.committee, ledger.tree, ledger.state
    committed, tip = tree.committed.block, tree.get(state.high_qc.block)
    checkpoint_index = max(ledger.transfer.checkpoints.index, committee.start_index)

    facts: dict[str, Any] = {
        "epoch": committee.epoch,
        "epoch_start_index": committee.start_index,
        "change": transition.change.progress(now),
        "handover_hangs": transition.why_handover_hangs(now) or None,
        "consents_end_height": transition.change.consents_end,
        "snapshots_differ": ledger.transfer.checkpoints.why_snapshots_differ() or transition.change.unequal_snapshots() or None,
        "round": pacemaker.round,
        "leader": leader(tip.block, pacemaker.round) if tip is not None else None,
        "high_qc_round": state.high_qc.round,
        "committed_height": committed.height,
        "committed_round": committed.round,
        "voted_round": state.safety.voted_round,
        "timeout_round": state.safety.timeout_round,
        "proposed_round": state.safety.proposed_round,
        "rejoining": rejoining,
        "rejoined_round": state.rejoined_round,
        "view_changes": pacemaker.view_changes,
        "schedule": [committee.members[number] for number in committed.schedule],
        "leaders": "names" if committed.rotation is None else "domains",
        "consent_missing": switch.missing(committed),
        "probation": committed.rotation is not None and committed.rotation.probation,
        "on_demand": committed.on_demand is not None,
        "resting": ledger.is_member and not demand.expects_blocks,
        "stands_aside": health.stands_aside,
        "checkpoint_index": checkpoint_index,
        "evidence": evidence.show() + ledger.transfer.evidence(),
        "rejected": dict(sorted(rejected.items())),
    }

    return CoreView(
        node=ledger.node,
        role="replica",
        term=pacemaker.round,
        voted_for=None,
        leader=ledger.node,
        commit_index=committed.index,
        durable_index=ledger.delivered_index,
        first_index=tree.root.block.index + 1,
        last_index=max(tree.last_index, ledger.delivered_index),
        members=committee.members,
        match_index={},
        storage_stalled=ledger.journal.stalled(now, ledger.waits.stall),
        lacks_space=ledger.journal.full,
        full=(ledger.node,) if ledger.journal.full else (),
        certified_snapshot=checkpoint_index,
        round_trips=health.round_trips(),
        stands_aside=health.stands_aside,
        timeout=ledger.waits.round,
        sync_time=health.sync_time,
        epoch=committee.epoch,
        rejoining=(ledger.node,) if rejoining else (),
        rolled_back_from=rolled_back_from,
        members_settled=not (ledger.has_ended or ledger.lacks_state),
        commit_height=committed.height,
        idle_interval=ledger.timing.idle if demand.expects_blocks else 0,
        response_time=health.response_time,
        checkpoint_obstacle=demand.checkpoint_obstacle(),
        facts=facts,
    )
