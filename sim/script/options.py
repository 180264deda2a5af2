"""The arguments that describe a scripted cluster, and the checks of the numbers that its methods take."""

import math
import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from consensus.raft.membership import MAX_VOTES
from node.admin.errors import ClusterError
from node.admin.folder import SETTINGS, with_model
from node.io.config import plugins
from node.io.config.abilities import abilities_of
from node.io.config.config import BY_DOMAINS, BY_NAMES, RAFT
from node.ranking.commands import RULES_KEY
from node.ranking.switching import MODEL_KEY
from sim.faults.byzantine import naming
from sim.local.folder import layout
from sim.local.folder.layout import LocalClusterFolder
from sim.scenario.scenario import MAX_NODES
from sim.scenario.tables import read_placement
from sim.values import plain, plugin_name
from sim.virtual.plan import MAX_SEED


def shape_of(nodes: int | None, domains: int | None, protocol: str) -> tuple[int, int]:
    """Returns the numbers of nodes and of power domains, with defaults for values that are not given. Raft: 5 nodes in 3 domains.
    BFT: 4 nodes with a domain each, because the loss of a domain counts as the failure of all its nodes. Clusters with fewer than
    3 nodes have a domain for each node. Raises ClusterError if the protocol is a plugin that cannot be loaded."""
    try:
        byzantine = abilities_of(protocol).byzantine
    except plugins.PluginError as error:
        raise ClusterError(str(error)) from None
    if nodes is not None:
        count = nodes
    elif byzantine:
        count = 4
    else:
        count = 5
    if domains is None:
        domains = count if byzantine else min(3, count)
    return count, domains


def require_seconds(name: str, value: object) -> float:
    """Return the argument `name` as a duration, or raise ClusterError."""
    seconds = plain(value)
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 0 <= seconds < math.inf:
        raise ClusterError(f"{name}={value!r}: give a number of seconds, at least 0")
    return seconds


def require_number(name: str, value: object, most: float) -> float:
    """Return the argument `name` as a number from 0 to `most`, or raise ClusterError."""
    number = plain(value)
    if isinstance(number, bool) or not isinstance(number, int | float) or not 0 <= number <= most:
        raise ClusterError(f"{name}={value!r}: give a number from 0 to {most:,}")
    return number


def require_count(name: str, value: object) -> None:
    """Raises ClusterError unless the argument `name` is None or an integer that is not negative."""
    count = plain(value)
    if count is not None and (type(count) is not int or count < 0):
        raise ClusterError(f"{name}={value!r}: give an integer, at least 0")


def require_seed(value: object) -> int:
    """Return the argument `seed` as an integer, or raise ClusterError."""
    seed = plain(value)
    if type(seed) is not int or not 0 <= seed <= MAX_SEED:
        raise ClusterError(f"seed={value!r}: give an integer from 0 to {MAX_SEED}")
    return seed


def require_votes(value: object) -> int:
    """Return the argument `votes` as an integer, or raise ClusterError."""
    votes = plain(value)
    if type(votes) is not int or not 1 <= votes <= MAX_VOTES:
        raise ClusterError(f"votes={value!r}: a node has 1 to {MAX_VOTES} votes")
    return votes


