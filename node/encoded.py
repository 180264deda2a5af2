"""Encoded commands and queries that know which state machine they are for.

To a node, they are bytes like any others. A client does not know the machine of its cluster. From these types it learns how to
read a result, and which consistency a query gets by default.
"""


class KvCommand(bytes):
    """A command of the key-value store."""

    __slots__ = ()


class RankingCommand(bytes):
    """A command of the ranking model."""

    __slots__ = ()


class RankingQuery(bytes):
    """A query of the ranking model."""

    __slots__ = ()


class MethodCall(bytes):
    """A call of a method of a `StateMachine`."""

    __slots__ = ()
