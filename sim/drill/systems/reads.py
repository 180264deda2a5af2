"""Checks what the clients of the registers have read, and whether they read where and when a stale value could have been."""

import math
from bisect import bisect_right
from collections.abc import Collection, Container, Iterator, Sequence

from sim.check.catalogue import LINEARIZABLE
from sim.check.formats.own import as_texts
from sim.check.general import READ, Op, Outcome, check_history, describe
from sim.check.general.operations import without_unseen
from sim.check.history import OVERWRITER, WRITER, Operation
from sim.check.reasons import Reason, because
from sim.check.records import nodes_of
from sim.check.verdict import Check, NotMade, Result, Void
from sim.drill.judge import GENERAL_S, RecordedRun
from sim.drill.systems.kept import TRADE_OFF
from sim.drill.systems.load import key_of
from sim.faults.catalogue import IN_SCENARIOS, cuts_links


def check_reads(run: RecordedRun, without_quorum: Container[str] = ()) -> Iterator[Result]:
    """Check linearizability, or else that reads return written values. The run is void if a check is due and cannot be made.
    `without_quorum`: the labels of the faults during which no register could be changed."""
    system = run.facts["system"]
    operations = _on_registers(run)
    ops = without_unseen(as_texts(operations))
    if system.get("stale_reads_allowed"):
        yield NotMade(LINEARIZABLE, because("stale_reads_allowed"))
    elif not system["linearizable"] and not any(cuts_links(fault["kind"]) for fault in run.facts["faults"]):
        yield NotMade(LINEARIZABLE, because("not_promised"))
    else:
        yield from _check_linearizable(run, operations, ops, without_quorum)
        return
    yield _check_values(ops)


def check_values_alone(run: RecordedRun) -> Check:
    """Check that no read and no reading back has returned a value that was never written."""
    name = "reads_were_written"
    registers = _check_values(without_unseen(as_texts(_on_registers(run))))
    if isinstance(registers, Check) and not registers.passed:
        return registers
    count = registers.counted if isinstance(registers, Check) else 0
    written = {(op.key, op.value) for op in as_texts(run.operations) if op.kind != READ}
    for node, found in run.facts.get("read_back", {}).items():
        values = {**found["wrong"], **found.get("overwritten", {})}
        if invented := [(key, value) for key, value in values.items() if (key, value) not in written]:
            key, value = invented[0]
            return Check(name, False, f"{node} has {len(invented):,} values that were not written: {key} is {value!r}", count)
    return Check(name, True, f"all {count:,} values that clients read, and all that were read back, had been written", count)


def _on_registers(run: RecordedRun) -> list[Operation]:
    return [o for o in run.operations if not o.client.startswith((WRITER, OVERWRITER))]


def _check_values(ops: Sequence[Op]) -> Check | NotMade:
    """A stale read returns an old value, but never one that was refused, or written to another key."""
    name = "reads_were_written"
    written = {(op.key, op.value) for op in ops if op.kind != READ}
    reads = [op for op in ops if op.kind == READ and op.value is not None]
    if not reads:
        return NotMade(name, because("no_value_read"))
    if invented := [op for op in reads if (op.key, op.value) not in written]:
        detail = f"{len(invented):,} reads returned a value that was not written: {invented[0].key} was {invented[0].value!r:.80}"
        return Check(name, False, detail, len(reads))
    return Check(name, True, f"all {len(reads):,} values that were read had been written", len(reads))


def _check_linearizable(
    run: RecordedRun, operations: Sequence[Operation], ops: list[Op], without_quorum: Container[str]
) -> list[Result]:
    verdict = check_history(ops, GENERAL_S)
    if verdict.failure is not None and verdict.failure.failed is not None:
        op = ops[verdict.failure.failed]
        node = next(o.node for o in operations if o.client == op.process)
        at_s = (op.invoke - run.facts["begin_us"]) / 1e6
        detail = f"{op.key} is not linearizable: no order explains {describe(op)} on {node} at {at_s:.3f} s"
        return [Check(LINEARIZABLE, False, detail + ("" if run.facts["system"]["linearizable"] else TRADE_OFF), len(ops))]
    blind = _why_blind(run, operations)
    if verdict.outcome is Outcome.UNDECIDED:
        blind = because("search_unfinished", why=next(cell.reason for cell in verdict.cells if cell.reason))
    if blind:
        return [Void(blind), NotMade(LINEARIZABLE, blind)]
    tested, untested = _isolations(run, operations, without_quorum)
    if untested:
        not_made = NotMade(LINEARIZABLE, because("no_violation_but", why=untested))
        return [not_made] if tested else [Void(because("no_stale_read_possible", why=untested[0])), not_made]
    if _silent_during_faults(run, operations):
        return [NotMade(LINEARIZABLE, because("no_violation_but", why=[because("silent_during_faults")]))]
    detail = f"{len(ops):,} operations on {len(verdict.cells)} registers are linearizable"
    return [Check(LINEARIZABLE, True, "; ".join([detail, *tested]), len(ops))]


def _why_blind(run: RecordedRun, operations: Sequence[Operation]) -> Reason | None:
    """Return why the history could not have shown a violation; None if it could."""
    reads = [o for o in operations if o.op == "query"]
    answered = [o for o in reads if o.outcome == "ok"]
    if not answered:
        return because("no_register_read", error=reads[-1].error if reads else "none was sent")
    if not any(o.op == "write" and o.outcome == "ok" for o in operations):
        return because("no_register_written")
    begins = [cut.at_us for cut in run.cuts] + [fault["at_us"] for fault in run.facts["faults"]]
    if max(o.invoke for o in answered) < max(begins, default=0):
        return because("no_late_read")
    # A standby may refuse all reads. Any other error that never ends hides what the node would have answered.
    refusing = {*row["nodes"] for row in run.facts.get("adapter_errors", ()) if row["refusal"]}
    for node in run.facts["nodes"]:
        errors = [o.error for o in reads if o.node == node]
        if errors and node not in refusing and not any(o.node == node for o in answered):
            return because("node_never_read", node=node, error=errors[-1])
    return None


