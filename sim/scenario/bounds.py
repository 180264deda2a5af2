"""Limits for the numbers and names in a scenario (the description of an experiment), and checks that involve several keys."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from consensus.quorum import most_witnesses
from sim.scenario.targets import ALL
from sim.typed_table import Bounds, ScenarioError, check_number, shown, suggest

if TYPE_CHECKING:
    from sim.scenario.scenario import ClusterShape, PowerCut

MAX_NODES: Final = 25
"""The largest number of nodes that a local cluster supports."""
DAY: Final = 86_400.0
HOUR: Final = 3_600.0
"""A day and an hour in seconds."""
HOUR_MS: Final = 3_600_000
DAY_MS: Final = 86_400_000

TOP: Final[Mapping[str, Bounds]] = {"evaluate_last": (1, 100_000_000), "seconds": (0, DAY)}
TABLES: Final[Mapping[str, Mapping[str, Bounds]]] = {
    "cluster": {"nodes": (1, MAX_NODES), "founders": (0, MAX_NODES), "witnesses": (0, MAX_NODES), "domains": (1, MAX_NODES),
        "stop": (0, MAX_NODES), "lie": (0, MAX_NODES), "rank_per_s": (0, 1_000_000), "cold_s": (0, HOUR)},
    "workload": {
        "clients": (1, 256), "per_s": (0.1, 10_000), "keys": (1, 10_000), "read": (0, 1), "cas": (0, 1),
        "linearizable": (0, 1), "bounded": (0, 1), "any": (0, 1), "max_age_ms": (0, HOUR_MS), "deadline_s": (0.01, HOUR),
        "patience_ms": (1, HOUR_MS),
    },
    "writes": {"per_s": (0.1, 10_000), "batch": (1, 256), "interactions": (0, 100_000_000),
        "before": (0, 100_000_000), "deadline_s": (0.01, HOUR)},
    "rank": {
        "per_s": (0, 10_000), "k": (1, 1000), "any": (0, 1), "bounded": (0, 1), "linearizable": (0, 1),
        "max_age_ms": (0, HOUR_MS), "patience_ms": (1, HOUR_MS), "retries": (0, 100), "hedge_ms": (0, HOUR_MS),
        "fallback_after_ms": (0, HOUR_MS),
    },
    "cuts": {"at_s": (0, DAY), "dark_s": (0.01, HOUR), "battery_s": (0, HOUR)},
    "faults": {
        "at_s": (0, DAY), "for_s": (0.01, HOUR), "delay_ms": (0, 60_000), "jitter_ms": (0, 60_000),
        "kbytes_per_s": (0, 1_000_000_000), "share": (0, 0.95),
    },
    "liars": {},
    "steady": {"in_time": (0, 1), "seconds": (0.5, HOUR)},
    "stop": {"in_time": (0, 1), "seconds": (0.5, HOUR)},
    "protections": {},
    "require": {
        "min_cuts": (0, 10_000), "min_writes_per_s": (0, 10_000), "max_outage_ms": (0, DAY_MS), "max_progress_ms": (0, DAY_MS),
        "max_times_slower": (1, 1000), "min_in_time": (0, 1), "max_recovery_s": (0, HOUR),
        "rank_requests_may_fail": (0, 100_000_000), "max_quality_change": (0, 1), "max_quality_below_reference": (0, 1),
    },
}  # fmt: skip
"""The allowed range of every number in a scenario: `TOP` for the keys outside of tables, `TABLES` for each table. A test compares
docs/how-to/write-a-scenario.md with this table."""

_NAME: Final = re.compile(r"[A-Za-z0-9_-][A-Za-z0-9_.-]{0,79}")
_LONGEST_TITLE: Final = 200


def name_of(stem: str) -> str:
    """Returns a valid scenario name, derived from the name of its file."""
    return re.sub(r"[^A-Za-z0-9_.-]", "-", stem).lstrip(".")[:80] or "scenario"


def check_words(name: str, title: str, hypothesis: str, where: str) -> None:
    """Check name, title and hypothesis. The name becomes part of a run's folder name, so it must not contain a path. Raises
    ScenarioError."""
    if not _NAME.fullmatch(name):
        raise ScenarioError(
            f"{where}: name must be at most 80 letters (a to z), digits, dots, dashes and underscores, not starting with a dot, "
            f"not {shown(name)}"
        )
    for key, text in (("title", title), ("hypothesis", hypothesis)):
        if not text.isprintable() or len(text) > _LONGEST_TITLE:
            raise ScenarioError(f"{where}: {key} must be one line of at most {_LONGEST_TITLE} characters, not {shown(text)}")


def check_shape(shape: ClusterShape, where: str) -> None:
    """Check that the numbers in [cluster] fit together, and that nodes accept the values for [timing] and [storage]. Raises
    ScenarioError."""
    if shape.founders > shape.nodes or (shape.founders and shape.protocol != "raft"):
        raise ScenarioError(f"{where}: [cluster] founders must be at most the number of nodes, and needs the protocol raft")
    most = most_witnesses(shape.nodes)
    if shape.witnesses > most or (shape.witnesses and shape.protocol != "raft"):
        raise ScenarioError(
            f"{where}: [cluster] witnesses: at most {most} of {shape.nodes} nodes, and only with the protocol raft"
        )
    if shape.domains > shape.nodes:
        raise ScenarioError(
            f"{where}: [cluster] domains must be from 1 to the number of nodes, {shape.nodes}, not {shape.domains}"
        )
    if shape.timing or shape.storage:
        # Imported here because it is slow, and few users of this module need it.
        from node.io.config import config

        _check_numbers(shape.timing, config.Timing(), f"{where}: [cluster] timing")
        _check_numbers(shape.storage, config.Storage(), f"{where}: [cluster] storage")


def _check_numbers(given: Mapping[str, int], defaults: Any, where: str) -> None:
    known = {item.name: item.metadata for item in dataclasses.fields(defaults) if "low" in item.metadata}
    for key, value in given.items():
        if key not in known:
            raise ScenarioError(f"{where}: unknown key {shown(key)}; {suggest(key, known)}")
        check_number(value, (known[key]["low"], known[key]["high"]), f"{where}: {key}")


def check_cuts(cuts: Sequence[PowerCut], shape: ClusterShape, where: str) -> None:
    """Check that each power cut names an existing domain, and that no domain is cut again while it has no power. (A domain is a
    group of nodes with a common power supply.) Which domain `leader` and `untouched` select is only known during the run, so
    their overlaps with named domains are not found. Raises ScenarioError."""
    times = [cut.at_s for cut in cuts]
    if times != sorted(times):
        raise ScenarioError(f"{where}: [[cuts]] must be sorted by at_s")
    domains = list(dict.fromkeys(shape.domain_of.values()))
    known = ["leader", "untouched", ALL, *domains]
    until: dict[str, tuple[float, int]] = {}
    for place, cut in enumerate(cuts, 1):
        if cut.domain not in known:
            raise ScenarioError(
                f"{where}: [[cuts]] number {place}: domain must be one of {', '.join(known)}, not {shown(cut.domain)}"
            )
        if cut.battery_s and (cut.domain not in (ALL, "leader", *domains) or cut.battery_s > cut.at_s):
            raise ScenarioError(
                f"{where}: [[cuts]] number {place}: battery_s needs a domain's name, 'leader' or {ALL!r}, and is at most at_s"
            )
        named = [ALL, cut.domain] if cut.domain in domains else [ALL]
        rivals = list(until) if cut.domain == ALL else named
        for rival in rivals:
            end, earlier = until.get(rival, (0.0, 0))
            if cut.at_s < end:
                raise ScenarioError(
                    f"{where}: [[cuts]] number {place} of {cut.domain!r} begins at {cut.at_s:g} s, before number {earlier} of "
                    f"{rival!r} ends at {end:g} s; a domain without power cannot be cut again"
                )
        until[cut.domain] = max(until.get(cut.domain, (0.0, 0)), (cut.at_s + cut.dark_s, place))
