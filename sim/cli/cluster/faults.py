"""Commands that cause and end faults: power cuts, and crashes of single nodes."""

from pathlib import Path

import click

from sim.cli.cluster.options import common, hint, say
from sim.cli.command_line import TimeLimit
from sim.local import results
from sim.scenario.scenario import ALL
from sim.script.cluster import START_SECONDS
from sim.script.local_cluster import LocalCluster


def _named(domain: str) -> str:
    return "every domain" if domain == ALL else f"domain {domain}"


@click.command()
@click.argument("domain", help="A power domain, such as A, or `all`.")
@click.option(
    "--trap",
    is_flag=True,
    help="Wait up to 300 ms until a node is between a write and its fsync, and cut the power at that moment.",
)
@click.option("--seed", type=int, help="Seed that decides which unsynced bytes are lost.  [default: random]")
@common
def cut(domain: str, trap: bool, seed: int | None, folder: Path) -> results.PowerCut:
    """Cut the power of a domain, or of `all` at once. Its links go silent, its processes are killed, and unsynced bytes can be
    lost."""
    result = LocalCluster(folder).cut(domain, trap=trap, seed=seed)
    losses = result.losses.values()
    dead = (result.dead_at - result.cut_at) / 1000
    say(f"{_named(domain)} has no power: {', '.join(result.losses)} (killed within {dead:.1f} ms, seed {result.seed})")
    found, dropped = sum(loss.unsynced_bytes for loss in losses), sum(loss.dropped_bytes for loss in losses)
    torn = sum(loss.torn_bytes for loss in losses)
    say(f"unsynced bytes: {found} at the cut, {dropped} lost, {torn} corrupted")
    if trap:
        say(f"between a write and its fsync: {', '.join(result.held) or 'no node'}")
    return result


@click.command()
@click.argument("domain", help="A power domain, such as A, or `all`.")
@click.option(
    "--wait", type=TimeLimit(0), default=START_SECONDS, show_default=True, help="Seconds to wait until its nodes serve."
)
@common
def restore(domain: str, wait: float, folder: Path) -> results.PowerRestored:
    """Restore the power of a domain, or with `all` of every domain without power, and start its nodes."""
    result = LocalCluster(folder).restore(domain, wait=wait)
    say(f"{_named(domain)} has power again, after {result.dark_us / 1e6:.3f} s without")
    for node, ready_at in result.ready_at.items():
        if node in result.ended:
            hint(f"{node} {result.ended[node]}")
        elif ready_at is None:
            hint(f"{node} does not serve yet; `status` and `logs {node}` show more")
        else:
            say(f"{node} serves after {(ready_at - result.restored_at) / 1000:.0f} ms")
    return result


@click.command()
@click.argument("domain", help="A power domain, such as A, or `all`.")
@click.option("--off", is_flag=True, help="Tell it that the normal power is back.")
@common
def battery(domain: str, off: bool, folder: Path) -> results.BatterySwitched:
    """Tell a domain, or `all`, that it runs on battery power.

    A Raft leader there hands over leadership, so that a power cut does not interrupt writes."""
    result = LocalCluster(folder).battery(domain, not off)
    if off:
        say(f"{_named(domain)} has normal power again")
    else:
        hint(f"{_named(domain)} runs on battery power; `battery {domain} --off` ends that")
    return result


@click.command()
@click.argument("node", help="The name of a node, such as n1.")
@common
def kill(node: str, folder: Path) -> results.NodeKilled:
    """Kill a node's process with SIGKILL. Unlike after a power cut, the kernel closes the node's connections and keeps
    everything that the node has written."""
    result = LocalCluster(folder).kill(node)
    hint(f"{node} (pid {result.pid}) is killed; `start {node}` starts it again")
    return result


@click.command()
@click.argument("node", help="The name of a node, such as n1.")
@common
def stop(node: str, folder: Path) -> results.NodeStopped:
    """Stop a node with SIGTERM."""
    result = LocalCluster(folder).stop(node)
    say(f"{node} {'was killed, because it did not stop in time' if result.killed else 'has stopped'}")
    return result


@click.command()
@click.argument("node", help="The name of a node, such as n1.")
@click.option("--wait", type=TimeLimit(0), default=START_SECONDS, show_default=True, help="Seconds to wait until it serves.")
@common
def start(node: str, wait: float, folder: Path) -> results.NodeStarted:
    """Start a node that was stopped or killed, or that has ended by itself. If it ends again, the exit code is 1."""
    result = LocalCluster(folder).start(node, wait=wait)
    if result.ready_at is None:
        hint(f"{node} is started (pid {result.pid}), but does not serve yet; `logs {node}` shows more")
    else:
        took = (result.ready_at - result.started_at) / 1000
        say(f"{node} serves after {took:.0f} ms (pid {result.pid})")
    return result
