"""Parts of a benchmark's saved result, for tests that write a page without measuring."""

from sim.bench.machine import HostDescription

MACHINE: HostDescription = {
    "cpu": "Some Processor",
    "system": "Linux-9.9-generic",
    "ridethrough": "0.1.0",
    "python": "3.11.2",
    "numpy": "2.0",
    "numba": "0.60",
    "llvmlite": "0.43",
    "msgpack": "1.1",
    "nodes": "compiled",
    "cores": 2,
    "fdatasync_us": 215.5,
    "verify_us": 50.0,
    "date": "2026-01-01",
}
SETTINGS = {"seconds": 1.0, "repetitions": 2}
