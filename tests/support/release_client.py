"""Writes to a sample cluster and reads it back. The last release runs it, too.

release_client.py create|fill|tail|read FOLDER [NODES MACHINE PROTOCOL]
"""

import json
import sys
from pathlib import Path

from node import kv
from node.io.client import SyncClient
from node.protocol import Consistency
from node.ranking import commands, queries
from sim.local import layout

KEYS = [b"key-%d" % number for number in range(40)]
READS = {
    "kv": {repr(key): kv.get(key) for key in (*KEYS[::8], b"\x00\xff", b"swapped", b"last", b"absent")},
    "ranking": {
        f"user {user}, {version}": queries.rank(user, 10, version=version) for user in (1, 7, 99) for version in ("live", "v1")
    },
}


def filling(machine):
    """Returns batches of commands that are long enough for a snapshot."""
    if machine == "kv":
        return [[kv.put(b"\x00\xff", b"\xff\x00")], *([kv.put(key, key * 60 * turn) for key in KEYS] for turn in (4, 3, 2, 1))]
    rows = [(number % 23, number * number % 31, 1 + number % 3) for number in range(250)]
    titles = [commands.upsert_item(item, title="a long title " * 15) for item in range(31)]
    return [[commands.observe(rows), commands.publish("v1")], *[titles] * 14]


def tail(machine):
    if machine == "kv":
        return [kv.append(KEYS[0], b"!"), kv.cas(b"swapped", None, b"in"), kv.put(b"last", b"write")]
    return [commands.observe([(99, 3), (99, 5), (7, 30)])]


def connect(cluster):
    return SyncClient(cluster.members(), cluster.client_tls(), cluster=cluster.cluster, signing=cluster.signing)


def decoded(machine, answer):
    if machine == "kv":
        return answer.hex()
    ranking = queries.decode_ranking(answer)
    return [list(ranking.items), list(ranking.scores)]


def read(client, machine, **options):
    return {
        name: decoded(machine, client.query(query, Consistency.LINEARIZABLE, patience_ms=30_000, **options).result)
        for name, query in READS[machine].items()
    }


def main(action, folder, *shape):
    if action == "create":
        nodes, machine, protocol = shape
        settings = {"storage": {"snapshot_bytes": 65_536, "reserve_bytes": 65_536}}
        layout.create(Path(folder), int(nodes), int(nodes), machine, protocol=protocol, settings=settings)
        return
    cluster = layout.load(Path(folder))
    with connect(cluster) as client:
        for batch in {"fill": filling(cluster.machine), "tail": [tail(cluster.machine)], "read": []}[action]:
            client.submit_many(batch, deadline_s=60)
        print(json.dumps(read(client, cluster.machine)))


if __name__ == "__main__":
    main(*sys.argv[1:])
