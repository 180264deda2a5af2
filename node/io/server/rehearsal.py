"""Tries what a node needs in order to start, while another process of that node is still running:

    python -m node.io.server.rehearsal CONFIG [PORT]...

The installer runs this with the user and the restrictions of the service, before it stops the running node. Unlike the option
`--check`, it therefore judges the rights of this process. It does not read the node's data. The ports are those that the running
node will give up.
"""

import errno
import os
import sys
from collections.abc import Collection
from pathlib import Path

import trio

from node.io.config.config import ConfigError, NodeConfig
from node.io.config.file import load
from node.io.disk.file_system import data_warnings
from node.io.file_lookup import explain, is_dir
from node.io.server.command import check_http_certificates, fail, open_log
from node.io.server.ports import bind, client_limits
from node.io.server.recovery import NodeFailed
from node.io.terminal import echo


def rehearse(path: Path, held_ports: Collection[int]) -> None:
    """Exit the process with code 2 if a node with the configuration file `path` could not start. Prints the warnings."""
    try:
        config, warnings = load(path)
        client_limits(config)
        trio.run(_try_addresses, config, held_ports)
    except (ConfigError, NodeFailed) as error:
        fail(2, error)
    check_http_certificates(config)
    try:
        is_usable = _is_usable(config.data)
    except OSError as error:
        fail(2, explain(error))
    if not is_usable:
        fail(2, f"{config.data}: the data folder is missing or empty, or this user cannot write to it; see the key `data`")
    open_log(config.log)
    for warning in warnings + data_warnings(config.data):
        echo(f"warning: {warning}", err=True)


def _is_usable(data: Path) -> bool:
    if not (is_dir(data) and os.access(data, os.R_OK | os.W_OK | os.X_OK)):
        return False
    return any(path.name != "lost+found" for path in data.iterdir())


async def _try_addresses(config: NodeConfig, held_ports: Collection[int]) -> None:
    """Raises NodeFailed."""
    for key, address in (("listen", config.listen), ("http", config.http)):
        if address is None:
            continue
        try:
            for listener in await bind(address, key):
                await listener.aclose()
        except NodeFailed as failure:
            # The kernel checks the address and the right to the port before it finds that the port is taken.
            is_taken = getattr(failure.__cause__, "errno", None) == errno.EADDRINUSE
            if not (is_taken and address.port in held_ports):
                raise


if __name__ == "__main__":
    rehearse(Path(sys.argv[1]), [int(port) for port in sys.argv[2:]])
