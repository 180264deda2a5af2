"""Creates the report of a drill, `report.html`.

The page needs no other files, because it contains all styles, drawings and scripts. If scripts are disabled, only the crosshair
on the timeline is missing.
"""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import jinja2
from markupsafe import Markup

from node.io import private_files
from node.wording import duration
from sim.check.catalogue import kind_of
from sim.check.records import nodes_of
from sim.check.run.availability import REJOIN_US, rates
from sim.check.run.decision import decision_of
from sim.check.verdict import RunVerdict, is_empty, sentence
from sim.report import service, simulated
from sim.report.counterexample import counterexample
from sim.report.data import Run, later_gaps, load_run
from sim.report.facts import shown_in_page
from sim.report.timeline import CLOSE_PANELS, fault_counts, timeline

_HERE: Final = Path(__file__).parent
_CLOSE_BEFORE_US: Final = 300_000
_CLOSE_AFTER_US: Final = 900_000
"""Time before and after a power cut that its close-up shows. If the write outage is longer, the close-up ends later."""


def render(run_folder: Path) -> Path:
    """Write `report.html` to the folder of a finished run and return its path. Raises RunFolderError, HistoryError or
    OSError."""
    run = load_run(run_folder)
    path = run_folder / "report.html"
    private_files.write_text(path, page(run))
    return path


def template(path: Path) -> jinja2.Template:
    """Returns the template of a page, in which users' texts stay text."""
    environment = jinja2.Environment(
        loader=jinja2.FileSystemLoader(path.parent),
        autoescape=True,
        undefined=jinja2.StrictUndefined,
        finalize=shown_in_page,
        trim_blocks=True,
    )
    return environment.get_template(path.name)


def style(*names: str) -> str:
    """Returns style sheets. `style.css` has the colours and the drawings, and `page.css` the layout of a page."""
    return "".join((_HERE / name).read_text(encoding="utf-8") for name in names)


def page(run: Run) -> str:
    verdict = run.verdict
    decision = decision_of(verdict)
    return template(_HERE / "report.html.j2").render(
        run=run,
        v=verdict,
        simulated=simulated.NOTE if simulated.is_simulated(verdict) else "",
        state=decision.outcome.capitalize(),
        made=[check for check in verdict["checks"] if not is_empty(check)],
        not_made=decision.as_json()["not_made"],
        headline=_headline(verdict),
        sentence=sentence(verdict),
        worst_period=service.of_worst_period(verdict),
        service=service.rows(verdict),
        style=Markup(style("style.css", "page.css")),
        cards=_system_cards(verdict) if "system" in verdict else _cards(verdict),
        system=verdict.get("system"),
        timeline=Markup(timeline(run)),
        counterexample=counterexample(run),
        cuts=_cuts(run),
        rejoin=duration(REJOIN_US),
        later=[f"{gap['gap_us'] / 1000:.0f} ms at {(gap['begin_us'] - run.begin_us) / 1e6:.2f} s" for gap in later_gaps(verdict)],
        faults=_faults(run),
        is_ranking=verdict.get("workload", "ranking") == "ranking",
        asked="Rank requests" if verdict.get("workload", "ranking") == "ranking" else "Reads",
        latencies=_latencies(verdict["availability"]),
        shares=_shares(verdict["availability"]),
        quality=_quality(verdict),
        series=_series(run),
    )


def _headline(verdict: RunVerdict) -> str:
    """Returns the verdict in so few words that they fit into two lines of a phone."""
    if lost := verdict["acked_updates_lost"]:
        return f"{lost:,} of {verdict['acked_updates']:,} acknowledged writes lost"
    if failed := sum(not check["passed"] for check in verdict["checks"]):
        return f"{failed} of {len(verdict['checks'])} checks failed"
    if verdict["void"]:
        return "The run proves nothing"

    is_counted = all(check["name"] != "writes_kept" for check in verdict.get("not_made", ()))
    return "No acknowledged write was lost" if is_counted else "No check failed"


def _card(name: str, value: str, note: str, good: bool = True) -> dict[str, Any]:
    return {"name": name, "value": value, "note": note, "good": good}


def _outage_card(verdict: RunVerdict, checks: Mapping[str, bool]) -> dict[str, Any]:
    outages = [outage["gap_us"] / 1000 for outage in verdict["write_outages"]]
    if not outages:
        return _card("Longest write outage", "none", "no cut", checks.get("write_outages", True))
    note = f"after {len(outages)} cuts: {', '.join(f'{gap:.0f}' for gap in outages)} ms"
    later_ms = max((gap["gap_us"] / 1000 for gap in later_gaps(verdict)), default=0.0)
    if later_ms > max(outages):
        note = f"not caused by a cut; {note}"
    return _card("Longest write outage", f"{max(later_ms, *outages):.0f} ms", note, checks.get("write_outages", True))


