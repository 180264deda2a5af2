"""How a client chooses the log entry from whose state all nodes are to answer a query.

A client of a BFT cluster accepts an answer only if several nodes give the same one. Replicas apply the log at different speeds,
so the nodes must answer from the same entry. The client names an entry slightly ahead of the nodes (`TargetEntry`). Each node
pins the query until its state has reached that entry, and answers it before it applies the next one
(`node.requests.queries.PinnedQueries`)."""

from typing import Final

HOLD_US: Final = 50_000
"""Maximum microseconds for which a query is pinned. If the entry has not come by then, the log has probably stopped growing. All
nodes then have the same newest entry, and answer from that one."""

MAX_AHEAD: Final = 64
"""Maximum number of entries by which a client's target entry is ahead of the nodes (`Lead`)."""


class Lead:
    """How many entries a target entry must be ahead of the nodes. All queries of a client with the same consistency share one
    `Lead`.

    When a query arrives at the nodes, they must not have passed its target entry. They must also reach it soon. How many entries
    they apply while the query is on its way is unknown, so it is estimated from their answers."""

    def __init__(self) -> None:
        self._eighths = 8
        """The lead in eighths of an entry, because `right` reduces it by only one eighth."""

    @property
    def entries(self) -> int:
        """How many entries ahead the next target must be, from 0 to `MAX_AHEAD`."""
        return self._eighths // 8

    def too_short(self, entries: int) -> None:
        """Increase the lead, because the nodes were already `entries` entries past the target."""
        self._eighths = min(self._eighths + 8 * entries, 8 * MAX_AHEAD)

    def too_long(self) -> None:
        """Halve the lead, because the nodes did not reach the target in time."""
        self._eighths //= 2

    def right(self) -> None:
        """Reduce the lead by an eighth of an entry, because the nodes answered from the target. A shorter lead may be enough, and
        saves time."""
        self._eighths = max(0, self._eighths - 1)


class TargetEntry:
    """Chooses the log entry from which all nodes should answer one query. A client uses it when the nodes' first answers came
    from different entries."""

    def __init__(self, need: int, lead: Lead) -> None:
        """`need`: number of equal answers that the client requires. It is higher than the number of nodes that may be Byzantine,
        so of any `need` nodes at least one is honest."""
        self._need = need
        self.lead = lead
        self._entry = 0  # the last target
        self._reported: dict[str, int] = {}  # node -> index of the entry that its last answer came from
        self._distances: dict[str, int] = {}  # node -> index of its answer minus the last target

    def heard(self, node: str, index: int, target: int) -> None:
        """Note that a node has answered from the state after entry `index`. `target`: the entry that it was asked for, or 0."""
        self._reported[node] = index
        if target == 0 or target != self._entry or node in self._distances:
            return
        self._distances[node] = index - target
        # Here the lead changes only when `need` nodes agree. Fewer may all be slow or Byzantine.
        distances = self._distances.values()
        past = [distance for distance in distances if distance > 0]
        if index > target and len(past) == self._need:
            self.lead.too_short(min(past))
        elif index < target and sum(distance < 0 for distance in distances) == self._need:
            self.lead.too_long()
        elif index == target and sum(distance == 0 for distance in distances) == self._need:
            self.lead.right()

    def differ(self) -> bool:
        """Whether `need` nodes have answered, and not all from the same entry."""
        return len(self._reported) >= self._need and len(set(self._reported.values())) > 1

    def entry(self) -> int:
        """Return the entry to ask for next. Returns 0 (any entry) while fewer than `need` nodes have answered."""
        if len(self._reported) < self._need:
            return 0
        past = sum(distance > 0 for distance in self._distances.values())
        if 0 < past < self._need:
            self.lead.too_short(1)  # some nodes answered from the target, but the fastest were past it
        self._distances.clear()
        # Choose the highest index that `need` nodes have reached. At least one of them is honest, so Byzantine nodes cannot raise
        # the target at will.
        self._entry = max(1, sorted(self._reported.values(), reverse=True)[self._need - 1] + self.lead.entries)
        return self._entry
