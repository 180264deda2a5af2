"""Runs a hostile client of a local cluster in its own process, so that it does not slow down the clients that are measured."""

import json
import os
import random
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

import trio

from node import kv
from node.io.config.config import Member
from node.io.file_lookup import exists
from node.io.net.frames import FrameStream, connect
from node.io.security.credentials import Credentials
from node.ranking import commands, queries
from sim.faults.effects import AttackEffects
from sim.installation import module_command
from sim.local.folder.layout import LocalClusterFolder, load
from sim.workload.hostile import KV_COMMAND, Attacker

NAME: Final = "mallory"
"""Name of the hostile client in its certificate."""
PAUSE_S: Final = 0.02
"""Pause between two periods of computing in `burn`."""


class Attackers:
    """Starts and stops the attacking process. There is at most one at a time."""

    def __init__(self, cluster: LocalClusterFolder) -> None:
        self._cluster = cluster
        self._process: trio.Process | None = None

    async def attack(self, seed: int) -> None:
        """Start a client that attacks the cluster. It has a TLS certificate of its own. `seed`: for its random choices."""
        if not exists(self._cluster.client_folder(NAME)):
            self._cluster.certify_client(NAME)
        await self._start("attack", str(seed))

    async def burn(self, share: float) -> None:
        """Start a process that uses this share of a CPU core and does nothing else, for comparison with an attack."""
        await self._start("burn", str(share))

    async def _start(self, *words: str) -> None:
        line = [*module_command("sim.local.attackers"), str(self._cluster.folder), str(os.getpid()), *words]
        self._process = await trio.lowlevel.open_process(line, stdout=subprocess.PIPE)

    async def end_attack(self) -> AttackEffects:
        """Stop the process, and return what it has done."""
        process, self._process = self._process, None
        assert process is not None
        assert process.stdout is not None
        process.send_signal(signal.SIGTERM)
        output = b""
        with trio.move_on_after(5):
            async for part in process.stdout:
                output += part
        process.kill()
        await process.wait()
        try:
            return AttackEffects(**json.loads(output))
        except ValueError:  # it was killed before it could report
            return AttackEffects({}, 0)

    def close(self) -> None:
        """Kill the process if it is still running."""
        if self._process is not None and self._process.returncode is None:
            self._process.kill()


async def _attack(cluster: LocalClusterFolder, drill: int, seed: int, counts: dict[str, int]) -> None:
    credentials = Credentials(cluster.client_tls(NAME))

    async def dial(member: Member) -> FrameStream:
        place = member.address
        return await connect(place.host, place.port, credentials, cluster=cluster.cluster, expect_node=member.id, timeout_s=2)

    ranks = cluster.machine == "ranking"
    query = queries.rank(1, 10) if ranks else kv.get(b"k1")
    command = commands.no_change() if ranks else KV_COMMAND
    attacker = Attacker(cluster.members(), dial, cluster.cluster, query, command, random.Random(seed))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(attacker.run)
        nursery.start_soon(_end_with, drill)
        with trio.open_signal_receiver(signal.SIGTERM) as signals:
            async for _ in signals:
                break
        nursery.cancel_scope.cancel()
    counts.update(attacker.counts)


async def _end_with(drill: int) -> None:
    """End this process when the process of the drill, its parent, has been killed."""
    while os.getppid() == drill:
        await trio.sleep(0.5)
    os._exit(1)


def _burn(drill: int, share: float) -> None:
    ended: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, frame: ended.append(number))
    began, used = time.monotonic(), time.process_time()
    while not ended and os.getppid() == drill:
        # If other processes also use the core, catch up as far as possible.
        if time.process_time() - used >= share * (time.monotonic() - began):
            time.sleep(PAUSE_S)


def main(folder: str, drill: str, what: str, value: str) -> None:
    """Run until SIGTERM, then print a JSON object with the counts and the CPU time.

    `drill`: the pid of the parent. `what`: `attack`, with a seed as `value`, or `burn`, with a share of a core."""
    counts: dict[str, int] = {}
    if what == "attack":
        trio.run(_attack, load(Path(folder)), int(drill), int(value), counts)
    else:
        _burn(int(drill), min(1.0, float(value)))
    print(json.dumps({"counts": counts, "cpu_s": round(time.process_time(), 3)}), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
