"""The list of modules to compile, the folder for builds, and the key of a build: a hash of the sources from which it was made."""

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
    "consensus": "core hashing marks patience quorum wire",
    "consensus.bft": "block certificates chain committee core messages pacemaker rules signing status voter votes",
    "consensus.bft.demand": "disk_trials leftovers part requests rest switch",
    "consensus.bft.epochs": "change dry_run last_blocks news transition",
    "consensus.bft.policy": "on_demand rotation trials waits",
    "consensus.bft.storage": "checkpoints ledger mempool payload reads records rejoining rollback sources sync tree withheld",
    "consensus.bft.tuning": "attendance health pacing pauses slowness switch",
    "consensus.raft": (
        "core election follower leader log member_change membership messages persistent progress reads records recovery timing"
    ),
    "consensus.raft.extensions": (
        "adaptive_timeouts announcements commit_domains disk_rollback disk_space disk_speed eligibility flow_control "
        "leadership_transfer log_conflicts log_lending probes signs_of_life stamps step_down survey"
    ),
    "consensus.raft.extensions.slow_leader": "bandwidth_probe commit_times detector replacements",
    "node": "disk effects hash_tree limits machine protocol settings shares",
    "node.io.client": "bft_pacing bft_writes commands link raft_writes routes tunnel",
    "node.io.disk": "file_disk",
    "node.io.net": "client_connection frames intake listen load memory outbox reactor",
    "node.io.security": "direct",
    "node.io.server": "lanes peers server",
    "node.kv": "machine",
    "node.replica": "backlog clients digests dry_runs repair replica snapshots tunnels",
    "node.requests": "block_limit formats pinned_queries queries replies signed writes",
    "node.state": "blocks sessions signed_requests state",
    "node.storage": "compaction durability_gate journal segment snapshot space",
    "sim.check": "history",
    "sim.check.run": "acknowledged_writes claims linear replicated",
    "sim.faults.byzantine": "keys",
    "sim.virtual": "base_world context power world",
    "sim.virtual.clients": "bft_client client connection tunnel",
    "sim.virtual.determinism": "streams timeline",
    "sim.virtual.hosts": "base describe disk_lanes host lies recovery sender turn_queue",
    "sim.virtual.hosts.disk": "memory_disk rot",
    "sim.virtual.net": "network",
    "sim.virtual.oracles": (
        "answers bft bft_catching_up bft_chain bft_demand bft_epochs bft_reader bft_reads bft_rejoining bft_rules "
        "bft_slow_members byzantine durability erasure oracle raft raft_evidence raft_features raft_older_disks "
        "raft_quorums raft_rules ranking slow_progress standard"
    ),
    "sim.virtual.phases": "healing",
    "sim.virtual.records": "damage description observers result trace",
}
MODULES: Final = tuple(f"{package}.{name}" for package, names in _PACKAGES.items() for name in names.split())
"""The modules to compile. They include the checks that compare the client history of a finished run with its log. The general
linearizability checker and `sim.virtual.phases.final_checks` stay interpreted. Compiled modules must not depend on the identity
of a tuple, nor use a slice object stored in a variable: mypyc preserves neither. They must not refer to instances of compiled
classes weakly. If an attribute was just compared with None and a method may have changed it since, compare it again in another
method: mypyc relies on the first comparison. In a node, nested functions must not refer to each other, because mypyc makes a
reference cycle of them. mypyc refuses unpacking in comprehensions, and makes a lazy import eager, so these modules import inside
functions instead. In a coroutine, an `except` of a compiled class needs a variable of its own."""

WATCHED: Final = ("consensus", "node", "sim/check", "sim/faults", "sim/native", "sim/virtual")
"""Folders whose modules, at any depth, determine the key. Modules that are not compiled count, too: the compiler copies constants
from them and reads their types."""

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
        for path in sorted((root / folder).rglob("*.py")):
            digest.update(f"{path.relative_to(root)}\0".encode() + path.read_bytes() + b"\0")
    return digest.hexdigest()[:24]
