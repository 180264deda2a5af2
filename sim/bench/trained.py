"""A ranking model that is trained once, in this process, and then given to any number of nodes and other servers.

Each node begins with the model as its snapshot, like a node of a cluster that was recovered from a backup. If the training went
through the log, every node would repeat it, and would write snapshots of the growing model all the while.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from consensus.raft import records
from node import ranking
from node.admin.folder import MODEL_LIMITS, with_model
from node.chunks import Lazy
from node.disk import DiskError
from node.io.client.types import Settings
from node.io.config.config import RAFT, Member
from node.io.disk.file_disk import FileDisk
from node.limits import Limits
from node.ranking import commands
from node.ranking.machine import RankingMachine
from node.ranking.settings import ModelSettings
from node.state.state import GENESIS, ReplicatedState
from node.storage import snapshot
from node.storage.journal import Journal
from node.storage.segment import Identity
from sim.bench.systems.cluster import OwnCluster, servers_of, write_cluster
from sim.bench.systems.system import START_S, BenchError

_INDEX: Final = 1
_TERM: Final = 1
"""The model is the state after an entry with this index and term, which no node has or needs."""
_START_S_A_CHUNK: Final = 0.5
"""A server that starts reads and hashes the whole model. It may take so much longer for each chunk, which has up to 1 MiB."""


def train(settings: ModelSettings, training: Iterable[bytes]) -> RankingMachine:
    """Returns the model of a new cluster after the commands `training`. Raises BenchError if it declines one."""
    ranking.warm()
    machine = RankingMachine()
    machine.limit(MODEL_LIMITS["max_state_bytes"])
    machine.apply([commands.configure(settings)])
    for command in training:
        # One at a time, because the machine keeps the rows of all commands of a call in memory until it has learned them.
        result = commands.decode_result(machine.apply([command])[0])
        if not result.ok:
            raise BenchError(f"the model could not be trained: {result.text}")
    return machine


@dataclass(frozen=True, slots=True)
class SavedModel:
    """A snapshot in a folder, with a file for each chunk. So no process has to keep the snapshot in memory beside the model."""

    folder: Path

    def save(self, machine: RankingMachine) -> None:
        """Create the folder. Raises OSError."""
        state = ReplicatedState(machine, Limits(state=MODEL_LIMITS["max_state_bytes"]))
        state.applied_index, state.applied_term = _INDEX, _TERM
        self.folder.mkdir()
        for number, chunk in enumerate(state.freeze()()):
            (self.folder / str(number)).write_bytes(chunk)

    def load(self) -> RankingMachine:
        machine = RankingMachine()
        ReplicatedState(machine).restore(self.chunks())
        return machine

    def chunks(self) -> Sequence[bytes]:
        return Lazy(len(list(self.folder.iterdir())), lambda number: (self.folder / str(number)).read_bytes())

    @property
    def start_s(self) -> float:
        """How long servers may take to start with this model."""
        return 2 * START_S + _START_S_A_CHUNK * len(self.chunks())


@contextmanager
def running(model: SavedModel, nodes: int, folder: Path) -> Iterator[tuple[OwnCluster, tuple[Member, ...]]]:
    """Run Raft nodes that begin with `model` during `with`. They have the settings of a new cluster, and each has loaded the
    model when the block begins. `folder` is created for their files. Raises BenchError, ClientError and OSError."""
    folder.mkdir()
    settings = {name: dict(table) for name, table in with_model({}, "ranking").items()}
    members = write_cluster(folder, nodes, RAFT, settings, "ranking")
    _add_snapshots(model, folder, [member.id for member in members])
    with servers_of(folder, members, RAFT) as servers:
        cluster = OwnCluster(folder, RAFT, members, servers, size=1)
        trio.run(_wait_until_up, cluster, nodes, model.start_s)
        yield cluster, members


def _add_snapshots(model: SavedModel, folder: Path, names: Sequence[str]) -> None:
    """Write the model as a snapshot beside the empty journal of each node."""
    cluster, chunks = (folder / "cluster").read_text(encoding="utf-8"), model.chunks()
    manifest = snapshot.make_manifest(Identity(cluster, names[0]), _INDEX, _TERM, GENESIS, names, chunks)
    for name in names:
        try:
            with closing(FileDisk(folder / name / "data")) as disk:
                disk.perform(snapshot.write_ops(manifest, chunks))
                journal, _ = Journal.open(disk, Identity(cluster, name), reserve=0)
                disk.perform(journal.append([records.hard_state(_TERM, None), records.base(_INDEX, _TERM)])[0])
        except DiskError as error:
            raise BenchError(f"the model could not be written for node {name}: {error}") from None


async def _wait_until_up(cluster: OwnCluster, nodes: int, timeout_s: float) -> None:
    async with cluster.client(Settings(), connected=False) as client:
        with trio.move_on_after(timeout_s):
            while all(process.alive for process in cluster.servers.processes.values()):
                if client.leader and len(client.connected) == nodes:
                    return
                await trio.sleep(0.05)
    raise BenchError(f"the nodes did not start; {cluster.servers.logs()}")
