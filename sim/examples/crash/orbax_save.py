"""Saves two Orbax checkpoints, each of which replaces the one before: `python orbax_save.py setup|run|run-repaired|check`."""

import os
import sys
from pathlib import Path
from unittest import mock

import numpy as np
import orbax.checkpoint as ocp

LOST, NO_START, WRONG = 10, 11, 12
WEIGHTS = 100


def sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def careful_rename(source: str, target: str) -> None:
    """Stands in for `os.rename`. A folder is durable before it gets its final name, and so is that name before Orbax goes on."""
    for path in Path(source).rglob("*"):
        sync(path)
    sync(Path(source))
    os.replace(source, target)
    sync(Path(target).parent)


def open_manager() -> ocp.CheckpointManager:
    options = ocp.CheckpointManagerOptions(preservation_policy=ocp.checkpoint_managers.LatestN(1))
    return ocp.CheckpointManager(Path.cwd(), options=options)


def save(manager: ocp.CheckpointManager, step: int) -> None:
    manager.save(step, args=ocp.args.StandardSave({"weights": np.full(WEIGHTS, step)}))
    manager.wait_until_finished()


def setup() -> None:
    with open_manager() as manager:
        save(manager, 1)


def run(repaired: bool) -> None:
    with mock.patch("os.rename", careful_rename if repaired else os.rename), open_manager() as manager:
        for step in (2, 3):
            save(manager, step)
            print(step, flush=True)


def check() -> int:
    """Restores the newest checkpoint that loads, as a careful user would."""
    acknowledged = max(map(int, sys.stdin.read().split()), default=1)
    with open_manager() as manager:
        for step in sorted(manager.all_steps(), reverse=True):
            try:
                state = manager.restore(step, args=ocp.args.StandardRestore({"weights": np.full(WEIGHTS, 0)}))
            except Exception as error:
                print(f"step {step}: {error!r}")
                continue
            if state["weights"].tolist() != [step] * WEIGHTS:
                print(f"step {step} has wrong weights")
                return WRONG
            if step < acknowledged:
                print(f"step {acknowledged} was saved, but the newest that loads is step {step}")
                return LOST
            return 0
    print("no checkpoint loads")
    return NO_START


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["setup"]:
            setup()
        case ["run" | "run-repaired" as action]:
            run(repaired=action == "run-repaired")
        case ["check"]:
            sys.exit(check())
        case _:
            sys.exit(__doc__)
