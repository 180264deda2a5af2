"""Carries out the import of a table: reads the cluster's history, plans, stores the record, and sends the rows and the titles."""

import random
from collections.abc import Callable

import trio

from node.admin import progress
from node.admin.errors import FAILED, ClusterError
from node.admin.interactions.rows import Rows
from node.admin.model.import_plan import ChangedTable, Plan, Planner, Step
from node.admin.model.import_records import History, NotAllUpgraded, read_history, store
from node.admin.model.importing import (
    PAUSE_S,
    STALL_TIMEOUT_S,
    Importer,
    ImportStopped,
    check_room,
    model_stats,
    set_titles,
    unlearned,
)
from node.admin.model.seen_rows import has_seen_oldest
from node.io.client.client import Client
from node.ranking.ids import Id
from node.ranking.switching import NEEDS_MODEL_2


class ImportJob:
    """Records those rows of a table that the cluster lacks. `again`: see `Planner.all_rows`. `tell` is called with statements
    that need no action."""

    def __init__(self, client: Client, rows: Rows, planner: Planner, tell: Callable[[str], None], *, again: bool) -> None:
        self.imported = 0
        """Number of the rows that were recorded while this job sent them."""
        self.source: str | None = None
        """The last source whose rows it has sent."""
        self.index = 0
        """Index of a log entry after which the state has all rows."""
        self._client, self._rows, self._planner, self._tell, self._again = client, rows, planner, tell, again
        self._new_titles: dict[Id, str] = {}

    async def run(self) -> None:
        """Raises ChangedTable, NoRoom, ImportStopped and ClusterError."""
        try:
            plan = await self._record_rows()
        except NotAllUpgraded as error:
            raise ClusterError(
                f"the first import after an upgrade needs all nodes, with this release: {error}. Then run the same command again",
                FAILED,
            ) from None

        # Titles come last, and only for items that exist. So they bring back no item that was deleted, or has expired.
        if plan.has_record:
            await set_titles(self._client, self._new_titles, replace=True)
            # An earlier import may have been interrupted after its last row.
            others = {item: title for item, title in self._rows.titles.items() if item not in self._new_titles}
            await set_titles(self._client, others, replace=False)

    async def _record_rows(self) -> Plan:
        """Plan until no other importer has come first, and return the plan that was carried out."""
        give_up_at = trio.current_time() + STALL_TIMEOUT_S
        while True:
            history, imported = await read_history(self._client), self.imported
            self.index = max(self.index, history.index)
            lost = unlearned(await model_stats(self._client))
            # In another thread, so that the client's connections stay served meanwhile.
            plan = await trio.to_thread.run_sync(self._planner.all_rows if self._again else self._planner.new_rows, history, lost)
            if await self._take_steps(plan, history):
                return plan

            if self.imported > imported:
                give_up_at = trio.current_time() + STALL_TIMEOUT_S
            elif trio.current_time() > give_up_at:
                raise ImportStopped(f"the cluster has not accepted the beginning of the import for {STALL_TIMEOUT_S:g} s")
            await trio.sleep(random.uniform(0, PAUSE_S))  # so that two importers do not interrupt each other again

    async def _take_steps(self, plan: Plan, history: History) -> bool:
        """Return False if the history has changed, so that the plan no longer holds."""
        if plan.steps:
            await self._check_model(plan.steps)
            await self._check_unrecorded(plan.steps[0], history)
        for step in plan.steps:
            if step.record is not None and not await store(self._client, history, step.source, step.record, self._switched):
                return False
            await self._send(step)
        return True

    async def _check_model(self, steps: list[Step]) -> None:
        """Refuse rows that the model would not learn, before any is recorded."""
        stats = await model_stats(self._client)
        if stats["frozen"]:
            raise ClusterError(
                "the model is frozen, so it would not learn these rows. Nothing was imported. Call `unfreeze` of a client or of "
                "the HTTP interface first"
            )
        if stats["model"] == 1 and any(step.rows.dislikes for step in steps):
            raise ClusterError(f"the file has negative values: {NEEDS_MODEL_2}")
        users, items = {*step.rows.users for step in steps}, {*step.rows.items for step in steps}
        for statement in await check_room(self._client, users, items):
            self._tell(statement)

    async def _check_unrecorded(self, step: Step, history: History) -> None:
        """Refuse a table that is new by its hashes, although the model knows its rows from an import without a record."""
        is_all_new = step.record is not None and step.count == self._rows.count
        # The files of a shop whose customers only repeat their orders look the same. Its owner has to say so only once.
        is_settled = self._again or any(earlier.record.is_again for earlier in history.imports)
        if is_all_new and not is_settled and history.without_records() and await has_seen_oldest(self._client, self._rows):
            raise ChangedTable(
                "the model has seen its oldest rows, so release 0.8.0 has probably imported them, but the table has changed or "
                "is now read in another way. You can import the new rows as a file of their own"
            )

    def _switched(self) -> None:
        self._tell("the cluster now keeps records of its imports, so its nodes cannot go back to release 0.8.0")

    async def _send(self, step: Step) -> None:
        importer = Importer(self._client, step.source)
        before = await importer.begin()
        if before and step.record is None:
            self._tell(f"an import that was interrupted after {before:,} of {step.count:,} rows is finished as it was begun")
        with progress.shown("importing", step.count, before) as importer.watch:
            await importer.add(step.chunks())

        self.imported += importer.recorded - before
        self.source, self.index = step.source, max(self.index, importer.index)
        self._new_titles |= step.rows.titles
