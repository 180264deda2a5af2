"""Checks that a system still has what it acknowledged, by the last reading of its nodes (`read_back.py`)."""

import math
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from sim.check.formats.own import as_texts
from sim.check.general import CAS, READ, Op
from sim.check.history import WRITER
from sim.check.reasons import Reason, because
from sim.check.verdict import Check, NotMade, Result, Void
from sim.drill.judge import RecordedRun
from sim.drill.systems.load import key_of
from sim.drill.systems.read_back import Agreement, ReadBack

TRADE_OFF = ". This is a documented trade-off of these settings"


class KeptWrites:
    """The checks `writes_kept`, `overwrites_kept`, `replicas_complete` and `refused_stay_out`."""

    def __init__(self, run: RecordedRun) -> None:
        self._run = run
        unique = [o for o in run.operations if o.client.startswith(WRITER)]
        self.acknowledged = {key_of(o): o for o in unique if o.outcome == "ok"}
        self._refused = sum(o.outcome == "refused" and o.attempts > 0 for o in unique)
        self._readings = {node: ReadBack(**found) for node, found in run.facts.get("read_back", {}).items()}
        self._read = {node: found for node, found in self._readings.items() if found.complete}
        self.agreement = (
            Agreement(**run.facts["agreement"]) if "agreement" in run.facts else Agreement(failures=run.facts["behind"])
        )
        self.blind = self._why_blind()
        """Why the reading shows neither a loss nor that there is none; None if it can show one."""
        self.lost: set[str] = set()
        """The unique keys that no node has."""
        if not self.blind:
            self.lost = set(self.acknowledged).intersection(*(found.missing for found in self._read.values()))

    def _why_blind(self) -> Reason | None:
        if self.agreement.adapter_bug:
            return because("quoted", text=self.agreement.adapter_bug)
        if not self._read:
            return because("no_node_read")
        # A node that is still recovering may have what the others lack, unless the system has gone on without it.
        unread = [node for node, found in self._readings.items() if not found.complete and not found.refuses]
        if unread and not any(found.current for found in self._read.values()):
            return because("nodes_unread", nodes=unread)
        return None

    def checks(self) -> Iterator[Result]:
        """Yield the result of each check. A failure stands in any case, but a pass needs nodes that agree."""
        if self.blind:
            yield Void(because("not_read_back", why=self.blind))
            yield from (NotMade(name, self.blind) for name in ("writes_kept", "overwrites_kept"))
            return
        for result in (self._unique_keys(), *self._overwrites(), *self._replicas(), *self._refusals()):
            if isinstance(result, Check) and result.passed and self.agreement.obstacle:
                yield NotMade(result.name, because("no_agreement", obstacle=self.agreement.obstacle))
            else:
                yield result

    def _trade_off(self) -> str:
        return "" if self._run.facts["system"]["durable"] else TRADE_OFF

    def _unique_keys(self) -> Check:
        count = len(self.acknowledged)
        if not self.lost:
            return Check("writes_kept", True, f"all {count:,} acknowledged writes of unique keys were read back", count)
        key = min(self.lost, key=lambda key: self.acknowledged[key].invoke)
        first = self.acknowledged[key]
        detail = f"{len(self.lost):,} of {count:,} acknowledged writes are lost. The first is {key}, acknowledged by {first.node}"
        events = [(cut.at_us, f"cut {number}") for number, cut in enumerate(self._run.cuts, 1)]
        events += [(fault["at_us"], fault["label"]) for fault in self._run.facts["faults"]]
        during = [one["label"] for one in self._run.facts["faults"] if one["at_us"] <= first.invoke < one["until_us"]]
        if during:
            detail += f" during {during[0]}"
        elif later := [event for event in events if event[0] >= first.invoke]:
            detail += f" {max(0, min(later)[0] - (first.returned or 0)) / 1000:,.0f} ms before {min(later)[1]}"
        if wrong := {key: value for found in self._read.values() for key, value in found.wrong.items() if key in self.lost}:
            detail += f". {len(wrong):,} have a value that was not written: {min(wrong)} is {wrong[min(wrong)]!r}"
        if self.agreement.obstacle:
            detail += f". More may be lost, because the nodes never agreed: {self.agreement.obstacle}"
        return Check("writes_kept", False, detail + self._trade_off(), count)

    def _overwrites(self) -> list[Result]:
        name = "overwrites_kept"
        if "agreement" not in self._run.facts:
            return [NotMade(name, because("overwrites_unread"))]
        changes: dict[str, list[Op]] = defaultdict(list)
        for op in as_texts([o for o in self._run.operations if not o.client.startswith(WRITER)]):
            if op.kind != READ:
                changes[str(op.key)].append(op)
        overwritten = {key: ops for key, ops in changes.items() if sum(op.returned is not None for op in ops) > 1}
        if not overwritten:
            return [Void(because("no_overwrite")), NotMade(name, because("no_overwrite"))]
        problems = []
        for key, ops in overwritten.items():
            values = [found.overwritten.get(key) for found in self._read.values()]
            if not any(value in final_values(ops) for value in values):
                last = max((op for op in ops if op.returned is not None), key=lambda op: op.invoke)
                has = "no value" if values[0] is None else repr(values[0])
                problems.append(f"{key} has {has}, but {last.value!r} was acknowledged")
            elif (twice := replaced_twice(ops)) is not None:
                problems.append(f"two compare-and-sets of {key} have both replaced {twice!r}")
        count = len(overwritten)
        if not problems:
            return [Check(name, True, f"all {count:,} overwritten keys have their last acknowledged values", count)]
        detail = f"{len(problems):,} of {count:,} overwritten keys have lost an acknowledged write: {problems[0]}"
        return [Check(name, False, detail + self._trade_off(), count)]

    def _replicas(self) -> Iterator[Check | NotMade]:
        name, read = "replicas_complete", self._read
        if len(self._readings) == 1:
            return
        count = len(self.acknowledged) * len(read)
        # Different answers are evidence, whoever gave them. Equal ones may all have come from the leader.
        if differences := self._differences():
            yield Check(name, False, "; ".join(differences), count)
        elif not self._run.facts["system"].get("reads_own_copy"):
            yield NotMade(name, because("copies_unknown"))
        elif unread := [node for node in self._readings if node not in read]:
            yield NotMade(name, because("nodes_unread", nodes=unread))
        else:
            yield Check(name, True, f"all {len(read)} nodes have the same keys and values", count)

    def _differences(self) -> list[str]:
        if "agreement" in self._run.facts and not self.agreement.in_touch:
            return []
        current = {node: found for node, found in self._read.items() if found.current}
        differences = [
            f"{node} has later writes, but lacks {len(found.missing) - len(self.lost):,} that another node has"
            for node, found in current.items()
            if len(found.missing) > len(self.lost)
        ]
        values: Mapping[str, set[str | None]] = {
            key: {other.overwritten.get(key) for other in current.values()}
            for found in current.values()
            for key in found.overwritten
        }
        if differing := [key for key, found in values.items() if len(found) > 1]:
            differences.append(f"the nodes have different values of {len(differing):,} overwritten keys, such as {differing[0]}")
        return differences

    def _refusals(self) -> Iterator[Check]:
        if self._refused:
            present = sorted({*found.refused_found for found in self._read.values()})
            detail = f"{len(present):,} refused writes took effect, such as {present[0]}" if present else ""
            yield Check(
                "refused_stay_out", not present, detail or f"{self._refused:,} refused writes had no effect", self._refused
            )


def final_values(changes: Sequence[Op]) -> list[object]:
    """Return the values that a key may have after these changes: all that no acknowledged change has followed."""
    last_begin = max(op.invoke for op in changes if op.returned is not None)
    return [op.value for op in changes if (math.inf if op.returned is None else op.returned) >= last_begin]


def replaced_twice(changes: Sequence[Op]) -> str | None:
    """Return a value that two acknowledged compare-and-sets have expected. Values are unique, so one of the two is lost."""
    seen: set[object] = set()
    for op in changes:
        if op.kind == CAS and op.returned is not None:
            if op.expected in seen:
                return str(op.expected)
            seen.add(op.expected)
    return None
