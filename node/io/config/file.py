"""Reads a node's `config.toml`, and checks it.

All problems of a file are reported together. Each problem names the key, what is wrong, and what would be right.
"""

from __future__ import annotations

import dataclasses
import tomllib
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, TypeVar, cast

from consensus.bft.committee import Committee, CommitteeError
from consensus.hashing import BLOCK_KINDS, SHA256
from consensus.quorum import majority
from consensus.raft.membership import read_texts
from node.formats import take_version
from node.io.config import plugins
from node.io.config.config import (
    BFT,
    EPOCH,
    MACHINES,
    PROTOCOLS,
    RAFT,
    Address,
    CommitteeConfig,
    ConfigError,
    Limits,
    Log,
    Member,
    NodeConfig,
    Serving,
    Storage,
    Timing,
    TlsFiles,
    parse_address,
)
from node.io.security import certificates, keys, tls_files
from node.io.toml_table import Table

_LOG_LEVELS: Final = ("debug", "info", "warning", "error")

FORMAT: Final = 1
"""Version of a node's configuration and of `client.toml`. It is not written into them, because released nodes and clients refuse
keys that they do not know."""


def load(path: Path, *, check_files: bool = True) -> tuple[NodeConfig, list[str]]:
    """Read and check a configuration file. Returns the configuration, and warnings for the operator, one sentence each.

    `check_files`: also check the files in [tls] and, with BFT, the signing key. They must be readable, match each other, and
    belong to this cluster and node. An expired certificate is only a warning. The files in [http_tls] only have to exist. Raises
    ConfigError with all problems found."""
    problems: list[str] = []
    warnings: list[str] = []
    config = _read_config(Table(parse(path), problems), path.parent)
    if config is None or problems:
        raise ConfigError(path, problems)
    if check_files:
        _check_tls_files(config, problems, warnings)
        if config.committee is not None:
            _check_signing_key(config.committee.key, config.me, problems, warnings)
    if problems:
        raise ConfigError(path, problems)
    config = dataclasses.replace(config, source=path)
    names = [member.id for member in config.members]
    if plugins.is_plugin(config.protocol):
        return config, warnings + _plugin_domain_warnings(config)
    quorum = majority(names) if config.committee is None else config.bft_committee().quorum
    warnings += _domain_warnings(config.members, quorum, even=config.committee is None)
    domains = {member.domain for member in config.members}
    if config.storage.commit_domains == len(domains) > 1:
        warnings.append(
            f"storage.commit_domains: each write must be in all {len(domains)} power domains; while one of them has no power,"
            " nothing can be written"
        )
    return config, warnings


def parse(path: Path) -> dict[str, Any]:
    """Return the content of a TOML file. Raises ConfigError if it cannot be read."""
    try:
        values = tomllib.loads(path.read_text(encoding="utf-8"))
    except OSError as error:
        raise ConfigError(path, [f"cannot be read: {(error.strerror or str(error)).lower()}"]) from None
    except UnicodeDecodeError as error:
        raise ConfigError(path, [f"not UTF-8 text at byte {error.start}; a TOML file must be UTF-8"]) from None
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(path, [f"not TOML: {error}"]) from None
    try:
        take_version("this file", values, FORMAT)
    except ValueError as error:
        raise ConfigError(path, [str(error)]) from None
    return values


# ------------------------------------------------------------------------------------------------ sections


