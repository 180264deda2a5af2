"""PostgreSQL 15 or later with two asynchronous standbys: `--system sim.examples.standbys:AsyncStandbys`.

PostgreSQL does not fail over by itself. `follow` and `promote` are the steps of its operator.
"""

from collections.abc import Sequence
from typing import Any, Final

from pg8000.native import Connection

from ridethrough import SystemNode
from ridethrough.systems import Command, Postgres

_OPERATOR: Final = (
    "CREATE ROLE operator LOGIN REPLICATION; GRANT EXECUTE ON FUNCTION pg_promote, pg_reload_conf TO operator; "
    "GRANT ALTER SYSTEM ON PARAMETER primary_conninfo TO operator"
)
_PROMOTE_S: Final = 30


class AsyncStandbys(Postgres):
    """https://www.postgresql.org/docs/current/warm-standby.html"""

    nodes = 3
    settings = "two asynchronous standbys; an operator promotes one"
    promise = "Transactions that the primary has committed but not yet sent are lost in a failover."
    durable = False
    linearizable = False
    reads_own_copy = True
    access = f"{Postgres.access}host postgres,replication operator all trust\n"
    schema = f"{Postgres.schema}; {_OPERATOR}"

    def install(self, node: SystemNode, cluster: Sequence[SystemNode]) -> Sequence[Command]:
        return super().install(node, cluster) if node == cluster[0] else ()

    def follow(self, node: SystemNode, leader: SystemNode, cluster: Sequence[SystemNode]) -> Sequence[Command]:
        data = node.data / "postgres"
        backup = self.program("pg_basebackup")
        return [
            ["rm", "-rf", data],
            [backup, "--dbname", _address(leader), "--pgdata", data, "--write-recovery-conf", "--checkpoint=fast", "--no-sync"],
        ]

    def leads(self, connection: Any) -> bool:
        return not connection.run("SELECT pg_is_in_recovery()")[0][0]

    def promote(self, survivors: Sequence[SystemNode], cluster: Sequence[SystemNode]) -> SystemNode:
        # A standby that has more of the log than the new primary could not follow it.
        leader = max(survivors, key=lambda node: self._operate(node, "SELECT pg_last_wal_receive_lsn() - '0/0'") or 0)
        if not self._operate(leader, f"SELECT pg_promote(true, {_PROMOTE_S})"):
            raise TimeoutError(f"{leader.name} is still a standby after {_PROMOTE_S} s")
        for node in survivors:
            if node != leader:
                self._operate(node, f"ALTER SYSTEM SET primary_conninfo = '{_address(leader)}'")
                self._operate(node, "SELECT pg_reload_conf()")
        return leader

    def _operate(self, node: SystemNode, statement: str) -> Any:
        """Run a statement as the operator, and return its value if it has one."""
        with Connection("operator", node.host, "postgres", node.port, ssl_context=False, timeout=_PROMOTE_S + 5) as connection:
            rows = connection.run(statement)
        return rows[0][0] if rows else None


def _address(node: SystemNode) -> str:
    return f"host={node.host} port={node.port} user=operator"
