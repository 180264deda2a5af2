"""Applies the measure of service (`sim.check.run.service`) to each kind of load that a drill can have."""

from collections.abc import Iterable, Iterator
from typing import Final

from sim.check.delay import is_in_time
from sim.check.history import READER, WRITER, Operation
from sim.check.records import RunRecord
from sim.check.run.availability import RANK_LIMIT_US
from sim.check.run.service import GOOD_SHARE, Requests, Service, Span, late_waits
from sim.check.verdict import Check
from sim.scenario.tables import Ranking, Scenario, Workload, WriteLoad

HEAVY: Final = 2
"""A cluster that cannot keep up with this multiple of the default load is at fault, and not overloaded."""


def service_of(facts: RunRecord, operations: Iterable[Operation], scenario: Scenario) -> Service:
    """Return what the clients of a run got under its load."""
    load = facts["load_begin_us"], facts["load_end_us"]
    sent = sorted((one for one in operations if one.op != "open" and one.invoke >= load[0]), key=lambda one: one.invoke)
    is_ranking = facts["machine"] == "ranking"
    write_us = int(scenario.require.max_write_ms * 1000)
    read_us = (scenario.rank if is_ranking else scenario.workload).patience_ms * 1000

    if "system" in facts:
        # These clients stay with their nodes, even with a standby or a node without power. A user would turn to one that serves.
        def by_node(role: str) -> list[list[Operation]]:
            return [[one for one in sent if one.client == role + node] for node in facts["nodes"]]

        return Service(
            load=load, writes=Requests.of(by_node(WRITER), write_us), reads=Requests.of(by_node(READER), read_us), answers=()
        )

    def is_late(operation: Operation) -> bool:
        return not is_in_time(operation, write_us if operation.op == "write" else read_us)

    # The load on the ranking model sends its requests whether or not earlier ones wait.
    waits = [] if is_ranking else late_waits(sent, is_late, int(scenario.workload.deadline_s * 1e6))
    writes, reads = ([one for one in sent if one.op == op] for op in ("write", "query"))
    return Service(
        load=load,
        writes=Requests.of([writes], write_us, waits, scenario.workload.clients),
        reads=Requests.of([reads], read_us, waits, scenario.workload.clients),
        answers=[read for read in reads if read.outcome == "ok"],
    )


def events_of(facts: RunRecord) -> dict[str, Span]:
    """Return the time of each cut and fault by its label, in the order of their beginnings."""
    events = {fault["label"]: (fault["at_us"], fault["until_us"]) for fault in facts["faults"]}
    for number, cut in enumerate(facts["cuts"], 1):
        events[f"cut {number}"] = cut["at_us"], cut.get("restored_at_us") or facts["load_end_us"]
    return dict(sorted(events.items(), key=lambda event: event[1]))


def check_service(service: Service, scenario: Scenario) -> Iterator[Check]:
    """Check the limits on service that a scenario states. Those on rank requests are in `sim.check.run.goodput`."""
    required = scenario.require
    if required.min_writes_in_time:
        yield service.writes.check("writes_in_time", "writes", required.min_writes_in_time, service.load)
    if required.min_in_time and scenario.workload.machine != "ranking":
        yield service.reads.check("answered_in_time", "reads", required.min_in_time, service.load)


def is_overloaded(service: Service, facts: RunRecord, scenario: Scenario) -> bool:
    """Return whether the scenario's load is too much even without a fault: by the capacity that it gives its nodes, or because
    the load is heavy, and requests were late before the first fault."""
    shape, writes, rank = scenario.cluster, scenario.writes, scenario.rank
    if scenario.workload.machine != "ranking":
        weight = scenario.workload.per_s / Workload().per_s
    elif 0 < shape.rank_per_s * (shape.nodes - shape.witnesses) < rank.per_s:
        return True
    else:
        usual = WriteLoad()
        weight = max(writes.per_s / usual.per_s * max(1, writes.batch / usual.batch), rank.per_s / Ranking().per_s)
    if weight <= HEAVY:
        return False
    # A request that was sent later may be late because of the fault.
    calm_until_us = min((begin_us for begin_us, _ in events_of(facts).values()), default=service.load[1]) - RANK_LIMIT_US
    for requests in (service.writes, service.reads):
        in_time = [is_in_time(one, RANK_LIMIT_US) for one in requests.sent if one.invoke < calm_until_us]
        if sum(in_time) < GOOD_SHARE * len(in_time):
            return True
    return False
