"""Stands in for the client of a feed, with a ranking machine of its own."""

from node.io.client.commands import PendingCommand
from node.io.client.types import QueryResult
from node.ranking import RankingMachine, commands, queries


class MachineClient:
    """Applies commands and answers statistics. Every ranking is empty. `sent` has the commands and the queries for rankings."""

    def __init__(self):
        self.sent = []
        self._machine = RankingMachine()
        self._machine.apply([commands.configure()])

    async def run(self, ask):
        return await ask(self)

    async def settle(self, batch, deadline_s):
        self.sent += batch
        settled = [PendingCommand(command, deadline_s, None) for command in batch]
        for pending, result in zip(settled, self._machine.apply(list(batch)), strict=True):
            pending.index, pending.place, pending.chain, pending.result = 1, 0, b"", result
            pending.settle()
        return settled

    async def query(self, query, consistency, **options):
        assert query == queries.stats()
        return QueryResult(1, b"", 0, "fresh", self._machine.query(query), "n1", False, consistency)

    async def run_query(self, options, prefer):
        self.sent.append(options.query)
        answer = queries.encode_ranking(queries.Ranking("model", "live", [], []))
        return QueryResult(1, b"", 0, "fresh", answer, "n1", False, options.consistency)
