"""What the commands of `ridethrough partition` print: errors, and the options, progress and results of a campaign. With --json,
standard output carries only one JSON object."""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import groupby
from typing import Final, NoReturn

from rich.progress import BarColumn, MofNCompleteColumn, TextColumn, TimeElapsedColumn
from rich.progress import Progress as Bar

from node.admin.console import Console
from node.io.config.plugins import is_plugin
from node.io.terminal import echo
from node.wording import counted
from sim.cli import command_line
from sim.explore import dangers
from sim.explore.campaign import FOR_EVER, Campaign, Progress
from sim.explore.coverage import all_places
from sim.explore.failure_kinds import GRAVEST_FIRST, examples
from sim.explore.replay import FAILURES, describe_failure, found_by, seconds
from sim.explore.summary import EXIT_BAD_INPUT, Summary
from sim.explore.walks import search as walks
from sim.virtual.records.caveats import CAVEATS, loss_clause
from sim.virtual.records.result import ANSWERS_JUDGED, CONFLICTS, LIVENESS, OK, SIGNATURES_SEEN, STALLED_BY, VIOLATION, RunResult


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
LISTED: Final = 50
"""How many failing seeds are listed."""
FEW: Final = 10
"""Faults without an effect and marks that were not reached are named if there are at most this many. A short campaign leaves
dozens of them, which would bury its result."""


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
    faults = ", ".join(options.kinds) or "all kinds"
    nodes = counted(options.nodes, "node") if options.nodes else "4 to 7 nodes"
    has_walks = not campaign.guided and not walks.why_no_walks(request)
    rows = {
        "protocol": options.protocol,
        "state machine": "mixed (key-value store or ranking model)" if options.machine == "mixed" else options.machine,
        "cluster": f"{nodes} and {counted(options.clients, 'client')}",
        "faults": f"{faults} except {', '.join(options.without)}" if options.without else faults,
        "walks": "each seed adds short runs of only the protocol's cores, which may have fewer nodes" if has_walks else "",
        "damage": "may be more than the protocol tolerates" if options.over_budget else "",
        "members": "change in every run" if options.members else "",
        "your oracles": ", ".join(options.oracles),
        "your themes": ", ".join(options.themes),
        "your plugins": ", ".join((*request.plugins, *request.faults)),
        "an exception": "" if request.on_crash == "stop" else "ends only the node that raised it, not the run",
        "stops after": counted(campaign.stop_after, "failure") if campaign.stop_after else "",
        "plans": f"guided, starting with {len(campaign.corpus)} from the corpus" if campaign.guided else "",
        "required": "every kind of fault has an effect, and every mark is reached" if campaign.complete else "",
        "runs on": engine,
        "hash of the code": code,
        "modules": modules,
    }
    heading = f"Simulating {seeds}. Each seed is one run of a cluster, with random faults."
    return [heading, *(f"  {name:16}  {value}" for name, value in rows.items() if value)]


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
    return f"{now.seeds / max(now.seconds, 1e-9):.1f} seeds a second{failed}"


def _describe_progress(now: Progress) -> str:
    of = f" of {now.total:,}" if now.total is not None else ""
    return f"{now.seconds:6.0f} s: {now.seeds:,}{of} seeds, {_rate(now)}"


def window(result: RunResult, around_ms: float, at_s: float | None) -> str:
    """Returns which part of a run `--around` has shown, and why."""
    lasted = result.at / 1e6
    if at_s is not None:
        return f"These are the {around_ms:g} ms before and after {at_s:g} s. The run lasted {lasted:.3f} s."
    if result.outcome != OK:
        return f"These are the {around_ms:g} ms before and after the failure at {lasted:.3f} s. Use --at to see another time."
    return (
        f"These are the last {around_ms:g} ms of {lasted:.3f} s, because this run did not fail. Use --at to see another time, "
        "or leave out --around to see everything."
    )


def ending(summary: Summary, replays: Mapping[int, str]) -> list[str]:
    """Returns the results of a campaign as lines of text. `replays`: failing seed -> the command that replays it."""
    paragraphs = (
        [*part(summary) for part in (_activity, _walks, _reach, _conflicts, _faults, _marks, _limits)],
        _failures(summary, replays),
        [*_kinds(summary), *_failing(summary), *_stalls(summary), *_verdict(summary)],
    )
    return [line for paragraph in paragraphs if paragraph for line in ("", *paragraph)]


