"""The public names whose code is in the package `consensus`."""

from ridethrough._packages import require

require("consensus")

lazy from consensus import (
    NEVER,
    Core,
    CoreView,
    Out,
    Record,
    Refusal,
    RefusalCode,
    Role,
    SnapshotMeta,
    encode_entry,
    reached_by_majority,
    register,
)
lazy from consensus.core import EntryKind, entry_position
lazy from consensus.marks import sometimes
lazy from consensus.quorum import has_majority
lazy from consensus.seat import ForkError, Seat
