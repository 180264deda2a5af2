"""Requests of a client to a single replica (`replica_bench.Bench`)."""

from typing import Any

from replica_bench import Bench

from consensus.core import EntryKind
from node.kv import append
from node.protocol import StatusRequest, Submit
from node.state.blocks import PLACES, decode_block, open_group

SESSION = PLACES
"""The session that the first entry of the log opens."""


def leading() -> Bench:
    """Returns a leader with one session that was opened through another node."""
    bench = Bench()
    bench.commit(open_group("elsewhere", 1))
    bench.lead()
    return bench


def ask(bench: Bench, message: Any, who: Any = "alice") -> list[Any]:
    """Send a message as `who`. Returns what alice receives in the turn that handles it."""
    bench.replica.receive_client(who, message, bench.now)
    return said(bench)


def said(bench: Bench, who: Any = "alice") -> list[Any]:
    """Run a turn. Returns the messages to `who`."""
    return [message for connection, message in bench.turn().clients if connection == who]


def submit(*seqs: int, low: int = 0, commands: list[bytes] | None = None) -> Submit:
    return Submit(SESSION, low, list(seqs), commands or [append(b"k", b"%d;" % seq) for seq in seqs])


def commit_proposed(bench: Bench) -> list[Any]:
    """Commit the proposed entries. Returns the messages to clients."""
    heard = []
    for kind, payload in bench.core.proposed:
        assert kind == EntryKind.BLOCK
        heard += [message for _, message in bench.commit(*decode_block(payload)).clients]
    bench.core.proposed.clear()
    return heard


def full_turn(bench: Bench, now: int) -> None:
    """Run a turn at `now`. A request makes sure that it is not skipped for lack of work."""
    bench.now = now
    ask(bench, StatusRequest(1))
