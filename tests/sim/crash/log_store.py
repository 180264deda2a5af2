"""A store with one log and a choice of flaws: `python log_store.py HOST PORT FOLDER FLAW`. Without a flaw it keeps its writes."""

import os
import socketserver
import sys
import threading
import time
import zlib


def record(key: bytes, value: bytes) -> bytes:
    return b"%s %s %d\n" % (key, value, zlib.crc32(key + value))


def sync_folder() -> None:
    folder = os.open(".", os.O_RDONLY)
    os.fsync(folder)
    os.close(folder)


class Store:
    def __init__(self, flaw: str) -> None:
        self.flaw = flaw
        self.lock = threading.Lock()
        self.values: dict[bytes, bytes] = {}
        self.recovered = os.path.exists("log")
        if self.recovered:
            self.recover()
        self.log = os.open("log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        sync_folder()

    def recover(self) -> None:
        if self.flaw == "slow-recovery":
            time.sleep(600)
        with open("log", "rb") as log:
            while line := log.readline(1024 if self.flaw == "line-buffer" else -1):
                words = line.split()
                if len(words) != 3 or record(*words[:2]) != line:
                    break
                self.values[words[0]] = words[1]
        name = "log" if self.flaw == "compacts-in-place" else "new"
        with open(name, "wb", buffering=0) as compacted:
            compacted.write(b"".join(record(*pair) for pair in self.values.items()))
            if self.flaw == "leaves-a-torn-record":
                compacted.write(b"torn")
            os.fsync(compacted.fileno())
        os.replace(name, "log")

    def put(self, key: bytes, value: bytes) -> bytes:
        if self.flaw == "refuses-large-values" and len(value) > 200:
            return b"!refused"
        if self.flaw == "read-only-after-recovery" and self.recovered:
            return b"!refused"
        with self.lock:
            os.write(self.log, record(key, value))
            if self.flaw != "no-sync-of-a-long-log" or os.fstat(self.log).st_size < 100_000:
                os.fsync(self.log)
            self.values[key] = value
        return b"ok"

    def get(self, key: bytes) -> bytes:
        if self.flaw == "unreadable-after-recovery" and self.recovered and key in self.values:
            return b"!checksum"
        return self.values.get(key, b"")


class Handler(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True

    def handle(self) -> None:
        for line in self.rfile:
            words = line.split()
            self.wfile.write((store.put(*words) if len(words) == 2 else store.get(*words)) + b"\n")


if __name__ == "__main__":
    host, port, folder, flaw = sys.argv[1:]
    os.chdir(folder)
    store = Store(flaw)
    socketserver.ThreadingTCPServer.allow_reuse_address = True
    socketserver.ThreadingTCPServer((host, int(port)), Handler).serve_forever()
