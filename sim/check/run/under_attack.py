"""Checks that a hostile client does not slow down other clients much more than a harmless program that uses as much CPU
time. The harmless program is needed for comparison, because all nodes run on one machine."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from sim.check.history import Operation
from sim.check.records import FaultRecord
from sim.check.verdict import Check

HOSTILE = "hostile"
BUSY = "busy"
MAX_MORE_UNANSWERED = 0.01
"""The share of operations that an attack may leave without an answer: as many as the 99th percentile leaves out."""


def check_under_attack(operations: Sequence[Operation], faults: Sequence[FaultRecord], max_ratio: float) -> list[Check]:
    """Compare the effects of the faults `hostile` (attacks) with those of the faults `busy` (the harmless program).

    Compares latency and elections if the run had both kinds, and checks the nodes' memory use if it was measured.
    `faults`: the records of all faults, as in run.json. `max_ratio`: highest allowed ratio of the 99th percentile latencies.
    """
    attacks, controls = ([f for f in faults if f["kind"] == kind and "elections" in f] for kind in (HOSTILE, BUSY))
    checks: list[Check] = []
    if attacks and controls:
        attacked, normal = operations_during(operations, attacks), operations_during(operations, controls)
        attack_ms, control_ms = percentile_99_ms(attacked), percentile_99_ms(normal)
        attack_terms, control_terms = (sum(fault["elections"] for fault in kind) for kind in (attacks, controls))
        # The percentile knows only answered operations. An attack must not look good because its victims got no answer.
        attack_lost, control_lost = (_share_unanswered(operations, kind) for kind in (attacks, controls))
        starved = attack_lost > control_lost + MAX_MORE_UNANSWERED
        unanswered = f"; {attack_lost:.1%} of the operations got no answer during the attack" if starved else ""
        # The number of new terms is negative if no node told its term at the end of a fault.
        terms_known = all(fault["elections"] >= 0 for fault in [*attacks, *controls])
        checks = [
            Check(
                "latency_under_attack",
                attack_ms <= max_ratio * control_ms and not starved,
                f"99th percentile latency: {attack_ms:.1f} ms during the attack, {control_ms:.1f} ms while a harmless program "
                f"used as much CPU time; allowed {max_ratio:g} times as much{unanswered}",
                min(len(attacked), len(normal)),
            ),
            Check(
                "leader_under_attack",
                attack_terms <= control_terms or not terms_known,
                f"{attack_terms} new terms during the attack, {control_terms} while the harmless program ran",
                int(terms_known),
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


def operations_during(operations: Sequence[Operation], faults: Sequence[FaultRecord]) -> list[Operation]:
    """Return the successful operations that began during one of the faults."""
    return [
        o
        for o in operations
        if o.returned is not None and o.outcome == "ok" and any(f["at_us"] <= o.invoke < f["until_us"] for f in faults)
    ]


def unanswered_during(operations: Sequence[Operation], faults: Sequence[FaultRecord]) -> list[Operation]:
    """Return the operations that began during one of the faults, and did not succeed."""
    return [o for o in operations if o.outcome != "ok" and any(f["at_us"] <= o.invoke < f["until_us"] for f in faults)]


def _share_unanswered(operations: Sequence[Operation], faults: Sequence[FaultRecord]) -> float:
    unanswered = len(unanswered_during(operations, faults))
    return unanswered / max(1, unanswered + len(operations_during(operations, faults)))


def percentile_99_ms(operations: Sequence[Operation]) -> float:
    """Return the 99th percentile of the latencies of successful operations, in milliseconds. Infinite if there are none."""
    latencies_us = [(o.returned or 0) - o.invoke for o in operations]
    return float(np.percentile(latencies_us, 99)) / 1000 if latencies_us else float("inf")
