"""What a drill prints at its end: failures first, then the verdict and its main figures in a few lines."""

import textwrap
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from rich.text import Text

from node.wording import counted
from sim.check.catalogue import UNFLUSHED
from sim.check.reasons import STALLED, in_words
from sim.check.run.decision import Decision, decision_of
from sim.check.verdict import CheckJson, RunVerdict, is_empty, sentence
from sim.drill.untested import not_checked
from sim.report import service, simulated
from sim.report.data import later_gaps
from sim.report.difference import Row

_ON_A_BUSY_MACHINE: Final = "Try again when the machine has less to do."
_SIMULATE: Final = "With --world virtual, the drill is simulated, and other programs cannot disturb it."
_MARKS: Final = {
    "FAILED": "bold red",
    "VOID": "bold yellow",
    "PASSED": "bold green",
    "holds": "green",
    "not made": "yellow",
    "adapter": "yellow",
}
"""What may stand before a line -> its style."""
_MARK_WIDTH: Final = 10


def wrapped(text: str, width: int, first: str = "") -> Text:
    """Break a text between words. `first` stands before the first line, and the others are indented by its length."""
    indent = " " * len(first)
    lines = textwrap.wrap(
        text, width, initial_indent=first, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False
    )
    return Text("\n".join(lines))


def summary(verdict: RunVerdict, width: int, all_checks: bool = False) -> Iterator[Text]:
    """Yield the paragraphs that describe a verdict, for a terminal with `width` columns. `all_checks`: also describe each check
    that holds or was not made."""
    decision = decision_of(verdict)
    for mark, text in _findings(verdict, decision, all_checks):
        line = wrapped(text, width, mark.ljust(_MARK_WIDTH))
        line.stylize(_MARKS[mark], 0, len(mark))
        yield line
    # The reasons for a void run stand above already.
    yield wrapped(sentence(verdict, with_reasons=False), width)
    if any(reason["code"] in STALLED for reason in decision.void):
        yield wrapped(_ON_A_BUSY_MACHINE if "system" in verdict else f"{_ON_A_BUSY_MACHINE} {_SIMULATE}", width)
    for text in _figures(verdict):
        yield wrapped(text, width)
    if not all_checks:
        # The sentence of a passed run has explained the unflushed writes already.
        said = [UNFLUSHED] if verdict["passed"] else []
        if "system" in verdict:
            said.append("folders_agree")  # nobody expects us to read another program's logs
        for text in not_checked(decision, said):
            yield wrapped(text, width)


def _findings(verdict: RunVerdict, decision: Decision, all_checks: bool) -> Iterator[tuple[str, str]]:
    """Yield pairs of a mark and a text, the worst first."""
    checks = [check for check in verdict["checks"] if not is_empty(check)]
    yield from (("FAILED", _described(check, all_checks)) for check in checks if not check["passed"])
    # A busy machine comes first, because it explains the other reasons.
    for reason in sorted(decision.void, key=lambda reason: reason["code"] not in STALLED):
        yield "VOID", in_words(reason)
    if all_checks:
        yield from (("holds", _described(check, counted=True)) for check in checks if check["passed"])
        yield from (("not made", f"{check.name}: {in_words(check.why)}") for check in decision.not_made)
    yield from (("adapter", text) for text in _adapter_errors(verdict, all_checks))
    if verdict["passed"]:
        hint = "" if all_checks else "; --checks and the report list them"
        yield "PASSED", f"all {len(checks)} checks hold{hint}"


def _adapter_errors(verdict: RunVerdict, in_full: bool) -> Iterator[str]:
    """Calls fail during any fault. So those that a fault can explain are only counted, unless `in_full`."""
    counts: Counter[str] = Counter()
    for error in verdict.get("adapter_errors", ()):
        if in_full or error["bug"] or not error["returned"]:
            calls = counted(error["count"], "call")
            yield f"{calls} of {error['method']} failed on {', '.join(error['nodes'])}: {error['example']}"
        else:
            counts[error["method"]] += error["count"]
    if counts:
        failed = ", ".join(f"{method}: {count:,}" for method, count in counts.items())
        yield f"some calls failed, as is usual during a fault ({failed}); --checks shows why"


def _described(check: CheckJson, counted: bool) -> str:
    count = f" ({check['counted']:,} counted)" if counted else ""
    return f"{check['name']}{count}: {check['detail']}"


def _figures(verdict: RunVerdict) -> Iterator[str]:
    yield from filter(None, (service.of_whole_run(verdict), service.of_worst_period(verdict)))
    if outages_ms := [outage["gap_us"] / 1000 for outage in verdict["write_outages"]]:
        yield f"After a power cut, writes stopped for at most {max(outages_ms):,.0f} ms."
        later_ms = max((gap["gap_us"] / 1000 for gap in later_gaps(verdict)), default=0.0)
        if later_ms > max(outages_ms):
            yield f"They also stopped for {later_ms:,.0f} ms at a time when no cut was the cause."
    if simulated.is_simulated(verdict):
        yield simulated.NOTE
    full = verdict.get("full_ndcg_at_10")
    if quality := full or verdict["ndcg_at_10"]:
        among = "all items" if full else "100 sampled items"
        yield (
            f"The quality of the rankings (NDCG@10 among {among}) is {quality['with_cuts']:.4f}, and would be "
            f"{quality['without_cuts']:.4f} without the cuts."
        )
    if "alarms" in verdict and (false := verdict["alarms"]["false"]):
        shown = ", ".join(false[:3]) + (f", and {len(false) - 3} more" if len(false) > 3 else "")
        were = "alarm was" if len(false) == 1 else "alarms were"
        yield f"{len(false)} {were} raised without a cut or fault, which fails no check: {shown}."
    if "system" in verdict and verdict["system"]["promise"]:
        yield f"What {verdict['system']['name']} promises: {verdict['system']['promise']}"


def changes(earlier: str, figures: Sequence[Row]) -> str:
    """Say whether a run is worse than the one with the name `earlier`, as far as one run can show that."""
    if worse := [row for row in figures if row.is_worse]:
        rises = ", and ".join(f"the number of {row.name} rose from 0 to {row.values[-1]:,g}" for row in worse)
        return f"This run is worse than the previous one ({earlier}): {rises}."
    return f"One run cannot tell whether this is better or worse than the previous one ({earlier}); --checks compares them."
