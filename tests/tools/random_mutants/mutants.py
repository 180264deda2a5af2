"""The names of random mutants, and the files through which `ridethrough partition` runs them as it runs a user's own mutants."""

from pathlib import Path
from typing import Final

import tomli_w

from sim.installation import ROOT
from sim.selfcheck.mutants.catalogue import CORE, PROTOCOLS, Edit, Mutant, MutantError
from tests.tools.random_mutants import conditions

RANDOM: Final = "random:"
"""The names of random mutants begin with this."""
FOLDER: Final = Path("runs/random-mutants")


def random_change(name: str) -> conditions.Change:
    """Returns the change that the mutant `random:PROTOCOL:DRAW:NUMBER` makes to one condition in the source. DRAW determines a
    random order of all possible changes, and NUMBER is the place in it, from 1. Raises MutantError."""
    protocol, draw, number, *_ = [*name.removeprefix(RANDOM).split(":"), "", ""]
    if protocol not in PROTOCOLS or not (draw.isdecimal() and number.isdecimal()):
        raise MutantError(f"{name!r:.80}: random mutants are named {RANDOM}PROTOCOL:DRAW:NUMBER, such as {RANDOM}raft:7:1")
    found = conditions.draw(ROOT, protocol, int(draw))
    if not 1 <= int(number) <= len(found):
        raise MutantError(f"{name}: there are the numbers 1 to {len(found)}")
    return found[int(number) - 1]


def random_mutant(name: str) -> Mutant:
    """Returns the mutant that makes the change `random_change(name)`. Raises MutantError."""
    change = random_change(name)
    old, new = conditions.edit((ROOT / change.file).read_text(encoding="utf-8"), change)
    return Mutant(
        name=name,
        family=CORE,
        protocol=name.split(":")[1],
        removes=f"the condition `{change.before}` of {change.function} ({change.file}:{change.line}), now `{change.after}`",
        bug="drawn at random",
        edits=(Edit(change.file, old, new),),
    )


def save(mutant: Mutant, focus: str = "") -> str:
    """Write a random mutant to a file, and return the path, which `--mutant` accepts. `focus`: the one with which
    `ridethrough partition replay SEED` then draws its run. Raises MutantError."""
    (edit,) = mutant.edits
    name = mutant.name.removeprefix(RANDOM).replace(":", "-") + (f"-{focus}" if focus else "")
    table = {"name": name, "protocol": mutant.protocol, "removes": mutant.removes, "bug": mutant.bug, "focus": focus}
    text = tomli_w.dumps({"mutant": [{**table, "file": edit.file, "old": edit.old, "new": edit.new}]})

    path = FOLDER.absolute() / f"{name}.toml"  # the workers run in another folder
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
    except OSError as error:
        raise MutantError(f"cannot save {mutant.name}: {error}") from None
    return str(path)