def _activity(summary: Summary) -> list[str]:
    """Returns what the simulated clusters did, so that a reader can see that the runs were not idle."""
    rates, operations, notes = summary.rates(), summary.operations or [0], summary.notes
    lines = [
        f"Ran {counted(summary.seeds, 'seed')} in {summary.wall_s:.1f} s ({rates['seeds_per_second']:.1f} a second), which "
        f"simulated {summary.virtual_us / 1e6:,.0f} s. The hash of all their traces is {summary.digest()}.",
        f"Clients started {sum(operations):,} operations (at least {min(operations):,} in every run), and "
        f"{summary.acknowledged:,} were acknowledged.",
        f"The network dropped {summary.dropped:,} of {summary.messages:,} messages.",
    ]
    if ranking := summary.machines["ranking"]:
        lines.append(f"The ranking model ran in {ranking:,} of the seeds, and {notes[ANSWERS_JUDGED]:,} answers were checked.")
    if recovery := summary.recovery():
        lines.append(
            f"After a quorum was repaired, the median recovery took {seconds(recovery['p50'])}, and the slowest "
            f"{seconds(recovery['max'])}."
        )
    if failover := summary.failover():
        lines.append(
            f"A domain lost power soon after other faults {len(summary.failovers_us):,} times. The median pause of the writes "
            f"was {seconds(failover['p50'])}, and the longest {seconds(failover['max'])}."
        )
    if notes["diverged"]:
        # A state that differs for any other reason is a violation, and the run fails.
        lines.append(
            f"The fault `memory` damaged states on purpose. Nodes noticed a difference {notes['diverged']:,} times, and "
            f"repaired {counted(notes['repaired'], 'state')}."
        )
    return lines


def _walks(summary: Summary) -> list[str]:
    """Returns what the walks over bare cores did. The author of a crash-tolerant protocol must know if there were none."""
    notes = summary.notes
    if notes[walks.WALKS]:
        return [
            f"In {counted(notes[walks.WALKS], 'walk')}, bare cores made {counted(notes[walks.COMMITS], 'commit')}, went through "
            f"{counted(notes[walks.BLACKOUTS], 'blackout')}, and caught up in {counted(notes[walks.ENDINGS], 'calm ending')}."
        ]
    why = "the campaign is guided" if summary.guided else walks.why_no_walks(summary.request)
    if why and is_plugin(summary.request.options.protocol) and not summary.byzantine:
        return [f"There were no walks over bare cores, because {why}. They find most mistakes in changes of the leader."]
    return []


def _reach(summary: Summary) -> list[str]:
    reach = summary.reach()
    counts = {
        "election": reach.elections,
        "handover": reach.handovers,
        "membership change": reach.changes_of_members,
        "installed snapshot": reach.installed_snapshots,
    }
    happened = [counted(count, what) for what, count in counts.items() if count]
    if not happened:
        return []
    runs = "The full runs and the walks" if summary.notes[walks.WALKS] else "The runs"
    *others, last = happened
    return [f"{runs} had {', '.join(others)} and {last}." if others else f"{runs} had {last}."]


def _stalls(summary: Summary) -> list[str]:
    """Returns a fair verdict on a protocol that is safe, but does not make progress under every fault."""
    if not summary.failures or len(summary.failures) > summary.outcomes[LIVENESS]:
        return []
    lines = ["No run broke safety: every failure is a lack of progress."]
    for note, runs in summary.notes.most_common():
        if note.startswith(STALLED_BY):
            lines.append(f"  In {counted(runs, 'run')}, a healthy quorum was {note}.")
    return lines


def _conflicts(summary: Summary) -> list[str]:
    """Returns how often Byzantine nodes really contradicted themselves, because the mere presence of one proves little."""
    if not summary.byzantine:
        return []
    lines = [
        f"A Byzantine node sent conflicting signed messages in {summary.seeds_with_conflicts:,} of the seeds, for "
        f"{counted(summary.notes[CONFLICTS], 'slot')} in all.",
        *dangers.lines(summary.dangers),
    ]
    if is_plugin(summary.request.options.protocol) and not summary.notes[SIGNATURES_SEEN]:
        lines.append("Not checked: whether a member signs twice for one slot, because no message held the bytes of a signature.")
    return lines


def _faults(summary: Summary) -> list[str]:
    """Returns which faults had an effect. Whoever has chosen kinds of faults gets a table of them."""
    effects, never = summary.faults(), summary.without_effect()
    lines = [f"{len(effects) - len(never)} of {len(effects)} kinds of faults had an effect (--json has the counts of each)."]
    chosen = bool(summary.request.options.kinds)
    if chosen and len(never) < len(effects):
        lines.append(f"  {'fault':32} {'scheduled':>9} {'effects':>12}")
        lines += [f"  {name:32} {summary.drawn[name]:>9,} {count:>12,}" for name, count in effects.items() if count]
    if never and (chosen or len(never) <= FEW):
        lines.append(f"  These never had an effect: {', '.join(never)}")
    return lines