def _read_config(top: Table, base: Path) -> NodeConfig | None:
    """Read all sections, and add what is wrong to `top.problems`. Returns None if anything is wrong. `base`: the folder that
    relative paths start at."""
    cluster = read_checked(top, "cluster", certificates.is_cluster_id, certificates.CLUSTER_FORM)
    node = read_checked(top, "node", certificates.is_name, certificates.NAME_FORM)
    listen = _address(top, "listen", required=True)
    http = _address(top, "http", required=False)
    data = top.text("data")
    protocol = built_in_or_plugin(top, "protocol", PROTOCOLS, RAFT)
    machine = built_in_or_plugin(top, "machine", MACHINES, "ranking")
    tls = read_tls(top.table("tls", required=True), base)
    http_tls = read_tls(top.table("http_tls"), base) if top.has("http_tls") else None
    http_names = top.texts("http_names")
    battery = _path(top, "battery", base)
    priority = top.integer("priority", 1, 1, 100)
    witness = top.boolean("witness", False)
    founders = top.texts("founders")
    operator = read_checked(top, "operator", certificates.is_name, certificates.NAME_FORM, "default")
    members = read_members(top, node, protocol)
    committee = _committee(top, base, cluster, protocol, members)
    timing = _numbers(top.table("timing"), Timing)
    limits = _numbers(top.table("limits"), Limits)
    table = top.table("storage")
    archive, platter = table.boolean("archive", False), _path(table, "platter", base)
    storage = _numbers(table, Storage, archive=archive, platter=platter, hash=table.choice("hash", tuple(BLOCK_KINDS), SHA256))
    table = top.table("serving")
    switches = {name: table.boolean(name, True) for name in ("refuse_late", "cheaper")}
    serving = _numbers(table, Serving, **switches)
    table = top.table("log")
    log = Log(table.choice("level", _LOG_LEVELS, "info"), _path(table, "file", base))
    table.finish()
    top.finish()
    _check_timing(timing, top.problems)
    _check_http(top, http, listen)
    _check_founders(top, founders)
    if founders and protocol != RAFT:
        top.problem(
            "founders", f"only a Raft cluster can change its members, and so have founders; the protocol here is {protocol}"
        )
    if witness and protocol != RAFT:
        top.problem("witness", f"only a Raft cluster can have witnesses; the protocol here is {protocol}")
    _check_plugins(top, protocol, machine, members)
    _check_commit_domains(storage.commit_domains, protocol, members, top.problems)
    if top.problems or listen is None or tls is None:
        return None
    return NodeConfig(
        cluster, node, listen, base / data, tls, members,
        http=http, http_tls=http_tls, http_names=http_names, battery=battery, priority=priority, witness=witness,
        founders=founders, operator=operator, protocol=protocol,
        machine=machine, committee=committee, timing=timing, limits=limits, storage=storage, serving=serving, log=log,
    )  # fmt: skip


def built_in_or_plugin(top: Table, key: str, built_in: tuple[str, ...], default: str) -> str:
    """Read the name of a protocol or state machine. A plugin is not loaded."""
    name: str = top.text(key, default)
    return name if plugins.is_plugin(name) else top.choice(key, (*built_in, "module:Class"), default)


def _check_plugins(top: Table, protocol: str, machine: str, members: tuple[Member, ...]) -> None:
    """Check the plugins that the file names. This runs their code."""
    if members:  # otherwise their absence has been recorded as a problem
        for key, text in plugins.problems(protocol, machine, [member.id for member in members]).items():
            top.problem(key, text)


def _check_timing(timing: Timing, problems: list[str]) -> None:
    if timing.election_ms <= 2 * timing.heartbeat_ms:
        problems.append(
            f"timing.election_ms: {timing.election_ms} leaves no room for a lost heartbeat; it must be more than twice"
            f" timing.heartbeat_ms, so at least {2 * timing.heartbeat_ms + 1}"
        )
    if timing.fresh_ms <= timing.barrier_ms:
        problems.append(
            f"timing.fresh_ms: {timing.fresh_ms} is too short: the age of the state is checked less often; it must be more"
            f" than timing.barrier_ms ({timing.barrier_ms})"
        )


def _check_http(top: Table, http: Address | None, listen: Address | None) -> None:
    if http is None:
        return
    if listen is not None and _collide(http, listen):
        top.problem("http", f"{http} is also the address in `listen`; give http its own port")
    if not http.is_loopback and not top.has("http_tls"):
        top.problem(
            "http",
            f"{http} is not loopback, so plain HTTP is refused; use 127.0.0.1, or add [http_tls] with"
            " ca, certificate and key (client certificates are then required)",
        )


