"""The commands and queries of the key-value store, which a cluster with `machine="kv"` runs.

with SyncClient("clusters/default") as client:
    client.submit(kv.put("colour", "green"))
    print(kv.text_of(client.query(kv.get("colour"))))
"""

from ridethrough._packages import require

require("node")

from node.kv import append, cas, get, put, text_of, value_of

__all__ = ["append", "cas", "get", "put", "text_of", "value_of"]