def _system_cards(verdict: RunVerdict) -> list[dict[str, Any]]:
    checks = {check["name"]: check["passed"] for check in verdict["checks"]}
    lost, no_loss, waits = verdict["acked_updates_lost"], verdict["system"]["no_loss"], verdict["recovery_ms"]
    linearizable = "no" if lost else {True: "yes", False: "no", None: "not checked"}[checks.get("general_linearizable")]
    counted = f"{lost:,}" if "writes_kept" in checks else "not known"
    cards = [
        _card("Acknowledged writes lost", counted, f"of {verdict['acked_updates']:,} writes of unique keys", counted == "0"),
        _card("History linearizable", linearizable, "reads and writes on all nodes", linearizable != "no"),
        _failed_reads_card(verdict, checks),
    ]
    if verdict["cuts"]:
        longest = "never" if None in waits else f"{max(wait or 0 for wait in waits):.0f} ms"
        cards += [
            _outage_card(verdict, checks),
            _card("Longest recovery", longest, "from the return of power to an acknowledged write", None not in waits),
            _card("Unsynced data", "kept" if no_loss else "dropped", no_loss or "by a real ext4"),
        ]
    return cards


def _linearizable_card(verdict: RunVerdict) -> dict[str, Any]:
    title, first = "History linearizable", int(verdict["log"].get("replayed_from", 1))
    is_refuted = any(not check["passed"] and kind_of(check["name"]).of_linearizability for check in verdict["checks"])
    if first > 1 and not verdict["linearizable"] and not is_refuted:
        return _card(title, "not known", f"checked only from entry {first:,} on", good=False)
    return _card(
        title, "yes" if verdict["linearizable"] else "no", "checked against the order of the log", verdict["linearizable"]
    )


def _cards(verdict: RunVerdict) -> list[dict[str, Any]]:
    checks = {check["name"]: check["passed"] for check in verdict["checks"]}
    lost = verdict["acked_updates_lost"]
    latency = verdict["availability"]["latency_us"]
    cards = [
        _card("Acknowledged updates lost", f"{lost:,}", f"of {verdict['acked_updates']:,}", lost == 0),
        _outage_card(verdict, checks),
        _failed_reads_card(verdict, checks),
        _card(
            "Rank latency, p99" if verdict.get("workload", "ranking") == "ranking" else "Read latency, p99",
            duration(latency["p99"]) if latency else "none",
            f"median {duration(latency['p50'])}, slowest {duration(latency['max'])}" if latency else "no answers",
        ),
        _linearizable_card(verdict),
        _card(
            "Replicas equal",
            "yes" if verdict["digests_equal"] else "no",
            "state digests compared with a replay of the log",
            verdict["digests_equal"],
        ),
        _card("Unsynced bytes dropped", f"{verdict['unsynced_bytes_dropped']:,}", "by the cuts; none had been acknowledged"),
    ]
    full = verdict.get("full_ndcg_at_10")
    if quality := full or verdict["hr_at_10"]:
        cards.append(
            _card(
                "NDCG@10 with cuts" if full else "HR@10 with cuts",
                f"{quality['with_cuts']:.4f}",
                f"{quality['without_cuts']:.4f} without{', among all items' if full else ''}",
                checks.get("ndcg_at_10" if full else "hr_at_10", True),
            )
        )
    return cards


def _failed_reads_card(verdict: RunVerdict, checks: Mapping[str, bool]) -> dict[str, Any]:
    failed, asked = verdict["rank_requests_failed"], f"of {verdict['rank_requests']:,}"
    if verdict.get("workload", "ranking") != "ranking":
        # A read with strong consistency may have to wait until a fault ends. The check only counts the other reads.
        return _card("Reads late or unanswered", f"{failed:,}", asked, checks.get("reads_answered", True))
    return _card("Rank requests failed", f"{failed:,}", asked, failed == 0)


def _faults(run: Run) -> list[dict[str, str]]:
    return [
        {
            "number": str(fault["number"]),
            "kind": fault["kind"],
            "what": ", ".join(nodes_of(fault)) or fault["what"],
            "at": f"{(fault['at_us'] - run.begin_us) / 1e6:.2f} s",
            "lasted": "to the end" if fault["until_us"] is None else duration(fault["until_us"] - fault["at_us"]),
            "leader": fault["leader"] or "none known",
            "directions": ", ".join(fault["pairs"]),
            "counts": fault_counts(fault),
        }
        for fault in run.faults
    ]