def _marks(summary: Summary) -> list[str]:
    """Returns which marks were reached. A user's own marks are listed one by one, and ours only if few are missing."""
    places, built_in = summary.places(), all_places()
    own = {name: place for name, place in places.items() if name not in built_in}
    lines = []
    if is_plugin(summary.request.options.protocol):  # its author does not care for the marks of our node
        if not own:
            return ["Your code has no marks. To count how often a rare branch is taken, call ridethrough.sometimes in it."]
    else:
        unreached = summary.unreached()
        lines.append(
            f"The runs reached {len(places) - len(unreached)} of {len(places)} marks, which are rare branches of the code "
            "(--json has the counts of each)."
        )
        if len(unreached) <= FEW:
            lines += [f"  Never reached: {name}  [{places[name]}]" for name in unreached if name not in own]
    if own:
        lines.append("This is how often the runs reached your own marks:")
        lines += [f"  {summary.marks[name]:>12,}  {name}  [{place}]" for name, place in own.items()]
    return lines


def _limits(summary: Summary) -> list[str]:
    """Returns in how many runs something could not be checked as usual, and why that is no failure."""
    found = [(caveat, summary.notes[name]) for name, caveat in CAVEATS.items() if summary.notes[name]]
    lines = []
    for why, group in groupby(found, key=lambda pair: pair[0].why):
        lines += [f"  In {counted(runs, 'run')}, {caveat.what}." for caveat, runs in group]
        if why:
            lines.append(f"    {why}")
    return ["Some runs could not be checked in full, which does not count as a failure:", *lines] if lines else []


def _failing(summary: Summary) -> list[str]:
    """Returns the share of failing seeds, and how many seeds it takes to see a failure."""
    found = summary.failing()
    if found["until_first"] is None:
        bound = f"With 95% confidence, fewer than {found['high']:.2%} of all possible seeds would fail."
        return [] if summary.void() or summary.guided else [bound]
    return [
        f"{found['share']:.2%} of the seeds failed (95% confidence interval: {found['low']:.2%} to {found['high']:.2%}), "
        f"so it takes about {found['until_first']:.1f} seeds to find a failure."
    ]


def _failures(summary: Summary, replays: Mapping[int, str]) -> list[str]:
    lines: list[str] = []
    told: dict[str, int] = {}
    kinds = summary.kinds()
    listed = examples(kinds, LISTED)
    shown = {result.plan.seed for result in examples(kinds, SHOWN)}
    for result in listed:
        seed = result.plan.seed
        lines.append(f"Seed {seed}: {describe_failure(result)}")
        if result.text in told:
            lines.append(f"    The message is the same as for seed {told[result.text]}.")
        elif seed in shown:
            told[result.text] = seed
            lines += [f"    {line}" for line in result.text.splitlines()]
        lines.append(f"    To replay it: {replays[seed]}")
    if len(summary.failures) > len(listed):
        lines.append(f"{counted(len(summary.failures) - len(listed), 'more seed')} failed. summary.json lists all of them.")
    return lines


def _kinds(summary: Summary) -> list[str]:
    """Returns a line for each kind of failure if there are several, and a warning if a violation may have been missed."""
    kinds = summary.kinds()
    lines = []
    if len(kinds) > 1:
        lines.append(f"There were {len(kinds)} kinds of failure. The most serious comes first:")
        lines.append(f"  {'seeds':>7}  {'first seed':>10}  failure")
        for (outcome, name), runs in kinds.items():
            failure = name if name.startswith(f"{outcome}:") else FAILURES[outcome] + found_by(outcome, name)
            lines.append(f"  {len(runs):>7,}  {runs[0].plan.seed:>10}  {failure}")
    if summary.next_seed is not None and not summary.outcomes[VIOLATION]:
        lines.append(
            f"--stop-after ended the campaign before seed {summary.next_seed}, without a violation so far. The remaining seeds "
            "may have one, so run them without that option."
        )
    return lines


def _verdict(summary: Summary) -> list[str]:
    lines = []
    if summary.died:
        lines.append(summary.died)
        if not summary.failures:
            return [*lines, f"FAILED: a worker process died; nothing else failed in {summary.seeds:,} seeds"]
    if summary.interrupted:
        lines.append("The campaign was interrupted before all seeds had run.")
        if not summary.failures:
            return [*lines, f"INTERRUPTED: nothing failed in {summary.seeds:,} seeds"]
    if summary.failures:
        counts = {FAILURES[outcome]: summary.outcomes[outcome] for outcome in GRAVEST_FIRST if summary.outcomes[outcome]}
        endings = " or ".join(f"a {name} ({count:,})" if len(counts) > 1 else f"a {name}" for name, count in counts.items())
        return [*lines, f"FAILED: {len(summary.failures)} of {summary.seeds:,} seeds ended in {endings}"]
    void = summary.void()
    if void:
        return [*lines, "VOID: nothing failed, but the campaign proves nothing, because", *(f"  {reason}" for reason in void)]
    if summary.byzantine:
        lines += dangers.warning(summary.dangers)
    if left_out := summary.left_out():
        lines += ["This campaign has left something out:", *(f"  {sentence}." for sentence in left_out.values())]
    return [*lines, f"PASSED: all {summary.seeds:,} seeds passed every check{loss_clause(summary.notes)}"]
