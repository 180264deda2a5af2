"""Limits of the replicated state.

All nodes must accept and refuse the same commands. So the limits are part of the replicated state. With Raft, log entries set
them, and the limits in a node's configuration are only a proposal for such an entry. With BFT, all nodes must have the same
limits in their configuration (`node.settings.Settings.first_limits`)."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final


@dataclass(slots=True, frozen=True)
class Limits:
    """Limits of the replicated state. The defaults are those of a new Raft cluster."""

    revision: int = 0
    """An entry with new limits takes effect only if their revision is higher than that of the current ones."""
    sessions: int = 4096
    """Maximum number of client sessions."""
    results: int = 256 << 20
    """Maximum bytes of memory for the command results that all sessions together remember. `node.state.sessions.ROW_BYTES` says
    how they are counted."""
    state: int = 1 << 30
    """Maximum bytes that the state machine may use. A command that would exceed this limit has no effect, and its result says
    so."""

    def fields(self) -> list[int]:
        """Return the values as stored in the log and in snapshots."""
        return [self.revision, self.sessions, self.results, self.state]

    def named(self) -> dict[str, int]:
        """Return the values by their names in the configuration."""
        return {
            "revision": self.revision,
            "max_sessions": self.sessions,
            "max_result_bytes": self.results,
            "max_state_bytes": self.state,
        }

    @classmethod
    def read(cls, fields: Sequence[Any]) -> Limits:
        """Decode the result of `fields`. Raises ValueError if it is malformed."""
        if len(fields) != 4 or any(type(value) is not int or value < 0 for value in fields) or not fields[1]:
            raise ValueError("limits are four integers: revision, sessions, bytes of results, bytes of state")
        return cls(*fields)

    def compare_with_log(self, log: Limits) -> dict[str, Any]:
        """Return the fields of the event `limits`, which reports the limits that the log has set. `self` are the limits in this
        node's configuration. If these differ from those of the log, the field `differs` says where. It is left out if `self` has
        a higher revision, because the configured limits will then replace those of the log."""
        mine, theirs = self.named(), log.named()
        difference = ", ".join(
            f"{name} is {mine[name]} here and {theirs[name]} in the log"
            for name in mine
            if name != "revision" and mine[name] != theirs[name]
        )
        if not difference or log.revision < self.revision:
            return {**theirs}
        advice = "the limits in the log apply; to replace them, also raise limits.revision"
        return {**theirs, "differs": f"{difference}: {advice}"}


DEFAULT: Final = Limits()
"""The limits of a Raft cluster until its log sets others."""
