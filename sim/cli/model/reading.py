"""How commands read a table of interactions: the options that `import` and `evaluate` share."""

import codecs
import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

import click

from node.admin import progress
from node.admin.errors import ClusterError
from node.admin.interactions.columns import ROLES
from node.admin.interactions.events import key_of
from node.admin.interactions.options import OTHERS, ReadOptions
from node.admin.interactions.reader import Survey
from node.admin.tables.grids import QUOTING, SPACES
from node.admin.tables.table import Format, Watch
from node.admin.tables.times import ORDERS
from node.ranking.commands import MAX_VALUE
from sim import invocation
from sim.cli.command_line import Finite

_SEPARATORS: Final = {"tab": "\t", "\\t": "\t", "space": SPACES}
_OF_FORMAT: Final = ("separator", "quote", "encoding", "header", "member", "sheet", "more_files")


def _separator(ctx: click.Context, param: click.Parameter, text: str | None) -> str | None:
    if text is not None and (not 1 <= len(_SEPARATORS.get(text, text).encode()) <= 4 or set(text) & set("\"'\r\n")):
        raise click.BadParameter("give up to four characters other than quotation marks and line ends, or tab, or space")
    return _SEPARATORS.get(text or "", text)


def _encoding(ctx: click.Context, param: click.Parameter, name: str | None) -> str | None:
    try:
        b"\0\0\0\0".decode(name or "ascii", "ignore")
    except LookupError, ValueError:
        raise click.BadParameter(f"{name!r} is no encoding of text; examples: utf-8, latin-1, cp1251, shift-jis") from None
    return name and codecs.lookup(name).name


def _names(texts: tuple[str, ...]) -> list[str]:
    names = [name.strip() for text in texts for name in text.split(",")]
    if not all(names):
        raise click.BadParameter("a type has no name; rows without a type are called (empty)")
    return names


def _weights(ctx: click.Context, param: click.Parameter, texts: tuple[str, ...]) -> list[tuple[str, int]]:
    weights = []
    for part in _names(texts):
        found = re.fullmatch(r"(.+?)\s*=\s*([-+]?\d{1,9})", part)
        if found is None or abs(int(found[2])) > MAX_VALUE:
            raise click.BadParameter(
                f"{part!r} is not a type with an integer from -{MAX_VALUE:,} to {MAX_VALUE:,}; "
                "for example view=1,purchase=5,dislike=-1"
            )
        weights.append((found[1], int(found[2])))
    return weights


def _ignored(ctx: click.Context, param: click.Parameter, texts: tuple[str, ...]) -> list[tuple[str, int]]:
    return [(name, 0) for name in _names(texts)]


