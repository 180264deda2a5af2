"""Runs `export` and `load` on a ranking machine, without a cluster around it."""

from collections.abc import Callable
from contextlib import ExitStack, nullcontext
from pathlib import Path
from types import SimpleNamespace

import trio

from node.admin.interactions.steps import unwatched
from node.admin.model.exporting import Exporter
from node.admin.model.loading import Loader
from node.io.client.feed import Feed
from node.io.client.types import BadCommand, BadQuery
from node.machine import QueryError
from node.ranking import RankingMachine, commands


class MachineClient:
    """Stands in for a client and its cluster. `after_query` and `after_command` let a test act between two requests."""

    def __init__(self, machine: RankingMachine) -> None:
        self.machine = machine
        self.index = 0
        self.newest_format = commands.FORMAT
        self.after_query: Callable[[bytes], object] = lambda query: None
        self.after_command: Callable[[], object] = lambda: None

    async def run(self, ask):
        return await ask(self)

    async def query(self, query: bytes, *_, **__):
        await trio.lowlevel.checkpoint()
        try:
            answer = SimpleNamespace(result=self.machine.query(query), index=self.index)
        except QueryError as error:
            raise BadQuery(str(error), {}) from None
        self.after_query(query)
        return answer

    async def submit_many(self, batch, deadline_s):
        await trio.lowlevel.checkpoint()
        return [self._apply(command) for command in batch]

    async def settle(self, batch, deadline_s):
        results = await self.submit_many(batch, deadline_s)
        return [SimpleNamespace(index=one.index, succeeded=True, outcome=lambda one=one: one) for one in results]

    def _apply(self, command: bytes):
        if self.machine.format_of(command) > self.newest_format:
            raise BadCommand("a member runs an older release")
        self.index += 1
        (result,) = self.machine.apply([command])
        assert commands.decode_result(result).text == ""
        self.after_command()
        return SimpleNamespace(result=result, index=self.index)


def export(
    client, folder: Path, formats=("csv",), *, version: str = "serving", exact: bool = False, rescue: bool = False
) -> dict:
    """Returns the content of `model.json`."""

    async def main() -> dict:
        exporter = await Exporter.find(client, version, rescue=rescue)
        return await exporter.write(folder, formats, _unseen, exact=exact)

    return trio.run(main)


def load(client, folder: Path | None = None, **tables: Path) -> str:
    """Returns the statements, one on each line."""
    with ExitStack() as stack:
        loader = Loader.of_folder(folder, stack, unwatched) if folder else Loader.of_tables(tables, stack, unwatched)
        trio.run(loader.load, Feed(client), lambda what, total: nullcontext(_unseen))
    return "\n".join(loader.statements)


def _unseen(done: int, problem: str) -> None:
    pass
