"""Separates the trio loop of a child from that of its parent, after a fork inside a task.

Both loops wait on one epoll object, which reports each event only once. So a child that merely leaves its `async with` blocks
would take away events for which the parent's client waits. trio has no public way to prevent that.
"""

import os
import select
import socket
from typing import Any

import trio


def separate() -> None:
    """Give this thread's loop an epoll object and wake-up sockets of its own, under the numbers of the inherited ones."""
    if not hasattr(select, "epoll"):
        return  # a child inherits no kqueue
    core: Any = vars(trio)["_core"]
    runner = core._run.GLOBAL_RUN_CONTEXT.runner
    io, wakeup = runner.io_manager, runner.entry_queue.wakeup
    for inherited, own in zip((wakeup.wakeup_sock, wakeup.write_sock), socket.socketpair(), strict=True):
        with own:
            own.setblocking(False)
            os.dup2(own.fileno(), inherited.fileno(), inheritable=False)
    wakeup.wakeup_thread_and_signal_safe()  # the inherited sockets may have held a wake-up
    with select.epoll() as epoll:
        for descriptor, waiters in io._registered.items():
            if waiters.current_flags:
                epoll.register(descriptor, waiters.current_flags | select.EPOLLONESHOT)
        os.dup2(epoll.fileno(), io._epoll.fileno(), inheritable=False)
