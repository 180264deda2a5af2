"""Decides which settings a model gets from an export."""

from collections.abc import Mapping
from typing import Any, Final

from node.admin.model.export_folder import Facts
from node.ranking.settings import EXPIRE_KEY, FORGETTING_KEY, MODEL_SETTING_NAMES, STEADY_FORGETTING, ModelSettings

_OF_MODEL_1: Final = ("factors", "history", "window", "max_users", "max_items", "max_versions")
"""The other settings of model 1 tune a way of learning that later models do not have."""
_OF_RULES_3: Final = (EXPIRE_KEY, FORGETTING_KEY)
_OF_NEW_CLUSTER: Final = ModelSettings(forgetting=STEADY_FORGETTING).to_table()


def exported(facts: Facts) -> dict[str, Any]:
    """Return those settings of an export that mean the same in today's models."""
    settings = dict(facts.settings)
    if facts.model >= 3:
        settings.setdefault(FORGETTING_KEY, 0)  # 0.8.0 left it out until it was set
    names = _OF_MODEL_1 if facts.model == 1 else MODEL_SETTING_NAMES
    return {name: settings[name] for name in names if name in settings}


def for_new_model(facts: Facts, stats: Mapping[str, Any], needed: Mapping[str, int]) -> dict[str, int]:
    """Return the changes that give an empty model with these statistics the settings of an export. What its operator has chosen
    stays, such as a higher limit. `needed`: setting -> the least value with which the tables fit. Raises ValueError."""
    present = stats["settings"]
    wanted = exported(facts)
    ModelSettings().changed(wanted)  # checks the values, which somebody may have edited
    # A model can be above its limits, because they can be lowered. Its copy must not lose ids for that.
    wanted |= {name: max(least, wanted[name]) for name, least in needed.items() if name in wanted}

    changes = {}
    for name, value in wanted.items():
        is_default = present.get(name, 0) == _OF_NEW_CLUSTER[name]
        is_possible = stats["rules"] >= 3 or name not in _OF_RULES_3
        if is_default and is_possible and value != present.get(name, 0):
            changes[name] = value
    ModelSettings().changed(present | changes)  # `window` must also fit a `history` that stays
    return changes


def differing(facts: Facts, settings: Mapping[str, int]) -> dict[str, int]:
    """Return those of a model's settings that have another value in an export."""
    return {name: settings.get(name, 0) for name, value in exported(facts).items() if settings.get(name, 0) != value}
