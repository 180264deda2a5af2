"""Says in words what a host is doing, for the report of a failure and for the debugger."""

from sim.virtual.hosts.base import BaseHost
from sim.virtual.records.description import describe_core


def describe_host(host: BaseHost) -> str:
    """Returns one line: what a node is doing, and what blocks it."""
    if host.replica is None:
        return f"{host.name}: {'; '.join(obstacles(host))}"
    view = host.replica.core.observe()
    facts = [describe_core(view, host.replica.state.applied_index)]
    if host.world.lineage is not None:
        facts.append(f"epoch {view.epoch} of {' '.join(view.members)}, change {view.facts['change']}")
    return "; ".join(facts + obstacles(host))


def obstacles(host: BaseHost) -> list[str]:
    """Returns the reasons why a node does not work normally. Empty if there are none."""
    world = host.world
    if host.lost:
        return [f"lost: {host.lost}"]
    if host.replica is None:
        return [(host.crashed or "not running") if world.power.powered(host.name) else "without power"]
    found: list[str] = []
    now = world.timeline.now
    if host.paused_until > now:
        found.append(f"paused for another {host.paused_until - now} us")
    view = host.replica.core.observe()
    if view.storage_stalled or host.stall is not None:
        found.append("its disk is stalled")
    if view.lost_up_to:
        found.append(f"a damaged disk has lost entries that it had confirmed, up to {view.lost_up_to}")
    if host.forgot:
        found.append("has not voted since it forgot what it signed")
    if host.replica.quarantined:
        found.append(host.replica.quarantined)
    cut_off = [link.source for link in host.network.peer_links() if link.dest == host.name and link.cuts]
    if cut_off:
        found.append(f"receives nothing from {', '.join(cut_off)}")
    return found
