"""Settings of the ranking model on the command line, as NAME=VALUE."""

import re
from collections.abc import Sequence
from typing import Final

import click

from node.admin.errors import ClusterError
from node.io.schema import shown

_ASSIGNMENT: Final = re.compile(r"([a-z0-9_]+)=(-?[0-9](?:_?[0-9]){0,18})")

set_option: Final = click.option(
    "--set",
    "assignments",
    multiple=True,
    metavar="NAME=VALUE",
    help="A setting of a new ranking model, such as max_users=5000000. May be repeated.",
)


def parse(assignments: Sequence[str]) -> dict[str, int]:
    """Return name -> value. Raises ClusterError unless each text is NAME=INTEGER, with a name of its own."""
    settings: dict[str, int] = {}
    for text in assignments:
        found = _ASSIGNMENT.fullmatch(text)
        if found is None:
            raise ClusterError(f"{shown(text)} is not a setting; write NAME=INTEGER, such as max_users=5000000")
        if found[1] in settings:
            raise ClusterError(f"the setting {found[1]} is given twice")
        settings[found[1]] = int(found[2])
    return settings
