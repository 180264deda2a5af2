"""Runs mutants (copies of the source with one safeguard removed) with Twins or ByzzFuzz. These test methods run BFT cores, the
protocol state machines, in numbered steps (`sim.explore.lockstep`).

The *focus* of a mutant selects the tool that runs it, and restricts the runs (see `sim.selfcheck.mutants.catalogue`). If its
`instrument` is "twins" or "byzzfuzz", its table `shape` has the fields of that tool's class `Shape`. For Twins, a seed is a
position in the shuffled list of scenarios, so no scenario repeats. For ByzzFuzz, it is the tool's own seed.

Modules that a mutant may change are imported only inside the functions. Otherwise the original module would be loaded before the
mutant can replace it.
"""

from __future__ import annotations

from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from sim.selfcheck.mutants.catalogue import TWINS, MutantError, instrument_of

if TYPE_CHECKING:
    from sim.explore.lockstep.campaign import FuzzTask, TwinsTask

    Task = TwinsTask | FuzzTask

_ORDER: Final = 0
"""The seed that shuffles the scenarios of Twins. It is also the default of `ridethrough partition twins`."""
_CRASH, _LIVENESS, _VIOLATION, _OK = "crash", "liveness", "violation", "ok"


def _task(focus: dict[str, Any]) -> Task:
    from sim.explore.lockstep import byzzfuzz, twins
    from sim.explore.lockstep.campaign import FuzzTask, TwinsTask

    shape = focus.get("shape", {})
    try:
        if instrument_of(focus) == TWINS:
            return TwinsTask(twins.Shape(**shape), _ORDER)
        return FuzzTask(byzzfuzz.Shape(**shape))
    except TypeError as error:
        raise MutantError(f"shape of {instrument_of(focus)}: {error}") from None


@lru_cache(maxsize=1)
def _player(task: Task) -> Any:
    return task.player()


def play(focus: dict[str, Any], seed: int) -> tuple[str, str, str, dict[str, int]]:
    """Run a seed. Returns (outcome, oracle, text, counters).

    The outcome is "ok", "crash", "liveness" or "violation". The oracle is the name of the check that failed, and the text
    describes the failure; both are empty if no check failed. The counters say how often certain events happened in the run.
    """
    from sim.explore.lockstep.lockstep import CRASH, TERMINATION

    task = _task(focus)
    played = _player(task).play(task.number(seed))
    outcome = {"": _OK, CRASH: _CRASH, TERMINATION: _LIVENESS}.get(played.oracle, _VIOLATION)
    details = {
        "lies: somebody lied": int(played.lied),
        "links: cut": played.counts.cut,
        "run: committed before the links were healed": played.counts.early,
        "run: pieces of evidence": played.evidence,
    }
    return outcome, played.oracle, played.text, details


def words(focus: dict[str, Any], seed: int) -> list[str]:
    """Returns the arguments for `ridethrough partition` that replay a seed with full output."""
    from dataclasses import asdict

    task = _task(focus)
    shape = asdict(task.shape)
    command = [instrument_of(focus)]
    for name in ("nodes", "rounds", "twins", "stop", "lie", "sides", "scope"):
        if name in shape:
            command += [f"--{name}", str(shape[name])]
    if not shape.get("deaf", True):
        command.append("--plain")
    option = "--scenario" if instrument_of(focus) == TWINS else "--seed"
    return [*command, option, str(task.number(seed))]
