"""Groups of commands. The help of a group lists its commands by task, and imports none of them."""

import importlib
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import click
from click.shell_completion import CompletionItem

from sim.linux import refusal, require_linux

POSIX_MODULES: Final = (
    "sim.cli.bench.",
    "sim.cli.cluster.",
    "sim.cli.crash_test",
    "sim.cli.model.import_table",
    "sim.cli.model.export",
    "sim.cli.model.manage",
    "sim.cli.model.rank",
)
"""How the modules of the commands for real processes begin. Windows cannot import them."""


class Entry(NamedTuple):
    """A command of a group."""

    name: str
    module: str
    """Defines a click command with this name. It is imported when the command is used, because that may take a second."""
    summary: str
    """One sentence, which fits on the command's line in a terminal of 80 columns."""


type Sections = Mapping[str, Sequence[Entry]]
"""Title -> the commands under it, in the order of the help."""


def entries(sections: Sections) -> dict[str, Entry]:
    """Return the commands of all sections by name."""
    return {entry.name: entry for section in sections.values() for entry in section}


class _WrongSystem(click.ClickException):
    exit_code = 2


def stand_in(entry: Entry) -> click.Command | None:
    """Return a command that only says that it needs Linux, or None if this system can import the real one."""
    system: str = sys.platform
    lists_commands = entry.module.endswith(".command")  # such a module imports none of them
    if system != "win32" or lists_commands or not entry.module.startswith(POSIX_MODULES):
        return None

    def refuse() -> None:
        raise _WrongSystem(refusal(click.get_current_context().command_path))

    any_arguments = {"ignore_unknown_options": True, "allow_extra_args": True}
    return click.Command(entry.name, any_arguments, refuse, help=f"{entry.summary}\n\n{refusal('This command')}.")


class TaskGroup(click.Group):
    """A group whose commands are given by a table."""

    def __init__(self, *args: Any, sections: Sections, linux_only: Iterable[str] = (), **more: Any) -> None:
        """`linux_only`: the commands that always work with real processes. Other systems get only their help."""
        super().__init__(*args, **more)
        self.sections = sections
        self._linux_only = frozenset(linux_only)
        self._listed = entries(sections)
        # For a misspelt command, click suggests one of these names.
        self.commands = dict.fromkeys(self._listed)  # type: ignore[assignment]

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self._listed)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self._listed:
            return None
        if refusing := stand_in(self._listed[cmd_name]):
            return refusing
        found = vars(importlib.import_module(self._listed[cmd_name].module)).values()
        return next(one for one in found if isinstance(one, click.Command) and one.name == cmd_name)

    def resolve_command(self, ctx: click.Context, args: list[str]) -> tuple[str | None, click.Command | None, list[str]]:
        if args[0] in self._linux_only and not ctx.resilient_parsing and set(args).isdisjoint(ctx.help_option_names):
            require_linux(f"{ctx.command_path} {args[0]}", _WrongSystem)
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self._listed))
        for title, section in self.sections.items():
            with formatter.section(title):
                formatter.write_dl([(entry.name.ljust(width), entry.summary) for entry in section])

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        commands = [CompletionItem(name, help=one.summary) for name, one in self._listed.items() if name.startswith(incomplete)]
        options = click.Command.shell_complete(self, ctx, incomplete)
        return [*commands, *options]
