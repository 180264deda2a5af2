"""Prints plain text. All commands print with `echo` or `node.admin.console`, so no text from a file, an option or a cluster can
control a terminal."""

import io
import sys

import click

from node import escape


def echo(text: str = "", *, err: bool = False) -> None:
    """Print a text and a line feed. `err`: to standard error."""
    tolerate_any_text()
    click.echo(escape.lines(text), err=err)  # noqa: TID251


def tolerate_any_text() -> None:
    """Let standard output spell the characters that its encoding lacks, as standard error does."""
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.errors != "backslashreplace":
        sys.stdout.reconfigure(errors="backslashreplace")
