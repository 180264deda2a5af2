"""Serves an SQLite database over TCP, so that the library has a process that can be killed.

    python sqlite_server.py HOST PORT FILE SYNCHRONOUS

A request is a line of JSON, `[statement, parameters]`, and is one transaction. The answer is sent after its commit:
`{"rows": ..., "changed": ...}` or `{"error": ...}`. This file imports only the standard library, and syncs nothing itself.
"""

import json
import socketserver
import sqlite3
import sys
import threading


def serve(host: str, port: str, file: str, synchronous: str) -> None:
    database = sqlite3.connect(file, isolation_level=None, check_same_thread=False)
    database.execute(f"PRAGMA synchronous = {synchronous}")
    database.execute("PRAGMA journal_mode = WAL")
    database.execute("CREATE TABLE IF NOT EXISTS kv (key TEXT PRIMARY KEY, value TEXT NOT NULL)")
    lock = threading.Lock()

    class Handler(socketserver.StreamRequestHandler):
        disable_nagle_algorithm = True

        def handle(self) -> None:
            for line in self.rfile:
                with lock:
                    try:
                        cursor = database.execute(*json.loads(line))
                        answer = {"rows": cursor.fetchall(), "changed": cursor.rowcount}
                    except sqlite3.Error as error:
                        answer = {"error": str(error)}
                        print(error, file=sys.stderr)
                self.wfile.write(json.dumps(answer).encode() + b"\n")

    class Server(socketserver.ThreadingTCPServer):
        allow_reuse_address = daemon_threads = True
        request_queue_size = 128

    Server((host, int(port)), Handler).serve_forever()


if __name__ == "__main__":
    serve(*sys.argv[1:])
