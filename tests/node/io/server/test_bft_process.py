"""Tests a BFT cluster of four real processes: it works while one node is silent, and committed entries survive when all processes
are killed."""

import contextlib
import json
import os
import signal
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio
from real_node import RealCluster, ask, wait_until

from consensus.bft.committee import Committee
from node.io.client.client import BadCommand, Client, Settings, Signing, open_client
from node.io.config.config import EPOCH
from node.io.security import keys
from node.kv import get, put
from node.protocol import Consistency
from node.replica import finality

pytestmark = pytest.mark.process

TIMING = {"round_ms": 100, "idle_ms": 50}


@contextlib.asynccontextmanager
async def client_of(made: RealCluster) -> AsyncIterator[Client]:
    async with open_client(
        made.members, made.tls, cluster=made.cluster, settings=Settings(answer_ms=500), signing=Signing(1)
    ) as client:
        await client.wait_connected(3, timeout_s=20)
        yield client


async def value_of(client: Client, key: bytes) -> bytes:
    answer = await client.query(get(key), Consistency.LINEARIZABLE, patience_ms=10_000)
    return answer.result


def test_writes_can_be_proven_and_survive_a_silent_node_and_a_restart_of_all_nodes(tmp_path: Path) -> None:
    with contextlib.closing(RealCluster(tmp_path, 4, protocol="bft", timing=TIMING)) as made:
        nodes = {name: made.start(name) for name in made.names}

        async def first() -> int:
            async with client_of(made) as client:
                done = await client.submit(put(b"key", b"one"))
                assert await value_of(client, b"key")
                os.kill(nodes["n2"].process.pid, signal.SIGSTOP)  # silent, but its connections stay open
                for number in range(20):
                    done = await client.submit(put(b"key", b"%d" % number))
                status = await client.status("n1")
                assert status["facts"]["round"] > 0
                assert status["facts"]["evidence"] == []
                return done.index

        index = trio.run(first)

        status, text = ask(made.http["n1"], f"/v1/proof?index={index}")
        assert status == 200, text
        assert text["unverified"] is True
        committee = Committee(made.cluster, EPOCH, tuple(made.names), 1, 1)
        ring = keys.MemberKeyring(keys.SigningKey(), {name: key.public for name, key in made.keys.items()})
        shown = finality.verify(finality.from_json(json.dumps(text)), committee, ring)
        assert shown.index == index
        strangers = keys.MemberKeyring(keys.SigningKey(), {name: keys.SigningKey().public for name in made.names})
        with pytest.raises(finality.NoProof):
            finality.verify(finality.from_json(json.dumps(text)), committee, strangers)

        for node in nodes.values():
            node.process.kill()
        for name, node in nodes.items():
            node.wait()
            nodes[name] = made.start(name)

        async def second() -> None:
            async with client_of(made) as client:
                before = await value_of(client, b"key")
                assert b"19" in before
                again = await client.submit(put(b"key", b"after"))
                assert again.index > index
                with pytest.raises(BadCommand):
                    await client.submit(b"no command")
                async with open_client(made.members, made.tls, cluster=made.cluster) as unsigned:
                    await unsigned.wait_connected(4)
                    with pytest.raises(Exception, match="signed requests"):
                        await unsigned.submit(put(b"key", b"unsigned"), deadline_s=1.5)

        trio.run(second)
        wait_until(
            lambda: len({ask(made.http[name], "/status")[1]["applied_index"] for name in made.names}) == 1,
            "all four have applied the same",
        )
        for node in nodes.values():
            code, _ = node.stop()
            assert code == 0, node.words