def read_checked(table: Table, key: str, accepts: Callable[[str], bool], form: str, default: str = "") -> str:
    """Read a text for which `accepts` must be true. `form`: describes the right form. `default`: the value if the key is missing.
    Without a default, the key is required."""
    value: str = table.text(key, default) if default else table.text(key)
    if value and not accepts(value):
        table.problem(key, f"{value!r} is invalid; it must be {form}")
    return value


def _path(table: Table, key: str, base: Path) -> Path | None:
    text = table.text(key, None)
    return None if text is None else base / text


def _address(table: Table, key: str, *, required: bool) -> Address | None:
    text = table.text(key) if required else table.text(key, None)
    if not text:
        return None
    try:
        return parse_address(text)
    except ValueError as error:
        table.problem(key, str(error))
        return None


def _collide(one: Address, other: Address) -> bool:
    """Returns True if a process cannot listen on both addresses: they are equal, or one of them includes the other."""
    every_host = ("0.0.0.0", "::")
    return one.port == other.port and (one.host == other.host or one.host in every_host or other.host in every_host)


def read_tls(table: Table, base: Path) -> TlsFiles | None:
    """Read the paths of a certificate, its key and its authority. Relative paths start at `base`. Returns None if one of the
    paths is missing."""
    ca, certificate, key = table.text("ca"), table.text("certificate"), table.text("key")
    table.finish()
    return TlsFiles(base / ca, base / certificate, base / key) if ca and certificate and key else None


_Section = TypeVar("_Section", Timing, Limits, Storage, Serving)


def _numbers(table: Table, section: type[_Section], **values: Any) -> _Section:
    """Read the bounded numbers of a section. Returns the whole section. `values`: the values of its other keys."""
    for field in dataclasses.fields(section):
        if "low" in field.metadata:
            low, high = field.metadata["low"], field.metadata["high"]
            values[field.name] = table.integer(field.name, cast(int, field.default), low, high)
    table.finish()
    return section(**values)


def _committee(top: Table, base: Path, cluster: str, protocol: str, members: tuple[Member, ...]) -> CommitteeConfig | None:
    if protocol != BFT:
        if top.has("committee"):
            top.table("committee")
            top.problem("committee", f'is only for protocol = "bft"; this file has {protocol!r}')
        return None
    table = top.table("committee", required=True)
    usual = (len(members) - 1) // 3  # how many Byzantine members a BFT protocol can tolerate at most
    stop = table.integer("stop", usual, 0, len(members))
    lie = table.integer("lie", min(usual, stop), 0, len(members))
    key = table.text("key")
    table.finish()
    if members:
        try:
            Committee(cluster, EPOCH, tuple(member.id for member in members), stop, lie)
        except CommitteeError as error:
            top.problem("committee", str(error))
    return CommitteeConfig(stop, lie, base / key)


def _public_key(table: Table, protocol: str, seen: dict[bytes, str]) -> bytes:
    """Read a member's public key. Returns b"" if there is none or it is invalid. `seen`: key -> member that has it."""
    if protocol != BFT:
        if table.has("key"):
            table.text("key")
            table.problem("key", f'is only for protocol = "bft"; this file has {protocol!r}')
        return b""
    text = table.text("key")
    if not text:
        return b""
    try:
        raw = keys.read_public(text)
    except ValueError as error:
        table.problem("key", str(error))
        return b""
    if raw in seen:
        table.problem("key", f"is already the key of {seen[raw]}; every member needs its own")
    seen[raw] = table.path
    return raw


