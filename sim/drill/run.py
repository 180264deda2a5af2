"""Runs a scenario (the description of an experiment), with real processes or in a simulation, and returns the verdict (the
results of all checks)."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, Final

from node.admin.errors import ClusterError
from node.io.client.types import ClientError
from sim import invocation
from sim.drill.judge import judge
from sim.drill.live import Live, Watcher
from sim.drill.picture import draw
from sim.drill.program import Drill
from sim.drill.world import Cluster
from sim.exception_groups import leaves
from sim.local.cluster import attached, started
from sim.local.folder.layout import RELAY
from sim.local.network.links import LinksError
from sim.scenario.scenario import Scenario, ScenarioError
from sim.scenario.targets import Undrawable
from sim.virtual.cluster import VirtualCluster
from sim.workload.stream import Stream

LOCAL: Final = "local"
VIRTUAL: Final = "virtual"
WORLDS: Final = (LOCAL, VIRTUAL)
"""Where a scenario can run: `local` is real processes on this machine, `virtual` a simulation."""


def run(
    scenario: Scenario,
    seed: int,
    folder: Path,
    *,
    world: str = LOCAL,
    links: str = RELAY,
    against: Path | None = None,
    before: Path | None = None,
    stream: Stream | None = None,
    command: str = "",
    watcher: Watcher = lambda live: None,
    say: Callable[[str], None] = lambda words: None,
) -> dict[str, Any]:
    """Run a scenario, check the run and return the verdict. `folder` must exist; all files are written there.

    `against`: folder of a local cluster that is already running, or None to start a new one. `before`: a checkout of another
    version, which the real nodes run until a fault of kind `upgrade`. `stream`: training data; required for the ranking model,
    otherwise None. `links`: how real processes are connected, `relay` (through `sim.local.network.relay`) or `namespaces`
    (network namespaces of Linux). `command`: the command line that reproduces the run. `watcher` receives the progress of the
    run, `say` that of the checks.

    Raises ScenarioError if this kind of cluster cannot run the scenario, ClusterError if the run failed, OSError if its files
    cannot be read or its results cannot be written, and HistoryError if the recorded requests and answers cannot be read back.
    """
    if (scenario.workload.machine == "ranking") != (stream is not None):
        raise ScenarioError("a ranking machine needs training data, and no other machine can use it")
    command = command or f"{invocation.command('drill')} run {scenario.name} --seed {seed} --world {world}"
    if world == VIRTUAL:
        made = VirtualCluster(scenario, seed, folder, trace_messages=stream is None)
        _carry_out(made, scenario, stream, folder, seed, command, watcher)
        draw(made, scenario, seed, command, folder)
        return judge(folder, scenario, stream, say, made.signatures)
    running = started(scenario, folder, links, before) if against is None else attached(against, folder)
    _carry_out(running, scenario, stream, folder, seed, command, watcher)
    return judge(folder, scenario, stream, say)


def _carry_out(
    running: AbstractContextManager[Cluster],
    scenario: Scenario,
    stream: Stream | None,
    folder: Path,
    seed: int,
    command: str,
    watcher: Watcher,
) -> None:
    """Run the scenario on a cluster. Raises KeyboardInterrupt after an interruption, and ClusterError if the run failed."""
    watcher(Live())
    drill: Drill | None = None
    try:
        with running as cluster:
            drill = Drill(cluster, scenario, stream, folder, seed, command, watcher)
            drill.run()
    except BaseException as error:
        found = list(leaves(error))
        # A nursery wraps an interrupt in an exception group, which the caller does not expect.
        if any(isinstance(leaf, KeyboardInterrupt) for leaf in found):
            raise KeyboardInterrupt from None
        # An OSError means, for example, that the disk is full.
        known = [leaf for leaf in found if isinstance(leaf, ClientError | ClusterError | LinksError | Undrawable | OSError)]
        if len(known) < len(found):
            raise
        words = "; ".join([str(known[0]), *(drill.surprises if drill else ())])
        raise ClusterError(f"the run was not possible: {words}") from None
