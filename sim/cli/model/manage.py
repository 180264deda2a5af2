"""Commands that change the ranking model other than by interactions: its settings, versions, items, users and factors."""

from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path
from typing import Any

import click

from node.admin import blocking, progress
from node.admin.errors import FAILED, ClusterError
from node.admin.model import requests
from node.io.client.feed import Changed, Feed
from node.io.client.types import Declined
from node.ranking.ids import Id
from node.ranking.settings import FORGETTING_KEY
from node.ranking.switching import NEEDS_MODEL_2
from node.wording import counted
from sim.cli.cluster.model_settings import parse
from sim.cli.cluster.options import common, say, show
from sim.cli.model.rank import ID
from sim.cli.tables import Grid
from sim.local import access
lazy from node.admin.model.importing import NoRoom
lazy from node.admin.model.loading import Loader
lazy from node.admin.tables.source import UnreadableTable
lazy from sim.cli.model import expiry
lazy from sim.cli.model.reading import step


def _with_feed[T](folder: Path, use: Callable[[Feed], Awaitable[T]]) -> T:
    connection = requests.connected_to_model(requests.require_model(access.load(folder)))

    async def run() -> T:
        async with connection as client:
            try:
                return await use(Feed(client))
            except Declined as error:
                raise ClusterError(str(error), FAILED) from None

    return blocking.run(run)


@click.command()
@click.argument("assignments", nargs=-1, metavar="[NAME=VALUE]...", help="Settings to change. Without any, all are shown.")
@common
def configure(assignments: tuple[str, ...], folder: Path) -> dict[str, Any]:
    """Show the model's settings and limits, or change some, such as max_users=5000000.

    `model=3 rules=3 forgetting=2` switches a cluster with an earlier model to that of new clusters. It keeps what was
    learned, and cannot be undone. All members must be running."""
    changes = parse(assignments)

    async def change(feed: Feed) -> dict[str, Any]:
        if changes:
            await feed.configure(**changes)
        return await feed.stats()

    stats = _with_feed(folder, change)
    rules = {"rules": stats["rules"]} if stats["model"] >= 3 else {}
    shown = rules | stats["settings"]
    if rules:
        shown.setdefault(FORGETTING_KEY, 0)  # the statistics leave it out until it is set
    rows = [(name, f"{value:,}") for name, value in shown.items()]
    show(Grid(f"model {stats['model']}", ("setting", "value"), rows, right=frozenset({"value"})))
    say(f"{stats['users']:,} users, {stats['items']:,} items; versions: {', '.join(['live', *stats['versions']])}")
    say(f"Version {stats['serving']} serves.")
    return stats


_expected = click.option("--expected", metavar="VERSION", help="Do nothing unless this is the version that currently serves.")


@click.command()
@click.argument("version", help="The name of the version, such as monday.")
@_expected
@common
def publish(version: str, expected: str | None, folder: Path) -> dict[str, Any]:
    """Make a fixed copy of the model with the name VERSION, and let that copy answer rank requests. The original, which is
    called `live`, goes on learning."""
    index = _with_feed(folder, lambda feed: feed.publish(version, expected=expected))
    say(f"version {version} is published and serves; durable at index {index}")
    return {"serving": version, "index": index}


@click.command()
@click.argument("version", help="The name of the version, such as monday.")
@_expected
@click.option("--reset", is_flag=True, help="Also discard what was learned since VERSION, including the items' popularity.")
@common
def rollback(version: str, expected: str | None, reset: bool, folder: Path) -> dict[str, Any]:
    """Let an earlier VERSION answer rank requests again. VERSION can also be `live`, the version that learns. `configure`
    lists all versions.

    If the model has learned from bad data, add --reset. Otherwise the next `publish` brings back what it has learned from
    that data. After a reset, files that were imported since VERSION can be imported again."""
    index = _with_feed(folder, lambda feed: feed.rollback(version, expected=expected, reset=reset))
    say(f"version {version} serves{', and learning goes on from it' if reset else ''}; durable at index {index}")
    return {"serving": version, "reset": reset, "index": index}


