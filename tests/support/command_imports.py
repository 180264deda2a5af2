"""Which slow or optional modules each command may have imported when it begins to work, and likewise a node and a client.

As a program, this file prints those that were imported nevertheless. It needs only the installed package, so it can also test a
wheel, in whose compiled modules a lazy import would be eager."""

import contextlib
import io
import json
import os
import sys
from fnmatch import fnmatch
from functools import partial
from importlib import import_module
from pathlib import Path

NETWORK = {"trio", "cryptography", "structlog", "asyncio"}  # structlog imports asyncio
SIMULATOR = {"sim.virtual.world", "consensus.bft.core", "cryptography", "numpy", "jinja2"}
NEVER = {
    "distributed", "duckdb", "hypothesis", "llvmlite", "matplotlib", "nacl", "numba", "openpyxl", "pyarrow", "pytest", "sqlite3",
}  # fmt: skip
WATCHED = NETWORK | SIMULATOR | NEVER | {"prometheus_client", "rich"}

REAL_CLUSTER = NETWORK | {"prometheus_client", "rich"}
BOTH_WORLDS = REAL_CLUSTER | SIMULATOR
ALLOWED = {
    "a node": NETWORK,
    "a client": NETWORK | {"rich"},  # structlog imports it if it is installed
    "cluster *": REAL_CLUSTER,
    "model *": NETWORK | {"rich"},
    "drill compare": {"numpy", "rich"},
    "drill export": {"numpy", "rich"},
    "drill placement": {"rich"},
    "drill map": {"rich"},
    "drill *": BOTH_WORLDS,
    "partition list": {"consensus.bft.core", "numpy"},
    "partition *": SIMULATOR | {"rich"},
    "bench systems": BOTH_WORLDS,
    "bench sickness": BOTH_WORLDS,
    "bench slowness": BOTH_WORLDS,
    "bench *": REAL_CLUSTER | {"consensus.bft.core"},
    "check-history": {"rich"},
    "crash-test": {"trio"},
    "*": set(),  # the package, and the help of a group of commands
}
"""The first pattern that matches counts."""


def in_child(work):
    """Returns the result of a function, which runs in a copy of this process, so that its imports do not stay."""
    reading, writing = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            os.write(writing, json.dumps(work()).encode())
        except BaseException as error:
            sys.excepthook(type(error), error, error.__traceback__)
        os._exit(0)
    os.close(writing)
    with open(reading) as pipe:
        text = pipe.read()
    os.waitpid(child, 0)
    return json.loads(text)


def unwanted_imports(who, work):
    allowed = next(names for pattern, names in ALLOWED.items() if fnmatch(who, pattern))

    def watch():
        work()
        return [f"{who} imports {name}" for name in sorted(WATCHED - allowed) if name in sys.modules]

    return in_child(watch)


def command_lines():
    """Returns each tool, and one command of each module."""
    from sim.cli.groups import entries
    from sim.cli.launch import ridethrough

    lines = []
    for tool in entries(ridethrough.sections):
        commands = entries(getattr(ridethrough.get_command(None, tool), "sections", {}))
        by_module = {command.module: f"{tool} {name}" for name, command in commands.items()}
        lines += [tool, *by_module.values()]
    return lines


def load_command(line):
    """`--help` loads a command as a real call does, and then does nothing."""
    from ridethrough.__main__ import main

    sys.argv = ["ridethrough", *line.split(), "--help"]
    with contextlib.suppress(SystemExit), contextlib.redirect_stdout(io.StringIO()) as shown:
        main()
    assert "Usage" in shown.getvalue(), line


def load_node():
    from node.io import compiled_modules

    compiled_modules.choose_for_node(["--config", "config.toml"])
    import_module("node.io.server.command")


def load_client():
    from ridethrough import SyncFeed, kv  # noqa: F401


if __name__ == "__main__":
    Path("config.toml").touch()
    works = {line: partial(load_command, line) for line in in_child(command_lines)}
    works |= {"a node": load_node, "a client": load_client, "the package": partial(import_module, "ridethrough")}
    print(json.dumps([*unwanted_imports(who, work) for who, work in works.items()]))
