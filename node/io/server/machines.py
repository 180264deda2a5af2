"""Makes the state machine of a node, and the one with which a check replays the node's log."""

import contextlib
import sys
from hashlib import sha256
from pathlib import Path

import structlog

from node.io.config import plugins
from node.machine import Machine
from node.methods.machine import MethodMachine
lazy from node import ranking
lazy from node.kv import KvMachine
lazy from node.ranking.compiling import compiler
lazy from node.ranking.compiling.groups import OF_NEW_CLUSTERS, Group

log = structlog.get_logger()


def make_machine(name: str) -> Machine:
    """Create the state machine that the configuration names. Imports only its modules, because those of the ranking model load
    slowly. Raises PluginError if it is a plugin that cannot be used."""
    if name == "ranking":
        # Whoever has compiled the basic loops has also decided which others are needed. A drill, for example, removes no items.
        groups = [Group.BASIC] if compiler.is_at_hand(Group.BASIC) else OF_NEW_CLUSTERS
        ranking.warm(lambda message: log.warning("compiling", note=message), groups)
        return ranking.RankingMachine()
    if plugins.is_plugin(name):
        return plugins.machine(name).make()
    return KvMachine()


def code_of(machine: Machine) -> bytes:
    """Return `Settings.code` for a user's machine. The source is that of the modules which define its class and its bases."""
    declared = machine.declared if isinstance(machine, MethodMachine) else type(machine)
    source = sha256()
    for module in dict.fromkeys(base.__module__ for base in declared.__mro__):
        file = getattr(sys.modules.get(module), "__file__", None)
        if file is not None and module.partition(".")[0] not in ("node", *sys.stdlib_module_names):
            with contextlib.suppress(OSError):  # the module may be in an archive
                source.update(Path(file).read_bytes())
    return bytes(sys.version_info[:2]) + source.digest()[:4]
