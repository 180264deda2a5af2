"""The one place that refuses real processes on other systems. Simulation must never depend on this check."""

import sys
from collections.abc import Callable
from typing import Any, NoReturn

from node.admin.errors import ClusterError


def refusal(what: str) -> str:
    """Return the sentence for other systems. `what`: its subject, such as `LocalCluster`."""
    return (
        f"{what} needs Linux, because it works with real processes, and this system is {sys.platform}; use virtual time "
        "(VirtualCluster, or a drill with --world virtual), or Linux in WSL, a container or a virtual machine"
    )


def require_linux(what: str, error: Callable[[str], BaseException] = ClusterError) -> None:
    """Raise `error` with the `refusal` on any other system."""
    system: str = sys.platform
    if system != "linux":
        raise error(refusal(what))


def stand_in(name: str, error: Callable[[str], Exception] = ClusterError) -> type:
    """Return a class that raises `error` when it is called. It takes the place of a public class or function on Windows, where
    the code of real processes cannot be imported. So a script that names both kinds of cluster still runs there."""

    def refuse(*_: Any, **__: Any) -> NoReturn:
        raise error(refusal(name))

    return type(name, (), {"__new__": refuse, "__doc__": refusal(name)})