def _cuts(run: Run) -> list[dict[str, Any]]:
    rows = []
    outages = run.verdict["write_outages"]
    for place, cut in enumerate(run.verdict["cuts"]):
        outage = outages[place] if place < len(outages) else None
        at, restored = cut["at_us"], cut.get("restored_at_us")
        reach = at + _CLOSE_AFTER_US
        if outage and outage["begin_us"] < reach:
            # Show the whole write outage, but end 4 s after the cut at the latest. Otherwise the details would be too small.
            reach = min(max(reach, outage["end_us"] + 300_000), at + 4_000_000)
        gap = "not measured"
        if outage:
            gap = f"{outage['gap_us'] / 1000:.0f} ms{'' if outage['ended'] else ' or more'}"
        rows.append(
            {
                "domain": cut["domain"],
                "at": f"{(at - run.begin_us) / 1e6:.2f} s",
                "dark": "to the end" if restored is None else f"{(restored - at) / 1e6:.2f} s",
                "leader": cut["leader_domain"],
                "between": cut["between_write_and_fsync"],
                "dropped": "not counted" if cut["unsynced_bytes_dropped"] is None else f"{cut['unsynced_bytes_dropped']:,}",
                "torn": cut.get("torn", 0),
                "outage": gap,
                "began": _beginning(outage["begin_us"], at, restored) if outage else "",
                "offered": f"{outage['offered_per_s']:.0f}/s" if outage else "",
                "picture": Markup(
                    timeline(
                        run,
                        at - _CLOSE_BEFORE_US,
                        reach,
                        panels=CLOSE_PANELS,
                        width=590,
                        origin_us=at,
                        label=f"Close-up of cut {place + 1}",
                    )
                ),
            }
        )
    return rows


def _beginning(begin_us: int, cut_us: int, restored_us: int | None) -> str:
    """Say when the outage of a cut began."""
    if restored_us is not None and begin_us >= restored_us:
        return f"{duration(begin_us - restored_us)} after the restore"
    if begin_us > cut_us:
        return f"{duration(begin_us - cut_us)} after the cut"
    return "at the cut"


def _latencies(availability: Mapping[str, Any]) -> list[dict[str, Any]]:
    rows = [("all", availability["requests"], availability["latency_us"])]
    for name, figures in availability["latency_by_consistency_us"].items():
        rows.append((name, availability["by_consistency"].get(name, 0), figures))
    return [
        {
            "name": name,
            "count": f"{count:,}",
            "figures": [duration(figures[key]) if figures else "" for key in ("p50", "p99", "p999", "max")],
        }
        for name, count, figures in rows
    ]


def _shares(availability: Mapping[str, Any]) -> list[dict[str, str]]:
    total = max(availability["requests"], 1)
    groups = (("tier", "by_tier"), ("domain", "by_domain"), ("node", "by_node"))
    return [
        {
            "name": "nobody" if (kind, name) == ("tier", "none") else f"{kind} {name}",
            "count": f"{count:,}",
            "share": f"{count / total:.1%}",
        }
        for kind, key in groups
        for name, count in availability[key].items()
        if count
    ]


def _quality(verdict: RunVerdict) -> list[dict[str, str]]:
    rows = []
    for name, quality in (
        ("NDCG@10, all items", verdict.get("full_ndcg_at_10")),
        ("HR@10, all items", verdict.get("full_hr_at_10")),
        ("NDCG@10, 100 sampled items", verdict.get("ndcg_at_10")),
        ("HR@10, 100 sampled items", verdict.get("hr_at_10")),
    ):
        if quality:
            reference = quality["reference"]
            rows.append(
                {
                    "name": name,
                    "with_cuts": f"{quality['with_cuts']:.4f}",
                    "without": f"{quality['without_cuts']:.4f}",
                    "change": f"{quality['with_cuts'] - quality['without_cuts']:+.4f}",
                    "reference": "none" if reference is None else f"{reference:.4f}",
                }
            )
    return rows


def _series(run: Run) -> Markup:
    """Return what the crosshair on the timeline shows (write rates and leaders) as JSON that is safe inside a script element."""
    bin_us = max(100_000, (run.end_us - run.begin_us) // 600)
    times = [o.returned for o in run.operations if o.op == "write" and o.outcome == "ok" and o.returned is not None]
    _, rate = rates(times, run.begin_us, run.end_us, bin_us)
    leaders: list[tuple[int, int, str, int]] = [
        (stretch.begin, stretch.end, samples.node, stretch.term)
        for samples in run.nodes
        for stretch in samples.stretches
        if stretch.role == "leader"
    ]
    leaders.sort(key=lambda row: (-row[3], row[0]))
    data = {"begin": run.begin_us, "bin": bin_us, "rate": [round(value) for value in rate], "leaders": leaders}
    return Markup(json.dumps(data, separators=(",", ":")).replace("<", "\\u003c"))
