"""How long steps report their progress."""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext

from node.admin.tables.table import Watch as Watch

type Step = Callable[[str], AbstractContextManager[Watch]]
"""Shows the progress of the step with this name."""


def unwatched(what: str) -> AbstractContextManager[Watch]:
    return nullcontext(lambda share: None)
