"""Runs simulations with random faults: campaigns of many seeds, replay of single runs, and shrinking of plans that fail.

Start with `campaign.py` and `worker.py`. `swarm.py` draws the plan of a seed.
"""

from typing import TYPE_CHECKING

from consensus.lazy_exports import export_lazily

if TYPE_CHECKING:
    from sim.explore.campaign import CampaignResult, Failure, run_campaign

__all__ = ["CampaignResult", "Failure", "run_campaign"]

export_lazily(__name__)
