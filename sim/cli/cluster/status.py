"""The command `status`, with its tables and notes."""

import json
import sys
from pathlib import Path
from typing import Any

import click

from node.admin import deployed_status
from node.admin.access import Access
from node.admin.awaited_members import explain_rejoining
from node.admin.errors import FAILED, ClusterError
from node.admin.renewing import end_of_client
from node.io.config.config import EPOCH
from node.io.monitoring.alarms import BY_NAME, FULL, NEARLY_FULL
from node.io.terminal import echo
from node.replica.distance import advice_text, slowness_text
from node.replica.status import LIMIT_NAMES, UsageFields, epoch_of, is_follower, is_rejoining
from sim.cli.cluster.erasure_notes import erasures
from sim.cli.cluster.network import describe_partition
from sim.cli.cluster.options import common, hint, show, wants_json
from sim.cli.tables import Grid
from sim.faults.catalogue import cuts_links
from sim.local import access
from sim.local.folder import renewing
from sim.script.local_cluster import LocalCluster


@click.command()
@click.option("--links", is_flag=True, help="Also show the traffic and the losses of each link.")
@common
def status(links: bool, folder: Path) -> None:
    """Show the power, role and progress of each node, any partitions and alarms, how full the model is, whether the nodes'
    states agree, and whether forgotten users have left the disks. After an upgrade, it also prints the command for each switch
    that is due.

    For a deployed cluster, give --folder the folder that `deploy` has written, or a client's folder. The exit code is then 1
    if too few nodes answer for writes to work, and 3 if none answers."""
    where = access.load(folder)
    if where.local:
        result = LocalCluster(folder).status(links=links).as_json()
    elif links:
        raise ClusterError("--links is for local clusters, whose links pass through the supervisor; leave it out")
    else:
        result = deployed_status.status(where).as_json()
    if wants_json():
        echo(json.dumps(result))
    else:
        show(status_table(result))
        notes = (
            partitions, unanswered, epochs, uncertified, other_members, tolerance, rejoining, model, evidence, replay_problems,
            erasures, alarms, distance, versions, switches,
        )  # fmt: skip
        for message in (*(line for note in notes for line in note(result)), _first_end(where)):
            hint(message)
        if links:
            show(link_table(result["links"]))
    if not result.get("has_quorum", True):
        hint("The nodes that answer are no working quorum. Unless others run that cannot be reached from here, writes fail.")
        sys.exit(FAILED)


def _first_end(where: Access) -> str:
    """Return a sentence about the certificate in the folder that expires first."""
    if where.machine is not None:
        return renewing.first_end(where.folder)
    return end_of_client(where.address.tls.certificate)


def link_table(links: list[dict[str, Any]]) -> Grid:
    """Return a table of the counts of each link, such as forwarded and dropped bytes."""
    names = [name for name in (links[0] if links else {}) if name not in ("source", "target")]
    rows = [[("silent" if link[name] else "open") if name == "silent" else str(link[name]) for name in names] for link in links]
    counts = [name for name in names if name not in ("link", "silent", "dropped")]
    return Grid("links", names, rows, right=frozenset(names) - {"link"}, spare=counts[::-1])


def alarms(result: dict[str, Any]) -> list[str]:
    """Return one line for each alarm that follows from the nodes' current status."""
    statuses = {name: node["status"] or {} for name, node in result["nodes"].items()}
    lines = []
    for name, nodes in result["alarms"].items():
        alarm = BY_NAME[name]
        if name == NEARLY_FULL and nodes == result["alarms"].get(FULL):
            continue  # it would repeat the same advice
        groups: dict[tuple[str, ...], list[str]] = {}
        for node in nodes:
            groups.setdefault(tuple(alarm.other_ends(statuses.get(node))), []).append(node)
        headline = "; ".join(alarm.headline(group, silent) for silent, group in groups.items())
        if limits := dict.fromkeys(limit for node in nodes for limit in alarm.limits(statuses.get(node, {}))):
            headline += f" ({', '.join(limits)})"
        figures = slowness_text(statuses[nodes[0]]) if alarm.is_of_whole_cluster else ""
        lines.append(" ".join(filter(None, (f"alarm {headline}:", alarm.means, figures, alarm.todo))))
    return lines


def model(result: dict[str, Any]) -> list[str]:
    """Return a line with the model's users, items and bytes against their limits, if a node reports them."""
    found = result["model"]
    if found is None:
        return []
    parts = [_usage(what, usage, LIMIT_NAMES[what] in found["near_limits"]) for what, usage in found["usage"].items()]
    line = f"model on {found['node']}: {', '.join(parts)}"
    if any(usage["makes_room"] for usage in found["usage"].values()):
        line += "; idle ids expire to make room"
    return [line]


