"""Commands and queries of the ranking model, as bytes. `warm` compiles the model before its first use."""

from ridethrough._packages import require

require("node")

from node.ranking import commands, queries, warm

__all__ = ["commands", "queries", "warm"]
