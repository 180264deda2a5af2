"""The simulated world: virtual time, network, disks, power and clients. Its nodes run the code of real nodes, except for the
parts that use sockets, files or threads.

Start with `world.py`, then read `hosts/host.py`. Each line imports only from the lines below it:

    drills/        lets drills and scripts run in a `World`; campaigns do not use it
    world.py       `World` assembles a run from its plan, and carries it out
    phases/        the course of a run after the scheduled faults: healing, further rounds, the final checks
    stock/         the built-in protocols and state machines
    faults/        act on the cluster
    oracles/       watch the cluster
    base_world.py  `BaseWorld` is the world as phases, faults and oracles see it: hosts, links, clients and active faults
    clients/       simulated clients, and the connections of the project's own client
    hosts/         simulated computers, each with a disk and a node
    net/           the links between hosts and clients
    context.py     `RunContext` is what hosts, links and clients share: the plan, the time, and the records
    walks/         runs bare cores one step at a time, without a `World`
    cores.py       a bare core with its disk, for walks, benchmarks and tests
    subjects.py    loads the protocol and the state machine that a plan names
    records/       what a run writes down: events for the oracles, damage, the trace, the result
    plan.py        the description of a run
    step.py        one step of a walk
    power.py       the power supply
    determinism/   virtual time and random streams

A run has a single world object. Its class has two base classes only so that the lower layers can name what they use of it.

The same seed gives the same run for these reasons:

- Time is counted in whole microseconds, and events of the same instant happen in the order in which they were scheduled.
- Each link, disk, clock, client and fault has its own stream of random numbers, which is derived from the seed and its name. So
  removing one fault does not change the random choices of the others. Shrinking depends on that.
- Nothing depends on the order of a set, or on the `hash` of a string.
- Nothing in a run reads the real clock, the environment, or data that an earlier run has left in the process. The one exception
  comes after the run: the general checker has a time limit (`phases.final_checks.GENERAL_BUDGET_S`).

Each run has a *trace hash*, which covers every delivered message and the complete history of the clients. Tests check that it is
the same in a fresh process, after other seeds, with another `PYTHONHASHSEED`, and with or without recording a trace.
"""

lazy from sim.virtual.context import ActiveFault, Course
lazy from sim.virtual.faults.kind import UNTIL_THE_END, Kind
lazy from sim.virtual.hosts.host import TURN_US, Host
lazy from sim.virtual.oracles.oracle import Oracle
lazy from sim.virtual.plan import Plan
lazy from sim.virtual.subjects import MachineSubject, ProtocolSubject
lazy from sim.virtual.world import World

__all__ = [
    "TURN_US", "UNTIL_THE_END", "ActiveFault", "Course", "Host", "Kind", "MachineSubject", "Oracle", "Plan", "ProtocolSubject",
    "World",
]  # fmt: skip
