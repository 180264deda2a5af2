"""The clients under asyncio, with real nodes."""

import asyncio
import gc
import os
import re
import threading
import weakref
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from ridethrough import ClientError, Declined, LocalCluster, NotDone, OutcomeUnknown, SyncClient, open_client, open_feed
from ridethrough.ranking import commands, queries

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("asyncio") / "cluster", nodes=2, domains=2) as made:
        yield made


def test_a_feed_writes_ranks_and_raises_and_leaves_no_thread(cluster):
    async def main():
        async with open_feed(cluster.folder) as feed:
            await asyncio.gather(*(feed.observe(user, "Brazil") for user in range(50)))
            with pytest.raises(Declined):
                await feed.rollback("no-such-version")
            assert (await feed.rank(49, candidates=["Brazil"])).source == "model"
            assert re.fullmatch(r"<Feed of cluster \w+, connected to \d of 2 nodes, leader n\d>", repr(feed))
        return feed

    threads = threading.active_count()
    feed = asyncio.run(main())

    assert threading.active_count() == threads
    assert repr(feed).endswith("closed>")
    with pytest.raises(ClientError, match="closed"):
        asyncio.run(feed.rank(1))


def test_callbacks_and_events_are_called_in_the_callers_loop(cluster):
    threads = set()

    async def main():
        called = asyncio.get_running_loop().create_future()
        async with open_client(cluster.folder, events=lambda _: threads.add(threading.get_ident())) as client:
            await client.wait_connected()
            write = client.begin(commands.observe([(1, 2)]), callback=called.set_result)
            result = await write.wait()

            assert await called is write
            assert (await client.query(queries.stats(), min_index=result.index)).index >= result.index
            assert (await client.status("n1"))["node"] == "n1"

    asyncio.run(main())

    assert threads == {threading.get_ident()}


def test_a_blocking_client_opens_from_the_folder_or_its_file(cluster):
    for where in (cluster.folder, os.fspath(Path(cluster.folder, "client.toml"))):
        with SyncClient(where) as client:
            assert client.submit(commands.observe([(1, 2)]))
            assert repr(client).startswith("<SyncClient of cluster ")


def test_writes_that_wait_for_a_majority_hold_no_thread_and_delay_no_ranking(cluster):
    async def main():
        async with open_feed(cluster.folder) as feed:
            await feed.observe("anna", "Brazil")
            cluster.cut("A")
            threads = threading.active_count()
            likes = [asyncio.create_task(feed.observe(user, "Alien", deadline_s=120)) for user in range(100)]
            cancelled = asyncio.create_task(feed.observe("impatient", "Cancelled", deadline_s=120))

            assert (await feed.rank("anna")).items
            with pytest.raises((NotDone, OutcomeUnknown)):
                await feed.observe("ben", "Alien", deadline_s=0.1)
            assert threading.active_count() <= threads
            assert not any(like.done() for like in likes)

            # Cancelling ends only the wait, so this write is applied with the others.
            cancelled.cancel()
            cluster.restore("A")
            await asyncio.gather(*likes)
            await feed.observe("ben", "Alien")
            assert "Cancelled" in (await feed.rank("ben", k=100)).items

    asyncio.run(main())


def test_a_failed_write_frees_its_callers_memory_without_the_garbage_collector(cluster):
    class Request:
        pass

    async def handle(feed, request):
        with suppress(NotDone, OutcomeUnknown):
            await feed.observe("anna", "Alien", deadline_s=0.05)

    async def main():
        async with open_feed(cluster.folder) as feed:
            request = Request()
            still_there = weakref.ref(request)
            await asyncio.create_task(handle(feed, request))
            del request
            await feed.rank("anna")  # the client's thread has then let go of the error, too
            return still_there()

    with ExitStack() as afterwards:
        afterwards.callback(cluster.heal)
        cluster.partition("n1")
        afterwards.callback(gc.enable)
        gc.disable()

        assert asyncio.run(main()) is None


def test_closing_ends_the_calls_that_still_wait(cluster):
    async def main():
        async with open_feed(cluster.folder) as feed:
            waiting = asyncio.create_task(feed.rank("anna", min_index=1 << 40, patience_ms=60_000))
            await feed.rank("anna")
        with pytest.raises(ClientError, match="closed"):
            await waiting

    asyncio.run(main())
