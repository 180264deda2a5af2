"""Runs simulations with random faults: campaigns of many seeds, replay of single runs, and shrinking of plans that fail.

Start with `campaign.py` and `worker.py`. `swarm.py` draws the plan of a seed.
"""

lazy from sim.explore.campaign import CampaignResult, Failure, run_campaign

__all__ = ["CampaignResult", "Failure", "run_campaign"]
