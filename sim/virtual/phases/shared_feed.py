"""The load of a web service in runs of the ranking machine with the project's client: many tasks share one feed without options.

Every ranking that the feed returns is compared with what the feed's callers were told before. At the end of the run, a majority
loses power right after a write, and the feed must go on answering.

This module is always interpreted, like `sim.virtual.phases.project_clients`.
"""

import itertools
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from node.io.client.feed import Changed, Feed
from node.io.client.rankings import Ranking
from node.ranking.ids import Id
from sim.faults.fault import Fault
from sim.virtual.base_world import BaseWorld
from sim.virtual.context import ActiveFault
from sim.virtual.determinism.streams import between
from sim.virtual.oracles.oracle import Violation
from sim.virtual.phases.healing import Healing
from sim.workload.recorded_feed import RecordedFeed

NAME: Final = "feed"
RANKINGS: Final = "rankings of the shared feed"
LACKING: Final = "rankings of the shared feed that lacked its writes"
OUTAGES: Final = "outages of a majority under the shared feed"
OUTAGES_AFTER_UNSEEN_WRITE: Final = "outages of a majority in which the other nodes lacked the feed's last write"
SKIPPED: Final = "outages of a majority skipped"
"""Counters in `RunResult.notes`."""

USERS: Final = 8
ITEMS: Final = 12
"""The feed's usual ids are the numbers below these. The other clients use most of them, too."""
ALL_ITEMS: Final = 200
"""A ranking of this length shows every item that the model has."""
REMOVAL_SHARE: Final = 0.3
"""Share of the feed's writes that begin the removal of an item or a user."""
SHORTEST_PAUSE_US: Final = 20_000
"""Rankings do not wait for each other, so without this limit a plan with short pauses would flood the nodes."""

CALM_S: Final = 2.0
"""After a repair, clients connect again within a second. The nodes get another one to catch up."""
AIMING_S: Final = 3.0
"""For this long, the round looks for a write that enough nodes lack when it is acknowledged."""
OUTAGE_RANKINGS: Final = 8
OUTAGE_PAUSE_S: Final = 0.15
"""The rankings of an outage, and the time between two of them. Together they outlast the feed's waits for its writes."""
_FAULT_NUMBER: Final = -2
"""The faults of a schedule have no negative numbers."""


