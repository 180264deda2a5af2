"""The loops are compiled in groups, so that the first start on a machine waits only for those that it needs."""

from enum import StrEnum
from typing import Final


class Group(StrEnum):
    BASIC = "basic"
    """What it takes to learn, and to rank a small catalogue."""
    OCCASIONAL = "occasional"
    """The loops that rank a large catalogue, and those that remove users and items."""
    FIRST_MODEL = "first-model"
    """The loops that only model 1 uses, and so no new cluster."""


OF_NEW_CLUSTERS: Final = (Group.BASIC, Group.OCCASIONAL)

_FIRST_MODEL: Final = ("observe", "score")
_OCCASIONAL: Final = (
    "sketch_blocks", "sketch_rows", "bound_blocks", "shortlist", "sweep_users", "sweep_neighbours", "index_rows", "take_idlest",
)  # fmt: skip


def group_of(loop: str) -> Group:
    if loop in _FIRST_MODEL:
        return Group.FIRST_MODEL
    if loop in _OCCASIONAL:
        return Group.OCCASIONAL
    return Group.BASIC