def read_members(top: Table, node: str, protocol: str) -> tuple[Member, ...]:
    """Read the members of a cluster. `node`: if it is not empty, one of them must have this id."""
    members: list[Member] = []
    seen_key: dict[bytes, str] = {}
    seen_id: dict[str, str] = {}
    seen_address: dict[Address, str] = {}
    for table in top.tables("members"):
        name = read_checked(table, "id", certificates.is_name, certificates.NAME_FORM)
        domain = read_checked(table, "domain", certificates.is_name, certificates.NAME_FORM)
        address = _address(table, "address", required=True)
        key = _public_key(table, protocol, seen_key)
        table.finish()
        if name and name in seen_id:
            table.problem("id", f"{name!r} is already the id of {seen_id[name]}; every member needs its own")
        elif name:
            seen_id[name] = table.path
        if address is not None and address in seen_address:
            table.problem("address", f"{address} is already the address of {seen_address[address]}")
        elif address is not None:
            seen_address[address] = table.path
        if address is not None:
            members.append(Member(name, domain, address, key))
    if members and node and node not in seen_id:
        known = ", ".join(seen_id) or "none"
        top.problem("node", f"{node!r} is not among the members ({known}); add it to [[members]]")
    return tuple(members)


# --------------------------------------------------------------------------------------------------- checks


def _check_founders(top: Table, founders: tuple[str, ...]) -> None:
    try:
        read_texts(founders)
    except ValueError as error:
        top.problem("founders", str(error))


def _check_commit_domains(count: int, protocol: str, members: tuple[Member, ...], problems: list[str]) -> None:
    domains = sorted({member.domain for member in members})
    if count > 1 and protocol != RAFT:
        problems.append(f"storage.commit_domains: only Raft can do this; the protocol here is {protocol}")
    elif count > max(1, len(domains)):
        problems.append(f"storage.commit_domains: {count} power domains, but the members are only in {', '.join(domains)}")


def _domain_warnings(members: tuple[Member, ...], quorum: int, even: bool) -> list[str]:
    """Returns warnings about power domains whose loss would stop all writes. `quorum`: number of members that a write needs.
    `even`: also warn about an even number of members."""
    warnings: list[str] = []
    total = len(members)
    if even and total % 2 == 0:
        warnings.append(
            f"members: {total} is an even number; {total - 1} members tolerate as many failures"
            f" ({(total - 1) // 2}) with a smaller quorum"
        )
    for domain, count in Counter(member.domain for member in members).items():
        if count >= quorum:
            warnings.append(
                f"members: domain {domain} has a quorum ({count} of {total} members; a quorum is {quorum}): while it has no"
                " power, nothing can be written, and data that only its members have cannot be read"
            )
        elif total - count < quorum:
            warnings.append(
                f"members: without domain {domain} ({count} of {total} members) no quorum of {quorum} is left: while it has no"
                " power, nothing can be written"
            )
    return warnings


def _plugin_domain_warnings(config: NodeConfig) -> list[str]:
    """Returns warnings about power domains without which a plugin protocol makes no progress."""
    protocol, names = plugins.protocol(config.protocol), [member.id for member in config.members]
    warnings = []
    for domain in dict.fromkeys(member.domain for member in config.members):
        dark = [member.id for member in config.members if member.domain == domain]
        if reason := protocol.stopped_without(names, dark):
            warnings.append(f"members: while domain {domain} has no power, nothing can be written: {reason}")
    return warnings


def _check_tls_files(config: NodeConfig, problems: list[str], warnings: list[str]) -> None:
    found, noted = tls_files.check_files(config.tls, cluster=config.cluster, role="node", name=config.node)
    problems.extend(f"[tls] {text}" for text in found)
    warnings.extend(f"[tls] {text}" for text in noted)
    if config.http_tls is not None:
        # These certificates may come from a public authority, for browsers and gateways. So they need not belong to this cluster.
        files = config.http_tls
        paths = (files.ca, files.certificate, files.key)
        problems.extend(f"[http_tls] {path}: no such file" for path in paths if not path.is_file())


def _check_signing_key(path: Path, me: Member, problems: list[str], warnings: list[str]) -> None:
    try:
        if keys.load_key(path).public != me.key:
            problems.append(f"[committee] {path}: this is not the key of {me.id} in [[members]]")
        mode = path.stat().st_mode & 0o777
    except (keys.SigningKeyError, OSError) as error:
        problems.append(f"[committee] {error}")
        return
    if mode & 0o077:
        warnings.append(f"[committee] {path}: other users can read or write it (mode {mode:04o}); run chmod 600 on it")
