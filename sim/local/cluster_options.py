"""The options of a `LocalCluster`: their defaults, their checks, and whether an existing cluster fits them."""

from __future__ import annotations

import math
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from node.io.config import plugins
from node.io.config.config import BFT, RAFT
from sim.faults.byzantine import naming
from sim.local.folder import layout
from sim.local.folder.folder import SETTINGS
from sim.local.folder.layout import Cluster, ClusterError


def shape_of(nodes: int | None, domains: int | None, protocol: str) -> tuple[int, int]:
    """Returns the numbers of nodes and of power domains, with defaults for values that are not given. Raft: 5 nodes in 3 domains.
    BFT: 4 nodes with a domain each, because the loss of a domain counts as the failure of all its nodes. Clusters with fewer than
    3 nodes have a domain for each node."""
    count = nodes if nodes is not None else 4 if protocol == BFT else 5
    if domains is None:
        domains = count if protocol == BFT else min(3, count)
    return count, domains


def require_seconds(name: str, value: object) -> None:
    """Raises ClusterError unless the argument `name` is a duration."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value < math.inf:
        raise ClusterError(f"{name}={value!r}: give a number of seconds, at least 0")


def require_count(name: str, value: object) -> None:
    """Raises ClusterError unless the argument `name` is None or an integer that is not negative."""
    if value is not None and (type(value) is not int or value < 0):
        raise ClusterError(f"{name}={value!r}: give an integer, at least 0")


@dataclass(frozen=True, slots=True)
class ClusterOptions:
    """The arguments of `LocalCluster` that describe the cluster. None: not given. Raises ClusterError for a wrong type."""

    nodes: int | None = None
    domains: int | None = None
    machine: str | None = None
    protocol: str | None = None
    stop: int | None = None
    lie: int | None = None
    byzantine: Mapping[str, str] | str | None = None
    witnesses: int | None = None
    base_port: int | None = None
    settings: Mapping[str, Mapping[str, object]] | None = None

    def __post_init__(self) -> None:
        for name in ("nodes", "domains", "stop", "lie", "witnesses", "base_port"):
            require_count(name, getattr(self, name))
        for name in ("machine", "protocol"):
            value = getattr(self, name)
            if not isinstance(value, str | None):
                raise ClusterError(f"{name}={value!r}: give its name as a text; for your own class, 'module:Class'")
            if value is not None and value.startswith("__main__:"):
                raise ClusterError(f"{name}={value!r}: the nodes are other processes and must import it; move it to a module")
        liars: object = self.byzantine
        if not isinstance(liars, Mapping | str | None):
            raise ClusterError(f"byzantine={liars!r}: give node -> strategy, such as {{'n2': 'equivocate'}}")
        tables: object = self.settings or {}
        if not isinstance(tables, Mapping) or not all(
            key in SETTINGS and isinstance(one, Mapping) for key, one in tables.items()
        ):
            raise ClusterError(f"settings={tables!r}: give table -> key -> value; the tables are: {', '.join(SETTINGS)}")

    def liars(self, nodes: list[str]) -> dict[str, str]:
        """Return Byzantine node -> its strategy. Raises ClusterError."""
        text = self.byzantine
        if isinstance(text, Mapping):
            text = ",".join(f"{node}:{strategy}" for node, strategy in text.items()) or None
        try:
            return {} if text is None else naming.parse(text, nodes)
        except naming.LiarsError as error:
            raise ClusterError(str(error)) from None

    def _new(self) -> tuple[int, int, str, str]:
        protocol = RAFT if self.protocol is None else self.protocol
        return *shape_of(self.nodes, self.domains, protocol), "ranking" if self.machine is None else self.machine, protocol

    def _new_liars(self, nodes: int) -> dict[str, str]:
        return self.liars([f"n{number}" for number in range(1, min(nodes, layout.MAX_NODES) + 1)])

    def check_new(self) -> None:
        """Raises ClusterError if there can be no such cluster. Writes nothing."""
        nodes, domains, machine, protocol = self._new()
        layout.check_options(nodes, domains, machine, protocol, self.stop, self.lie, self._new_liars(nodes), self.witnesses or 0)

    def create(self, folder: Path) -> Cluster:
        """Create such a cluster. Raises ClusterError."""
        nodes, domains, machine, protocol = self._new()
        return layout.create(
            folder, nodes, domains, machine, base_port=self.base_port, settings=self.settings, protocol=protocol, stop=self.stop,
            lie=self.lie, liars=self._new_liars(nodes), witnesses=self.witnesses or 0,
        )  # fmt: skip

    def check_existing(self, cluster: Cluster) -> None:
        """Raises ClusterError if a cluster was made with other options. Its members and ports may have changed since."""
        found: dict[str, object] = {name: getattr(cluster, name) for name in ("protocol", "machine", "stop", "lie")}
        found["nodes"] = len(cluster.founders or cluster.nodes)
        if not cluster.founders:
            found |= {"domains": len(cluster.domains), "witnesses": sum(place.witness for place in cluster.nodes)}
        pairs = [(name, getattr(self, name), value) for name, value in found.items()]
        for table, values in (self.settings or {}).items():
            pairs += [(f"{table}.{key}", value, cluster.settings.get(table, {}).get(key)) for key, value in values.items()]
        for name, wanted, value in pairs:
            if wanted is not None and wanted != value:
                has = f"the {name} {value}" if name in ("protocol", "machine") else f"{name}={value}, not {wanted}"
                raise ClusterError(f"{cluster.folder}: the cluster there has {has}; give another folder for a new one")


def plugin_folders(cluster: Cluster) -> list[str]:
    """Return the folders from which this process has imported a cluster's plugins. The nodes would not find one that is next to
    the caller's script or test."""
    folders = []
    for name in filter(plugins.is_plugin, (cluster.protocol, cluster.machine)):
        module = name.partition(":")[0]
        if file := getattr(sys.modules.get(module), "__file__", None):
            path = Path(file).absolute()
            folders.append(str(path.parents[module.count(".") + (path.stem == "__init__")]))
    return folders
