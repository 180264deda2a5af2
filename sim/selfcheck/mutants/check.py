"""Tests the test harness itself: does it notice if one of its own abilities is removed?

A mutant is a copy of the source with one part removed (`sim.selfcheck.mutants.catalogue`). The mutants here change the simulator,
its faults, its oracles (checks that watch a run) or its final checks. The key `check` of a mutant says which check of the harness
must fail:

- `bite`: without the mutant, the fault named by `label` has an effect in some seeds (simulated runs). With the mutant, it has
  none in any seed. A campaign (a series of such runs) then proves nothing, although its runs pass. Without a label, any fault
  counts. A label `run: ...` names a counter of the run instead.
- `caught`: the *witness* is a mutant of the protocol or the node that the intact harness catches. With this mutant of the
  harness, the witness is no longer caught, and the mutation table (the results of all mutants) shows that.
- `by`: like `caught`, but for the oracle `label` alone. Without the mutant, this oracle is the first to detect the witness; with
  the mutant, it never is. Other oracles may still catch the witness; the table shows which oracle detected nothing.

The intact harness and the mutant run the same seeds. A seed is relevant if the intact harness shows the effect there, and the
run with the mutant ends with a verdict. The mutant is caught if there are at least `ENOUGH` relevant seeds and it shows the
effect in no seed.
"""

from __future__ import annotations

from typing import Any, Final

from sim.selfcheck.mutants.catalogue import Mutant, focus_of, pick
from sim.selfcheck.mutants.findings import Finding, Terms, seed_factor
from sim.selfcheck.mutants.seeds import seeds
from sim.selfcheck.mutants.worker import ERROR, HANGS, is_caught

ENOUGH: Final = 3
"""With fewer relevant seeds, a mutant does not count as caught."""
MOST: Final = 60
"""The largest number of seeds that the intact harness runs to find relevant ones. A focus (a table that restricts which runs are
drawn) may multiply it with its key `times`."""


def shows(mutant: Mutant, witness: Mutant | None, row: dict[str, Any]) -> bool:
    """Whether the expected effect shows in a seed: a fault's effect, a caught witness, or a violation reported by the oracle."""
    if mutant.check == "bite":
        return any(
            count and mutant.label in name and name.startswith("run: ") == mutant.label.startswith("run: ")
            for name, count in row["details"].items()
        )
    assert witness is not None
    if not is_caught(row, witness.purpose):
        return False
    return mutant.check == "caught" or bool(row["oracle"].startswith(mutant.label))


def run_harness_mutant(mutant: Mutant, terms: Terms) -> Finding:
    """Run the intact harness and the mutant on the same seeds, and return the comparison. `terms`: limits on seeds and time."""
    finding = Finding(mutant)
    witness = pick([mutant.witness])[0] if mutant.witness else None
    names = [witness.name] if witness else []
    focus = witness.focus if witness else mutant.focus
    most = min(MOST, terms.seeds) * seed_factor(focus_of(mutant.protocol, focus))
    intact: list[bool] = []
    for row in seeds(mutant.protocol, names, focus, terms.first, most, budget=terms.budget / 2):
        intact.append(shows(mutant, witness, row))
        if sum(intact) >= ENOUGH and len(intact) >= 10:
            break
    mutated: list[bool] = []
    for place, row in enumerate(seeds(mutant.protocol, [mutant.name, *names], focus, terms.first, len(intact))):
        mutated.append(shows(mutant, witness, row))
        if row["outcome"] in (ERROR, HANGS):
            intact[place] = False  # a run without a verdict does not show that the harness has lost an ability
            finding.odd[row["oracle"] or row["outcome"]] += 1
    del intact[len(mutated) :]  # the mutant's process may have ended early
    finding.seeds = len(mutated)
    lost = [place for place, seen in enumerate(intact) if seen and not mutated[place]]
    finding.detections = len(lost)
    if lost:
        finding.first, finding.first_after = terms.first + lost[0], lost[0] + 1
    finding.caught = sum(intact) >= ENOUGH and not any(mutated)
    what = {
        "bite": f"{mutant.label or 'some fault'} has an effect",
        "caught": f"{mutant.witness} is caught",
        "by": f"{mutant.label} detects {mutant.witness}",
    }[mutant.check]
    finding.words = f"{what}: on {sum(intact)} of {len(intact)} seeds, with the mutant on {sum(mutated)}"
    if finding.caught:
        failed = {"bite": "void: no fault had an effect", "caught": "mutation table", "by": "mutation table: oracle"}
        finding.by[failed[mutant.check]] += len(lost)
    return finding