def _silent_during_faults(run: RecordedRun, operations: Sequence[Operation]) -> bool:
    """A single node that is paused or killed can answer nothing, and has no replica that could be stale."""
    spans = [(fault["at_us"], fault["until_us"]) for fault in run.facts["faults"]]
    if not spans or len(run.facts["nodes"]) == 1:
        return False
    answered = [o for o in operations if o.op == "query" and o.outcome == "ok"]
    return not any(begin <= o.invoke and (o.returned or 0) <= end for o in answered for begin, end in spans)


def _isolations(
    run: RecordedRun, operations: Sequence[Operation], without_quorum: Container[str]
) -> tuple[list[str], list[Reason]]:
    """Describe the partitions that cut nodes off from a majority: those that tested for stale reads, and those that did not.

    The majority must have changed a register, and each node that was cut off must have been asked after that. It need not
    answer: to stay silent is what a linearizable system does. But it must have been able to."""
    tested, untested = [], []
    nodes = _WorkingNodes(run, operations)
    for fault in run.facts["faults"]:
        isolated = cut_off(list(run.facts["nodes"]), fault["pairs"]) if cuts_links(fault["kind"]) else []
        if not isolated:
            continue
        label, names, end_us = fault["label"], ", ".join(isolated), fault["until_us"]
        during = [o for o in operations if fault["at_us"] <= o.invoke < end_us]
        done = [o for o in during if o.outcome == "ok" and (o.returned or 0) <= end_us]
        changed_us: dict[str, int] = {}
        for write in (o for o in done if o.op == "write" and o.node not in isolated):
            changed_us.setdefault(key_of(write), write.returned or 0)
        asked = [o for o in during if o.op == "query" and o.node in isolated and _could_be_stale(o, changed_us, end_us)]
        counted = [read for read in asked if nodes.could_answer(read, fault["at_us"])]
        if not changed_us and label in without_quorum:
            continue
        if not changed_us:
            untested.append(because("nothing_changed", fault=label, nodes=isolated))
        elif not any(o.op == "query" for o in done):
            untested.append(because("silent_during", fault=label))
        elif {o.node for o in asked} != set(isolated):
            untested.append(because("not_asked", fault=label, nodes=isolated))
        elif down := sorted(set(isolated) - {read.node for read in counted}):
            untested.append(because("not_serving", fault=label, nodes=down))
        else:
            answers = f"{sum(read in done for read in counted):,} of {len(counted):,}"
            tested.append(f"cut off by {label}, {names} answered {answers} reads that could have been stale")
    return tested, untested


class _WorkingNodes:
    """Tells a node that withholds its answers because it is cut off from one that has none to give."""

    def __init__(self, run: RecordedRun, operations: Sequence[Operation]) -> None:
        reads = sorted((o for o in operations if o.op == "query"), key=lambda read: read.returned or 0)
        self._reads = {node: [read for read in reads if read.node == node] for node in run.facts["nodes"]}
        self._stops = [(cut.nodes, cut.at_us, cut.restored_at_us or math.inf) for cut in run.cuts]
        stopping = [one for one in run.facts["faults"] if IN_SCENARIOS[one["kind"]].harm == "stops"]
        self._stops += [(nodes_of(one), one["at_us"], one["until_us"]) for one in stopping]
        first_us = min([cut.at_us for cut in run.cuts] + [fault["at_us"] for fault in run.facts["faults"]], default=0)
        in_calm = [{read.outcome for read in own if (read.returned or 0) < first_us} for own in self._reads.values()]
        # In some systems only the leader reads. A refusal is then all that can be expected of another node.
        self._signs_of_life = ("ok", "refused") if {"refused"} in in_calm else ("ok",)

    def could_answer(self, read: Operation, cut_off_us: int) -> bool:
        """Return whether the node of a read has answered it, or was serving until the partition and has not been stopped."""
        if read.outcome == "ok":
            return True
        own = self._reads[read.node or ""]
        ended = own[: bisect_right(own, read.returned or 0, key=lambda other: other.returned or 0)]
        for earlier in reversed(ended):
            alive_us = earlier.returned or 0
            if earlier.outcome in self._signs_of_life:
                return not any(
                    read.node in nodes and begin_us < (read.returned or 0) and alive_us < end_us
                    for nodes, begin_us, end_us in self._stops
                )
            if alive_us < cut_off_us:
                break
        return False


def _could_be_stale(read: Operation, changed_us: dict[str, int], end_us: int) -> bool:
    """`changed_us`: register -> when the majority first changed it. `end_us`: the heal."""
    if read.outcome == "ok" and (read.returned or 0) <= end_us:
        return read.invoke > changed_us.get(key_of(read), end_us)
    return (read.returned or end_us) > min(changed_us.values(), default=end_us)  # the node has withheld its answer


def cut_off(nodes: Sequence[str], pairs: Collection[str]) -> list[str]:
    """Return the nodes that hear no majority, if the others are one. `pairs`: the blocked links, as `sender>receiver`."""
    isolated = [node for node in nodes if 2 * sum(f"{other}>{node}" not in pairs for other in nodes) <= len(nodes)]
    return isolated if 2 * len(isolated) < len(nodes) else []
