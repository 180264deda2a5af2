"""The consensus protocols Raft and Jolteon, as state machines without clock, network or disk. Jolteon is Byzantine-fault-tolerant
(BFT): it also tolerates members that send false messages.

A protocol core, the state machine of one node, is told what happened: a message arrived, a deadline passed, records became
durable. It answers with what the node should do: write records, send messages, apply committed entries. Start with `core.py`,
which defines this interface.

This package imports neither `node` nor `sim`, and no modules for time, I/O, threads or system randomness. Callers pass in the
time and a random number generator.
"""

lazy from consensus.core import NEVER, Core, CoreView, Out, Record, Refusal, RefusalCode, Role, SnapshotMeta, encode_entry
lazy from consensus.quorum import reached_by_majority
lazy from consensus.wire import register

__all__ = [
    "NEVER", "Core", "CoreView", "Out", "Record", "Refusal", "RefusalCode", "Role", "SnapshotMeta", "encode_entry",
    "reached_by_majority", "register",
]  # fmt: skip
