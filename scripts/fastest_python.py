"""Prints the Python with which `make` sets up the virtual environment. `make PYTHON=...` names another one.

Usually this is `python3`, which runs this script. But pyenv and a plain `./configure` build Python without profile-guided
optimisation, and nodes then need up to a fifth more CPU time. Linux distributions optimise theirs. So in that case the
system's Python is taken, if it has the same minor version and everything that the project needs.
"""

import subprocess
import sys
import sysconfig

USUAL = "python3"
SYSTEM = "/usr/bin/python3"
COMPLETE = """
import ensurepip, os, ssl, sys, sysconfig
assert os.path.isfile(os.path.join(sysconfig.get_path("include"), "Python.h"))
print(sys.version_info[:2])
"""
"""A program that prints the version, or fails if something is missing for virtual environments, TLS or compiling."""


def choose(configured_with: str, system: str = SYSTEM) -> str:
    """Returns the command of a Python. `configured_with`: the options with which the running one was built."""
    if "--enable-optimizations" in configured_with:
        return USUAL
    try:
        version = subprocess.run([system, "-I", "-c", COMPLETE], capture_output=True, text=True, check=False).stdout
    except OSError:
        return USUAL
    return system if version.strip() == str(sys.version_info[:2]) else USUAL


if __name__ == "__main__":
    print(choose(sysconfig.get_config_var("CONFIG_ARGS") or ""))
