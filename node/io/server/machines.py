"""Makes the state machine of a node, and the one with which a check replays the node's log."""

from __future__ import annotations

import structlog

from node.io.config import plugins
from node.machine import Machine

log = structlog.get_logger()


def make_machine(name: str) -> Machine:
    """Create the state machine that the configuration names. Imports only its modules, because those of the ranking model load
    slowly. Raises PluginError if it is a plugin that cannot be used."""
    if name == "ranking":
        from node import ranking
        from node.ranking.compiling import compiler
        from node.ranking.compiling.groups import OF_NEW_CLUSTERS, Group

        # Whoever has compiled the basic loops has also decided which others are needed. A drill, for example, removes no items.
        groups = [Group.BASIC] if compiler.is_at_hand(Group.BASIC) else OF_NEW_CLUSTERS
        ranking.warm(lambda message: log.warning("compiling", note=message), groups)
        return ranking.RankingMachine()
    if plugins.is_plugin(name):
        return plugins.machine(name).make()
    from node.kv import KvMachine

    return KvMachine()
