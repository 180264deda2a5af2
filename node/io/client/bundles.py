"""For clients of a BFT cluster: groups commands into bundles with one signature each, and counts the nodes that report the same
result or refusal of a command."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from node.io.client.link import Channel
from node.io.client.pending import Pending
from node.io.client.types import Signing
from node.protocol import SignedSubmit
from node.state.signed_requests import BUNDLE_BYTES, SUFFIXES, submit_statement

_BUNDLE_COMMANDS: Final = 4096


class Bundle:
    """Commands with one signature, and where they were sent."""

    __slots__ = ("attempts", "full", "message", "retry_at", "sent_at", "sent_to", "unsettled")

    def __init__(self, message: SignedSubmit) -> None:
        self.message = message
        self.unsettled = len(message.seqs)
        """How many of its commands have no outcome yet."""
        self.attempts = 0
        """How many copies were sent."""
        self.full = False
        """Whether a node has refused it because the replicated state had no room for the results (`Code.FULL`)."""
        self.sent_at = 0.0
        self.sent_to: dict[str, Channel] = {}
        """Nodes that it was sent to, with the connection used. If all nodes have had it and it must be sent again, this record is
        cleared first."""
        self.retry_at: float | None = None
        """When to send it again, for example after a refusal. If None, it is sent again when no answer has come in time."""


class Bundles:
    """The bundles with unsettled commands of the current session, in the order in which they were signed."""

    def __init__(self, signing: Signing, cluster: str) -> None:
        self.signatures = 0
        """Bundles signed so far."""
        self._key = signing.key
        self._hash = signing.hash
        self._cluster = cluster
        self._bundles: dict[Bundle, None] = {}
        self._bundle_of: dict[int, Bundle] = {}
        """Sequence number -> the bundle that contains the command."""

    def __iter__(self) -> Iterator[Bundle]:
        """Iterates over a copy, so that bundles can be added and removed during the iteration."""
        return iter(list(self._bundles))

    def __contains__(self, bundle: Bundle) -> bool:
        return bundle in self._bundles

    def find(self, seq: int) -> Bundle | None:
        """Returns the bundle that contains an unsettled command, or None if there is no such command."""
        return self._bundle_of.get(seq)

    def sign(self, session: int, low: int, part: list[Pending]) -> Bundle:
        """Sign the commands `part` as one bundle, add it, and return it. The bundle tells the nodes that all commands up to
        sequence number `low` are settled."""
        seqs, commands = [pending.seq for pending in part], [pending.command for pending in part]
        key = self._key
        signature = key.sign(submit_statement(self._cluster, session, low, seqs, commands, self._hash)) + SUFFIXES[self._hash]
        bundle = Bundle(SignedSubmit(session, low, seqs, commands, key.public, signature))
        self._bundles[bundle] = None
        self.signatures += 1
        for seq in seqs:
            self._bundle_of[seq] = bundle
        return bundle

    def settle(self, seq: int) -> None:
        """A command was settled. Removes its bundle if all commands in it are settled now."""
        bundle = self._bundle_of.pop(seq)
        bundle.unsettled -= 1
        if not bundle.unsettled:
            del self._bundles[bundle]

    def remove(self, bundle: Bundle) -> None:
        """Remove a bundle whose unsettled commands will be signed again."""
        del self._bundles[bundle]

    def clear(self) -> None:
        """Remove all bundles, because their session was lost."""
        self._bundles.clear()
        self._bundle_of.clear()


def split(batch: list[Pending], most: int) -> Iterator[list[Pending]]:
    """Split commands into parts, one for each bundle. A part has no more than `most` commands. It has no more than `BUNDLE_BYTES`
    bytes, unless a single command is longer."""
    most = min(most, _BUNDLE_COMMANDS)
    start = 0
    while start < len(batch):
        end = start
        size = 0
        while end < len(batch) and end - start < most:
            size += len(batch[end].command)
            if size > BUNDLE_BYTES and end > start:
                break
            end += 1
        yield batch[start:end]
        start = end


def confirmed(pending: Pending, node: str, report: Any, need: int) -> bool:
    """Record what a node reports about a command. The new report replaces the node's earlier one. Returns whether `need` nodes
    have now reported the same."""
    reports = pending.reports
    if reports is None:
        pending.reports = {node: report}
        return need <= 1
    reports[node] = report
    return list(reports.values()).count(report) >= need
