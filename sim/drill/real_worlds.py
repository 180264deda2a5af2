"""All that a drill needs of real processes.

Drills on virtual time run on every system, and this module cannot be imported on Windows. So code that both kinds of drill share
imports it inside the function that needs it, after `require_linux` has refused other systems.
"""

from sim.drill.system_drill import SystemDrill
from sim.drill.systems.judge import judge as judge_system
from sim.drill.systems.plan import TIME_LIMITS, Subject
from sim.drill.systems.world import SystemDrillWorld
from sim.foreign.cut_disk import no_slow_disks
from sim.foreign.isolation import in_isolation, isolate
from sim.local.drill_world import attached, snapshot_to_keep, started
from sim.local.network import namespaces
from sim.scenario import scenario as scenarios
from sim.scenario.scenario import Scenario
from sim.systems import lookup
from sim.systems.system import System

__all__ = [
    "SystemDrill",
    "SystemDrillWorld",
    "attached",
    "in_isolation",
    "judge_system",
    "namespaces",
    "snapshot_to_keep",
    "started",
    "subject_of",
]


def subject_of(system: str | System | type[System], scenario: Scenario, name_or_path: str, kill_only: bool) -> Subject:
    """Find a system, and what this machine can do to it in a scenario. Moves the process to other namespaces (`isolate`).
    Raises SystemUnavailable or ScenarioError."""
    machine = isolate()
    no_loss = "--kill-only was given" if kill_only else machine.no_disks
    no_disks = machine.no_disks or (no_slow_disks() if any(fault.entry.holds_up_syncs for fault in scenario.faults) else "")
    return Subject(*lookup.named(system), no_loss, no_disks, machine.no_network, _stated_limits(scenario, name_or_path))


def _stated_limits(scenario: Scenario, name_or_path: str) -> tuple[str, ...]:
    """Return those of `TIME_LIMITS` that a scenario of the user's states."""
    shipped = scenarios.path_of(name_or_path).parent == scenarios.FOLDER
    return tuple(key for key in TIME_LIMITS if key in scenario.stated and not shipped)
