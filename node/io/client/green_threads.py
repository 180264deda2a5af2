"""Notices that gevent or eventlet has patched the standard library, which keeps a blocking client from working.

The client's trio loop needs a real thread and the system's `epoll` or `kqueue`, and it passes results through a queue. These
libraries replace all three. Without a check, the call would hang, or end in an error deep inside trio.
"""

import _thread
import queue
import select
import socket
from typing import Final

from node.io.client.types import ClientError

_LIBRARIES: Final = ("gevent", "eventlet")


def refuse() -> None:
    """Raise ClientError if a patch is in place with which a blocking client cannot work."""
    needed: list[object] = [_thread.start_new_thread, queue.SimpleQueue]
    if not hasattr(select, "epoll") and not hasattr(select, "kqueue"):
        needed.append(select.select)
    if library := _patched_by(*needed):
        raise ClientError(_explanation(library))


def likely_cause() -> str:
    """Return the continuation of an error message about a background thread that has failed, or nothing. Patched sockets alone
    are not refused in advance, because those of gevent work if trio is imported after the patch."""
    library = _patched_by(socket.socket, select.select, _thread.start_new_thread)
    return f"; {_explanation(library)}" if library else ""


def _patched_by(*objects: object) -> str | None:
    packages = [str(getattr(one, "__module__", "")).partition(".")[0] for one in objects]
    return next((library for library in _LIBRARIES if library in packages), None)


def _explanation(library: str) -> str:
    return (
        f"SyncFeed and SyncClient cannot run in this process, because {library} has monkey-patched the standard library, and they"
        " need real threads and sockets. Use workers with threads (gunicorn --worker-class gthread, celery --pool threads), or"
        f" call the nodes over HTTP, which works under {library} (docs/how-to/use-http.md)"
    )
