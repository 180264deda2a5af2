"""The command that runs a node (docs/reference/node-command.md).

Exit codes: 0 after an orderly shutdown. 1 if the node had to stop, for example because its disk failed or a safety invariant was
violated. 2 if it could not start: invalid configuration or certificates, a port in use, or a journal that is missing, damaged or
belongs to another node.
"""

import contextlib
import gc
import resource
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, NoReturn

import click

from node.io.terminal import echo

# `node.io.logs` must be imported before all other modules that use structlog, because it makes the import of structlog faster.
from node.io.logs import set_up_logging, structlog  # isort: skip

import trio

from consensus.raft import SafetyViolation
from node import cache
from node.disk import DiskError
from node.io import compiled_modules
from node.io.config.config import ConfigError, Log, NodeConfig
from node.io.config.file import load
from node.io.disk.file_system import data_warnings
from node.io.file_lookup import explain
from node.io.security.certificates import CertificateError
from node.io.security.credentials import Credentials
from node.io.server.ports import client_limits
from node.io.server.recovery import NodeFailed, declare_lost
from node.io.server.server import Node
from node.io.server.tuning import ask_for_short_slices, keep_free_memory, return_free_memory
from node.storage.journal import JournalError
from node.storage.snapshot import SnapshotError
lazy from node.ranking.compiling import compiler

REOPEN_SIGNALS: Final = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
"""Signals that tools for log rotation send. By default, each would end the process without a word."""


def fail(code: int, error: BaseException | str) -> NoReturn:
    """Print the error and exit with `code`."""
    echo(f"ridethrough: {error}", err=True)
    sys.exit(code)


def settle() -> None:
    """Turn on the garbage collector, but exclude all objects that exist now. Called when the node has loaded everything. Scanning
    these objects would block the node for as long as an election timeout."""
    return_free_memory()
    gc.freeze()
    gc.enable()


async def serve(node: Node, reopen_log: Callable[[], None] = lambda: None) -> None:
    """Run a node until SIGTERM or SIGINT. `reopen_log` is called after each of `REOPEN_SIGNALS`."""
    log = structlog.get_logger()
    async with trio.open_nursery() as nursery:

        async def wait_for_signal() -> None:
            with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT, *REOPEN_SIGNALS) as signals:
                async for number in signals:
                    if number not in REOPEN_SIGNALS:
                        node.leave()
                        continue
                    try:
                        reopen_log()
                    except OSError as error:
                        log.error("log_not_reopened", signal=signal.Signals(number).name, reason=str(error))
                    else:
                        log.info("log_reopened", signal=signal.Signals(number).name)

        nursery.start_soon(wait_for_signal)
        await node.run()
        nursery.cancel_scope.cancel()


