"""Clusters of substitute processes (tests/sim/local/standin.py) under a supervisor."""

import contextlib
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import trio

from sim.local.folder import layout
from sim.local.folder.layout import LocalClusterFolder
from sim.local.folder.ports import HOST
from sim.local.supervisor import daemon
from sim.local.supervisor.daemon import RealDisks
from sim.local.supervisor.supervisor import Supervisor

STANDIN = [sys.executable, str(Path(__file__).parents[1] / "sim" / "local" / "standin.py"), "{config}"]
SMALL = {"storage": {"reserve_bytes": 0}}


def make(folder: Path, nodes: int = 3, domains: int = 2) -> LocalClusterFolder:
    """Create a cluster, by default with n1 and n2 in domain A, and n3 in domain B."""
    return layout.create(folder, nodes, domains, settings=SMALL)


@contextlib.asynccontextmanager
async def running(cluster: LocalClusterFolder, disks: RealDisks | None = None, ready: bool = True) -> AsyncIterator[Supervisor]:
    """Run a cluster under a supervisor. `ready`: wait until all nodes serve."""
    command = daemon.node_command(STANDIN, cluster.folder)
    supervisor = Supervisor(cluster, command, disks or RealDisks())
    async with trio.open_nursery() as nursery:
        await nursery.start(supervisor.run)
        supervisor.start_all()
        if ready:
            await wait_for_phase(supervisor, "serving")
        yield supervisor
        nursery.cancel_scope.cancel()


async def wait_for_phase(supervisor: Supervisor, phase: str, *names: str) -> None:
    """Wait until these nodes are in a phase. Without names: all nodes."""
    with trio.fail_after(60):
        while any(supervisor.nodes[name].phase != phase for name in names or supervisor.nodes):
            await trio.sleep(0.005)


async def echoes(port: int, within: float = 0.3) -> bool:
    """Returns whether a substitute process answers on this port. `within`: seconds to wait. The default is for ports that should
    not answer. On a busy machine, an expected answer can take much longer."""
    with trio.move_on_after(within), contextlib.suppress(trio.BrokenResourceError):
        async with await trio.open_tcp_stream(HOST, port) as stream:
            await stream.send_all(b"?")
            return await stream.receive_some() == b"?"
    return False
