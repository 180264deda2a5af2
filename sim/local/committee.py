"""Lets `node.admin.members.committee_change` start and reach the nodes of a running local BFT cluster. The callers hold the
folder's lock. All functions raise ClusterError."""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path
from typing import Any

from consensus.bft.roster import Roster, RosterMember
from node.admin import blocking, joining
from node.admin.errors import FAILED, ClusterError
from node.admin.joining import Joining
from node.admin.members import changes, committee_change
from node.admin.members.member_changes import Progress
from node.io.client.client import Client
from node.io.config.config import EPOCH
from node.io.durable_file import remove_folder
from sim.local import access, operate
from sim.local.folder import layout, renewing
from sim.local.supervisor.control import Control
from sim.local.supervisor.supervisor import Supervisor
from sim.scenario.scenario import MAX_NODES


def admit(folder: Path, request: Joining, count: int, wait: float, progress: Progress) -> dict[str, Any]:
    """Add `count` members, or one in the place of `request.replaces`. Returns the members."""
    site = LocalSite(folder, wait, progress)
    new = blocking.run(committee_change.admit, site, request, count, wait, progress)
    return {"node": new[-1].node, **site.report()}


def remove(folder: Path, names: Sequence[str], wait: float, progress: Progress) -> dict[str, Any]:
    """Remove members, or nodes that an interrupted command was adding. Returns the members."""
    site = LocalSite(folder, wait, progress)
    blocking.run(committee_change.remove, site, names, wait, progress)
    return {"removed": names[-1], **site.report()}


class LocalSite:
    """A `committee_change.Site`. It begins by mending what a killed command has left half written."""

    def __init__(self, folder: Path, wait: float, progress: Progress) -> None:
        for begun in joining.load(folder):
            layout.recover_added_node(folder, begun.node)
        layout.undo_unfinished_change(folder)
        self._cluster = layout.load(folder)
        self._control = Control(self._cluster.folder)
        self._wait = wait
        self._progress = progress
        self.lineage = self._cluster.lineage()
        self.own = ""
        self.liars: Collection[str] = self._cluster.byzantine
        self.unfinished: Callable[[], list[Joining]] = partial(joining.load, folder)
        self.remember: Callable[[Sequence[Joining]], None] = partial(joining.save, folder)

    def connect(self, roster: Roster | None) -> AbstractAsyncContextManager[Client]:
        return operate.connected(self._cluster)

    def nodes(self) -> Mapping[str, RosterMember]:
        keys = self._cluster.public_keys()
        return {one.id: RosterMember(one.id, keys[one.id], one.domain, str(one.address)) for one in self._cluster.members()}

    def domains(self) -> Mapping[str, bool]:
        return self._control.ask(Supervisor.status).usable_domains()

    def require_room(self, further: int, resumed: Collection[str]) -> None:
        if len(self._cluster.nodes) + further > MAX_NODES:
            raise ClusterError(f"a local cluster has at most {MAX_NODES} nodes; add fewer, or remove some first")

    def unused_name(self, used: Collection[str]) -> str:
        return self._cluster.unused_name(used)

    def prepare(self, new: Sequence[Joining]) -> None:
        self._cluster = layout.keep_committees(self._cluster, self.lineage)
        for one in new:
            if one.node not in self.nodes():
                self._cluster = layout.add_node(self._cluster, one.domain, name=one.node)[0]

        for name, how in self._control.ask(Supervisor.reload, wait=self._wait).ended.items():
            raise ClusterError(f"{name} {how}", FAILED)
        states = self._control.ask(Supervisor.status).nodes
        for one in new:
            if states[one.node].pid is None:
                self._control.ask(Supervisor.start, one.node, wait=self._wait)

    def adopt(self) -> None:
        if self.lineage.epoch > (self._cluster.epoch or EPOCH):
            self._cluster = layout.keep_committees(self._cluster, self.lineage)

    async def stop(self, name: str, *, discard: bool) -> None:
        # The revocation also keeps the name from being used again. Running members remember the node's address.
        renewing.revoke(self._cluster.folder, f"node/{name}")
        self._cluster = layout.drop_node(self._cluster, name)
        if self._control.running:
            self._control.ask(Supervisor.reload)
        if discard:
            remove_folder(self._cluster.node_folder(name))
        else:
            self._progress(f"{name} is removed; its data stays in {self._cluster.node_folder(name)}")

    def report(self) -> dict[str, Any]:
        """Say what remains to be done after a change, and return the members."""
        self._control.ask(Supervisor.reload)  # a killed command may have left a removed node running
        self._progress(changes.advice_to_copy([*layout.client_file_names(self._cluster), "committees"]))
        return changes.show(access.load(self._cluster.folder))