def _usage(what: str, usage: UsageFields, is_near: bool) -> str:
    used, limit = usage["used"], usage["limit"]
    text = f"{used / (1 << 20):,.1f} of {limit / (1 << 20):,.1f} MiB" if what == "bytes" else f"{used:,} of {limit:,} {what}"
    if is_near:
        return f"{text} ({100 * used // max(limit, 1)} % of {LIMIT_NAMES[what]})"
    return f"{text} ({usage['expired']:,} expired)" if usage["expired"] else text


def distance(result: dict[str, Any]) -> list[str]:
    """Return a line for each node that finds the members too far apart for its settings."""
    return [
        f"{name}: {advice_text(status['round_trip_us'], status['timing_advice'])}"
        for name, node in result["nodes"].items()
        if (status := node["status"]) and status.get("timing_advice")
    ]


def tolerance(result: dict[str, Any]) -> list[str]:
    """Return what the nodes say about failed members and further failures. Nodes that agree share a line, so a Byzantine node
    cannot hide what the others report."""
    found: dict[str, list[str]] = {}
    for name, node in result["nodes"].items():
        status = node["status"] or {}
        failed, critical = status.get("failed"), status.get("critical_domains")
        if failed is None or status.get("spare") is None:  # a Raft follower, or a node that cannot tell yet
            continue
        parts = [f"{', '.join(failed)} failed" if failed else "no member has failed"]
        for trouble in ("slow", "behind"):
            if members := status.get(trouble):
                parts.append(f"{', '.join(members)} {'are' if len(members) > 1 else 'is'} {trouble}")
        if status["spare"] < 0:
            parts.append("no quorum is left, so nothing can be written")
        else:
            parts.append(f"spare members (that may still fail): {status['spare']}")
            if critical:
                parts.append(f"writes would stop with the loss of any one of the domains {', '.join(critical)}")
            elif critical is not None:
                parts.append("writes would survive the loss of any one domain")
        found.setdefault("; ".join(parts), []).append(name)
    return [f"as seen by {', '.join(names)}: {text}" for text, names in found.items()]


def rejoining(result: dict[str, Any]) -> list[str]:
    statuses = {name: node["status"] for name, node in result["nodes"].items()}
    return explain_rejoining(statuses, has_leader=result["leader"] is not None)


def status_table(result: dict[str, Any]) -> Grid:
    """Return a table with the role and progress of each node. That of a local cluster also has power and process, and that of a
    deployed one the address."""
    local = "domains" in result
    lying = any(node.get("lies") for node in result["nodes"].values())
    names = (
        "node", *(("lies",) if lying else ()), "domain", *(("power", "pid") if local else ("address",)), "role", "term", "commit",
        "applied", "lag", "digest", "tier", "age",
    )  # fmt: skip
    rows: list[list[str]] = []
    dim: set[int] = set()
    for name, node in result["nodes"].items():
        status = node["status"]
        row = [name, node["domain"], *((_power(result, node), str(node["pid"] or "-")) if local else (node["address"],))]
        if lying:
            row.insert(1, _lies(node))
        if status is None:
            row += [node["phase"] if local and node["pid"] is None else "no answer", *["-"] * 7]
            dim.add(len(rows))
        else:
            row += [
                _role(status) + (" QUARANTINED" if status["quarantined"] else ""),
                str(status["term"]),
                str(status["commit_index"]),
                str(status["applied_index"]),
                str(node["lag"]),
                _digest(status),
                str(status["tier"]),
                "-" if status["age_us"] is None else f"{status['age_us'] / 1000:.0f} ms",
            ]
        rows.append(row)
    return Grid(
        f"cluster {result['cluster']}", names, rows, right=frozenset(("pid", "term", "commit", "applied", "lag", "age")),
        spare=("pid", "commit", "digest", "tier", "term") if local else ("commit", "digest", "address", "tier", "term"),
        dim=frozenset(dim),
    )  # fmt: skip


def _power(result: dict[str, Any], node: dict[str, Any]) -> str:
    power = "dark" if node["power"] == "dark" else "lit"
    return f"{power}, silenced" if result["domains"][node["domain"]]["silenced"] else power


def _role(status: dict[str, Any]) -> str:
    if is_rejoining(status):
        return "rejoining"
    if is_follower(status):
        return "follower"
    return "witness" if status.get("witness") else str(status["role"])


def partitions(result: dict[str, Any]) -> list[str]:
    """Return one line for each partition that is in force."""
    active = [fault for fault in result.get("faults", {}).values() if cuts_links(fault["kind"])]
    return [f"partition: {describe_partition(fault['pairs'])}. `heal` ends it" for fault in active]