def require_folder(value: object) -> Path | None:
    """Return the argument `folder` as an absolute path or None, or raise ClusterError."""
    if value is None:
        return None
    if not isinstance(value, str | os.PathLike) or value == "":
        raise ClusterError(f"folder={value!r}: give a path, or None for a temporary folder; other arguments go by name")
    return Path(value).absolute()


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterOptions:
    """The arguments that describe a cluster. None: not given. Raises ClusterError for a wrong type."""

    nodes: int | None = None
    domains: int | None = None
    placement: tuple[int, ...] = ()
    machine: str | None = None
    protocol: str | None = None
    stop: int | None = None
    lie: int | None = None
    byzantine: Mapping[str, str] | str | None = None
    leaders: str | None = None
    witnesses: int | None = None
    base_port: int | None = None
    settings: Mapping[str, Mapping[str, object]] | None = None

    @classmethod
    def read(cls, *, other_processes: bool, placement: object, **given: Any) -> Self:
        """Convert the values that a user has given. `other_processes`: whether the nodes must be able to import the classes."""
        values = plain(given)
        try:
            for name in ("machine", "protocol"):
                if other_processes and str(values[name]).startswith("__main__:"):
                    raise ClusterError(f"{name}={values[name]!r}: give the class itself, or move it to a module")
                if values[name] is not None:
                    values[name] = plugin_name(values[name], name, other_processes=other_processes)
        except plugins.PluginError as error:
            raise ClusterError(str(error)) from None
        try:
            sizes = () if placement is None else read_placement(plain(placement))
        except ValueError as error:
            raise ClusterError(f"placement: {error}") from None
        return cls(placement=sizes, **values)

    def __post_init__(self) -> None:
        for name in ("nodes", "domains", "stop", "lie", "witnesses", "base_port"):
            require_count(name, getattr(self, name))
        for name, count in (("nodes", sum(self.placement)), ("domains", len(self.placement))):
            if self.placement and getattr(self, name) not in (None, count):
                raise ClusterError(f"{name}={getattr(self, name)}, but the placement has {count}; leave {name} out")
        if self.leaders not in (None, BY_DOMAINS, BY_NAMES):
            raise ClusterError(f"leaders={self.leaders!r}: give {BY_DOMAINS!r} or {BY_NAMES!r}")
        byzantine: object = self.byzantine
        if not isinstance(byzantine, Mapping | str | None):
            raise ClusterError(f"byzantine={byzantine!r}: give node -> strategy, such as {{'n2': 'equivocate'}}")
        tables: object = self.settings or {}
        if not isinstance(tables, Mapping) or not all(
            key in SETTINGS and isinstance(one, Mapping) for key, one in tables.items()
        ):
            raise ClusterError(f"settings={tables!r}: give table -> key -> value; the tables are: {', '.join(SETTINGS)}")

    def strategies(self, nodes: list[str], protocol: str) -> dict[str, str]:
        """Return Byzantine node -> its strategy. Raises ClusterError."""
        text = self.byzantine
        if isinstance(text, Mapping):
            text = ",".join(f"{node}:{strategy}" for node, strategy in text.items()) or None
        try:
            return {} if text is None else naming.parse(text, nodes, protocol)
        except (naming.ByzantineSetupError, plugins.PluginError) as error:
            raise ClusterError(str(error)) from None

    def with_defaults(self) -> tuple[int, int, str, str]:
        """Return the nodes, domains, machine and protocol of a new cluster."""
        protocol = RAFT if self.protocol is None else self.protocol
        nodes, domains = shape_of(sum(self.placement) or self.nodes, len(self.placement) or self.domains, protocol)
        machine = "ranking" if self.machine is None else self.machine
        return nodes, domains, machine, protocol

    def _new_strategies(self, nodes: int) -> dict[str, str]:
        # `nodes` has not been checked yet, and an absurd number must not fill the memory.
        names = [f"n{number}" for number in range(1, min(nodes, MAX_NODES) + 1)]
        return self.strategies(names, self.protocol or RAFT)

    def check_new(self) -> None:
        """Raises ClusterError if there can be no such cluster. Writes nothing."""
        nodes, domains, machine, protocol = self.with_defaults()
        layout.check_options(
            nodes=nodes,
            domains=domains,
            machine=machine,
            protocol=protocol,
            stop=self.stop,
            lie=self.lie,
            byzantine=self._new_strategies(nodes),
            witnesses=self.witnesses or 0,
            placement=self.placement,
        )
        if self.leaders is not None and not abilities_of(protocol).has_leader_schedules:
            raise ClusterError(f"--leaders needs --protocol bft; {protocol} chooses its leaders itself, so leave it out")
        with_model(self.settings or {}, machine)  # for its error: the table `ranking` may be wrong

    def create(self, folder: Path) -> LocalClusterFolder:
        """Create such a cluster. Raises ClusterError."""
        nodes, domains, machine, protocol = self.with_defaults()
        return layout.create(
            folder, nodes, domains, machine, base_port=self.base_port, settings=self.settings, protocol=protocol, stop=self.stop,
            lie=self.lie, byzantine=self._new_strategies(nodes), witnesses=self.witnesses or 0,
            leaders=self.leaders or BY_DOMAINS, placement=self.placement,
        )  # fmt: skip

    def check_existing(self, cluster: LocalClusterFolder) -> None:
        """Raises ClusterError if a cluster was made with other options. Its members and ports may have changed since."""
        found: dict[str, object] = {name: getattr(cluster, name) for name in ("protocol", "machine", "stop", "lie", "leaders")}
        found["nodes"] = len(cluster.founders or cluster.nodes)
        if cluster.epoch:
            first = cluster.lineage().rosters[0]
            found |= {"stop": first.stop, "lie": first.lie}
        if not cluster.founders:  # otherwise the members have changed, and their first domains and roles are not known
            found |= {"domains": len(cluster.domains), "witnesses": sum(node.witness for node in cluster.nodes)}
        comparisons = [(name, getattr(self, name), value) for name, value in found.items()]
        if self.placement and not cluster.founders:
            comparisons.append(("placement", self.placement, tuple(len(cluster.of_domain(name)) for name in cluster.domains)))
        # A folder does not name the first model and the first rules.
        tables = {**cluster.settings, "ranking": {MODEL_KEY: 1, RULES_KEY: 1, **cluster.settings.get("ranking", {})}}
        for table, values in (self.settings or {}).items():
            comparisons += [(f"{table}.{key}", value, tables.get(table, {}).get(key)) for key, value in values.items()]
        for name, wanted, value in comparisons:
            if wanted is not None and wanted != value:
                has = f"the {name} {value}" if name in ("protocol", "machine") else f"{name}={value}, not {wanted}"
                raise ClusterError(f"{cluster.folder}: the cluster there has {has}; give another folder for a new one")
