"""The list of modules to compile, the folder for builds, and the key of a build: a hash of the sources from which it was made."""

from __future__ import annotations

import hashlib
import importlib.metadata
import os
import sys
import sysconfig
from functools import cache
from pathlib import Path
from typing import Final

from sim.installation import ROOT, cache_folder

LEVEL_VARIABLE: Final = "RIDETHROUGH_NATIVE_LEVEL"
"""Environment variable with the optimisation level of the C compiler, 0 to 3. Tests of compiled modules do not need fast code;
level 0 compiles in a third of the time."""
USUAL_LEVEL: Final = "2"

_PACKAGES: Final = {
    "consensus": "core hashing marks quorum wire",
    "consensus.raft": (
        "core election follower handover leader lending log member_change membership messages persistent progress reach reads "
        "records rollback timing"
    ),
    "consensus.bft": (
        "batching block certificates certifying chain checkpointing checkpoints committee committing core messages pacemaker "
        "payload persistent placing proposing reading reads receiving recorder records recovery rounds rules serving signing "
        "state_transfer sync tree votes voting"
    ),
    "node": (
        "answers blocks clients compaction core_driver digest_marks digests disk durability_gate effects installing "
        "hash_tree journal journal_reader limits machine pinned_queries protocol queries query_refusals repair replica "
        "requests segment session sessions settings shares signed snapshot snapshot_schedule snapshot_search space state "
        "unapplied waiting writes"
    ),
    "node.kv": "machine",
    "node.io": (
        "client_bft_writes client_bundles client_commands client_connection client_link client_pending client_sender "
        "client_writes direct disk frames intake lanes listen memory mistakes outbox peers reactor server timers turn_times"
    ),
    "sim.byzantine": "keys",
    "sim.check": "acknowledged_writes claims history linear replicated",
    "sim.faults": "running",
    "sim.oracles": (
        "bft bft_reader bft_reads bft_rules bft_promises committed divergence leader_stability needless_work oracle raft_members "
        "raft_quorums raft_reads raft_rollback raft_rules raft standard"
    ),
    "sim.virtual": (
        "bft_client client clock connection disk disk_file disk_lanes disk_rot healing host network power "
        "observers lasting_attack recovery result streams timeline trace turn_schedule instrumented watched_sender world"
    ),
}
MODULES: Final = tuple(f"{package}.{name}" for package, names in _PACKAGES.items() for name in names.split())
"""The modules to compile. They include the checks that compare the client history of a finished run with its log. The general
linearizability checker and `sim.virtual.final_checks` stay interpreted. Compiled modules must not depend on the identity of a
tuple, nor use a slice object stored in a variable: mypyc preserves neither. They must not refer to instances of compiled classes
weakly. If an attribute was just compared with None and a method may have changed it since, compare it again in another method:
mypyc relies on the first comparison."""

WATCHED: Final = (
    *("consensus", "consensus/raft", "consensus/bft", "node", "node/io", "node/kv"),
    *("sim/byzantine", "sim/check", "sim/faults", "sim/native", "sim/oracles", "sim/virtual", "sim/virtual/faults"),
)
"""Folders whose modules determine the key. Modules that are not compiled count, too: the compiler copies constants from them and
reads their types."""

TOOLS: Final = ("mypy", "setuptools")


def level() -> str:
    """Returns the optimisation level of the C compiler."""
    return os.environ.get(LEVEL_VARIABLE, USUAL_LEVEL)


def home(root: Path = ROOT) -> Path:
    """Returns the folder for builds with the current optimisation level. It has one subfolder per key; `build` keeps only the
    newest."""
    return cache_folder(root) / ("native" if level() == USUAL_LEVEL else f"native-{level()}")


def source(module: str) -> str:
    """Returns the path of a module, relative to the checkout."""
    return module.replace(".", "/") + ".py"


@cache
def _toolchain() -> bytes:
    try:
        versions = [importlib.metadata.version(name) for name in TOOLS]
    except importlib.metadata.PackageNotFoundError:
        versions = []  # without the tools, their version is unknown, so no existing build is used
    return repr((sys.version, sysconfig.get_config_var("EXT_SUFFIX"), versions, MODULES)).encode()


def key(root: Path = ROOT) -> str:
    """Returns a hash of the current sources below `root`, the Python version with its binary interface, and the versions of
    `TOOLS`."""
    digest = hashlib.sha256(_toolchain())
    for folder in WATCHED:
        for path in sorted((root / folder).glob("*.py")):
            digest.update(f"{folder}/{path.name}\0".encode() + path.read_bytes() + b"\0")
    return digest.hexdigest()[:24]
