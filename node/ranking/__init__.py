"""A recommender model as a replicated state machine: it learns from interactions of users with items, and ranks items for a user.
Start with `machine.py`.

The modules `commands`, `queries` and `settings` do not import numpy, so that clients start fast. Accessing `RankingMachine` loads
numpy and the compiled arithmetic of the model. This package may import `consensus` and all of `node` except `node.io`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from consensus.lazy_exports import export_lazily
from node.ranking import commands, queries
from node.ranking.settings import ModelSettings, RankingSettings

if TYPE_CHECKING:
    from node.ranking.machine import RankingMachine

__all__ = ["ModelSettings", "RankingMachine", "RankingSettings", "commands", "queries", "warm"]

export_lazily(__name__)


def warm() -> None:
    """Compile the model's arithmetic and cache the machine code (`node.ranking.compiled`). This is called at set-up, because
    compiling takes some seconds and would delay the first start of a node."""
    import node.ranking.compiled  # noqa: F401
