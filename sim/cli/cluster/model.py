"""Commands that use the ranking model: `rank` and `observe`."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import click

from node import escape
from node.admin.errors import ClusterError
from node.ranking.ids import EXPECTED, Id, stored
from sim.cli.cluster.options import common, say
from sim.local import operate


class IdType(click.ParamType[Id]):
    """The id of a user or an item: an integer or a text."""

    name = "id"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Id:
        """Returns the id as the model stores it: an integer if possible, otherwise a text."""
        identity = stored(value)
        if identity is None:
            self.fail(f"{str(value)[:40]!r} is not an id; write {EXPECTED}", param, ctx)
        return identity


ID: Final = IdType()


@click.command()
@click.option("--user", type=ID, required=True)
@click.option("--k", type=click.IntRange(1, 1000), default=10, show_default=True, help="Number of items.")
@click.option(
    "--consistency",
    default="any",
    show_default=True,
    help="any, linearizable, or bounded:MILLISECONDS (the largest allowed age).",
)
@common
def rank(user: Id, k: int, consistency: str, folder: Path) -> dict[str, Any]:
    """Ask the model to rank items for a user."""
    result = operate.rank(folder, user, k, consistency)
    age = "age unknown" if result["age_us"] is None else f"age {result['age_us'] / 1000:.1f} ms"
    who = escape.one_line(str(user))
    say(f"user {who}: {result['source']} of node {result['node']}, {result['tier']}, {age}, index {result['index']}")
    for place, (item, score) in enumerate(zip(result["items"], result["scores"], strict=True), 1):
        say(f"{place:4}. item {escape.one_line(str(item)):<10} score {score}")
    return result


@click.command()
@click.argument("interactions", nargs=-1, metavar="[USER:ITEM[:VALUE]]...")
@click.option("--user", type=ID, help="The user who took the items in --item.")
@click.option("--item", "items", type=ID, multiple=True, help="An item that the user took. May be given several times.")
@common
def observe(interactions: tuple[str, ...], user: Id | None, items: tuple[Id, ...], folder: Path) -> dict[str, Any]:
    """Send interactions (a user took an item) for the model to learn from. VALUE is their weight, by default 1."""
    if (user is None) != (not items):
        raise ClusterError("give --user and --item together")
    rows: list[tuple[Id, Id, int]] = [operate.parse_interaction(text) for text in interactions]
    rows += [(user, item, 1) for item in items if user is not None]
    result = operate.observe(folder, rows)
    say(f"{result['observed']} observed, {result['learned']} learned from; durable at index {result['index']}")
    return result
