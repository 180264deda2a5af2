"""The clients of a cluster, for asyncio and trio programs and for blocking ones.

Start with `client.py`. It sends commands through `raft_writes.py` or `bft_writes.py`, and queries through `queries.py`, all over
the connections of `link.py`. `feed.py` adds a method for each command and query of the ranking model, and `rankings.py` decides
how long a ranking waits for the feed's own writes. `arguments.py` and `feed_arguments.py` check what a caller passes.

`sync.py` and `sync_feed.py` have the blocking forms. They repeat each signature and docstring, because editors read the source.
A test keeps the copies equal.
"""

lazy from node.io.client.calls import decode_result, encode_call
lazy from node.io.client.client import Client, open_client
lazy from node.io.client.feed import Changed, Feed, open_feed
lazy from node.io.client.rankings import Ranking
lazy from node.io.client.sync import SyncClient
lazy from node.io.client.sync_feed import SyncFeed
lazy from node.io.client.types import (
    BadCommand,
    BadQuery,
    ClientError,
    CommandFailed,
    Declined,
    NoDiskSpace,
    NotDone,
    OutcomeUnknown,
    Overloaded,
    QueryFailed,
    SessionLost,
    Settings,
    Signing,
)

__all__ = [
    "BadCommand", "BadQuery", "Changed", "Client", "ClientError", "CommandFailed", "Declined", "Feed", "NoDiskSpace", "NotDone",
    "OutcomeUnknown", "Overloaded", "QueryFailed", "Ranking", "SessionLost", "Settings", "Signing", "SyncClient", "SyncFeed",
    "decode_result", "encode_call", "open_client", "open_feed",
]  # fmt: skip
