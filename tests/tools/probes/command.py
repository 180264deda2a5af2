"""Attack a cluster of real nodes with one probe, and report the problem that it finds.

Exit codes: 0 no problem found, 1 a problem, 2 the probe is unknown or could not run."""

import argparse
import json
import os
import sys

import trio

from sim.installation import module_command
from sim.selfcheck.probes.catalogue import PROBES, find
from sim.selfcheck.probes.probe import ProbeError, carry_out
from sim.system_calls import adopt_orphans

NO_PROBLEM, PROBLEM, COULD_NOT_RUN = 0, 1, 2


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m sim.selfcheck.probes", description=__doc__)
    parser.add_argument("name", nargs="?", help="name of a probe; without it, all probes are listed")
    parser.add_argument(
        "--mutant", action="append", default=[], metavar="NAME", help="attack nodes that have this planted bug; may be repeated"
    )
    parser.add_argument(
        "--json",
        action="store_true",
        help="print a JSON object: `objection` is the problem found, `error` is why the probe could not run",
    )
    args = parser.parse_args()
    if args.name is None:
        for probe in PROBES.values():
            print(f"{probe.name:32}  {probe.demands}")
        return
    if args.mutant and args.name in PROBES and PROBES[args.name].tests_client:
        # The client is imported already, so its mutant needs a fresh process.
        hook = [*module_command("sim.selfcheck.mutants.import_hook"), ",".join(args.mutant)]
        os.execv(hook[0], [*hook, __file__, args.name, *(["--json"] if args.json else [])])
    adopt_orphans()
    objection = error = ""
    try:
        objection = trio.run(carry_out, find(args.name), args.mutant)
    except ProbeError as failure:
        error = str(failure)
    if args.json:
        print(json.dumps({"objection": objection, "error": error}))
    else:
        print(f"the probe could not run: {error}" if error else objection or "no problem found")
    if error:
        exit_code = COULD_NOT_RUN
    elif objection:
        exit_code = PROBLEM
    else:
        exit_code = NO_PROBLEM
    sys.exit(exit_code)


if __name__ == "__main__":
    main()
