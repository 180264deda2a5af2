"""Runs the commands of `cluster` and `model`, in a new process or inside this one."""

import contextlib
import io
import json
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from sim.cli.cluster import command
from sim.cli.groups import entries
from sim.cli.model import command as model_command

ROOT = Path(__file__).parents[2]
STANDIN = json.dumps([sys.executable, str(ROOT / "tests" / "sim" / "local" / "standin.py"), "{config}"])


def is_of_the_model(args: Sequence[str]) -> bool:
    return bool(args) and args[0] in entries(model_command.SECTIONS)


class Cli:
    """Runs commands on the cluster in one folder. The first word says which of the two tools has the command."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.program = str(ROOT / "scripts" / "cluster.py")

    def __call__(self, *args: str, code: int = 0) -> subprocess.CompletedProcess[str]:
        tool = ["-m", "ridethrough", "model"] if is_of_the_model(args) else [str(ROOT / "scripts" / "cluster.py")]
        done = subprocess.run(
            [sys.executable, *tool, *args],
            capture_output=True,
            text=True,
            timeout=60,
            env={**os.environ, "RIDETHROUGH_CLUSTER": str(self.folder), "COLUMNS": "160"},
        )
        assert done.returncode == code, (args, done.returncode, done.stdout, done.stderr)
        assert "Traceback" not in done.stderr
        return done

    def json(self, *args: str, code: int = 0) -> Any:
        return json.loads(self(*args, "--json", code=code).stdout)

    def inside(self, *args: str, code: int = 0) -> subprocess.CompletedProcess[str]:
        """Run a command in this process, because a new one needs half a second to start."""
        out, err = io.StringIO(), io.StringIO()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(sys, "argv", [self.program, *args])
            patch.setenv("RIDETHROUGH_CLUSTER", str(self.folder))
            with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err), pytest.raises(SystemExit) as end:
                (model_command if is_of_the_model(args) else command).start()
        done = subprocess.CompletedProcess(args, int(end.value.code or 0), out.getvalue(), err.getvalue())
        assert done.returncode == code, (args, done.returncode, done.stdout, done.stderr)
        return done
