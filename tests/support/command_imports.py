"""A program that prints, as JSON, which slow or optional modules each command has imported when it begins to work, and likewise
a node, a client and the pytest plugin. It needs only the installed package, so that it can also test a wheel."""

import contextlib
import io
import json
import os
import sys
from importlib import import_module

WATCHED = (
    "asyncio", "compression.zstd", "consensus.bft.core", "cryptography", "distributed", "hypothesis", "jinja2", "llvmlite",
    "matplotlib", "nacl", "numba", "numpy", "openpyxl", "prometheus_client", "pyarrow", "pytest", "rich", "sim.virtual.world",
    "sqlite3", "structlog", "trio",
)  # fmt: skip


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


def imports_of(work):
    def watch():
        work()
        return [name for name in WATCHED if name in sys.modules]

    return in_child(watch)


def command_lines():
    from sim.cli.groups import entries
    from sim.cli.launch import ridethrough

    lines = []
    for tool in entries(ridethrough.sections):
        commands = entries(getattr(ridethrough.get_command(None, tool), "sections", {}))
        lines += [tool, *(f"{tool} {command}" for command in commands)]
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

    compiled_modules.choose_for_node(["--config", sys.argv[1]])
    import_module("node.io.server.command")


def load_client():
    from ridethrough import SyncFeed, kv  # noqa: F401


if __name__ == "__main__":
    found = {line: imports_of(lambda line=line: load_command(line)) for line in in_child(command_lines)}
    found["a node"] = imports_of(load_node)
    found["a client"] = imports_of(load_client)
    found["the package"] = imports_of(lambda: import_module("ridethrough"))
    print(json.dumps(found))
