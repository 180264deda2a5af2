"""Puts the service of a run (`sim.check.run.service`) into words, for the terminal and the report."""

import math

from sim.check.run.service import GOOD_SHARE, SLOW_MS
from sim.check.verdict import PeriodJson, RunVerdict


def percent(share: float | None) -> str:
    """Rounds down, so that 100 % means all."""
    return "not measured" if share is None else f"{math.floor(round(share * 100, 6))} %"


def of_whole_run(verdict: RunVerdict) -> str:
    """Returns one line. It is empty for a run without load, and for a stored verdict without these figures."""
    if "service" not in verdict or (run := verdict["service"]["run"])["write_availability"] is None:
        return ""
    text = f"Writes were served {percent(run['write_availability'])} of the time"
    if run["read_availability"] is not None:
        text += f", reads {percent(run['read_availability'])}"
    if run["fresh_share"] is not None:
        text += f"; {percent(run['fresh_share'])} of answers were fresh"
    return f"{text}."


def of_worst_period(verdict: RunVerdict) -> str:
    """Returns a sentence if service clearly fell, or else an empty string."""
    if "service" not in verdict or (worst := verdict["service"]["worst"]) is None:
        return ""
    service = verdict["service"]
    shares = {
        f"writes were served within {service['write_limit_ms']:g} ms for {{}} of that time": worst["write_availability"],
        f"reads were served within {service['read_limit_ms']:g} ms for {{}} of that time": worst["read_availability"],
        "{} of the answers were fresh": worst["fresh_share"],
    }
    parts = [text.format(percent(share)) for text, share in shares.items() if share is not None and share < GOOD_SHARE]
    if not parts and worst["slow_share"]:
        parts.append(f"requests took more than {SLOW_MS} ms for {percent(worst['slow_share'])} of that time")
    medians = {"write": worst["write_p50_ms"], "read": worst["read_p50_ms"]}
    parts += [f"the median successful {what} took {ms:,.0f} ms" for what, ms in medians.items() if ms and ms >= SLOW_MS]
    events = f" ({', '.join(worst['events'])})" if worst["events"] else ""
    return f"Service was worst from {_when(worst, verdict)}{events}: {'; '.join(parts) or 'some answers were stale'}."


def rows(verdict: RunVerdict) -> list[list[str]]:
    """Returns the report's table: a row for the run, for each cut and fault, and for the worst period."""
    if "service" not in verdict:
        return []
    service = verdict["service"]
    periods = {"whole run": service["run"], **{one["events"][0]: one for one in service["events"]}}
    if service["worst"]:
        periods["worst period"] = service["worst"]
    table = []
    for name, period in periods.items():
        shares = map(percent, (period["write_availability"], period["read_availability"], period["fresh_share"]))
        medians = ("none" if ms is None else f"{ms:,.1f} ms" for ms in (period["write_p50_ms"], period["read_p50_ms"]))
        table.append([name, _when(period, verdict), *shares, *medians])
    return table


def _when(period: PeriodJson, verdict: RunVerdict) -> str:
    return f"{(period['begin_us'] - verdict['begin_us']) / 1e6:.1f} to {(period['end_us'] - verdict['begin_us']) / 1e6:.1f} s"
