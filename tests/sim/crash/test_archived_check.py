"""An archive's `check.py` loads a user's class without this project."""

import inspect
import shutil
import subprocess
import sys

import pytest

from ridethrough import System
from ridethrough.systems import Valkey
from sim.crash.subjects import archived_check

LOAD = """
import check, inspect, pathlib
plan = {"module": "mine", "class": "Mine", "host": "127.0.0.1", "ports": [1], "shipped": ["files/valkey.py"]}
system, node = check.load_system(plan, pathlib.Path("archive").absolute())
print(inspect.getfile(type(system).__base__))
"""


@pytest.mark.process
@pytest.mark.parametrize(
    "imports",
    [
        "from ridethrough import SystemNode\nfrom ridethrough.systems import Command, Valkey, server_program",
        "from ridethrough import systems\nValkey = systems.Valkey",
        "from sim.systems.system import Command, Node\nfrom sim.systems.valkey import Valkey",
    ],
    ids=["names", "module", "inner paths"],
)
def test_a_class_that_extends_a_shipped_system_is_loaded_from_the_archives_copies(imports, tmp_path):
    (tmp_path / "archive/files").mkdir(parents=True)
    shutil.copy(inspect.getfile(System), tmp_path / "archive/contract.py")
    shutil.copy(inspect.getfile(Valkey), tmp_path / "archive/files")
    shutil.copy(archived_check.__file__, tmp_path / "check.py")
    (tmp_path / "mine.py").write_text(f"{imports}\nclass Mine(Valkey): ...")

    done = subprocess.run([sys.executable, "-c", LOAD], cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)

    assert done.returncode == 0, done.stderr
    assert done.stdout.strip() == str(tmp_path / "archive/files/valkey.py")
