"""The commands `probe` and `probe-mutants`."""

import json
import os
import sys

import click
import trio

from node.io.terminal import echo
from sim.installation import ROOT
from sim.selfcheck.mutants.catalogue import MutantError
from sim.system_calls import adopt_orphans
from tests.tools.output import EXIT_FAILED, EXIT_PASSED, EXIT_VOID, fail
from tests.tools.probes.campaign import campaign
from tests.tools.probes.catalogue import PROBES, find, find_mutant, load_mutants
from tests.tools.probes.probe import ProbeError, carry_out


@click.command("probe")
@click.argument("name", required=False, help="The name of a probe. Without it, all probes are listed.")
@click.option("--mutant", "mutants", multiple=True, metavar="NAME", help="Give the nodes this deliberate bug. May be repeated.")
@click.option("--json", "as_json", is_flag=True, help="Print a JSON object, whose `objection` is the problem that was found.")
def probe_(name: str | None, mutants: tuple[str, ...], as_json: bool) -> None:
    """Start a cluster of real nodes, attack it with one probe, and report the problem that it finds.

    The exit code is 0 if there was no problem, 1 if there was one, and 2 if the probe is unknown or could not run."""
    if name is None:
        for probe in PROBES.values():
            echo(f"{probe.name:32}  {probe.demands}")
        return

    try:
        probe = find(name)
        specs = [find_mutant(mutant).name for mutant in mutants]
        if specs and probe.tests_client:
            # The client is imported already, so its mutant needs a fresh process, which finds the tools in the current folder.
            hook = [sys.executable, "-m", "sim.selfcheck.mutants.import_hook", ",".join(specs)]
            os.execv(hook[0], [*hook, str(ROOT / "tests/tools/__main__.py"), "probe", name, *(["--json"] if as_json else [])])
        adopt_orphans()
        objection = trio.run(carry_out, probe, specs)
    except (ProbeError, MutantError) as error:
        fail(f"the probe could not run: {error}", as_json)

    echo(json.dumps({"objection": objection}) if as_json else objection or "no problem found")
    sys.exit(EXIT_FAILED if objection else EXIT_PASSED)


@click.command("probe-mutants")
@click.argument("names", nargs=-1, metavar="[NAME]...", help="The mutants to run.  [default: all]")
def probe_mutants(names: tuple[str, ...]) -> None:
    """Test whether each probe notices its mutants, and finds nothing wrong with intact nodes.

    The exit code is 0 if so, and 1 if not. It is 2 if the input was invalid, and 4 if a mutant could not be tested."""
    attacks = []
    try:
        for attack in campaign(names or list(load_mutants())):
            echo(str(attack))
            attacks.append(attack)
    except (ProbeError, MutantError) as error:
        fail(str(error), as_json=False)

    if any(attack.failed for attack in attacks):
        echo("FAILED: a mutant was missed, or the control did not pass")
        sys.exit(EXIT_FAILED)
    if any(attack.error for attack in attacks):
        echo("VOID: no mutant was missed, but some were not tested")
        sys.exit(EXIT_VOID)
    echo("PASSED: no mutant was missed, and the control passed")
