"""The public names whose code is in the package `node`."""

from ridethrough._packages import require

require("node")

lazy from node import Consistency, Disk, Machine, QueryError, StateMachine, command, query
lazy from node.io.client import (
    BadCommand,
    BadQuery,
    Changed,
    Client,
    ClientError,
    CommandFailed,
    Declined,
    Feed,
    NoDiskSpace,
    NotDone,
    OutcomeUnknown,
    Overloaded,
    QueryFailed,
    Ranking,
    SessionLost,
    Signing,
    SyncClient,
    SyncFeed,
    decode_result,
    encode_call,
    open_client,
    open_feed,
)
lazy from node.io.client import Settings as ClientSettings
lazy from node.io.config import Member, TlsFiles
lazy from node.kv import KvMachine
lazy from node.ranking import ModelSettings, RankingMachine, RankingSettings
lazy from node.version import VERSION as __version__
