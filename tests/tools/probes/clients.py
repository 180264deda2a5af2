"""Probes of the client that users get. Campaigns have simpler clients of their own, so they cannot catch its mutants."""

from typing import Final

import trio

from node.io.client.client import open_client
from node.kv import get
from node.protocol import Consistency
from tests.tools.probes.probe import Probe, Target

ATTEMPTS: Final = 4
"""The probe goes on until the stale node has been asked this often. Not all of these answers may reach the caller, but on a busy
machine some may, because the client waits only briefly for a fresh one."""


async def node_without_peers(target: Target) -> str:
    """A client prefers fresh nodes to one that has lost its peers."""
    async with open_client(target.members, target.tls, cluster=target.cluster.cluster) as client:
        await client.wait_connected(leader=True)
        alone = next(node for node in client.members if node != client.leader)
        others = [node for node in client.members if node != alone]
        await target.supervisor.faults.partition("alone", [pair for node in others for pair in ((alone, node), (node, alone))])
        for node, tier in {alone: "stale", **dict.fromkeys(others, "fresh")}.items():
            while (await client.status(node, timeout_s=10))["tier"] != tier:
                await trio.sleep(0.1)
        stale = 0
        while (await client.status(alone, timeout_s=10))["queries_answered"] < ATTEMPTS:
            answer = await client.query(get(b"key"), Consistency.ANY, patience_ms=10_000, hedge_ms=None)
            stale += answer.node == alone
            await trio.sleep(0.02)
    return f"all {stale} answers of a stale node were accepted, beside two fresh nodes" if stale == ATTEMPTS else ""


PROBES: Final = (Probe(node_without_peers, mutants=["stale-node-is-as-good"], nodes=3, tests_client=True),)
