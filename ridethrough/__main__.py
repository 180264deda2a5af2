"""The command `ridethrough`, which is also `python -m ridethrough`."""

import os
import sys

from ridethrough._packages import HiddenPackage, require
lazy from sim import cli


def main() -> None:
    """The entry point of the command."""
    try:
        require("sim")
    except HiddenPackage as error:
        print(f"ridethrough: {error}", file=sys.stderr)
        sys.exit(2)

    cli.main()


if __name__ == "__main__":
    # `python -m` searches the current folder first, where a user's `sim.py` or `random.py` would replace ours or Python's. The
    # command does not, and still finds plugins there. In a checkout, that folder may be the only way to the project.
    project = os.path.dirname(os.path.dirname(__file__))
    if not sys.flags.safe_path and sys.path[0] != project:
        del sys.path[0]
    main()