_OPTIONS: Final = (
    click.argument(
        "more_files",
        nargs=-1,
        type=click.Path(path_type=Path),
        metavar="[MORE]...",
        help="Further files or folders that belong to the same table.",
    ),
    click.option("--user", metavar="COLUMN", help="Column with the ids of users: its name, or its number from 1."),
    click.option(
        "--item", metavar="COLUMN", help="Column with the ids of items. To make an id from several columns, write shop+item."
    ),
    click.option("--title", metavar="COLUMN", help="Column with the titles of items."),
    click.option(
        "--value",
        metavar="COLUMN",
        help="Column with the weight of each row, as an integer that is negative for a dislike. With `none`, no column is used.",
    ),
    click.option(
        "--event",
        metavar="COLUMN",
        help="Column with the types of events, such as view and purchase. With `none`, no column is used.",
    ),
    click.option(
        "--label",
        metavar="COLUMN",
        help="Column that says whether the user took the item (1) or not (0). With `none`, no column is used.",
    ),
    click.option(
        "--weights",
        metavar="TYPE=N,...",
        multiple=True,
        callback=_weights,
        help="Weights of event types or labels, such as view=1,purchase=5,dislike=-1.",
    ),
    click.option(
        "--ignore",
        metavar="TYPE,...",
        multiple=True,
        callback=_ignored,
        help="Leave out rows with these event types, or with this value in a column, as in status=void. Here and in --weights, "
        f"'{OTHERS}' stands for all types not named.",
    ),
    click.option("--keep", metavar="COLUMN", multiple=True, help="Let this column, such as a status, leave out no row."),
    click.option(
        "--scale",
        type=click.IntRange(1, 1000),
        default=1,
        show_default=True,
        help="Multiply the numbers in the column of --value by this factor.",
    ),
    click.option("--least", type=Finite(0), help="Leave out rows whose value is below this, before --scale is applied."),
    click.option(
        "--min-rating",
        type=Finite(-1e9),
        help="Leave out rows whose rating is below this, instead of 3.5 of 5, 7 of 10, or 70 of 100.",
    ),
    click.option("--rating", metavar="COLUMN", help="Column with the ratings. With `none`, no column is used."),
    click.option(
        "--time",
        metavar="COLUMN",
        help="Sort the rows by the times in this column. If the date and the time of day are in two columns, write date+time. "
        "With `none`, the rows keep the order of the file.",
    ),
    click.option(
        "--time-format",
        metavar="FORM",
        help=f"How times are written: {', '.join(ORDERS)}, or a pattern such as '%d/%m/%Y %H:%M'.",
    ),
    click.option(
        "--exact-ids",
        is_flag=True,
        help="Take every id exactly as it is written. Without this, NULL is refused, 401.0 becomes 401, and spaces around an "
        "id are removed.",
    ),
    click.option("--header/--no-header", default=None, help="Whether the first row has the names of the columns."),
    click.option("--separator", callback=_separator, help="What separates the fields of a row, such as ';', tab or space."),
    click.option(
        "--quote",
        type=click.Choice(list(QUOTING)),
        help='How fields are quoted: "a ""b""" (double), with single quotation marks, "a \\"b\\"" (backslash), or not at all.',
    ),
    click.option("--encoding", callback=_encoding, help="Encoding of a text that is not Unicode, such as cp1252."),
    click.option(
        "--decimal", type=click.Choice(["point", "comma"]), help="Whether numbers have a decimal point or a decimal comma."
    ),
    click.option("--member", metavar="NAME", help="Which file to read, if an archive has several."),
    click.option("--sheet", metavar="NAME", help="Which sheet to read, if a workbook has several."),
)


def reading_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options to a command. `reading_of` takes their values."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


def reading_of(options: dict[str, Any]) -> ReadOptions:
    """Return what the values of `reading_options` say. Raises UsageError."""
    weights = options.pop("weights") + options.pop("ignore")
    keys = [key_of(name) for name, _ in weights]
    for name, _ in weights:
        if keys.count(key_of(name)) > 1:
            raise click.UsageError(f"--weights and --ignore name {name!r} twice; give each type one weight, or leave it out")
    return ReadOptions(
        weights=dict(weights),
        columns={role: options.pop(role) for role in ROLES},
        form=Format(**{name: options.pop(name) for name in _OF_FORMAT}),
        decimal={"point": ".", "comma": ","}.get(options.pop("decimal")),
        **options,
    )


@contextmanager
def step(what: str) -> Iterator[Watch]:
    """Show the progress of a step."""
    with progress.shown(what, 100, unit="%") as watch:
        yield lambda share: watch(round(100 * share), "")


def given_options() -> str:
    """Return the options of the current command that say how to read, in one spelling for each choice."""
    values = click.get_current_context().params
    words: list[str] = []
    for option in reversed(reading_options(click.Command("")).params):  # type: ignore[attr-defined]
        flag, value = option.opts[0], values[option.name]
        if isinstance(option, click.Argument) or value in (None, [], ()) or value == option.default:
            continue
        if option.is_flag:
            words += [flag] if value else option.secondary_opts
        elif flag == "--keep":
            words += [*(flag, name) for name in sorted(value)]
        elif option.multiple:
            types = (name if flag == "--ignore" else f"{name}={weight}" for name, weight in sorted(value))
            words += [flag, ",".join(types)]
        else:
            words += [flag, str(value)]
    return invocation.join(words)


def read(file: Path, reading: ReadOptions, stack: ExitStack) -> Survey:
    """Read a whole file, and show the progress. Raises UnreadableTable and ClusterError."""
    try:
        return Survey(file, reading, stack, step)
    except OSError as error:
        raise no_room(file, error) from None


def no_room(file: Path, error: OSError) -> ClusterError:
    """Return the error for a temporary file that cannot be written."""
    return ClusterError(f"{file}: cannot keep the rows in a temporary file ({error}); TMPDIR names their folder")
