"""The oracle of the ranking machine. The other oracles show that all nodes compute the same from the log; this one shows that
what they compute keeps the manual's promises.

This module is compiled, like every subclass of `Oracle`. So its work is in `sim.virtual.oracles.ranking_replay`, which extends
the machine, and cannot be compiled."""

from typing import Any

from sim.virtual.hosts.host import Host
from sim.virtual.oracles.oracle import Oracle
from sim.virtual.oracles.ranking_replay import judge_run


class RankingPromises(Oracle):
    """The ranking machine keeps the promises of its manual. The notes of the run count the comparisons for each promise."""

    name = "ranking"

    def event(self, host: Host, name: str, fields: dict[str, Any]) -> None:
        if name == "query_failed":
            self.violated(f"the query {fields['query']} raises {fields['error']} on {host.name}", host.name)

    def finished(self) -> None:
        judge_run(self.world, self.name)
