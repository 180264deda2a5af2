"""Decides whether a command uses the native build: some of the project's modules, compiled to machine code.

The decision depends on the command's arguments, and on a saved plan that they name. It must be made before any of these modules
is imported.

Some options need the modules as normal, interpreted Python. Plugin code (a custom protocol, state machine, fault or check) may
inherit from their classes or replace them. A mutant is a deliberate change of their source. With `--engine`, the runs happen in
processes that were started elsewhere.

Only `explore` with many seeds (simulated runs) or minutes compiles the modules first. `replay`, `shrink` and short campaigns use
an existing build, if there is one.
"""

import itertools
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from node.io.documents import read_json
from sim import native
from sim.cli.command_line import INTERRUPTED, exit_with_error, json_requested
from sim.installation import module_command
from sim.native import build
from sim.native.build import CannotCompile, CompileError

COMMANDS: Final = ("explore", "replay", "shrink")
SWITCH: Final = "--interpreted"
STOCK: Final = {
    "--protocol": ("raft", "bft"),
    "--machine": (
        "mixed",
        "kv",
        "ranking",
        "ranking/narrow",
        "ranking/churn",
        "ranking/wide",
        "ranking/from-model-1",
        "ranking/from-model-2",
    ),
}
"""Options that may name plugin code, and their built-in values."""
NOT_COMPILED: Final = ("--oracle", "--theme", "--own", "--plugin", "--plugin-fault", "--mutant", "--engine")
"""Options that require the interpreted modules."""

WORTH: Final = {"raft": 5000, "bft": 1000}
"""Compile first if at least this many seeds are to be run. Compiling takes about seven minutes of one processor core, and saves
0.05 s per seed with raft, and 0.2 s with bft. It need not pay off within one command, because later ones use the same build."""
WORTH_MINUTES: Final = 10.0
"""If `explore` has a time limit, compile first only if the limit is at least this many minutes."""

_chosen = "interpreted: the native build was not requested"
"""The result of `chosen`."""


def reason(words: Sequence[str]) -> str:
    """Returns why a command line (without its script) must run interpreted, or an empty string if it can use compiled modules."""
    if not words or words[0] not in COMMANDS:
        return "this command does not use the native build"
    for place, word in enumerate(words):
        option, equals, value = word.partition("=")
        if option == SWITCH:
            return f"{SWITCH} was given"
        if option in NOT_COMPILED:
            return f"{option} was given"
        if option in STOCK:
            value = value if equals else next(iter(words[place + 1 :]), "")
            if value not in STOCK[option]:
                return f"{option} names plugin code"
        if place and word.endswith(".json") and _names_plugin_code(Path(word)):
            return f"{word} names plugin code"
    return ""


def _names_plugin_code(path: Path) -> bool:
    """Whether a saved plan names plugin code. True if the plan cannot be read; the command will report that error."""
    try:
        plan = read_json(path)
        protocol, machine = plan.get("protocol", "raft"), plan.get("machine", "kv")
        stock = protocol in STOCK["--protocol"] and machine in STOCK["--machine"]
        return not stock or bool(plan.get("oracles"))
    except ValueError, AttributeError, TypeError:
        return True


def worth_compiling(words: Sequence[str]) -> bool:
    """Whether a command line asks for so many seeds or minutes that compiling first is worth it."""
    if not words or words[0] != "explore":
        return False
    asked = dict(itertools.pairwise(words))
    asked.update(word.partition("=")[::2] for word in words if "=" in word)
    try:
        seeds, minutes = int(asked.get("--seeds", "0")), float(asked.get("--minutes", "0"))
    except ValueError:
        return False  # the command itself reports this error
    enough = seeds >= WORTH["bft" if asked.get("--protocol") == "bft" else "raft"]
    if not minutes:
        return enough
    return minutes >= WORTH_MINUTES and (enough or not seeds)


def _accepted(words: Sequence[str]) -> bool:
    """Whether the command accepts these arguments. This avoids compiling for minutes before a wrong option is reported. The check
    runs in a separate process, because it imports modules that should be compiled."""
    asked = subprocess.run([*module_command("sim.cli.partition.check_arguments"), *words], capture_output=True, check=False)
    return asked.returncode == 0


def choose(words: Sequence[str]) -> str:
    """Use compiled modules if this command line can, and compile them first if that is worthwhile. Returns the same text as
    `chosen`."""
    global _chosen
    why = reason(words)
    _chosen = f"interpreted: {why}" if why else native.use()
    if not why and _chosen not in (native.NATIVE, native.CHANGED) and worth_compiling(words) and _accepted(words):
        _chosen = _compiled()
    return _chosen


def _compiled() -> str:
    """Compile the modules and use them. If this fails, run interpreted. Returns the same text as `chosen`."""
    # Handle SIGTERM like Ctrl-C, as `explore` itself does later.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        build.make(f"{SWITCH} skips this, and runs at half the speed")
        return native.use()
    except CannotCompile as error:
        return f"interpreted: {error}"
    except (CompileError, OSError) as error:
        print(error, file=sys.stderr)
        return "interpreted: compiling failed"
    except KeyboardInterrupt:
        exit_with_error("partition", INTERRUPTED, "interrupted", json_requested())


def chosen() -> str:
    """Returns `native` if this process uses the native build, otherwise `interpreted: ` and the reason."""
    return _chosen
