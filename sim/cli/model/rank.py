"""Commands that use the ranking model: `rank` and `observe`."""

from pathlib import Path
from typing import Any, Final

import click

from node import escape
from node.admin.errors import ClusterError
from node.admin.model import requests
from node.ranking.commands import MAX_VALUE, SERVING
from node.ranking.ids import EXPECTED, Id, stored
from node.ranking.queries import DEFAULT_NEWEST, MAX_K, MAX_NEWEST
from node.wording import counted
from sim.cli.cluster.options import common, say
from sim.local import access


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
@click.option("--user", type=ID, help="The user to rank items for.")
@click.option(
    "--session",
    type=ID,
    multiple=True,
    metavar="ITEM",
    help="An item that the visitor has just taken. It affects this ranking, but is not recorded. Repeat the option for "
    "several items, with the latest at the end.",
)
@click.option("--similar-to", type=ID, metavar="ITEM", help="Rank the items that are most like this one instead.")
@click.option("--exclude", type=ID, multiple=True, metavar="ITEM", help="An item to leave out. May be repeated.")
@click.option("--exclude-seen", is_flag=True, help="Leave out the items that the user has already seen.")
@click.option(
    "--version",
    default=SERVING,
    show_default=True,
    help="The version of the model to ask: a published one, `serving` (the one in use), or `live` (the one that learns).",
)
@click.option("--k", type=click.IntRange(1, 1000), default=10, show_default=True, help="How many items to return.")
@click.option(
    "--new-items",
    type=click.IntRange(0, MAX_K),
    default=0,
    show_default=True,
    help="How many of the last places to reserve for new items, which are drawn at random.",
)
@click.option(
    "--newest",
    type=click.IntRange(1, MAX_NEWEST),
    default=DEFAULT_NEWEST,
    show_default=True,
    help="From how many of the newest items these are drawn. Choose about as many as you add in a day.",
)
@click.option("--new-with-title", is_flag=True, help="Draw only items with a title. Without this, any click can add a new item.")
@click.option(
    "--consistency",
    default="any",
    show_default=True,
    help="How fresh the answer must be: any, linearizable, or bounded:MILLISECONDS (the largest allowed age).",
)
@common
def rank(user: Id | None, k: int, consistency: str, folder: Path, **options: Any) -> dict[str, Any]:
    """Ask the model for the best items for a user or an anonymous visitor, or for the items that are most like a given
    one."""
    similar_to = options["similar_to"]
    if similar_to is None and user is None and not options["session"]:
        raise ClusterError("give --user, --session or --similar-to")
    if similar_to is not None and (user is not None or options["session"] or options["exclude_seen"]):
        raise ClusterError("similar items depend on no user; leave out --user, --session and --exclude-seen")
    new_items = options["new_items"]
    if new_items and similar_to is not None:
        raise ClusterError("similar items have no reserved places; leave out --new-items")
    if new_items > min(k, options["newest"]):
        raise ClusterError(f"--new-items {new_items} needs --k and --newest of at least {new_items}")
    result = requests.rank(access.load(folder), user, k, consistency, **options)
    who = f"like item {similar_to}" if similar_to is not None else "session" if user is None else f"user {user}"
    age = "age unknown" if result["age_us"] is None else f"age {result['age_us'] / 1000:.1f} ms"
    sources = {"model": "ranked by the model", "popularity": "popular items instead of a personal ranking,"}
    if similar_to is not None:
        sources["popularity"] = "popular items, because the model has not learned about this one,"
    source = sources.get(result["source"], "a fixed list")
    state = f"{result['tier']}, {age}, log index {result['index']}"
    say(f"{escape.one_line(who)}: {source} on node {result['node']}, whose state is {state}")
    for place, (item, score) in enumerate(zip(result["items"], result["scores"], strict=True), 1):
        reason = "new item, in a reserved place" if item in result["new"] else f"score {score}"
        say(f"{place:4}. item {escape.one_line(str(item)):<10} {reason}")
    return result


@click.command()
@click.argument(
    "interactions", nargs=-1, metavar="[USER:ITEM[:VALUE]]...", help="Interactions, such as 42:7 if user 42 took item 7."
)
@click.option("--user", type=ID, help="The user who took the items in --item.")
@click.option("--item", "items", type=ID, multiple=True, help="An item that the user took. May be repeated.")
@click.option("--value", type=click.IntRange(-MAX_VALUE, MAX_VALUE), help="The weight of the items in --item.  [default: 1]")
@common
def observe(
    interactions: tuple[str, ...], user: Id | None, items: tuple[Id, ...], value: int | None, folder: Path
) -> dict[str, Any]:
    """Record that users took items, so that the model learns from it.

    Write each interaction as USER:ITEM or USER:ITEM:VALUE. VALUE is its weight, which is 1 by default and negative for a
    dislike."""
    if value == 0 or (value is not None and not items):
        raise ClusterError("--value is the weight of the items in --item: positive for a like, negative for a dislike")
    if (user is None) != (not items):
        raise ClusterError("give --user and --item together")
    rows: list[tuple[Id, Id, int]] = [requests.parse_interaction(text) for text in interactions]
    rows += [(user, item, value or 1) for item in items if user is not None]
    result = requests.observe(access.load(folder), rows)
    recorded = counted(result["observed"], "interaction")
    say(f"Recorded {recorded} at log index {result['index']}; the model has learned from {result['learned']}.")
    return result
