"""The figures that sum up a drill. The exported table `run` has them as its columns, and comparisons of runs show them."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from sim.check.verdict import RunVerdict

MODEL_TIERS: Final = ("fresh", "stale")
"""The tiers of answers that the model has given. Any other tier is the name of a fallback, such as `popularity`, or `none` for a
request without an answer."""


@dataclass(slots=True, frozen=True, kw_only=True)
class RunFigures:
    """One run. A field is None if the run did not measure it. A *request* is a rank request, or a read if the load is key-value.

    docs/reference/tables.md describes every field."""

    scenario: str
    seed: int
    protocol: str
    workload: str
    links: str
    passed: bool
    void: bool
    failed_checks: int
    begin_us: int | None
    load_begin_us: int | None
    load_end_us: int | None
    cuts: int
    faults: int
    acked_updates: int
    acked_updates_lost: int
    writes_per_s: float | None
    write_p50_ms: float | None
    write_p99_ms: float | None
    write_max_ms: float | None
    longest_write_outage_ms: float | None
    requests: int
    requests_failed_share: float | None
    in_time_share: float | None
    fresh_share: float | None
    stale_share: float | None
    fallback_share: float | None
    request_p50_ms: float | None
    request_p99_ms: float | None
    request_max_ms: float | None
    age_p50_ms: float | None
    age_p99_ms: float | None
    age_max_ms: float | None
    fresh_again_s: float | None
    hr_at_10: float | None
    ndcg_at_10: float | None
    alarms_missed: int | None
    alarms_false: int | None
    full_hr_at_10: float | None
    full_ndcg_at_10: float | None
    write_availability: float | None
    read_availability: float | None


def figures_of(verdict: RunVerdict, facts: Mapping[str, Any] | None = None) -> RunFigures:
    """Returns the figures of a run. `verdict`, `facts`: the contents of its verdict.json and run.json; without `facts`, the times
    of the load are missing."""
    facts = facts or {}
    writes, availability = verdict.get("writes") or {}, verdict.get("availability") or {}
    goodput, alarms = verdict.get("goodput"), verdict.get("alarms")
    requests, tiers = verdict.get("rank_requests", 0), dict(verdict.get("rank_requests_by_tier") or {})
    unanswered = tiers.pop("none", 0)
    fallbacks = requests - unanswered - sum(tiers.get(tier, 0) for tier in MODEL_TIERS)
    tiered = 0 if "system" in verdict else requests  # another program does not say how fresh an answer is
    latency, waited, age = writes.get("latency_us"), availability.get("latency_us"), availability.get("age_us")
    return RunFigures(
        scenario=verdict.get("scenario", ""),
        seed=verdict.get("seed", 0),
        protocol=verdict.get("protocol", ""),
        workload=verdict.get("workload", ""),
        links=verdict.get("links", ""),
        passed=verdict["passed"],
        void=verdict["void"],
        failed_checks=sum(not check["passed"] for check in verdict["checks"]),
        begin_us=verdict.get("begin_us"),
        load_begin_us=facts.get("load_begin_us"),
        load_end_us=facts.get("load_end_us"),
        cuts=len(verdict["cuts"]),
        faults=len(verdict.get("faults", ())),
        acked_updates=verdict["acked_updates"],
        acked_updates_lost=verdict["acked_updates_lost"],
        writes_per_s=writes.get("per_s"),
        write_p50_ms=_ms(latency, "p50"),
        write_p99_ms=_ms(latency, "p99"),
        write_max_ms=_ms(latency, "max"),
        longest_write_outage_ms=max((outage["gap_us"] / 1000 for outage in verdict["write_outages"]), default=None),
        requests=requests,
        requests_failed_share=_share(verdict.get("rank_requests_failed", 0), requests),
        in_time_share=goodput.get("share") if goodput and goodput.get("asked") else None,
        fresh_share=_share(tiers.get("fresh", 0), tiered),
        stale_share=_share(tiers.get("stale", 0), tiered),
        fallback_share=_share(fallbacks, tiered),
        request_p50_ms=_ms(waited, "p50"),
        request_p99_ms=_ms(waited, "p99"),
        request_max_ms=_ms(waited, "max"),
        age_p50_ms=_ms(age, "p50"),
        age_p99_ms=_ms(age, "p99"),
        age_max_ms=_ms(age, "max"),
        fresh_again_s=goodput.get("fresh_again_s") if goodput else None,
        hr_at_10=(verdict.get("hr_at_10") or {}).get("with_cuts"),
        ndcg_at_10=(verdict.get("ndcg_at_10") or {}).get("with_cuts"),
        alarms_missed=len(alarms["missed"]) if alarms and "missed" in alarms else None,
        alarms_false=len(alarms["false"]) if alarms and "false" in alarms else None,
        full_hr_at_10=(verdict.get("full_hr_at_10") or {}).get("with_cuts"),
        full_ndcg_at_10=(verdict.get("full_ndcg_at_10") or {}).get("with_cuts"),
        write_availability=verdict["service"]["run"]["write_availability"] if "service" in verdict else None,
        read_availability=verdict["service"]["run"]["read_availability"] if "service" in verdict else None,
    )


def _ms(percentiles: Mapping[str, int] | None, name: str) -> float | None:
    return percentiles[name] / 1000 if percentiles else None


def _share(part: int, whole: int) -> float | None:
    return round(part / whole, 6) if whole else None
