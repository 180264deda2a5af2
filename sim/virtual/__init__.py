"""A simulated cluster: virtual time, network, disks, power and clients. Its nodes run the code of real nodes, except for the
parts that use sockets, files or threads.

Start with `world.py`, then read `host.py`, a simulated machine with its node. Each layer imports only those below it:

- `world` assembles a run and carries it out. `stock/` has the built-in protocols and machines.
- `healing`, `lasting_rounds` and `final_checks` are the parts of a run after the scheduled faults.
- `faults/` act on the cluster, and `oracles/` watch it.
- `base_world` is the cluster as all of these see it.
- `clients/`, `host` with its `host_parts/`, `network` and `disk/` are its parts.
- `environment` is what the parts share: a `plan` with its `subjects`, the `timeline`, random `streams`, `power`, the `trace`, and
  the `observers`.

`cluster` and `scenario_plan` are not part of a campaign. They let drills and scripts use a simulated cluster.

The same seed gives the same run for these reasons:

- Time is counted in whole microseconds, and events of the same instant happen in the order in which they were scheduled.
- Each link, disk, clock, client and fault has its own stream of random numbers, which is derived from the seed and its name. So
  removing one fault does not change the random choices of the others. Shrinking depends on that.
- Nothing depends on the order of a set, or on the `hash` of a string.
- Nothing in a run reads the real clock, the environment, or data that an earlier run has left in the process. The one exception
  comes after the run: the general checker has a time limit (`final_checks.GENERAL_BUDGET_S`).

Each run has a *trace hash*, which covers every delivered message and the complete history of the clients. Tests check that it is
the same in a fresh process, after other seeds, with another `PYTHONHASHSEED`, and with or without recording a trace.
"""

from typing import TYPE_CHECKING

from consensus.lazy_exports import export_lazily

if TYPE_CHECKING:
    from sim.virtual.context import ActiveFault, Course
    from sim.virtual.context import ActiveFault as Running  # the name in earlier releases
    from sim.virtual.faults.kind import UNTIL_THE_END, Kind
    from sim.virtual.hosts.host import TURN_US, Host
    from sim.virtual.hosts.host import TURN_US as TURN  # the name in earlier releases
    from sim.virtual.oracles.oracle import Oracle
    from sim.virtual.plan import Plan
    from sim.virtual.subjects import MachineSubject, ProtocolSubject
    from sim.virtual.world import World

__all__ = [
    "TURN", "TURN_US", "UNTIL_THE_END", "ActiveFault", "Course", "Host", "Kind", "MachineSubject", "Oracle", "Plan",
    "ProtocolSubject", "Running", "World",
]  # fmt: skip

export_lazily(__name__)
