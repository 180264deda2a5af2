"""The section that the command `targets` writes into a page: our Raft beside its competitors, and our BFT beside it."""

import re
from collections.abc import Sequence
from typing import Final
from urllib.parse import quote

from node.io.config.config import RAFT
from node.wording import counted
from sim.bench import batches, page, sections
from sim.bench.batches import BATCHED
from sim.bench.ratios import LoadRatios, beside_competitors
from sim.bench.results import BenchResult, Figure, Group, Run, figures
from tests.tools.benchmarks.targets import MANY_UPDATES, bft_costs

Row = tuple[str, ...]

COMPETITOR_COLUMNS: Final = (
    "load", "system", "operations a second", "our throughput divided by this", "median latency, ms", "our median divided by this",
)  # fmt: skip
BFT_COLUMNS: Final = (
    "load", "verifications for each update", "updates a second", "median latency, ms", "throughput divided by Raft's",
    "throughput divided by the limit",
)  # fmt: skip
_COMPARISON: Final = (
    "Our client and leader pack many updates into one log entry without the caller's help. So the fair comparison is with a "
    "competitor whose application groups its updates, in batches of the size that was fastest in "
    "[a short trial](bench-command.md#batches). Ratios are taken within each repetition."
)
_DIFFERENCES: Final = {
    "raft": "puts into a key-value store in memory, and a majority syncs its log before it acknowledges. Only our nodes use TLS.",
    "etcd": "syncs in the same way, but its key-value store is on disk and keeps every revision.",
    "nats": "appends to a stream and keeps no keys. Each replica syncs its log, and also its stream after every message.",
    "pysyncobj": "puts into a dictionary, and syncs its journal before it sends a message. The load runs inside its leader.",
}
"""What an update is in each system, so that a reader can judge the comparison."""
_BFT: Final = (
    "The BFT cluster is compared with a Raft cluster that tolerates as many stopped nodes. The limit is the throughput that it "
    "would have if all cores did nothing but "
    "[verify the signatures that the protocol needs](../../tests/tools/benchmarks/targets.py)."
)


def render(result: BenchResult, runs: Sequence[Run], images: Sequence[str]) -> str:
    """Returns the section. `images`: paths of the plots, relative to the page."""
    conditions, measured = page.conditions_of(result, runs), {run.system for run in runs}
    differences = [f"- **{sections.proper_name(name)}** {text}" for name, text in _DIFFERENCES.items() if name in measured]
    rows, remark = _competitor_rows(runs)
    notes = [*result["missing"].values(), *page.warnings(runs)]
    if unmeasured := dict.fromkeys(map(_subject_of, result["problems"])):
        notes.append(f"Some runs could not be made, of: {'; '.join(unmeasured)}. The command's output has the errors.")
    if failures := [f"{run.system}, {run.load}" for run in runs if run.failed]:
        count = sum(run.failed for run in runs)
        notes.append(f"{counted(count, 'operation')} failed, in these loads: {'; '.join(dict.fromkeys(failures))}.")
    if machines := result["settings"].get("machines"):
        notes.append(f"The repetitions ran on these machines: {machines}.")
    return sections.joined(
        "## Throughput and latency",
        "In a clone, `python -m tests.tools targets --page FILE` writes this section. It measures "
        f"[as `bench throughput` does](bench-command.md#throughput). {conditions.paragraph()}",
        "Unless a row says otherwise, values have 256 bytes, and a cluster has three nodes, or four with BFT. "
        f"{conditions.legend()}",
        "### Beside competitors",
        _COMPARISON,
        sections.figure_table(COMPETITOR_COLUMNS, rows, labels=2),
        remark,
        "The systems do not do the same work:",
        "\n".join(differences),
        "### BFT",
        _BFT,
        sections.figure_table(BFT_COLUMNS, _bft_rows(result, runs), labels=2) or "BFT was not measured.",
        *(f"![Throughput and latency percentiles of each load]({quote(image)})" for image in images),
        sections.bullets(*notes),
    )


def _subject_of(problem: str) -> str:
    """Returns the system and the load that a problem names before its error. A program's message helps no reader of the page."""
    return re.sub(r"^on \S+: ", "", problem).partition(": ")[0]


def _competitor_rows(runs: Sequence[Run]) -> tuple[list[Row], str]:
    """Returns the rows of `COMPETITOR_COLUMNS`, and a sentence on those that would overstate our lead, if there are any. Loads
    with batches come first. Each has our row, then the competitors with batches, and then the same ones without."""
    by_group = {figure.runs[0].group: figure for figure in figures(runs)}
    ratios = sorted(beside_competitors(runs), key=lambda one: not one.batch_sizes)
    batched_loads = {str(MANY_UPDATES), *(run.load for run in runs if run.system.endswith(BATCHED))}
    ours = sorted((group for group in by_group if group[0] == RAFT), key=lambda group: group[3] not in batched_loads)
    rows: list[Row] = []
    withheld: list[str] = []
    for own in ours:
        load, compared = _load(own, usual_nodes=3), [one for one in ratios if one.own == own]
        certain = {one.other[0] for one in compared if sections.is_figure(sections.ratio(one.per_s))}
        rows.append(_competitor_row(load, "our Raft", by_group[own], None))
        for one in compared:
            system = one.other[0]
            name = sections.proper_name(system.removesuffix(BATCHED))
            if one.batch_sizes:
                rows.append(_competitor_row(load, batches.describe(name, one.batch_sizes), by_group[one.other], one))
            elif own[3] not in batched_loads:
                rows.append(_competitor_row(load, name, by_group[one.other], one))
            elif system + BATCHED in certain:
                rows.append(_competitor_row(load, f"{name}, one update in each request", by_group[one.other], one))
            else:
                withheld.append(name)
    if not withheld:
        return rows, ""
    names = sections.series(list(dict.fromkeys(withheld)))
    return rows, (
        f"Where the ratio with batches is missing for {names}, the row with one update in each request is left out, because "
        "alone it would overstate our lead."
    )


def _competitor_row(load: str, system: str, figure: Figure, ratios: LoadRatios | None) -> Row:
    return (
        load,
        system,
        sections.mean(figure.interval("per_s")),
        sections.ratio(ratios.per_s) if ratios else sections.BASELINE,
        sections.mean(figure.interval("p50_ms")),
        sections.ratio(ratios.p50_ms) if ratios else sections.BASELINE,
    )


def _bft_rows(result: BenchResult, runs: Sequence[Run]) -> list[Row]:
    by_group = {figure.runs[0].group: figure for figure in figures(runs)}
    return [
        (
            _load(cost.group, usual_nodes=4),
            f"{cost.verifications:.3g}",
            sections.mean(by_group[cost.group].interval("per_s")),
            sections.mean(by_group[cost.group].interval("p50_ms")),
            sections.ratio(cost.raft.per_s if cost.raft else None),
            sections.ratio(cost.share),
        )
        for cost in bft_costs(runs, result["machines"])
    ]


def _load(group: Group, usual_nodes: int) -> str:
    _, nodes, value_bytes, text = group
    if value_bytes != 256:
        text += f", values of {value_bytes:,} bytes"
    if nodes != usual_nodes:
        text += f", {nodes} nodes"
    return text
