"""Describes what a version of the project offers: commands, names and the keys of answers. Every release can run this.

release_surface.py ROOT NAME...     prints the commands of the scripts in ROOT, and those of the names that exist
"""

import importlib
import inspect
import json
import re
import runpy
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path
from unittest import mock

import click

SCRIPTS = ("cluster.py", "drill.py", "partition.py", "bench.py", "check_history.py")
ANY = "any"
"""The shape of null, which says nothing about the type."""
TABLES = {"match_index", "bites", "details", "lost", "marks", "notes", "fault_details", "faults_drawn", "mark_places"}
"""Objects whose keys are data: which node leads, or what happened in a run."""


class _Started(BaseException):
    pass


def _command_of(run):
    def stop(command, *_, **__):
        raise _Started(command)

    with mock.patch.object(click.Command, "main", stop), mock.patch.object(sys, "argv", ["program", "--help"]):
        try:
            run()
        except _Started as started:
            return started.args[0]
    raise AssertionError("the program has no command")


def _walk(words, command):
    """Yields (command line, {flag: its choices}) for a command and its subcommands. No choices: any value."""
    options = [param for param in command.params if isinstance(param, click.Option)]
    yield words, {flag: list(getattr(one.type, "choices", ())) for one in options for flag in (*one.opts, *one.secondary_opts)}
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from _walk(f"{words} {name}", command.get_command(context, name))


def commands(root):
    found = dict(_walk("node.io", _command_of(lambda: runpy.run_module("node.io", run_name="__main__"))))
    for script in SCRIPTS:
        path = str(root / "scripts" / script)
        found.update(_walk(script, _command_of(lambda path=path: runpy.run_path(path, run_name="__main__"))))
    return found


def arguments(name):
    """Returns the arguments of a function or class, in order; [] for other things, and None if the name does not exist."""
    first, *rest = name.split(".")
    found = importlib.import_module(first)
    for place, part in enumerate(rest):
        try:
            found = (
                getattr(found, part) if hasattr(found, part) else importlib.import_module(".".join([first, *rest[: place + 1]]))
            )
        except ImportError:
            return None
    try:
        given = inspect.signature(found).parameters.values()
    except TypeError, ValueError:
        return []
    return [("*" if one.kind >= one.VAR_POSITIONAL else "") + one.name for one in given]


def shape(value):
    """Returns the keys and types of a JSON value. Of a list, only the first element counts."""
    if isinstance(value, dict):
        return {key: shape(one) for key, one in value.items()}
    if isinstance(value, list):
        return [shape(one) for one in value[:1]]
    return {type(None): ANY, bool: "boolean", str: "text"}.get(type(value), "number")


def lost(before, now, where=""):
    """Returns what the shape `before` has and the shape `now` lacks."""
    if isinstance(before, dict) and isinstance(now, dict):
        if where.rpartition("/")[2] in TABLES:
            return []
        return [
            problem
            for key, one in before.items()
            for problem in (lost(one, now[key], f"{where}/{key}") if key in now else [f"{where}/{key} is missing"])
        ]
    if isinstance(before, list) and isinstance(now, list):
        return [problem for one, other in zip(before, now, strict=False) for problem in lost(one, other, f"{where}/0")]
    return [] if ANY in (before, now) or before == now else [f"{where} was {before}, and is {now}"]


def answer(address, method, path, body="", tries=50):
    """Returns the status and the shape of an HTTP answer. On a busy machine, a node may first answer 503: try again."""
    request = urllib.request.Request(address + path, None if method == "GET" else body.encode(), method=method)
    try:
        response = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        data = response.read()
    if response.status == 503 and tries:
        time.sleep(0.2)
        return answer(address, method, path, body, tries - 1)
    found = {"headers": {key.lower(): "text" for key in response.headers if key.lower().startswith("x-")}}
    if path == "/metrics":
        found["metrics"] = dict.fromkeys(re.findall(r"^# TYPE (ridethrough_\S+ \S+)", data.decode(), re.M), ANY)
    elif "json" in response.headers.get("content-type", ""):
        found["body"] = shape(json.loads(data))
    return response.status, found


if __name__ == "__main__":
    offered = commands(Path(sys.argv[1]))
    names = {name: given for name in sys.argv[2:] if (given := arguments(name)) is not None}
    print(json.dumps({"commands": offered, "names": names}))