def _change(folder: Path, use: Callable[[Feed], Awaitable[Changed]], what: str, done: str) -> dict[str, Any]:
    result = _with_feed(folder, use)
    unknown = f", {result.unknown} unknown" if result.unknown else ""
    say(f"{counted(result.changed, what)} {done}{unknown}; durable at index {result.index}")
    return asdict(result)


_items = click.argument("items", nargs=-1, required=True, type=ID, metavar="ITEM...", help="Ids of items.")


@click.command()
@_items
@common
def hide(items: tuple[Id, ...], folder: Path) -> dict[str, Any]:
    """Keep items out of all rankings until you `unhide` them. You can also hide an item before the model has seen it."""
    return _change(folder, lambda feed: feed.hide(items), "item", "hidden")


@click.command()
@_items
@common
def unhide(items: tuple[Id, ...], folder: Path) -> dict[str, Any]:
    """Let hidden items be ranked again."""
    return _change(folder, lambda feed: feed.unhide(items), "item", "no longer hidden")


@click.command()
@_items
@common
def delete(items: tuple[Id, ...], folder: Path) -> dict[str, Any]:
    """Remove items from all versions of the model."""
    return _change(folder, lambda feed: feed.delete_items(items), "item", "deleted")


@click.command()
@click.argument("users", nargs=-1, required=True, type=ID, metavar="USER...", help="Ids of users.")
@common
def forget(users: tuple[Id, ...], folder: Path) -> dict[str, Any]:
    """Remove users from all versions of the model, and from the nodes' disks. This also deletes the nodes' archives of the
    log."""
    result = _change(folder, lambda feed: feed.forget_users(users), "user", "forgotten")
    say(
        "The nodes now erase their older journals, snapshots and archives; `ridethrough cluster status` shows when they are done."
        " Earlier backups and exports keep their copies."
    )
    return result


@click.command()
@click.argument(
    "source", required=False, type=click.Path(path_type=Path), metavar="[DIR]", help="A folder that `export` has written."
)
@click.option(
    "--users",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="A table with the users' factors, in the columns id, u0, u1 and so on.",
)
@click.option(
    "--items", type=click.Path(path_type=Path), metavar="FILE",
    help="A table with the items' factors, in the columns id, v0, v1 and so on. "
"The columns p0, p1, ..., bias, title and hidden are optional.",
)  # fmt: skip
@common
def load(source: Path | None, users: Path | None, items: Path | None, folder: Path) -> dict[str, Any]:
    """Load a folder DIR that `export` has written, or tables of factors that you have trained elsewhere, into `live`, the
    version of the model that learns.

    A new cluster gets all that an export has. A model that is in use keeps its own settings, popularity and counts. Hidden
    items stay hidden, and unknown users and items are created. If the command is interrupted, run it again."""
    named = {table: path for table, path in (("users", users), ("items", items)) if path is not None}
    if (source is None) == (not named):
        raise ClusterError("give a folder that `export` has written, or else files with --users and --items")
    stats = _with_feed(folder, lambda feed: feed.stats())
    if stats["model"] == 1:
        raise ClusterError(NEEDS_MODEL_2, FAILED)

    async def send(feed: Feed) -> int:
        async with expiry.reported(feed.client):
            return await loader.load(feed, progress.shown)

    try:
        with ExitStack() as stack:
            loader = Loader.of_tables(named, stack, step) if source is None else Loader.of_folder(source, stack, step)
            index = _with_feed(folder, send)
    except (UnreadableTable, NoRoom) as error:
        raise click.UsageError(str(error)) from None  # no ClusterError, because backquotes in it are the file's

    for file in loader.files:
        unused = f"; columns that are not used: {', '.join(file.ignored)}" if file.ignored else ""
        say(f"{file.name}: {len(file.ids):,} {file.table} with {file.width} factors{unused}")
    for statement in loader.statements:
        say(statement)
    serves = "which serves" if stats["serving"] == "live" else "which does not serve until it is published"
    say(f"loaded into version live, {serves}; durable at index {index}")
    counts = {"users": 0, "items": 0} | {file.table: len(file.ids) for file in loader.files}
    return counts | {"index": index, "rescued": loader.is_rescued, "warnings": loader.statements}
