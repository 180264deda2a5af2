"""Checks that a hostile client does not slow down other clients much more than a harmless program that uses as much CPU
time. The harmless program is needed for comparison, because all nodes run on one machine."""

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import numpy as np

from sim.check.delay import Delay, late_requests
from sim.check.history import Operation
from sim.check.records import FaultRecord
from sim.check.verdict import Check

HOSTILE = "hostile"
BUSY = "busy"
MAX_MORE_UNANSWERED = 0.01
"""The share of operations that an attack may leave without an answer: as many as the 99th percentile leaves out."""
ELECTION_US = 500_000
"""The cause of an election lies within this time before the first sample with the new term."""


def check_under_attack(
    operations: Sequence[Operation], faults: Sequence[FaultRecord], max_ratio: float, metrics: Iterable[Mapping[str, Any]] = ()
) -> list[Check]:
    """Compare the effects of the faults `hostile` (attacks) with those of the faults `busy` (the harmless program).

    Compares latency and elections if the run had both kinds, and checks the nodes' memory use if it was measured.
    `faults`: the records of all faults, as in run.json. `max_ratio`: highest allowed ratio of the 99th percentile latencies.
    `metrics`: the rows of metrics.jsonl, which tell when the elections were.
    """
    attacks, controls = ([f for f in faults if f["kind"] == kind and "elections" in f] for kind in (HOSTILE, BUSY))
    checks: list[Check] = []
    if attacks and controls:
        (attacked, lost), (normal, control_lost) = _split_by_outcome(operations, attacks), _split_by_outcome(operations, controls)
        attack_ms, control_ms = percentile_99_ms(attacked), percentile_99_ms(normal)
        attack_terms, control_terms = (sum(fault["elections"] for fault in kind) for kind in (attacks, controls))
        # The percentile knows only answered operations. An attack must not look good because its victims got no answer.
        sent = [*attacked, *lost]
        lost_share = len(lost) / max(1, len(sent))
        starved = lost_share > len(control_lost) / max(1, len(normal) + len(control_lost)) + MAX_MORE_UNANSWERED
        unanswered = f"; {lost_share:.1%} of the operations got no answer during the attack" if starved else ""
        limit_ms = max_ratio * control_ms
        # The number of new terms is negative if no node told its term at the end of a fault.
        terms_known = all(fault["elections"] >= 0 for fault in [*attacks, *controls])
        checks = [
            Check(
                "latency_under_attack",
                attack_ms <= limit_ms and not starved,
                f"99th percentile latency: {attack_ms:.1f} ms during the attack, {control_ms:.1f} ms while a harmless program "
                f"used as much CPU time; allowed {max_ratio:g} times as much{unanswered}",
                min(len(attacked), len(normal)),
                delays=[] if math.isinf(limit_ms) else late_requests(sent, int(limit_ms * 1000)),
                # The percentile is interpolated, so it may be too high with exactly one slow operation in a hundred.
                tolerated=max(0, len(sent) - 1) // 100,
            ),
            Check(
                "leader_under_attack",
                attack_terms <= control_terms or not terms_known,
                f"{attack_terms} new terms during the attack, {control_terms} while the harmless program ran",
                int(terms_known),
                delays=_elections_during(attacks, metrics),
                tolerated=control_terms,
            ),
        ]
    memory = [(node, use) for attack in attacks for node, use in attack.get("memory", {}).items()]
    if memory:
        over = [f"{node} used {use['more'] >> 20} MiB more memory" for node, use in memory if use["more"] > use["budget"]]
        _, most = max(memory, key=lambda item: item[1]["more"])
        checks.append(
            Check(
                "memory_under_attack",
                not over,
                "; ".join(over)
                or f"no node used more than {most['more'] >> 20} MiB of additional memory during the attack; allowed "
                f"{most['budget'] >> 20} MiB",
                len(memory),
            )
        )
    return checks


def _split_by_outcome(operations: Sequence[Operation], faults: Sequence[FaultRecord]) -> tuple[list[Operation], list[Operation]]:
    """Return the operations that began during one of the faults: those that succeeded, and the others."""
    sent = [o for o in operations if any(fault["at_us"] <= o.invoke < fault["until_us"] for fault in faults)]
    return [o for o in sent if o.outcome == "ok" and o.returned is not None], [o for o in sent if o.outcome != "ok"]


def _elections_during(attacks: Sequence[FaultRecord], metrics: Iterable[Mapping[str, Any]]) -> list[Delay]:
    """Return a delay for each new term during an attack."""
    delays, term = [], 0
    for row in metrics:
        if "event" in row or row.get("term", 0) <= term:
            continue
        if any(attack["at_us"] <= row["t"] <= attack["until_us"] + ELECTION_US for attack in attacks):
            delays += [Delay(row["t"] - ELECTION_US, row["t"], ELECTION_US, ended=False)] * (row["term"] - term)
        term = row["term"]
    return delays


def percentile_99_ms(operations: Sequence[Operation]) -> float:
    """Return the 99th percentile of the latencies of successful operations, in milliseconds. Infinite if there are none."""
    latencies_us = [(o.returned or 0) - o.invoke for o in operations]
    return float(np.percentile(latencies_us, 99)) / 1000 if latencies_us else float("inf")
