"""Says if the rule against floods takes away many of a table's votes, because that may also hit honest users."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final

import trio

from node.admin.model.importing import model_stats, unlearned
from node.io.client.client import Client
from node.io.client.types import ClientError
from node.wording import counted

MANY: Final = 0.2
"""The share of the votes from which a command says so."""
_PATIENCE_S: Final = 5


def warning(share: float, advice: str) -> str:
    """Return the warning for a share of faded votes. `advice`: what to do if the users are honest."""
    return f"{_statement(share)}. If these users are honest, {advice}"


@asynccontextmanager
async def watched(client: Client, tell: Callable[[str], None]) -> AsyncIterator[None]:
    """Call `tell` with a statement if the model does not learn many of the votes of an import. The votes of other clients
    meanwhile count, too."""
    before = await model_stats(client)
    yield
    # The rows are recorded, so a cluster that fails now must not fail the import.
    with suppress(ClientError), trio.move_on_after(_PATIENCE_S):
        after = await model_stats(client)
        votes, faded = (after.get(key, 0) - before.get(key, 0) for key in ("votes", "faded_votes"))  # the rules 1 count none
        if faded >= MANY * votes > 0:
            tell(_statement(faded / votes))
        if not before["frozen"] and (lost := unlearned(after) - unlearned(before)) > 0:
            tell(f"the model was frozen or reset during the import, so it has not learned {counted(lost, 'interaction')}")


def _statement(share: float) -> str:
    return f"the rule against floods took away {share:.0%} of the votes, from users with more interactions than their allowance"
