"""Reads the roles and logs of the nodes from a simulated world, without changing its run."""

from collections import defaultdict, deque
from collections.abc import Iterable
from typing import Any, Final

from consensus.core import ENTRY_HEADER_SIZE, Core, CoreView, entry_position
from sim.report.logs.commands import entry_in_words
from sim.report.logs.nodes import DOWN, Entry, NodeView
from sim.virtual.hosts.describe import obstacles
from sim.virtual.hosts.host import Host
from sim.virtual.records.description import leader_in
from sim.virtual.world import World

KNOWN_ENTRIES: Final = 200
"""A view has at most this many entries from the end of a log, and as many from the end of its committed part."""

type Layout = tuple[int, int]
"""How a protocol stores an entry: the kind of the record, and how many bytes of its own it puts before the entry."""


class LogWatch:
    """Create it before the run begins.

    The contract of a core shows an entry only when it is committed. The others are in `Core.state_records`, in a format that only
    the protocol knows. But most protocols store an entry as it is, and the first one that is applied gives that away."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._applied: defaultdict[str, deque[bytes]] = defaultdict(lambda: deque(maxlen=KNOWN_ENTRIES))
        self._last_cores: dict[str, Core] = {}
        """Node -> the core of its latest process, which may have ended."""
        kind = world.protocol.entry_record
        self._layout: Layout | None = None if kind is None else (kind, 0)

        # Before the oracles, so that a view has the entry with which a node has broken a rule.
        world.observers.entered.insert(0, self._entered)
        world.observers.changed.insert(0, self._changed)

    def _entered(self, host: Any, entry: bytes) -> None:
        self._applied[host.name].append(entry)

    def _changed(self, host: Host, view: CoreView) -> None:
        if host.replica is not None:
            self._last_cores[host.name] = host.replica.core

    def node(self, name: str) -> NodeView:
        """Returns a node as it is now."""
        world = self._world
        state = "" if world.walk is not None else "; ".join(obstacles(world.hosts[name]))
        running = world.core(name)
        core = self._last_cores.get(name) if running is None else running
        if core is None:
            return NodeView(name=name, role=DOWN, state=state)

        view = core.observe()
        return NodeView(
            name=name,
            role=DOWN if running is None else view.role,
            term=view.term,
            vote=view.voted_for,
            leader=leader_in(view),
            first_index=view.first_index,
            last_index=view.last_index,
            durable_index=view.durable_index,
            commit_index=view.commit_index,
            entries=self._entries(name, core, view),
            state=state,
        )

    def _entries(self, name: str, core: Core, view: CoreView) -> tuple[Entry, ...]:
        # If the two sources disagree, a committed entry has been replaced, and the log has the later one.
        encoded = {entry_position(entry)[0]: entry for entry in (*self._applied[name], *self._in_log(name, core))}
        entries = []
        for index in sorted(encoded):
            if 0 <= view.last_index - index < KNOWN_ENTRIES or -1 <= view.commit_index - index < KNOWN_ENTRIES:
                entry = encoded[index]
                command = entry_in_words(entry, self._world.plan.machine)
                term = entry_position(entry)[1]
                entries.append(Entry(index, term, command, index <= view.durable_index, index <= view.commit_index))
        return tuple(entry for entry in entries if entry.index <= view.last_index)

    def _in_log(self, name: str, core: Core) -> Iterable[bytes]:
        """Returns the encoded entries that a core holds, as far as they can be told."""
        if (entries_of := self._world.protocol.entries) is not None:
            return entries_of(core)
        try:
            records = [(kind, bytes(data)) for kind, data in core.state_records()]
        except Exception:  # a user's core that has just failed, or that is not finished yet
            return ()

        if self._layout is None and self._applied[name]:
            known = self._applied[name][-1]
            self._layout = next(((kind, len(data) - len(known)) for kind, data in records if data.endswith(known)), None)
        if self._layout is None:
            return ()
        wanted, offset = self._layout
        return [data[offset:] for kind, data in records if kind == wanted and len(data) >= offset + ENTRY_HEADER_SIZE]
