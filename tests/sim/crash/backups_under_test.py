"""The two programs of the crash test of `backup` and `recover`. Both work in the current folder.

`run` prints the name of each folder that it has written. `check` reads these names, and fails if one of these folders is gone, or
if any folder is there but incomplete."""

import sys
from pathlib import Path

from consensus.core import EntryKind, encode_entry
from node import kv
from node.admin.backup import recovery, surveying
from node.admin.deployment import files as deployment
from node.admin.deployment import systemd
from node.io.config import file as config_file
from node.state.blocks import PLACES, commands_group, encode_block, open_group
from node.state.state import ReplicatedState
from sim.local import disaster

OLD, BACKUP, LOCAL, DEPLOYED = Path("old"), Path("backups/monday"), Path("local"), Path("deployed")


def some_state() -> ReplicatedState:
    state = ReplicatedState(kv.KvMachine())
    groups = [open_group("n1", 1), commands_group(PLACES, 0, [1], [kv.put(b"key", b"value" * 5000)])]
    state.apply(encode_entry(1, 1, EntryKind.BLOCK, encode_block(groups)))
    return state


def run() -> None:
    # A stand-in for the copy of the program, whose hundreds of files would get most of the cuts.
    systemd.copy_program = Path.mkdir
    settings = {"storage": {"reserve_bytes": 0}}
    found = surveying.Survey(machine="kv", complete=True, found={}, lost={}, source="", state=some_state(), settings=settings)
    disaster.recover(found, OLD, 1, 1)
    print(OLD, flush=True)  # cuts begin at the first line
    disaster.backup(OLD, BACKUP)
    print(BACKUP, flush=True)
    disaster.recover(disaster.survey(BACKUP), LOCAL, 1, 1)
    print(LOCAL, flush=True)
    recovery.recover_deployment(disaster.survey(BACKUP), DEPLOYED, deployment.read_hosts(["127.0.0.2=A"], 7101), 8101)
    print(DEPLOYED, flush=True)


def check() -> None:
    done = sys.stdin.read().split()
    for folder in (OLD, BACKUP, LOCAL, DEPLOYED):
        if str(folder) in done or folder.exists():
            found = disaster.survey(folder, {"n1": folder / "nodes/n1/data"} if folder == DEPLOYED else None)
            assert found.state.digest() == some_state().digest()
            assert found.settings["storage"]["reserve_bytes"] == 0
            if folder != BACKUP:
                config_file.load(folder / "nodes/n1/config.toml")


if __name__ == "__main__":
    {"run": run, "check": check}[sys.argv[1]]()