@click.command(
    help="Run one node of a cluster until SIGTERM or SIGINT. You need this command only for a supervisor of your own, "
    "because `ridethrough cluster` otherwise starts the nodes for you.",
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.option(
    "--config", "path", type=click.Path(path_type=Path), help="The node's config.toml. Required, except with --compile."
)
@click.option("--check", is_flag=True, help="Only check the configuration and its certificates.")
@click.option(
    "--compile",
    "only_compile",
    is_flag=True,
    help="Only compile the ranking model into the cache folder, so that a node starts without that pause.",
)
@click.option(
    "--declare-lost",
    "lost",
    is_flag=True,
    help="Only declare that the disk of this stopped BFT node was lost or restored from a copy. At its next start, the "
    "node fetches the state from the other members.",
)
@click.option(
    compiled_modules.INTERPRETED,
    is_flag=True,
    expose_value=False,  # `node.io.__main__` has acted on it
    help="Run the Python sources, even if the installation has compiled modules.",
)
def main(path: Path | None, check: bool, only_compile: bool, lost: bool) -> None:
    if only_compile and (path is not None or check or lost):
        raise click.UsageError("--compile takes no other option")
    if check and lost:
        raise click.UsageError("give either --check or --declare-lost")
    if only_compile:
        compile_model()
    elif path is None:
        raise click.UsageError("Missing option '--config'.")
    elif lost:
        declare(path)
    else:
        run(path, check)


def declare(path: Path) -> None:
    """Declare the disk of the node with the configuration file `path` lost. Exits the process with code 2 if that fails."""
    try:
        config, _ = load(path)
        declare_lost(config)
    except (ConfigError, NodeFailed) as error:
        fail(2, error)
    echo(f"{config.node} is declared lost. At its next start it sets its files aside, and signs nothing until it has rejoined.")


def compile_model() -> None:
    """Put the model's machine code into the preferred cache folder, so that a node does not have to compile it when it starts."""
    folder = next(cache.folders(), None)
    if folder is None:
        fail(2, f"this user has no home folder; set {cache.VARIABLE} to a folder for the compiled model")
    try:
        folder.mkdir(parents=True, exist_ok=True)  # first, so that a wrong path is reported before half a minute of work
        is_stored = compiler.store(folder)
    except OSError as error:
        fail(2, f"{folder}: cannot store the compiled model ({error.strerror or error}); set {cache.VARIABLE} to another folder")
    echo(f"the compiled ranking model is in {folder}" if is_stored else "this installation has the compiled ranking model")


def check_http_certificates(config: NodeConfig) -> None:
    """Exit the process with code 2 if the HTTP server could not use the files of [http_tls]."""
    if config.http_tls is not None:
        try:
            Credentials(config.http_tls)
        except CertificateError as error:
            fail(2, f"[http_tls] {error}")


def open_log(settings: Log) -> Callable[[], None]:
    """Like `set_up_logging`, but exits the process with code 2 if the file cannot be opened."""
    try:
        return set_up_logging(settings)
    except OSError as error:
        fail(2, f"{settings.file}: cannot open the log ({(error.strerror or str(error)).lower()}); see [log]")


type MakeNode = Callable[[NodeConfig, Callable[[], None]], Node]
"""Creates a node from its configuration. The node calls the second argument when it has loaded everything."""


def run(path: Path, check: bool = False, make: MakeNode = Node) -> None:
    """Run a node with the configuration file `path` until a signal stops it. Exits the process with an error code if the node
    cannot start or fails. `check`: only check the file. `make`: creates the node."""
    try:
        config, warnings = load(path)
    except ConfigError as error:
        fail(2, error)
    warnings += data_warnings(config.data)
    # Many systems allow a process 1,024 open files by default. HTTP connections alone may need that many.
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    if check:
        check_http_certificates(config)
        try:
            warnings += filter(None, [client_limits(config).warning])
        except NodeFailed as error:
            warnings.append(str(error))  # no error, because the node may be started with another limit
        for warning in warnings:
            echo(f"warning: {warning}")
        echo(f"{path}: valid, {len(warnings)} warnings")
        return
    reopen_log = open_log(config.log)

    def reopen_quietly(*_: object) -> None:  # until `serve` handles these signals; the interrupted code may be logging
        with contextlib.suppress(OSError):
            reopen_log()

    for number in REOPEN_SIGNALS:
        signal.signal(number, reopen_quietly)
    log = structlog.get_logger()
    for warning in warnings:
        log.warning("config", warning=warning)
    if reason := compiled_modules.why_unusable():
        log.warning("interpreted", note=f"{reason}, so this node runs the Python sources, which are slower")
    # The threads for HTTP and for the disk must release the interpreter lock after half a millisecond, because the main
    # thread sends heartbeats.
    sys.setswitchinterval(0.0005)
    ask_for_short_slices()
    keep_free_memory()
    try:
        node = make(config, settle)
    except (DiskError, JournalError, SnapshotError, CertificateError, NodeFailed) as error:
        log.error("cannot_start", reason=str(error))
        fail(2, error)
    except OSError as error:
        log.error("cannot_start", reason=explain(error))
        fail(2, explain(error))
    # These handlers are for signals that arrive before `serve` handles them. The node checks `leaving` when its main loop starts.
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: setattr(node, "leaving", True))
    try:
        node.reactor.host(serve, node, reopen_log)
    except BaseException as error:
        end_badly(log, error)


def end_badly(log: Any, error: BaseException) -> NoReturn:
    """Log and print why the node has stopped, and exit with the matching code."""
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    if isinstance(error, NodeFailed):
        log.error("cannot_start" if error.code == 2 else "stopped", reason=str(error))
        fail(error.code, error)
    if isinstance(error, SafetyViolation | AssertionError):
        log.critical("safety_violation", reason=str(error), exc_info=error)
        fail(1, f"a safety invariant is violated: {error}. The node stops; keep its folder")
    log.critical("crashed", reason=repr(error), exc_info=error)
    fail(1, f"unexpected: {error!r}. The node stops; the log has the details")
