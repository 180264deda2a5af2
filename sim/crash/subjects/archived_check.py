"""Starts a program on a folder that a power cut has damaged, and reads the keys that it has acknowledged.

This file is copied into an archive, and runs there without the package that it comes from. It needs only Python, the program and
its client library. The class in `files/` says how to start and to ask the program."""

import hashlib
import importlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
import types
from pathlib import Path
from typing import Any

LOST, NO_START, BROKEN_SET_UP = 10, 11, 2
SETTLE_S = 2.0
KEYS_AT_ONCE = 10


def digest(value: object) -> str:
    return hashlib.sha256(repr(value).encode()).hexdigest()[:16]


def load_system(plan: dict[str, Any], folder: Path) -> tuple[Any, Any]:
    """Returns the system and its node. The class imports its base from a package, for which `contract.py` stands in."""
    sys.path.insert(0, str(folder))
    contract = importlib.import_module("contract")
    package = types.ModuleType("ridethrough")
    shipped = [folder / file for file in plan["shipped"]]
    vars(package).update(vars(contract), SystemNode=contract.Node, systems=package)
    package.__path__ = [str(file.parent) for file in shipped]
    sys.modules.update(dict.fromkeys(("ridethrough", "ridethrough.systems", "sim", "sim.systems"), package))
    sys.modules["sim.systems.system"] = contract
    sys.path[:] = [entry for entry in sys.path if entry != str(folder)]  # the user's module may be named like this file
    for file in shipped:  # `ridethrough.systems` has their names, such as `Valkey`
        module = importlib.import_module(f"sim.systems.{file.stem}")
        vars(package).update({name: value for name, value in vars(module).items() if not name.startswith("_")})

    system = getattr(importlib.import_module(plan["module"]), plan["class"])()
    return system, contract.Node(1, plan["host"], tuple(plan["ports"]), folder / "data", folder / "config")


def read_all(system: Any, node: Any, keys: list[str]) -> dict[str, object]:
    connection = system.connect(node)
    try:
        if not system.ready(connection):
            raise ConnectionError("the program is not ready")
        found: dict[str, object] = {}
        for start in range(0, len(keys), KEYS_AT_ONCE):
            found.update(system.read_many(connection, keys[start : start + KEYS_AT_ONCE]))
        return found
    finally:
        system.close(connection)


def judge(plan: dict[str, Any], system: Any, node: Any, program: "subprocess.Popen[bytes]") -> int:
    deadline, problem = time.monotonic() + plan["timeout_s"], ""
    allowed = plan["allowed"]
    while time.monotonic() < deadline and program.poll() is None:
        try:
            found = read_all(system, node, list(allowed))
            if any(digest(found.get(key)) not in allowed[key] for key in allowed):
                time.sleep(SETTLE_S)  # it may call itself ready before it has applied its whole log
                found = read_all(system, node, list(allowed))
        except Exception as error:
            problem = f"{type(error).__name__}: {error}"
            time.sleep(0.1)
            continue
        wrong = [key for key in allowed if digest(found.get(key)) not in allowed[key]]
        for key in wrong[:10]:
            print(f"{key} is missing" if found.get(key) is None else f"{key} has an older or a wrong value")
        print(f"{len(wrong)} of {len(allowed)} keys do not have the value that was acknowledged.")
        return LOST if wrong else 0
    print(f"The program has ended with exit code {program.poll()}." if program.poll() is not None else f"No answer: {problem}")
    return NO_START


def main() -> int:
    folder = Path(__file__).absolute().parent
    plan = json.loads((folder / "plan.json").read_text())
    try:
        system, node = load_system(plan, folder)
        command = [str(word) for word in system.command(node, [node])]
        command = [str(folder / plan["moved"][word]) if word in plan["moved"] else word for word in command]
        command[0] = shutil.which(command[0]) or shutil.which(command[0], path="/usr/sbin:/sbin") or command[0]
        program = subprocess.Popen(command, start_new_session=True)
    except Exception as error:
        print(f"The program cannot be started here: {type(error).__name__}: {error}")
        return BROKEN_SET_UP
    try:
        return judge(plan, system, node, program)
    finally:
        if program.poll() is None:
            os.killpg(program.pid, signal.SIGKILL)


if __name__ == "__main__":
    sys.exit(main())
