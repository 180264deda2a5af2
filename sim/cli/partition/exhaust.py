"""The command `ridethrough partition exhaust`."""

import json
import pickle
import sys
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import as_completed
from concurrent.futures.process import BrokenProcessPool
from dataclasses import asdict
from typing import Final

import click

from node.io.config.plugins import PluginError, check_protocol, is_plugin, load, refuse_byzantine
from node.io.terminal import echo
from sim.cli.command_line import Finite
from sim.cli.partition.mutants import exit_as_mutant
from sim.cli.partition.output import fail, say
from sim.engine import cores, processes, why_died
from sim.explore.exhaust.protocol import canonical, plugin
from sim.explore.exhaust.scopes import PLUGIN_SCOPES, SCOPES, Scope, with_protocol
from sim.explore.exhaust.search import Exploration, ScopeError, Search
from sim.explore.summary import EXIT_BAD_INPUT, EXIT_CRASH, EXIT_OK, EXIT_VIOLATION

EVERY_S: Final = 10.0
"""Seconds between two lines of progress."""
INCOMPLETE: Final = 4
"""Exit code if no violation was found, but a search is not complete."""


@click.command()
@click.argument("names", nargs=-1, metavar="[SCOPE|MODULE:NAME]...", help="Scopes from --list, or your own.  [default: all]")
@click.option("--protocol", metavar="MODULE:CLASS", help="Search your own protocol, in scopes that begin with empty disks.")
@click.option("--seconds", type=Finite(min=0, min_open=True), default=600.0, show_default=True, help="Time limit for a scope.")
@click.option(
    "--jobs", type=click.IntRange(1, 64), default=None, help="How many scopes to search at once.  [default: one per core]"
)
@click.option("--list", "listed", is_flag=True, help="Only list the built-in scopes.")
@click.option(
    "--mutant", "mutants", multiple=True, metavar="NAME", help="Search the code with this deliberate bug. May be repeated."
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object on standard output.")
def exhaust(
    names: tuple[str, ...], protocol: str | None, seconds: float, jobs: int | None, listed: bool, mutants: tuple[str, ...],
    as_json: bool,
) -> None:  # fmt: skip
    """Visit every state that a small cluster can reach, by trying every order of events.

    Each search has a scope, which is a prepared cluster together with limits on what may happen in it.

    The exit code is 0 if every search was completed and found nothing, 1 if a search found a violation, 2 if the input was
    invalid, 4 if a search ran out of time, and 5 if a worker process died."""
    if mutants:
        exit_as_mutant(mutants, as_json)
    known = _built_in(protocol)
    if listed:
        texts = {name: scope.text for name, scope in known.items()}
        echo(json.dumps(texts) if as_json else "\n".join(f"{name}\n    {text}" for name, text in texts.items()))
        return
    try:
        chosen = names or tuple(known)
        for name in chosen:
            _scope(name, protocol)
    except PluginError as error:
        fail(str(error), as_json)
    results, errors = _run(chosen, protocol, seconds, jobs, as_json)
    if as_json:
        echo(json.dumps([asdict(found) for found in results]))
    for text in errors:
        echo(f"partition: {text}", err=True)
    if violated := [found.scope for found in results if found.violation]:
        say([f"FAILED: there is a violation in {', '.join(violated)}"], as_json)
        sys.exit(EXIT_VIOLATION)
    if errors:
        sys.exit(max(errors.values()))
    if unfinished := [found.scope for found in results if not found.complete]:
        say([f"VOID: nothing failed, but the time ran out in {', '.join(unfinished)}; allow more --seconds"], as_json)
        sys.exit(INCOMPLETE)
    say(["PASSED: every search is complete, and found no violation"], as_json)
    sys.exit(EXIT_OK)


def _run(
    names: Sequence[str], protocol: str | None, seconds: float, jobs: int | None, as_json: bool
) -> tuple[list[Exploration], dict[str, int]]:
    """Search scopes in parallel, and print each result. Returns the results, and for scopes without a result: error -> exit
    code."""
    results: list[Exploration] = []
    errors: dict[str, int] = {}
    with processes(jobs or cores()) as engine:
        for task in as_completed([engine.executor.submit(_search, name, protocol, seconds) for name in names]):
            try:
                results.append(task.result())
                say(_describe_exploration(results[-1]), as_json)
            except ScopeError as error:
                errors[str(error)] = EXIT_BAD_INPUT
            except BrokenProcessPool as error:  # also raised for every scope that was not finished yet
                errors[why_died(error)] = EXIT_CRASH
    return results, errors


def _built_in(protocol: str | None) -> Mapping[str, Scope]:
    return SCOPES if protocol is None else PLUGIN_SCOPES


def _scope(spec: str, protocol: str | None) -> Scope:
    """Returns a scope, with the user's `protocol` if there is one. Raises PluginError."""
    scope = _named(spec, _built_in(protocol))
    if protocol is None:
        return scope
    if not is_plugin(protocol):
        raise PluginError(f"--protocol takes your own as module:Class, not {protocol!r:.60}; built-in scopes know their protocol")
    check_protocol(protocol, scope.members)
    refuse_byzantine(protocol, "the exhaustive search")
    explored = plugin(protocol)
    try:
        core = explored.make(scope.members[0], scope.members)
        core.recover([], None)
        hash(canonical(core))
        pickle.dumps(core)
    except Exception as error:
        raise PluginError(
            f"protocol {protocol!r} cannot be searched: its state must consist of numbers, texts, bytes, containers and objects "
            f"that pickle can copy ({type(error).__name__}: {error})"
        ) from error
    try:
        return with_protocol(scope, explored)
    except ValueError as error:
        raise PluginError(str(error)) from None


def _named(spec: str, known: Mapping[str, Scope]) -> Scope:
    """Returns one of the `known` scopes, or the user's scope `module:NAME`. Raises PluginError."""
    if spec in known:
        return known[spec]
    if ":" not in spec:
        raise PluginError(f"there is no scope {spec!r:.60}; there are: {', '.join(known)}; or give your own as module:NAME")
    scope = load(spec, "scope")
    if not isinstance(scope, Scope):
        raise PluginError(f"{spec} is not a sim.explore.exhaust.scopes.Scope")
    return scope


def _search(spec: str, protocol: str | None, seconds: float) -> Exploration:
    """Search a scope in this process, and report the progress on standard error."""
    scope = _scope(spec, protocol)
    reported = time.monotonic()

    def watch(states: int) -> None:
        nonlocal reported
        if time.monotonic() - reported > EVERY_S:
            reported = time.monotonic()
            echo(f"{scope.name}: {states:,} states so far", err=True)

    return Search(scope, watch).run(seconds)


def _describe_exploration(found: Exploration) -> list[str]:
    """Returns the result of a search as lines for people."""
    visited = f"{found.states:,} states in {found.seconds:.0f} s"
    if found.violation:
        events = [f"{place:4}  {event}" for place, event in enumerate(found.events, 1)]
        return [
            f"{found.scope}: VIOLATION after {visited}: {found.violation}",
            *(["a run that leads to it:"] if events else []),
            *events,
        ]
    if found.complete:
        return [f"{found.scope}: complete, no violation; {visited}"]
    return [f"{found.scope}: NOT COMPLETE, no violation so far; {visited}"]
