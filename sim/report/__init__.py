"""Reports of runs: HTML pages, pictures, traces and terminal output.

Start with `html.py` for drills (runs with planned power cuts and faults), and with `story.py` for simulated runs.
"""

from typing import TYPE_CHECKING

from consensus.lazy_exports import export_lazily

if TYPE_CHECKING:
    from sim.report.run_folder import read_verdict
    from sim.report.run_tables import export

__all__ = ["export", "read_verdict"]

export_lazily(__name__)
