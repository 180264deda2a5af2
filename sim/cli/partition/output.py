"""What the commands of `ridethrough partition` print: errors, and the options, progress and results of a campaign. With --json,
standard output carries only one JSON object."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final, NoReturn

from rich.progress import BarColumn, MofNCompleteColumn, TextColumn, TimeElapsedColumn
from rich.progress import Progress as Bar

from node.admin.console import Console
from node.io.config.plugins import is_plugin
from node.io.terminal import echo
from sim.cli import command_line
from sim.explore.campaign import FOR_EVER, Campaign, Progress
from sim.explore.coverage import all_places
from sim.explore.failure_kinds import examples
from sim.explore.replay import seconds
from sim.explore.summary import EXIT_BAD_INPUT, Summary
from sim.virtual.result import CHECKS_OF, OK, VIOLATION, RunResult


def fail(text: str, as_json: bool, code: int = EXIT_BAD_INPUT) -> NoReturn:
    """Print an error on standard error, with `as_json` also as a JSON object on standard output, and exit with `code`."""
    command_line.fail("partition", code, text, as_json)


def say(lines: Iterable[str], as_json: bool) -> None:
    """Print lines for people. With --json they go to standard error."""
    for line in lines:
        echo(line, err=as_json)


# -------------------------------------------------------------------------------------------------------------------- campaigns

EVERY_S: Final = 5
"""Seconds between two lines of progress if standard error is not a terminal."""
SHOWN: Final = 10
"""How many failing seeds are shown with their full error text. The kinds of failure share this number, and `LISTED`."""
DIVERGED: Final = ("diverged", "repaired")
"""Names of two counters: node states found to be damaged by an injected fault, and repairs of such states. They are printed on a
separate line, because among the other counts they would look like failures."""
LISTED: Final = 50
"""How many failing seeds are listed."""


def beginning(campaign: Campaign, engine: str, code: str, modules: str) -> list[str]:
    """Returns the seeds and options of a campaign, printed before it begins. `engine`: describes what runs the seeds. `code`:
    fingerprint of the sources. `modules`: whether compiled modules are used."""
    options, request = campaign.request.options, campaign.request
    if campaign.seeds >= FOR_EVER:
        seeds = f"seeds from {campaign.first} on"
    else:
        seeds = f"seeds {campaign.first} to {campaign.first + campaign.seeds - 1}"
    if campaign.minutes:
        seeds += f", for {campaign.minutes:g} minutes" + ("" if campaign.seeds >= FOR_EVER else " at most")
    rows = {
        "protocol": options.protocol,
        "machine": options.machine,
        "nodes": options.nodes,
        "clients": options.clients,
        "faults": ", ".join(options.kinds) or "all",
        "without": ", ".join(options.without) or "none",
        "over budget": "yes" if options.over_budget else "no",
        "members change": "in every run" if options.members else "in some runs",
        "extra oracles": ", ".join(options.oracles) or "none",
        "own fault themes": ", ".join(options.themes) or "none",
        "plugins": ", ".join((*request.plugins, *request.faults)) or "none",
        "on a crash": request.on_crash.replace("_", " "),
        "stop after": f"{campaign.stop_after} failures" if campaign.stop_after else "all seeds",
        "plans": f"guided, {len(campaign.corpus)} from the corpus" if campaign.guided else "random",
        "complete": "every fault must have an effect, every mark be reached" if campaign.complete else "not required",
        "engine": engine,
        "sources": code,
        "modules": modules,
    }
    return [seeds, *(f"  {name:16} {value}" for name, value in rows.items())]


@contextmanager
def progress(console: Console) -> Iterator[Callable[[Progress], None]]:
    """Provides a function to call with every `Progress`. On a terminal it updates a progress bar, otherwise it prints a line
    every `EVERY_S` seconds."""
    if not console.is_terminal:
        last = time.perf_counter()

        def line(now: Progress) -> None:
            nonlocal last
            if time.perf_counter() - last >= EVERY_S:
                last = time.perf_counter()
                console.print(_describe_progress(now), soft_wrap=True)

        yield line
        return
    # No refresh thread, because worker processes are forked while the bar is shown.
    bar = Bar(
        TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn(),
        console=console, auto_refresh=False, transient=True,
    )  # fmt: skip
    task = bar.add_task("seeds")

    def show(now: Progress) -> None:
        bar.update(task, completed=now.seeds, total=now.total, description=_rate(now))
        bar.refresh()

    with bar:
        yield show


def _rate(now: Progress) -> str:
    failed = f", {now.failures} failed" if now.failures else ""
    return f"{now.seeds / max(now.seconds, 1e-9):.1f} seeds/s{failed}"


def _describe_progress(now: Progress) -> str:
    of = f" of {now.total:,}" if now.total is not None else ""
    return f"{now.seconds:6.0f} s: {now.seeds:,}{of} seeds, {_rate(now)}"


def window(result: RunResult, around_ms: float, at_s: float | None) -> str:
    """Returns which part of a run `--around` has shown, and why."""
    lasted = result.at / 1e6
    if at_s is not None:
        return f"shown: {around_ms:g} ms before and after {at_s:g} s; the run lasted {lasted:.3f} s"
    if result.outcome != OK:
        return f"shown: {around_ms:g} ms before and after the failure at {result.at / 1e6:.3f} s; --at S shows another time"
    return (
        f"shown: the last {around_ms:g} ms of {lasted:.3f} s, because this run did not fail; --at S shows another time, "
        "and without --around everything is shown"
    )


def ending(summary: Summary, replays: Mapping[int, str]) -> list[str]:
    """Returns the results of a campaign as lines of text. `replays`: failing seed -> the command that replays it."""
    options = summary.request.options
    if is_plugin(options.protocol):  # its author cares for their own marks, and for the faults that they have chosen
        coverage = [*(_faults(summary) if options.kinds else _faults_in_brief(summary)), *_own_marks(summary)]
    else:
        coverage = [*_faults(summary), *_marks(summary, summary.places())]
    return [*coverage, *_figures(summary), *_failures(summary, replays), *_kinds(summary), *_verdict(summary)]


def _faults_in_brief(summary: Summary) -> list[str]:
    effects = summary.faults().values()
    return [f"faults: {sum(map(bool, effects))} of {len(effects)} kinds took effect, {sum(effects):,} times; --json has each"]


def _own_marks(summary: Summary) -> list[str]:
    own = {name: place for name, place in summary.places().items() if name not in all_places()}
    return _marks(summary, own) if own else ["marks: none; consensus.marks.sometimes counts the rare branches of your code"]


def _faults(summary: Summary) -> list[str]:
    lines = ["faults that took effect: number of effects, number of times scheduled"]
    lines += [f"  {name:32} {n:>12,} {summary.drawn[name]:>9,}" for name, n in summary.faults().items() if n]
    never = summary.without_effect()
    lines.append(f"faults without any effect: {', '.join(never) if never else 'none'}")
    return lines


def _marks(summary: Summary, places: Mapping[str, str]) -> list[str]:
    lines = ["marks (rare branches of the code) reached: number of times, name, place in the code"]
    lines += [f"  {summary.marks[name]:>12,}  {name}  [{place}]" for name, place in places.items() if summary.marks[name]]
    unreached = [name for name in places if not summary.marks[name]]
    if unreached:
        lines.append(f"marks never reached: {len(unreached)} of {len(places)}")
        lines += [f"{'':14}  {name}  [{places[name]}]" for name in unreached]
    else:
        lines.append(f"marks never reached: none of {len(places)}")
    return lines


def _figures(summary: Summary) -> list[str]:
    rates, operations, recovery = summary.rates(), summary.operations or [0], summary.recovery()
    counts = {name: count for name, count in sorted(summary.notes.items()) if name not in DIVERGED}
    notes = ", ".join(f"{name} {count:,}" for name, count in counts.items() if not name.startswith(CHECKS_OF))
    checks = ", ".join(
        f"{name.removeprefix(CHECKS_OF)} {count:,}" for name, count in counts.items() if name.startswith(CHECKS_OF)
    )
    machines = ", ".join(f"{name} {count:,}" for name, count in sorted(summary.machines.items()))
    lines = [
        f"seeds by state machine: {machines or 'none'}",
        *([f"checks of the ranking machine's promises: {checks}"] if checks else []),
        f"{summary.seeds:,} seeds in {summary.wall_s:.1f} s: {rates['seeds_per_second']:.1f} per second; per second of processor "
        f"time: {rates['seeds_per_core_second']:.1f}",
        f"simulated time: {summary.virtual_us / 1e6:,.0f} s in {summary.core_s:.1f} s of CPU time "
        f"({rates['virtual_over_real']:,.0f} times faster than real time)",
        f"messages: {summary.messages:,}, {rates['messages_per_second']:,.0f} per second; dropped {summary.dropped:,}",
        f"client operations per seed: minimum {min(operations):,}, mean {sum(operations) / len(operations):,.1f}; acknowledged "
        f"in total: {summary.acknowledged:,}",
        f"counts: {notes or 'none'}; nodes that refused to start: {summary.lost:,}",
    ]
    diverged, repaired = (summary.notes[name] for name in DIVERGED)
    if diverged:
        # A state that differs for any other reason is a violation, and the run fails.
        lines.append(
            f"states damaged by the injected fault `memory`: nodes detected {diverged:,} divergences and repaired {repaired:,}"
        )
    if recovery:
        message = ", ".join(f"{name} {seconds(us)}" for name, us in recovery.items())
        lines.append(f"time from a healed quorum until every client made progress: {message}")
    lines.append(_failing(summary))
    lines.append(f"hash over the traces of all seeds: {summary.digest()}")
    return lines


def _failing(summary: Summary) -> str:
    """Returns the share of failing seeds, and how many seeds it takes to see a failure, with confidence intervals."""
    found = summary.failing()
    interval = f"{found['low']:.2%} to {found['high']:.2%}"
    text = f"share of failing seeds: {found['share']:.2%}, 95 % confidence interval {interval} (Wilson)"
    if found["until_first"] is None:
        return text
    least, most = found["until_first_low"], found["until_first_high"]
    return f"{text}; the first failure takes {found['until_first']:.1f} seeds on average, {least:.1f} to {most:.1f}"


def _failures(summary: Summary, replays: Mapping[int, str]) -> list[str]:
    lines: list[str] = []
    told: dict[str, int] = {}
    kinds = summary.kinds()
    listed = examples(kinds, LISTED)
    shown = {result.plan.seed for result in examples(kinds, SHOWN)}
    for result in listed:
        seed = result.plan.seed
        lines.append(f"seed {seed}: {result.outcome} at {result.at / 1e6:.6f} s, {result.oracle}")
        if result.text in told:
            lines.append(f"    the same as seed {told[result.text]}")
        elif seed in shown:
            told[result.text] = seed
            lines += [f"    {line}" for line in result.text.splitlines()]
        lines.append(f"    {replays[seed]}")
    if len(summary.failures) > len(listed):
        lines.append(f"and {len(summary.failures) - len(listed):,} more failed seeds; summary.json lists all of them")
    return lines


def _kinds(summary: Summary) -> list[str]:
    """Returns a line for each kind of failure if there are several, and a warning if a violation may have been missed."""
    kinds = summary.kinds()
    lines = []
    if len(kinds) > 1:
        lines.append("kinds of failure, safety first: number of seeds, outcome, oracle, first seed")
        for (outcome, name), runs in kinds.items():
            lines.append(f"  {len(runs):>7,}  {outcome:9}  {name}  (seed {runs[0].plan.seed})")
    if summary.next_seed is not None and not summary.outcomes[VIOLATION]:
        lines.append(
            f"--stop-after ended the campaign before seed {summary.next_seed}, without a violation so far; the other seeds may "
            "have one, so run them without it"
        )
    return lines


def _verdict(summary: Summary) -> list[str]:
    lines = []
    if summary.died:
        lines.append(summary.died)
        if not summary.failures:
            return [*lines, f"FAILED: a worker process died; nothing else failed in {summary.seeds:,} seeds"]
    if summary.interrupted:
        lines.append("interrupted: not every seed of the range was run")
        if not summary.failures:
            return [*lines, f"INTERRUPTED: nothing failed in {summary.seeds:,} seeds"]
    if summary.failures:
        counts = ", ".join(f"{count} {name}" for name, count in sorted(summary.outcomes.items()))
        return [*lines, f"FAILED: {len(summary.failures)} of {summary.seeds:,} seeds ({counts})"]
    void = summary.void()
    if void:
        return [*lines, "VOID: nothing failed, but the campaign proves nothing, because", *(f"  {reason}" for reason in void)]
    return [*lines, f"GREEN: all {summary.seeds:,} seeds passed every check"]
