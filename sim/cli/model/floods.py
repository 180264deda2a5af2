"""Warns if the rule against floods takes away many of a table's votes, because that may also hit honest users."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

import trio

from node.admin.model.importing import model_stats
from node.io.client.client import Client
from node.io.client.types import ClientError
from node.io.terminal import echo
from node.ranking.settings import model_bounds

MANY: Final = 0.2
"""The share of the votes from which a command warns."""
_PATIENCE_S: Final = 5
_EARLIER_RULES: Final = (
    "the cluster has rules=1, whose rule against floods also fades the regulars of a small site, and does not say"
    " how many votes it took from this import; `ridethrough model configure rules=3` switches to the new rule"
)


def warning(share: float, advice: str) -> str:
    """Return the warning for a share of faded votes. `advice`: what to do if the users are honest."""
    return (
        f"the rule against floods took away {share:.0%} of the votes, from users who had more interactions than their allowance."
        f" If these users are honest, {advice}"
    )


@asynccontextmanager
async def watched(client: Client, warnings: list[str]) -> AsyncIterator[None]:
    """Print a warning, and add it to `warnings`, if the model takes away many votes during an import. The votes of other
    clients meanwhile count, too."""
    before = await model_stats(client)
    yield
    # The rows are recorded, so a cluster that fails now must not fail the import.
    with suppress(ClientError), trio.move_on_after(_PATIENCE_S):
        if text := _of_import(before, await model_stats(client)):
            warnings.append(text)
            echo(f"warning: {text}", err=True)


def _of_import(before: Mapping[str, Any], after: Mapping[str, Any]) -> str | None:
    if "votes" in after:
        votes, faded = (after[key] - before.get(key, 0) for key in ("votes", "faded_votes"))
        advice = "import the rows in the order of their times, or turn the rule off with allowance=65536"
        return warning(faded / votes, advice) if faded >= MANY * votes > 0 else None
    if after["model"] < 3:
        return None
    # An import that is shorter than the allowance hardly loses votes, and the highest allowance turns the rule off.
    rows = after["recorded"] - before["recorded"]
    return _EARLIER_RULES if after["settings"]["allowance"] < min(rows, model_bounds("allowance")[1]) else None
