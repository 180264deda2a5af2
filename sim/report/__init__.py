"""Reports of runs: HTML pages, pictures, traces and terminal output.

Start with `html.py` for drills (runs with planned power cuts and faults), and with `story.py` for simulated runs.
"""

lazy from sim.report.run_folder import read_verdict
lazy from sim.report.run_tables import export

__all__ = ["export", "read_verdict"]
