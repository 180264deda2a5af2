"""Finds a system by the name that `--system` was given."""

import importlib
import inspect
import math
import sys
from pathlib import Path
from typing import Final

from consensus.signatures import signature_of
from sim.systems.system import System, SystemUnavailable, offers
lazy from node.io.config import plugins

SHIPPED: Final = {
    "sqlite": "sqlite:Sqlite",
    "sqlite-no-sync": "sqlite:SqliteNoSync",
    "etcd": "etcd:Etcd",
    "etcd-no-fsync": "etcd:EtcdNoFsync",
    "etcd-serializable": "etcd:EtcdSerializable",
    "nats": "nats:Nats",
    "nats-default-sync": "nats:NatsDefaultSync",
    "valkey": "valkey:Valkey",
    "valkey-everysec": "valkey:ValkeyEverysec",
    "postgres": "postgres:Postgres",
    "postgres-async-commit": "postgres:PostgresAsyncCommit",
    "ridethrough": "ridethrough:Ridethrough",
}
"""The name of each shipped system, and its class in this package."""
_LIBRARIES: Final = {"nats": "nats-py", "pg8000": "pg8000", "redis": "redis"}
"""The client libraries of shipped systems, and their names on PyPI."""


def find(spec: str) -> System:
    """Return the system with a shipped name or with the name `module:Class`, ready to be started. The module may be in the
    current folder. Raises SystemUnavailable, also if a program or library is missing."""
    kind = _own(spec) if ":" in spec or spec.endswith(".py") else shipped(spec)
    try:
        system = kind()
        _check_attributes(system)
        system.check()
    except SystemUnavailable as error:
        raise SystemUnavailable(f"system {spec!r}: {error}") from None
    except (Exception, SystemExit) as error:
        raise SystemUnavailable(f"system {spec!r} cannot be made: {type(error).__name__}: {error}") from error
    return system


def named(system: str | System | type[System]) -> tuple[str, System]:
    """Like `find`, but also takes a class or an object. Returns its name for `--system`, too."""
    if isinstance(system, str):
        return system, find(system)
    made = system() if isinstance(system, type) else system
    if not isinstance(made, System):
        raise SystemUnavailable(f"{system!r} is no ridethrough.System")
    _check_attributes(made)
    made.check()
    module = type(made).__module__
    return f"{Path(sys.argv[0]).stem if module == '__main__' else module}:{type(made).__name__}", made


def shipped(name: str) -> type[System]:
    """Return the class of a shipped system, whether or not its program is installed. Raises SystemUnavailable."""
    if name not in SHIPPED:
        raise SystemUnavailable(f"no system {name!r}: give one of {', '.join(SHIPPED)}, or your own as module:Class")
    module, _, attribute = SHIPPED[name].partition(":")
    try:
        kind: type[System] = getattr(importlib.import_module(f"sim.systems.{module}"), attribute)
    except ModuleNotFoundError as error:
        if error.name == "_sqlite3":
            raise SystemUnavailable(
                f"system {name!r} needs the module sqlite3, but this Python ({sys.executable}) was built without it; install "
                "libsqlite3-dev (its name on Debian) and build Python again"
            ) from None
        library = _LIBRARIES.get(str(error.name).partition(".")[0], error.name)
        raise SystemUnavailable(
            f"system {name!r} needs the Python package {library}, which the extra `systems` installs: pip install {library}"
        ) from None
    return kind


def _own(spec: str) -> type[System]:
    module, _, name = spec.partition(":")
    if module.endswith(".py") or "/" in module or not name:
        stem = module.rpartition("/")[2].removesuffix(".py")
        raise SystemUnavailable(
            f"system {spec!r}: write {stem}:{name or 'Class'}, and run the command in the folder of {stem}.py"
        )
    try:
        kind = plugins.load(spec, "system")
    except plugins.PluginError as error:
        raise SystemUnavailable(str(error)) from None
    if not (inspect.isclass(kind) and issubclass(kind, System)):
        raise SystemUnavailable(f"system {spec!r}: {name} must be a subclass of ridethrough.System")
    if inspect.isabstract(kind):
        raise SystemUnavailable(f"system {spec!r}: {name} has no method {', '.join(sorted(kind.__abstractmethods__))}")
    for method, model in inspect.getmembers(System, inspect.isfunction):
        _check_method(spec, kind, method, list(signature_of(model).parameters))
    return kind


def _check_method(spec: str, kind: type[System], name: str, parameters: list[str]) -> None:
    """A method that cannot be called would look like a program that never answers, and a coroutine like an acknowledgement."""
    method = inspect.getattr_static(kind, name)
    if isinstance(method, staticmethod | classmethod):
        method, parameters = getattr(kind, name), parameters[1:]
    if inspect.iscoroutinefunction(method) or inspect.isgeneratorfunction(method):
        raise SystemUnavailable(f"system {spec!r}: {name} must be an ordinary method, without `async` or `yield`")
    try:
        signature_of(method).bind(*parameters)
    except TypeError:
        raise SystemUnavailable(f"system {spec!r}: {name} must be a method `{name}({', '.join(parameters)})`") from None


def _check_attributes(system: System) -> None:
    if type(system.nodes) is not int or system.nodes < 1:
        raise SystemUnavailable(f"`nodes` must be a whole number from 1, not {system.nodes!r}")
    if not hasattr(system.programs, "items"):
        raise SystemUnavailable(f"`programs` must be a dictionary such as {{'etcd': 'etcd-server'}}, not {system.programs!r}")
    limit_s = system.recovery_s
    if limit_s is not None and (type(limit_s) not in (int, float) or not 0 < limit_s < math.inf):
        raise SystemUnavailable(f"`recovery_s` must be a number of seconds above 0, or None, not {limit_s!r}")
    if not isinstance(system.reads_own_copy, bool):
        raise SystemUnavailable(f"`reads_own_copy` must be True or False, not {system.reads_own_copy!r}")
    if offers(system, "promote") and not offers(system, "leads"):
        raise SystemUnavailable("`promote` is called when the leader has failed, so it needs the method `leads`")
    for name in ("promise", "settings"):
        if not isinstance(getattr(system, name), str):
            raise SystemUnavailable(f"`{name}` must be a string")
