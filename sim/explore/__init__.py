"""Runs simulations with random faults: campaigns (runs of many seeds), replay of single runs, and shrinking. A plan describes one
run (cluster, load and faults) and is drawn from a seed; shrinking simplifies a plan that fails.

Start with `campaign.py` and `worker.py`. `swarm.py` draws the plan of a seed.
"""

from typing import TYPE_CHECKING

from consensus.lazy_exports import export_lazily

if TYPE_CHECKING:
    from sim.explore.launch import CampaignResult, Failure, run_campaign

__all__ = ["CampaignResult", "Failure", "run_campaign"]

export_lazily(__name__)
