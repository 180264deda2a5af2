"""How commands read a table of interactions: the options that `import` and `evaluate` share."""

import codecs
import re
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO, Any, Final

import click

from node.admin import progress
from node.admin.errors import ClusterError
from node.admin.interactions.columns import ROLES
from node.admin.interactions.events import OTHERS, key_of
from node.admin.interactions.reader import InteractionFile, ReadOptions, Survey, Watch
from node.admin.tables.dates import ORDERS
from node.admin.tables.delimited import SPACES
from node.admin.tables.readers import Format
from node.admin.tables.source import STANDARD_INPUT, UnreadableTable
from node.ranking.commands import MAX_VALUE
from sim import invocation
from sim.cli.command_line import Finite

_SEPARATORS: Final = {"tab": "\t", "\\t": "\t", "space": SPACES}


def _separator(ctx: click.Context, param: click.Parameter, text: str | None) -> str | None:
    if text is not None and (not text or set(text) & set("\"'\r\n")):
        raise click.BadParameter("give characters other than quotation marks and line ends, or tab, or space")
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
        help=f"Leave out rows with these event types. Here and in --weights, '{OTHERS}' stands for all types not named.",
    ),
    click.option(
        "--scale",
        type=click.IntRange(1, 1000),
        default=1,
        show_default=True,
        help="Multiply the numbers in the column of --value by this factor.",
    ),
    click.option("--least", type=Finite(0), help="Leave out rows whose value is below this, before --scale is applied."),
    click.option("--min-rating", type=Finite(-1e9), help="Leave out rows whose rating is below this."),
    click.option("--rating", metavar="COLUMN", help="Column with the ratings to which --min-rating applies."),
    click.option(
        "--time",
        metavar="COLUMN",
        help="Sort the rows by the times in this column. If the date and the time of day are in two columns, write date+time.",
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
    click.option("--encoding", callback=_encoding, help="Encoding of the text, such as cp1251."),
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
    if options["rating"] is not None and options["min_rating"] is None:
        raise click.UsageError("--rating only names the column for --min-rating; give that, too")
    weights = options.pop("weights") + options.pop("ignore")
    keys = [key_of(name) for name, _ in weights]
    for name, _ in weights:
        if keys.count(key_of(name)) > 1:
            raise click.UsageError(f"--weights and --ignore name {name!r} twice; give each type one weight, or leave it out")
    return ReadOptions(
        weights=dict(weights),
        columns={role: options.pop(role) for role in ROLES},
        form=Format(**{name: options.pop(name) for name in ("separator", "encoding", "header", "member", "sheet", "more_files")}),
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
        if isinstance(option, click.Argument) or value is None or value == [] or value == option.default:
            continue
        if option.is_flag:
            words += [flag] if value else option.secondary_opts
        elif option.multiple:
            types = (name if flag == "--ignore" else f"{name}={weight}" for name, weight in sorted(value))
            words += [flag, ",".join(types)]
        else:
            words += [flag, str(value)]
    return invocation.join(words)


def rereadable(file: Path, stack: ExitStack) -> Path:
    """Return the file, or a copy of what comes from a pipe. Raises ClusterError."""
    try:
        with ExitStack() as opened:
            if file == STANDARD_INPUT and sys.stdin is not None and not sys.stdin.isatty():
                stream = sys.stdin.buffer
            elif file != STANDARD_INPUT and file.is_fifo():
                stream = opened.enter_context(file.open("rb"))
            else:
                return file
            copy, path = _temporary_file(stack)
            shutil.copyfileobj(stream, copy)
            copy.flush()
    except OSError as error:
        raise no_room(file, error) from None
    return path


def _temporary_file(stack: ExitStack) -> tuple[IO[bytes], Path]:
    """Return a file that ends with `stack`, and a path by which it can be opened again."""
    descriptors = Path("/proc/self/fd")
    if descriptors.is_dir():
        # A file with a name would be left behind by a kill.
        file = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
        return file, descriptors / str(file.fileno())
    path = Path(stack.enter_context(tempfile.TemporaryDirectory()), "input")
    return stack.enter_context(path.open("wb")), path


def read(file: Path, reading: ReadOptions, stack: ExitStack, copy: Path | None = None) -> Survey:
    """Read a whole file, and show the progress. `copy`: from `rereadable`. Raises UnreadableTable and ClusterError."""
    path = copy or file
    name = name_of(file)
    try:
        with step("checking the encoding") as watch:
            source = InteractionFile(path, reading, stack, watch)
        if path != file:
            source.table.name = source.table.name.replace(str(path), name)
        return Survey(source, stack, step)
    except UnreadableTable as error:
        if path == file:
            raise
        raise UnreadableTable(error.cause.replace(str(path), name), error.flag) from None
    except OSError as error:
        raise no_room(file, error) from None


def name_of(file: Path) -> str:
    return "standard input" if file == STANDARD_INPUT else str(file)


def no_room(file: Path, error: OSError) -> ClusterError:
    """Return the error for a temporary file that cannot be written."""
    return ClusterError(f"{file}: cannot keep the rows in a temporary file ({error}); TMPDIR names their folder")
