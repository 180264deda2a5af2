"""How commands read a table of interactions: the options that `import` and `evaluate` share."""

from __future__ import annotations

import codecs
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

import click

from node.admin import progress
from node.admin.columns import NAMES
from node.admin.errors import ClusterError
from node.admin.interactions import InteractionFile, ReadOptions, Survey, Watch
from node.admin.tables.dates import ORDERS
from node.admin.tables.delimited import SPACES
from node.admin.tables.readers import Format
from sim.cli.command_line import Finite

_SEPARATORS: Final = {"tab": "\t", "\\t": "\t", "space": SPACES}


def _separator(ctx: click.Context, param: click.Parameter, text: str | None) -> str | None:
    if text is not None and (not text or set(text) & set("\"'\r\n")):
        raise click.BadParameter("give characters other than quotation marks and line ends, or tab, or space")
    return _SEPARATORS.get(text or "", text)


def _encoding(ctx: click.Context, param: click.Parameter, name: str | None) -> str | None:
    try:
        b"\0\0\0\0".decode(name or "ascii", "ignore")
    except (LookupError, ValueError):
        raise click.BadParameter(f"{name!r} is no encoding of text; examples: utf-8, latin-1, cp1251, shift-jis") from None
    return name and codecs.lookup(name).name


_OPTIONS: Final = (
    click.argument(
        "more_files", nargs=-1, type=click.Path(path_type=Path), metavar="[MORE]...", help="More files or folders of that table."
    ),
    click.option("--user", metavar="COLUMN", help="Column with the ids of users: its name, or its number from 1."),
    click.option("--item", metavar="COLUMN", help="Column with the ids of items."),
    click.option("--title", metavar="COLUMN", help="Column with the titles of items."),
    click.option("--value", metavar="COLUMN", help="Column with weights: integers, negative for a dislike."),
    click.option("--scale", type=click.IntRange(1, 1000), default=1, show_default=True, help="Multiply values by this."),
    click.option("--least", type=Finite(0), help="Leave out rows with a lower value (before --scale)."),
    click.option("--min-rating", type=Finite(-1e9), help="Leave out rows with a lower rating."),
    click.option("--rating", metavar="COLUMN", help="Column for --min-rating."),
    click.option("--time", metavar="COLUMN", help="Learn in the order of the times in this column."),
    click.option(
        "--time-format",
        metavar="FORM",
        help=f"How times are written: {', '.join(ORDERS)}, or a pattern such as '%d/%m/%Y %H:%M'.",
    ),
    click.option("--exact-ids", is_flag=True, help="Take ids as they are, also NULL, 401.0 and those with spaces around them."),
    click.option("--header/--no-header", default=None, help="Whether the first row has the names of the columns."),
    click.option("--separator", callback=_separator, help="What is between the fields, such as ';', tab or space."),
    click.option("--encoding", callback=_encoding, help="Encoding of the text, such as cp1251."),
    click.option("--decimal", type=click.Choice(["point", "comma"]), help="The decimal mark."),
    click.option("--member", metavar="NAME", help="The file in an archive."),
    click.option("--sheet", metavar="NAME", help="The sheet of a workbook."),
)


def reading_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options to a command. `reading_of` takes their values."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


def reading_of(options: dict[str, Any]) -> ReadOptions:
    """Return what the values of `reading_options` say. Raises UsageError."""
    if options["rating"] is not None and options["min_rating"] is None:
        raise click.UsageError("--rating only names the column for --min-rating; give that, too")
    return ReadOptions(
        columns={role: options.pop(role) for role in NAMES},
        form=Format(**{name: options.pop(name) for name in ("separator", "encoding", "header", "member", "sheet", "more_files")}),
        decimal={"point": ".", "comma": ","}.get(options.pop("decimal")),
        **options,
    )


@contextmanager
def step(what: str) -> Iterator[Watch]:
    """Show the progress of a step."""
    with progress.shown(what, 100, unit="%") as watch:
        yield lambda share: watch(round(100 * share), "")


def read(file: Path, reading: ReadOptions, stack: ExitStack) -> Survey:
    """Read a whole file, and show the progress. Raises UnreadableTable and ClusterError."""
    try:
        with step("checking the encoding") as watch:
            source = InteractionFile(file, reading, stack, watch)
        return Survey(source, stack, step)
    except OSError as error:
        raise ClusterError(f"{file}: cannot keep the rows in a temporary file ({error}); TMPDIR names their folder") from None
