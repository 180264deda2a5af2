"""Pickles a value of each type whose pickles are promised to load in later releases. It runs with the code of a release, and
writes the file that it is given: name of the type -> (pickled value, the value as `plain` shows it)."""

import dataclasses
import pickle
import sys
from pathlib import Path


def plain(value):
    """Returns a value in built-in types, with a dict for each dataclass. Raises AttributeError if a field is not set."""
    if dataclasses.is_dataclass(value):
        return {field.name: plain(getattr(value, field.name)) for field in dataclasses.fields(value)}
    if isinstance(value, dict):
        return {str(key): plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [plain(item) for item in value]
    return repr(value)


def values():
    import ridethrough

    campaign = ridethrough.run_campaign(1, first=1, machine="kv", jobs=1)
    cut = ridethrough.Fault(0, "partition", 100_000, 300_000, {"shape": "leader"})
    plan = ridethrough.Plan(3, nodes=3, schedule=(cut,), duration=500_000, operations=10, quorum=0)
    failure = ridethrough.Failure(3, "violation", "election safety", "two leaders", "ridethrough partition replay 3", plan)
    return {
        "Plan": plan,
        "CampaignResult": dataclasses.replace(campaign, failures=(failure,)),
        "Ranking": ridethrough.Ranking([7, "tea"], [20, 10], "model", "live", "fresh", 1.5, 42, "n2"),
        "Changed": ridethrough.Changed(2, 1, 42),
        "ModelSettings": ridethrough.ModelSettings(half_life=123),
        "RankingSettings": ridethrough.RankingSettings(),
        "ClientSettings": ridethrough.ClientSettings(),
    }


if __name__ == "__main__":
    rows = {name: (pickle.dumps(value), plain(value)) for name, value in values().items()}
    Path(sys.argv[1]).write_bytes(pickle.dumps(rows))