class SharedFeed:
    """Sends the load and checks the rankings. Its methods raise Violation."""

    def __init__(self, world: BaseWorld, feed: RecordedFeed) -> None:
        self._world = world
        self._feed = feed
        self._rng = world.streams.of("shared feed")
        self._numbers = itertools.count(1)
        self._acknowledged = 0
        """The log entry of the latest write that a call of the feed has returned."""
        self._withdrawn: set[Id] = set()
        """The items that the feed has hidden or deleted. No other client knows them, so nobody else can bring them back."""
        self._forgotten: list[Id] = []
        """Likewise, the users whom it has forgotten."""
        self._hidden: Id | None = None
        """At most one item stays hidden, because hidden items never expire, and would fill a small model."""
        self._usual_writes = trio.CancelScope()

    # The load

    async def run(self, is_active: Callable[[], bool]) -> None:
        """Write and ask for rankings while `is_active()`. The rankings go on while a write waits."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_writing)
            while is_active():
                nursery.start_soon(self._rank, self._some_user())
                await self._pause()
            self._usual_writes.cancel()

    async def _keep_writing(self) -> None:
        with self._usual_writes:
            while True:
                await self._write_something()
                await self._pause()

    async def _pause(self) -> None:
        """Pause so that the feed acts about half as often as all other clients together."""
        plan = self._world.plan
        pause_us = 2 * between(self._rng, plan.load.pause) // plan.clients
        await trio.sleep(max(pause_us, SHORTEST_PAUSE_US) / 1e6)

    def _some_user(self) -> Id:
        if self._forgotten and self._rng.random() < 0.2:
            return self._forgotten[-1]
        return self._rng.randrange(USERS)

    async def _write_something(self) -> None:
        rng = self._rng
        if rng.random() < REMOVAL_SHARE:
            await rng.choice((self._hide, self._delete, self._forget))()
        else:
            user, item = rng.randrange(USERS), rng.randrange(ITEMS)
            await self._write(lambda feed: feed.observe(user, item))

    async def _hide(self) -> None:
        if (earlier := self._hidden) is not None:
            self._hidden = None
            self._withdrawn.discard(earlier)
            await self._write(lambda feed: feed.unhide(earlier))
        item = await self._new_item()
        if item is not None and await self._write(lambda feed: feed.hide(item)):
            self._withdrawn.add(item)
            self._hidden = item

    async def _delete(self) -> None:
        item = await self._new_item()
        if item is not None and await self._write(lambda feed: feed.delete_items(item)):
            self._withdrawn.add(item)

    async def _forget(self) -> None:
        user, item = f"feed-user-{next(self._numbers)}", self._rng.randrange(ITEMS)
        if await self._write(lambda feed: feed.observe(user, item)) and await self._write(lambda feed: feed.forget_users(user)):
            self._forgotten.append(user)

    async def _new_item(self) -> Id | None:
        """Create an item. Returns None unless that was acknowledged, because a late write would create a deleted item again."""
        user, item = self._rng.randrange(USERS), f"feed-item-{next(self._numbers)}"
        return item if await self._write(lambda feed: feed.observe(user, item)) else None

    async def _write(self, call: Callable[[Feed], Awaitable[int | Changed]]) -> bool:
        """Returns whether the write was acknowledged."""
        result = await self._feed.write(call)
        if result is None:
            return False
        index = result.index if isinstance(result, Changed) else result
        self._acknowledged = max(self._acknowledged, index)
        return True

    # The checks

    async def _rank(self, user: Id, outage: str = "") -> None:
        """Ask for a ranking, and check it. `outage`: if it must be answered, a description of the situation."""
        acknowledged, withdrawn, is_forgotten = self._acknowledged, set(self._withdrawn), user in self._forgotten
        operation, ranking = await self._feed.rank(user, ALL_ITEMS if outage else self._rng.choice((10, ALL_ITEMS)))
        if ranking is None:
            if outage:
                raise Violation(f"{NAME}: rankings without a majority", f"{outage}, but user {user} got {operation.error}")
            return

        self._world.count(RANKINGS)
        if ranking.index < acknowledged:
            self._world.count(LACKING)
            if not ranking.lacks_own_writes:
                text = f"{_describe(ranking, user)} does not say that it lacks the feed's write at index {acknowledged}"
                raise Violation(f"{NAME}: own writes", text)

        if self._may_be_wrong():
            return
        # An item may have been unhidden while the ranking was under way.
        if shown := [item for item in ranking.items if item in withdrawn and item in self._withdrawn]:
            raise Violation(f"{NAME}: removals", f"{_describe(ranking, user)} shows {shown[0]}, which the feed has removed")
        if is_forgotten and ranking.source == "model":
            raise Violation(f"{NAME}: removals", f"{_describe(ranking, user)} is personal, but the feed has forgotten the user")

    def _may_be_wrong(self) -> bool:
        """Whether a fault has damaged a node's state, or may have destroyed committed entries."""
        damage = self._world.damage
        return bool(damage.harmed) or damage.at_risk is not None

    # The outage

    async def check_outage(self) -> None:
        """End the usual writes. Right after one more write, cut the power of all nodes but as many as a ranking needs, and demand
        that rankings are answered. Then repair everything."""
        world = self._world
        self._usual_writes.cancel()
        Healing(world).heal()
        # A repair does not speed up the pieces of a snapshot that are under way.
        await trio.sleep(max(world.bulk_until - world.timeline.now, 0) / 1e6 + CALM_S)

        survivors = await self._write_until_nodes_lag()
        if not survivors:
            world.count(SKIPPED)
            return
        world.count(OUTAGES)
        if all(world.hosts[name].applied < self._acknowledged for name in survivors):
            world.count(OUTAGES_AFTER_UNSEEN_WRITE)

        outage = f"only {', '.join(survivors)} kept power after the feed's write at index {self._acknowledged}"
        world.enter_phase("lost", outage)
        self._cut_all_but(survivors)
        async with trio.open_nursery() as nursery:
            for _ in range(OUTAGE_RANKINGS):
                nursery.start_soon(self._rank, self._some_user(), outage)
                await trio.sleep(OUTAGE_PAUSE_S)
        Healing(world).heal()
        world.enter_phase("healed", "the power is back")

    async def _write_until_nodes_lag(self) -> list[str]:
        """Write until enough nodes to answer a ranking lack the write that was just acknowledged, and return them. If that does
        not happen, returns those that are farthest behind. Returns none if too few nodes are sure to answer."""
        world = self._world
        need = world.may_lie + 1
        # Half of the rounds end with a removal, which the feed must then make up for.
        write = self._rng.choice((self._hide, self._delete, self._forget, *[self._write_something] * 3))
        give_up_at = trio.current_time() + AIMING_S
        while True:
            await write()
            behind = sorted(self._able_to_answer(), key=lambda name: world.hosts[name].applied)[:need]
            if len(behind) < need:
                return []
            if world.hosts[behind[-1]].applied < self._acknowledged or trio.current_time() >= give_up_at:
                return behind
            await trio.sleep(SHORTEST_PAUSE_US / 1e6)

    def _able_to_answer(self) -> list[str]:
        """Returns the correct members that run and have the model, except the leader of a Raft cluster."""
        world = self._world
        if self._may_be_wrong():
            return []
        unable = {*world.forgetful(), *world.byzantine, *world.damage.excused}
        if not world.protocol.byzantine:
            unable.add(world.leader() or "")
        return [name for name in world.able_to_serve() if name not in unable and world.hosts[name].replica is not None]

    def _cut_all_but(self, survivors: list[str]) -> None:
        """Cut the power of the other nodes. Their messages to the survivors that are still under way are lost with them."""
        world = self._world
        fault = ActiveFault(world, Fault(_FAULT_NUMBER, "blackout", world.timeline.now, world.timeline.now, {}))
        for name in world.names:
            if name in survivors:
                continue
            for dark in world.power.cut(name):
                world.hosts[dark].cut_power()
            for survivor in survivors:
                world.network.links[name, survivor].cut(fault)


def _describe(ranking: Ranking, user: Id) -> str:
    return f"the ranking for user {user} by {ranking.node} at index {ranking.index}"
