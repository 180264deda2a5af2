"""The modules that stored plans, scenarios and configurations name in `module:name`, and that have another path today.

`plugins.import_module` looks them up when it reads such a name. Programs cannot import these paths. If you move a module with a
protocol, a state machine, an oracle or a system, add it here.
"""

from typing import Final

_EXAMPLES: Final = ("bank", "bank_total", "brown_out", "fixed_leader", "paxos")
_ORACLES: Final = ("bft", "bft_rules", "constrained_election", "raft", "raft_rules", "standard")

MODULES_NOW: Final = {
    **{f"docs.examples.{name}": f"sim.examples.{name}" for name in _EXAMPLES},
    **{f"sim.oracles.{name}": f"sim.virtual.oracles.{name}" for name in _ORACLES},
    "sim.oracles.bft_promises": "sim.virtual.oracles.bft_rules",
    "sim.oracles.bft_reads": "sim.virtual.oracles.bft",
    "sim.oracles.committed": "sim.virtual.oracles.standard",
    "sim.oracles.divergence": "sim.virtual.oracles.standard",
    "sim.oracles.leader_stability": "sim.virtual.oracles.raft_features",
    "sim.oracles.needless_work": "sim.virtual.oracles.standard",
    "sim.oracles.raft_members": "sim.virtual.oracles.raft_features",
    "sim.oracles.raft_reads": "sim.virtual.oracles.raft_features",
    "sim.virtual.bft_subject": "sim.virtual.stock.bft",
    "sim.virtual.ranking_subject": "sim.virtual.stock.ranking",
}
"""The path in a stored file -> the path today."""