def replay_problems(result: dict[str, Any]) -> list[str]:
    """Return one line for each reason why nodes have stopped their replay, with the names of those nodes."""
    found: dict[str, list[str]] = {}
    for name, node in result["nodes"].items():
        if problem := (node["status"] or {}).get("replay_problem"):
            found.setdefault(problem, []).append(name)
    return [f"{', '.join(names)}: {problem}" for problem, names in found.items()]


def unanswered(result: dict[str, Any]) -> list[str]:
    """Return one line for each reason why running nodes did not answer, with the names of those nodes."""
    found: dict[str, list[str]] = {}
    for name, node in result["nodes"].items():
        if error := node["error"]:
            # A failed connection names its node twice: "n1 is not connected: n1 at HOST:PORT: REASON".
            error = error.removeprefix(f"{name} is not connected: {name} ")
            found.setdefault(error.removeprefix(f"{name} "), []).append(name)
    return [f"{', '.join(names)}{':' if len(names) > 1 else ''} {reason}" for reason, names in found.items()]


def epochs(result: dict[str, Any]) -> list[str]:
    """Return a line for each epoch that nodes of a BFT cluster are in, once its committee has changed, and one for each node that
    cannot keep its committee."""
    statuses = {name: node["status"] for name, node in result["nodes"].items() if node["status"]}
    found: dict[int, list[str]] = {}
    for name, status in statuses.items():
        found.setdefault(epoch_of(status), []).append(name)
    lines = [f"{name}: {status['committee_unsaved']}" for name, status in statuses.items() if status.get("committee_unsaved")]
    if max(found, default=EPOCH) == EPOCH:
        return lines
    return [f"epoch {epoch}: {', '.join(names)}" for epoch, names in sorted(found.items(), reverse=True)] + lines


def uncertified(result: dict[str, Any]) -> list[str]:
    """Return a line for each reason that nodes of a BFT cluster give why their snapshots get no certificate."""
    found: dict[str, list[str]] = {}
    for name, node in result["nodes"].items():
        facts = (node["status"] or {}).get("facts") or {}
        if reason := facts.get("handover_hangs") or facts.get("snapshots_differ"):
            found.setdefault(reason, []).append(name)
    return [f"{', '.join(names)}: {reason}" for reason, names in found.items()]


def other_members(result: dict[str, Any]) -> list[str]:
    """Return a line for each way in which the members of a deployed cluster differ from those in the folder."""
    lines = []
    if unlisted := [name for name, node in result["nodes"].items() if not node.get("listed", True)]:
        lines.append(f"members that client.toml does not list: {', '.join(unlisted)}")
    if result.get("former"):
        lines.append(f"listed in client.toml, but not among the members: {', '.join(result['former'])}")
    return lines


def versions(result: dict[str, Any]) -> list[str]:
    """Return one line for each version and build that runs, with the names of its nodes."""
    found: dict[str, list[str]] = {}
    for name, node in result["nodes"].items():
        if (status := node["status"]) is not None:
            build = "" if "compiled" not in status else ", compiled" if status["compiled"] else ", interpreted"
            found.setdefault(f"version {status.get('version', 'unknown')}{build}", []).append(name)
    return [f"{text}: {', '.join(names)}" for text, names in found.items()]


def switches(result: dict[str, Any]) -> list[str]:
    """Return one line for each switch that an upgraded cluster still needs, with its command if there is one."""
    lines = []
    for switch in result["due_switches"]:
        run = f". Run `{switch['command']}`" if switch["command"] else ""
        lines.append(f"switch due: {switch['text']}{run}")
    return lines


def _digest(status: dict[str, Any]) -> str:
    """Return the digest (hash) of the node's state and its log index. Returns "-" if the node has not computed one or its
    protocol does not compare digests."""
    digest, index = status["digest"], status["digest_index"]
    if digest is None or index is None:
        return "-"
    return f"{(digest.hex() if isinstance(digest, bytes) else str(digest))[:8] or '-'}@{index}"


def _lies(node: dict[str, Any]) -> str:
    return f"{node['lies']}: {sum(node['lies_told'].values()):,}" if node["lies"] else ""


def evidence(result: dict[str, Any]) -> list[str]:
    """Return one line for each node that other nodes can prove to be Byzantine: they have two conflicting messages with its
    signature."""
    by_node: dict[str, dict[str, list[str]]] = {}
    for name, node in result["nodes"].items():
        for piece in ((node["status"] or {}).get("facts") or {}).get("evidence", ()):
            message = f"two {piece['kind']}s in round {piece['round']}"
            by_node.setdefault(piece["node"], {}).setdefault(message, []).append(name)
    lines = []
    for blamed, pieces in sorted(by_node.items()):
        message, holders = next(iter(pieces.items()))
        more = f", and {len(pieces) - 1} more such pairs" if len(pieces) > 1 else ""
        lines.append(f"evidence against {blamed}: {message}, both signed (held by {', '.join(holders)}){more}")
    return lines
