"""Passes on the output of the core, which runs the consensus protocol: messages, committed entries, read barriers (how far the
log must be applied before a read is answered), offered snapshots, changes of role."""

from __future__ import annotations

from typing import Final

from consensus.core import Core, CoreAbilities, CoreView, Out, SnapshotMeta
from node.effects import Effects
from node.replica.clients import Clients
from node.replica.digests import DigestWatch
from node.replica.snapshot_search import SnapshotSearch
from node.replica.unapplied import Backlog
from node.requests.queries import QueryDesk
from node.requests.writes import WriteDesk
from node.state.state import ReplicatedState
from node.storage.compaction import Compaction
from node.storage.durability_gate import Gate
from node.storage.journal import Recovered

ROLLED_BACK: Final = "this node lacks an entry that it had acknowledged: it runs on an older copy of its disk"
LOG_CONFLICT: Final = (
    "the leader has committed another entry than this node: a node that voted for it ran on an older copy of its disk, and "
    "acknowledged writes may be lost. This node takes no further part, and keeps its log"
)


def restore(
    core: Core, state: ReplicatedState, recovered: Recovered, newest: tuple[SnapshotMeta, list[bytes]] | None
) -> CoreView:
    """Restore the core and the replicated state from the journal and the newest snapshot."""
    if newest is not None:
        state.restore(newest[1])
    meta = newest[0] if newest else None
    if recovered.after_damage:
        healing = CoreAbilities(core).healing
        assert healing is not None  # `read_disk` accepts damage only for such a core
        healing.recover_damaged(recovered.records, meta, recovered.after_damage)
    else:
        core.recover(recovered.records, meta)
    return core.observe()


class CoreDriver:
    """The protocol core and its output object `out`. After every call of a method of the core, `carry_out` must be called."""

    def __init__(
        self,
        core: Core,
        gate: Gate,
        backlog: Backlog,
        compaction: Compaction,
        queries: QueryDesk,
        writes: WriteDesk,
        clients: Clients,
        digests: DigestWatch,
        search: SnapshotSearch,
    ) -> None:
        self.core = core
        self.abilities = CoreAbilities(core)
        self.out = Out()
        self.view: CoreView = core.observe()
        self.deadline = core.deadline
        """When `Core.timeout` must be called."""
        self.leads = False
        """Whether this node is the leader."""
        self._gate = gate
        self._backlog = backlog
        self._compaction = compaction
        self._queries = queries
        self._writes = writes
        self._clients = clients
        self._digests = digests
        self._search = search

    def carry_out(self, now: int, effects: Effects) -> None:
        """Process and empty `out`, except its journal records. The replica writes these at the end of this pass of its main loop,
        so that everything that arrived together is written together."""
        self.deadline = self.core.deadline
        out = self.out
        if out.now:
            effects.peers += out.now
            out.now.clear()
        if out.wait:
            # Ordering rule 2 (`consensus.core`): these messages wait for all unfinished journal writes. If there are none, they
            # are sent now.
            self._gate.send_when_durable(out.ticket, out.wait, effects)
            out.wait.clear()
        if out.committed:
            self._backlog.entries.extend(out.committed)
            self._backlog.last_index += len(out.committed)
            out.committed.clear()
        if out.reads:
            for token, index in out.reads:
                self._queries.passed(token, index)
            out.reads.clear()
        if out.refused_reads:
            for token, refusal in out.refused_reads:
                self._queries.refused(token, refusal, now)
            out.refused_reads.clear()
        if out.install is not None:
            peer, meta = out.install
            out.install = None
            if meta.index > self._backlog.last_index:
                self._compaction.offered(peer, meta, now, effects)
        if out.lender is not None:
            self._search.ask(out.lender, now, effects)
            out.lender = None
        if out.certified:
            self._compaction.signed(out.certified)
            out.certified = 0
        if out.changed:
            out.changed = False
            self._changed(effects)

    def _changed(self, effects: Effects) -> None:
        old, self.view = self.view, self.core.observe()
        new = self.view
        self.leads = new.role == "leader"
        self._writes.term = new.term
        if (old.leader, old.term, old.membership) != (new.leader, new.term, new.membership):
            self._clients.set_leader(new, effects)
        if old.membership != new.membership:
            self._digests.set_members(new.members, new.quorums)
            effects.events.append(("members", {"members": list(new.membership)}))
        if old.rolled_back_from != new.rolled_back_from:
            effects.events.append(("rolled_back", {"index": new.rolled_back_from, "reason": ROLLED_BACK}))
        if old.conflict_index != new.conflict_index:
            effects.events.append(("log_conflict", {"index": new.conflict_index, "reason": LOG_CONFLICT}))
        if (old.role, old.term, old.leader) != (new.role, new.term, new.leader):
            effects.events.append(("role", {"role": new.role, "term": new.term, "leader": new.leader}))
