"""Commands that create, start and stop a cluster: `init`, `up`, `down`."""

import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from node.admin.errors import ClusterError
from node.io.config import config, plugins
from sim.cli.cluster.model_settings import parse, set_option
from sim.cli.cluster.options import common, hint, say, show, warn
from sim.cli.command_line import TimeLimit
from sim.cli.tables import Grid
from sim.local import operate, results
from sim.local.folder import layout
from sim.local.supervisor import control
from sim.script.local_cluster import LocalCluster

EXAMPLE_REQUEST: Final = {"inputs": [{"name": "user", "shape": [1], "datatype": "INT64", "data": [42]}]}


def with_protocol(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that select the protocol of a new cluster."""
    options = (
        click.option(
            "--protocol", default=config.RAFT, show_default=True,
            help="Protocol that replicates the log: raft, bft (tolerates Byzantine nodes), or your own as module:Class.",
        ),
        click.option(
            "--stop", type=click.IntRange(0),
            help="With a BFT protocol: how many nodes may fail, by stopping or by lying.  [default: (nodes - 1) / 3]",
        ),
        click.option(
            "--lie", type=click.IntRange(0),
            help="With a BFT protocol: how many of the failed nodes may lie instead of just stopping."
"  [default: --stop, up to (nodes - 1) / 3]",
        ),
    )  # fmt: skip
    for option in reversed(options):
        command = option(command)
    return command


@click.command()
@click.argument(
    "place",
    required=False,
    type=click.Path(path_type=Path),
    metavar="[FOLDER]",
    help="The cluster's folder. This is another way to give --folder.",
)
@click.option("--nodes", type=int, help="Number of nodes.  [default: 5; with BFT 4]")
@click.option(
    "--domains",
    type=int,
    help="Number of power domains (groups of nodes that lose power together).  [default: 3; with BFT one per node]",
)
@click.option(
    "--machine",
    default="ranking",
    show_default=True,
    help="What the cluster replicates: ranking (the model), kv (a key-value store), or your own state machine as module:Class.",
)
@click.option(
    "--witnesses",
    type=int,
    default=0,
    help="With raft: how many of the nodes are witnesses, which only vote and store the log.  [default: 0]",
)
@with_protocol
@click.option(
    "--leaders",
    type=click.Choice([config.BY_DOMAINS, config.BY_NAMES]),
    help="With bft: whether the power domains take turns as leaders, or the nodes lead in the order of their names."
    "  [default: domains]",
)
@set_option
@click.option("--base-port", type=int, help="First of the consecutive ports to use.  [default: free ports]")
@click.option(
    "--move", is_flag=True, help="Move an existing cluster to other ports, and keep its data. The cluster must be stopped."
)
@common
def init(
    place: Path | None,
    folder: Path,
    nodes: int | None,
    domains: int | None,
    machine: str,
    witnesses: int,
    protocol: str,
    stop: int | None,
    lie: int | None,
    leaders: str | None,
    base_port: int | None,
    move: bool,
    assignments: tuple[str, ...],
) -> dict[str, Any]:
    """Create a cluster's folder with certificates, configurations and empty journals."""
    target = place or folder
    layout.refuse_deployed(target)
    if move:
        if LocalCluster(target).running:
            raise ClusterError(f"{target}: the cluster is running; stop it with `down` first")
        cluster = layout.move_ports(target, base_port)
    else:
        layout.require_unused(target)
        cluster = LocalCluster(
            target, nodes=nodes, domains=domains, machine=machine, protocol=protocol, stop=stop, lie=lie, witnesses=witnesses,
            leaders=leaders, base_port=base_port, settings=_new_settings(protocol, assignments),
        ).init()  # fmt: skip
    warnings = layout.warnings(cluster)
    say(f"cluster {cluster.cluster} in {target}: {len(cluster.nodes)} nodes, base port {cluster.base_port}")
    warn(warnings)
    return {
        "folder": str(cluster.folder),
        "cluster": cluster.cluster,
        "base_port": cluster.base_port,
        "nodes": {p.id: {"domain": p.domain, "http": cluster.http_url(p.id)} for p in cluster.nodes},
        "warnings": warnings,
    }


def _new_settings(protocol: str, assignments: tuple[str, ...]) -> dict[str, dict[str, Any]]:
    """Return the settings of a new cluster. It may run for long, and `verify` can begin at a snapshot, so it keeps no archive.
    But without one, the log of a plugin protocol could not be read at all."""
    return {"storage": {"archive": plugins.is_plugin(protocol)}, "ranking": parse(assignments)}


def _typed(name: str, value: str) -> str | None:
    """Return the value of an option if it stands on the command line, otherwise None."""
    return value if click.get_current_context().get_parameter_source(name) is ParameterSource.COMMANDLINE else None


def _caller() -> int:
    """Return the id of the process that has started this command."""
    parent = os.getppid()
    if parent == 0:
        raise ClusterError("--die-with-parent: the calling process is outside of this container, and cannot be watched")
    return parent


@click.command()
@click.argument(
    "place",
    required=False,
    type=click.Path(path_type=Path),
    metavar="[FOLDER]",
    help="The cluster's folder. This is another way to give --folder.",
)
@click.option("--nodes", type=int, help="Number of nodes, if the cluster is new.  [default: 5; with BFT 4]")
@click.option(
    "--domains",
    type=int,
    help="Number of power domains (groups of nodes that lose power together), if the cluster is new.  [default: 3; with "
    "BFT one per node]",
)
@click.option(
    "--machine",
    default="ranking",
    show_default=True,
    help="What a new cluster replicates: ranking (the model), kv (a key-value store), or your own state machine as module:Class.",
)
@with_protocol
@click.option(
    "--byzantine",
    metavar="NODE:STRATEGY[,...]",
    help="With BFT: make nodes lie. For example, 2:equivocate lets n2 sign contradicting messages, and `none` makes all "
    "nodes honest again.  [default: as at the last start]",
)
@set_option
@click.option("--base-port", type=int, help="First of the consecutive ports that a new cluster uses.  [default: free ports]")
@click.option(
    "--wait", type=TimeLimit(0), default=operate.UP_SECONDS, show_default=True,
    help="Seconds to wait for a leader. With 0, the command does not wait.",
)  # fmt: skip
@click.option("--die-with-parent", is_flag=True, help="Kill the cluster when the calling process ends.")
@click.option(
    "--node-command",
    hidden=True,
    help="The command that starts a node, as a JSON list. {config} and {node} in it are replaced by the node's "
    "configuration file and name.",
)
@common
def up(
    place: Path | None,
    folder: Path,
    nodes: int | None,
    domains: int | None,
    machine: str,
    protocol: str,
    stop: int | None,
    lie: int | None,
    byzantine: str | None,
    base_port: int | None,
    wait: float,
    die_with_parent: bool,
    node_command: str | None,
    assignments: tuple[str, ...],
) -> results.ClusterStarted:
    """Start a cluster in the background, and wait until it has a leader. If the folder has no cluster yet, a new one is
    created.

    The command succeeds if a majority of the nodes starts, and shows the last message of any node that does not."""
    parent = _caller() if die_with_parent else None
    command = control.parse_command(node_command) if node_command is not None else None
    target = place or folder
    layout.refuse_deployed(target)
    existed = LocalCluster(target).exists
    if existed:
        cluster = LocalCluster(
            target, machine=_typed("machine", machine), protocol=_typed("protocol", protocol), byzantine=byzantine
        )
    else:
        cluster = LocalCluster(
            target, nodes=nodes, domains=domains, machine=machine, protocol=protocol, stop=stop, lie=lie, byzantine=byzantine,
            base_port=base_port, settings=_new_settings(protocol, assignments),
        )  # fmt: skip
    result = cluster.up(wait=wait, detach=parent is None, parent=parent, node_command=command)
    found = {"nodes": len(result.nodes), "domains": len({node.domain for node in result.nodes})}
    for name, wanted in (("nodes", nodes), ("domains", domains)):
        if wanted not in (None, found[name]):
            result.warnings.append(f"--{name} is only for a new cluster; this one has {found[name]} {name}")
    if existed and assignments:
        result.warnings.append("--set is only for a new cluster; `configure` shows and changes the settings of this one")
    warn(result.warnings)
    rows = [(node.node, node.domain, "not running" if node.node in result.ended else node.http) for node in result.nodes]
    show(Grid(f"cluster {result.cluster} is up", ("node", "domain", "http"), rows))
    byzantine_nodes = ", ".join(f"{node.node} ({node.lies})" for node in result.nodes if node.lies)
    if byzantine_nodes:
        say(f"Byzantine nodes: {byzantine_nodes}.")
    if result.machine == "ranking":
        url = next(node.http for node in result.nodes if node.node not in result.ended)
        say("When the model has learned something, for example from `ridethrough model import`, ask it for a ranking:")
        say(f"  curl -s {url}/v2/models/feed/infer -d '{json.dumps(EXAMPLE_REQUEST)}'")
    hint(f"Supervisor: pid {result.supervisor}. Stop everything with `down`.")
    return result


@click.command()
@common
def down(folder: Path) -> results.ClusterStopped:
    """Stop all nodes and the supervisor process that runs them. Their data is kept, and a process that hangs is killed."""
    result = LocalCluster(folder).down()
    killed = f"; killed, because they did not stop in time: {', '.join(result.killed)}" if result.killed else ""
    say(f"down: {len(result.pids)} nodes stopped{killed}; no process is left")
    return result
