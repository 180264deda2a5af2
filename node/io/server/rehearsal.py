"""Tries what a node needs in order to start, while another process of that node is still running:

    python -m node.io.server.rehearsal CONFIG

The installer runs this with the user and the restrictions of the service, before it stops the running node. Unlike the option
`--check`, it therefore judges the rights of this process. It neither reads the node's data nor opens its ports.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

from node.io.config.config import ConfigError
from node.io.config.file import load
from node.io.server.command import check_http_certificates, fail, open_log
from node.io.server.ports import client_limits
from node.io.server.recovery import NodeFailed


def rehearse(path: Path) -> None:
    """Exit the process with code 2 if a node with the configuration file `path` could not start."""
    try:
        config, _ = load(path)
        client_limits(config)
    except (ConfigError, NodeFailed) as error:
        fail(2, error)
    check_http_certificates(config)
    if not (config.data.is_dir() and os.access(config.data, os.R_OK | os.W_OK | os.X_OK)):
        fail(2, f"{config.data}: the data folder is missing, or this user cannot write to it; see the key `data`")
    open_log(config.log)


if __name__ == "__main__":
    rehearse(Path(sys.argv[1]))
