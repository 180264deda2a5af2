"""The public names whose code is in the package `sim`."""

from ridethrough._packages import require

require("sim")

lazy from sim.check import Operation, audit_folders, check_history, load_history, read_history
lazy from sim.crash import CrashResult, CrashTestError, run_crash_test
lazy from sim.drill import DrillResult, run_drill
lazy from sim.explore import CampaignResult, Failure, run_campaign
lazy from sim.explore.exhaust.scopes import Disk as ScopeDisk
lazy from sim.explore.exhaust.scopes import Scope
lazy from sim.faults import Fault, Params, Theme, Topology
lazy from sim.faults.byzantine.base import ByzantineContext, ByzantineStrategy
lazy from sim.grid import GridResult, run_grid
lazy from sim.local import ClusterError, ClusterStatus
lazy from sim.local.folder.layout import load as load_cluster
lazy from sim.report import export as export_run
lazy from sim.report import read_verdict
lazy from sim.scenario import Scenario, ScenarioError
lazy from sim.scenario import load as load_scenario
lazy from sim.script import InvariantViolated, LocalCluster, Verification, VirtualCluster, WaitTimeout
lazy from sim.systems import Node as SystemNode
lazy from sim.systems import Refused, System
lazy from sim.systems.system import SystemUnavailable
lazy from sim.virtual import (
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
    World,
)
