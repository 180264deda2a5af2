"""The command `ridethrough`. Its first word chooses a *tool*; the files in `scripts/` launch the same tools.

Start with `launch.py`. Importing this package imports no tool, because some must first choose the compiled modules.
"""

from sim.cli.launch import launch, main

__all__ = ["launch", "main"]
