"""Ridethrough's public API: `from ridethrough import LocalCluster, SyncFeed, run_drill`.

The code is in the packages `consensus`, `node` and `sim`. A name is imported from there when it is first used. Short names that
need a context are in the modules `kv`, `ranking` and `strategies`. docs/reference/python-api.md lists them all.

Every run of pytest imports this file, also in a project with a `sim.py` of its own. So it must not import those packages itself.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from consensus import (
        NEVER,
        Core,
        CoreView,
        Out,
        Record,
        Refusal,
        RefusalCode,
        Role,
        SnapshotMeta,
        encode_entry,
        reached_by_majority,
        register,
    )
    from consensus.core import EntryKind, entry_position
    from consensus.marks import sometimes
    from consensus.quorum import has_majority
    from consensus.seat import ForkError, Seat
    from node import Consistency, Disk, Machine, QueryError, StateMachine, command, query
    from node.io.client import (
        BadCommand,
        BadQuery,
        Changed,
        Client,
        ClientError,
        CommandFailed,
        Declined,
        Feed,
        NoDiskSpace,
        NotDone,
        OutcomeUnknown,
        Overloaded,
        QueryFailed,
        Ranking,
        SessionLost,
        Signing,
        SyncClient,
        SyncFeed,
        decode_result,
        encode_call,
        open_client,
        open_feed,
    )
    from node.io.client import Settings as ClientSettings
    from node.kv import KvMachine
    from node.ranking import ModelSettings, RankingMachine, RankingSettings
    from node.version import VERSION as __version__
    from sim.check import Operation, audit_folders, check_history, load_history, read_history
    from sim.crash import CrashResult, CrashTestError, run_crash_test
    from sim.drill import DrillResult, run_drill
    from sim.explore import CampaignResult, Failure, run_campaign
    from sim.faults import Fault, Params, Theme, Topology
    from sim.faults.byzantine.base import ByzantineContext, ByzantineStrategy
    from sim.grid import GridResult, run_grid
    from sim.local import ClusterError, ClusterStatus
    from sim.report import export as export_run
    from sim.report import read_verdict
    from sim.scenario import Scenario, ScenarioError
    from sim.scenario import load as load_scenario
    from sim.script import InvariantViolated, LocalCluster, Verification, VirtualCluster, WaitTimeout
    from sim.systems import Node as SystemNode
    from sim.systems import Refused, System
    from sim.virtual import (
        TURN,
        TURN_US,
        UNTIL_THE_END,
        ActiveFault,
        Course,
        Host,
        Kind,
        MachineSubject,
        Oracle,
        Plan,
        ProtocolSubject,
        Running,
        World,
    )

__all__ = [
    "NEVER", "TURN", "TURN_US", "UNTIL_THE_END", "ActiveFault", "BadCommand", "BadQuery", "ByzantineContext", "ByzantineStrategy",
    "CampaignResult", "Changed", "Client", "ClientError", "ClientSettings", "ClusterError", "ClusterStatus", "CommandFailed",
    "Consistency", "Core", "CoreView", "Course", "CrashResult", "CrashTestError", "Declined", "Disk", "DrillResult", "EntryKind",
    "Failure", "Fault", "Feed", "ForkError", "GridResult", "Host", "InvariantViolated", "Kind", "KvMachine", "LocalCluster",
    "Machine", "MachineSubject", "ModelSettings", "NoDiskSpace", "NotDone", "Operation", "Oracle", "Out", "OutcomeUnknown",
    "Overloaded", "Params", "Plan", "ProtocolSubject", "QueryError", "QueryFailed", "Ranking", "RankingMachine",
    "RankingSettings", "Record", "Refusal", "RefusalCode", "Refused", "Role", "Running", "Scenario", "ScenarioError", "Seat",
    "SessionLost", "Signing", "SnapshotMeta", "StateMachine", "SyncClient", "SyncFeed", "System", "SystemNode", "Theme",
    "Topology", "Verification", "VirtualCluster", "WaitTimeout", "World", "__version__", "audit_folders", "check_history",
    "command", "decode_result", "encode_call", "encode_entry", "entry_position", "export_run", "has_majority", "load_history",
    "load_scenario", "open_client", "open_feed", "query", "reached_by_majority", "read_history", "read_verdict", "register",
    "run_campaign", "run_crash_test", "run_drill", "run_grid", "sometimes",
]  # fmt: skip

if not TYPE_CHECKING:  # or type checkers would accept any name

    def __getattr__(name: str) -> object:
        from importlib import import_module

        if name in ("kv", "ranking", "strategies"):
            return import_module(f"{__name__}.{name}")
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from ridethrough._packages import import_name

        globals()[name] = import_name(__file__, name)
        return globals()[name]

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})
