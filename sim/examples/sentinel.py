"""Valkey with Sentinel, with its default timing: `--system sim.examples.sentinel:Sentinel`.

Each node runs a server and a sentinel. A primary that is cut off goes on acknowledging writes. After 30 s the other sentinels
promote a replica, and when the old primary returns, it throws these writes away.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from ridethrough import SystemNode
from ridethrough.systems import Command, Valkey, server_program

GROUP: Final = "drill"
"""The name under which the sentinels know the primary and its replicas."""
_RUN_BOTH: Final = '"$0" "$1" & "$0" "$2" --sentinel & wait -n'
"""A script for bash. It ends when one of the two processes does, so that the drill notices."""


class Sentinel(Valkey):
    """https://valkey.io/topics/sentinel/"""

    nodes = 3
    settings = "Sentinel with its default timing; appendfsync always"
    promise = "Replication is asynchronous, so acknowledged writes may be lost in a failover."
    durable = False
    linearizable = False
    reads_own_copy = True

    def command(self, node: SystemNode, cluster: Sequence[SystemNode]) -> Command:
        server, sentinel = node.config / "server.conf", node.config / "sentinel.conf"
        # Both programs note in their files who the primary is. A restart must not undo that.
        if not server.exists():
            first = cluster[0]
            listen = f"bind {node.host}\nprotected-mode no\ndir {node.data}\n"
            role = "" if node == first else f"replicaof {first.host} {first.port}\n"
            server.write_text(f"{listen}port {node.port}\nappendonly yes\nappendfsync always\n{role}", encoding="utf-8")
            monitor = f"sentinel monitor {GROUP} {first.host} {first.port} {len(cluster) // 2 + 1}\n"
            sentinel.write_text(f"{listen}port {node.ports[1]}\n{monitor}", encoding="utf-8")
        return ["bash", "-c", _RUN_BOTH, server_program(), server, sentinel]

    def create(self, connection: Any, cluster: Sequence[SystemNode]) -> None:
        """Wait until each sentinel has found all other nodes. Before that, they could not fail over."""
        for node in cluster:
            sentinel: Any = self.connect(replace(node, ports=node.ports[1:]))
            with sentinel:
                known = sentinel.sentinel_master(GROUP)
            if min(known["num-other-sentinels"], known["num-slaves"]) < len(cluster) - 1:
                raise ConnectionError(f"the sentinel of {node.name} has not found all other nodes yet")

    def ready(self, connection: Any) -> bool:
        self.read(connection, "ready")  # refused while the server loads its data
        return self.leads(connection) or connection.info("replication").get("master_link_status") == "up"

    def leads(self, connection: Any) -> bool:
        return bool(connection.info("replication")["role"] == "master")
