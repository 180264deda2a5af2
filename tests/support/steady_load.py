"""An application that writes to a deployed cluster all the time, and notes what was acknowledged.

steady_load.py write CLIENT_FOLDER MACHINE FILE    until its input ends; appends each acknowledged number to FILE
steady_load.py read CLIENT_FOLDER MACHINE          prints the numbers that the cluster has
steady_load.py try CLIENT_FOLDER kv                prints which of a write and a linearizable read succeed
"""

import contextlib
import json
import select
import sys
from pathlib import Path

import msgpack

from node.io.client import file
from node.ranking import commands, queries
from node.ranking.answering.rows import decode_rows
from ridethrough import ClientError, Consistency, SyncClient, kv

KEYS = 50
PAUSE_S = 0.05
TRY_S = 15
"""Time for dozens of elections."""


def write(client, machine, path):
    with path.open("a", buffering=1) as acknowledged:
        # Above all numbers of earlier runs, also those whose outcome is unknown.
        number = max(map(int, path.read_text().split()), default=0) + 1000
        while not select.select([sys.stdin], [], [], PAUSE_S)[0]:
            number += 1
            command = kv.append(b"%d" % (number % KEYS), b"%d " % number) if machine == "kv" else commands.observe([(1, number)])
            with contextlib.suppress(ClientError):
                client.submit(command, deadline_s=10)
                print(number, file=acknowledged)


def read(client, machine):
    def ask(query):
        return client.query(query, Consistency.LINEARIZABLE, patience_ms=120_000).result

    if machine == "kv":
        values = [msgpack.unpackb(ask(kv.get(b"%d" % key)))[0] or b"" for key in range(KEYS)]
        return [int(number) for value in values for number in value.split()]
    numbers, first, total = [], 0, 1
    while first < total:
        page = decode_rows(ask(queries.rows("items", commands.LIVE, first, details=True)))
        numbers += page.ids
        first, total = page.next or first + len(page.ids), page.total
    return numbers


def try_both(client):
    succeeded = []
    with contextlib.suppress(ClientError):
        client.submit(kv.put(b"try", b""), deadline_s=TRY_S)
        succeeded.append("write")
    with contextlib.suppress(ClientError):
        client.query(kv.get(b"try"), Consistency.LINEARIZABLE, patience_ms=TRY_S * 1000)
        succeeded.append("read")
    return succeeded


def main(action, folder, machine, *path):
    where = file.load(Path(folder))
    with SyncClient(where.members, where.tls, cluster=where.cluster, signing=where.signing) as client:
        if action == "write":
            write(client, machine, Path(*path))
        elif action == "try":
            print(json.dumps(try_both(client)))
        else:
            print(json.dumps(read(client, machine)))


if __name__ == "__main__":
    main(*sys.argv[1:])
