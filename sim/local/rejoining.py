"""Lets a member of a local BFT cluster rejoin after it has lost its disk (`node.admin.members.rejoining`)."""

import contextlib
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import trio

from node.admin import blocking
from node.admin.deployment import files as deployment
from node.admin.errors import FAILED, NOT_RUNNING, ClusterError
from node.admin.folder import CONFIG
from node.admin.members.rejoining import ask_members, rejoined, require_key, require_quorum
from node.io.client.types import NodeUnavailable
from node.io.config.abilities import abilities_of
from node.io.file_lookup import exists
from node.replica.status import is_rejoining
from sim.local import operate
from sim.local.folder import layout
from sim.local.folder.layout import LocalClusterFolder
from sim.local.supervisor.control import Control
from sim.local.supervisor.supervisor import Supervisor

REPORT_SECONDS: Final = 2.0
"""Time between two reports of how far the member is."""
_POLL_SECONDS: Final = 0.05

Progress = Callable[[str], None]


def can_rejoin(folder: Path) -> bool:
    """Return whether the members of the cluster, a local or a deployed one, rejoin after a lost disk. Raises ClusterError."""
    deployed = deployment.load(folder)
    if deployed is None:
        return exists(folder / layout.CLUSTER_FILE) and abilities_of(layout.load(folder).protocol).rejoins
    return abilities_of(deployed.protocol).rejoins


def rejoin(folder: Path, name: str, wait: float, progress: Progress) -> dict[str, Any]:
    """Let a member of a local cluster give up its files, and wait up to `wait` seconds until it signs again. Returns the
    members. Raises ClusterError; nothing has changed then if the message says so."""
    if deployment.load(folder) is not None:
        raise ClusterError(f"{folder}: {name} runs on another machine; the command `replace {name}` says what to do there")
    cluster = layout.load(folder)
    domain = cluster.node(name).domain
    if cluster.node(name).follower:
        raise ClusterError(
            f"{name} is not in the committee. Repeat the command that was adding or removing it, or `remove {name}`"
        )
    require_key(cluster, name, cluster.public_keys()[name])
    control = Control(cluster.folder)
    if not control.running:
        # `up` would start this member on whatever its disk has.
        raise ClusterError(
            f"no cluster is running in {folder}. Before you start it, run `python -m node.io --config "
            f"{shlex.quote(str(cluster.node_folder(name) / CONFIG))} --declare-lost`; {name} then rejoins by itself",
            NOT_RUNNING,
        )
    state = control.ask(Supervisor.status)
    if state.domains[domain].power == "dark":
        raise ClusterError(f"{name} is unchanged: domain {domain} has no power; `restore {domain}` first", FAILED)
    blocking.run(_check_others, cluster, name)
    if state.nodes[name].pid is not None:
        progress(f"{name} stops")
        control.ask(Supervisor.stop, name)
    control.ask(Supervisor.declare_lost, name)
    progress(f"{name} is declared lost; it signs nothing until it has rejoined")
    control.ask(Supervisor.start, name)
    return blocking.run(_await_rejoined, cluster, name, wait, progress)


async def _check_others(cluster: LocalClusterFolder, name: str) -> None:
    async with operate.connected(cluster) as client:
        others = await ask_members(client, [place.id for place in cluster.seated if place.id != name])
    require_quorum(name, others, cluster.committee().quorum)


async def _await_rejoined(cluster: LocalClusterFolder, name: str, wait: float, progress: Progress) -> dict[str, Any]:
    control = Control(cluster.folder)
    state = "does not answer yet"
    async with operate.connected(cluster) as client:
        report_at = trio.current_time() + REPORT_SECONDS
        with trio.move_on_after(wait) as waiting:
            while True:
                node = (await control.aask(Supervisor.status)).nodes[name]
                if node.phase == "exited" and node.last_exit is not None:
                    raise ClusterError(f"{name} has not rejoined: it {node.last_exit.describe()}", FAILED)
                with contextlib.suppress(NodeUnavailable):
                    status = await client.status(name, timeout_s=1)
                    if not is_rejoining(status):
                        break
                    state = f"is rejoining: it has applied {status['applied_index']} entries, and is in round {status['term']}"
                if trio.current_time() >= report_at:
                    report_at += REPORT_SECONDS
                    progress(f"{name} {state}")
                await trio.sleep(_POLL_SECONDS)
        if waiting.cancelled_caught:
            raise ClusterError(
                f"after {wait:g} s, {name} {state}. It goes on by itself while a quorum of the others runs; `status` shows it",
                FAILED,
            )
        members = await ask_members(client, [place.id for place in cluster.seated])
    return rejoined(status, members, cluster.committee().quorum)
