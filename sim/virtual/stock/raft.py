"""Lets simulated runs test Raft. `sim.virtual.subjects.ProtocolSubject` describes the fields of `RAFT`."""

from collections.abc import Sequence
from random import Random
from typing import Final

from consensus.core import Core, NodeId
from consensus.raft import RaftCore, Timing
from consensus.raft.records import ENTRY
from sim.virtual.oracles.answers import PromptAnswers
from sim.virtual.oracles.raft import RaftLog
from sim.virtual.oracles.raft_evidence import AnnouncedCommits
from sim.virtual.oracles.raft_features import LatestMembers, LeaderStability, PromptReads, QuietWitnesses, RemovedServers
from sim.virtual.oracles.raft_older_disks import RememberedDisks, RollbackAlarms, SilentUntilRejoined
from sim.virtual.oracles.raft_rules import RULES
from sim.virtual.oracles.slow_progress import SlowProgress
from sim.virtual.oracles.standard import DivergenceIsFound
from sim.virtual.plan import Plan
from sim.virtual.subjects import ProtocolSubject, timing_of


def raft_timing(plan: Plan) -> Timing:
    """Returns the default timing with the plan's overrides. Raises PluginError for an unknown override."""
    return timing_of(plan, Timing, "Raft")


def domains_of(plan: Plan) -> dict[NodeId, str]:
    """Returns node -> its power domain, which is the place above it in the power supply, such as `site/A`."""
    return plan.power_domains


def _raft(node: NodeId, members: Sequence[NodeId], rng: Random, plan: Plan) -> Core:
    return RaftCore(node, members, rng, raft_timing(plan), domains_of(plan))


RAFT: Final = ProtocolSubject(
    "raft",
    RaftCore,
    oracles=(
        RememberedDisks,
        AnnouncedCommits,  # early, because it may excuse a loss that the later ones would report
        RaftLog,
        *RULES,
        LeaderStability,
        QuietWitnesses,
        PromptReads,
        DivergenceIsFound,
        LatestMembers,
        RemovedServers,
        RollbackAlarms,
        SilentUntilRejoined,
        SlowProgress,
        PromptAnswers,
    ),
    planned=_raft,
    changes_members=True,
    entry_record=ENTRY,
)
