"""Reads a node's `config.toml`, and checks it.

All problems of a file are reported together. Each problem names the key, what is wrong, and what would be right.
"""

from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

from consensus.bft.committee import Committee, CommitteeError
from consensus.raft.membership import read_texts
from node.formats import take_version
from node.io.config import plugins, voters
from node.io.config.abilities import NEEDS_BYZANTINE, abilities_of
from node.io.config.config import BY_NAMES, EPOCH, EVERY_HOST, RAFT, Address, ConfigError, Member, NodeConfig, Timing
from node.io.documents import read_toml
from node.io.file_lookup import why_no_file
from node.io.schema import Reader, Whole, must_be
from node.io.security import accounts, keys, tls_files

FORMAT: Final = 1
"""Version of a node's configuration and of `client.toml`. It is not written into them, because released nodes and clients refuse
keys that they do not know."""


def load(path: Path, *, check_files: bool = True) -> tuple[NodeConfig, list[str]]:
    """Read and check a configuration file. Returns the configuration, and warnings for the operator, one sentence each.

    `check_files`: also check the files in [tls] and, with BFT, the signing key. They must be readable, match each other, and
    belong to this cluster and node. An expired certificate is only a warning. The files in [http_tls] only have to exist. Raises
    ConfigError with all problems found."""
    values = parse(path)
    _add_usual_tolerance(values)
    reader = Reader(path.parent)
    config = reader.read(NodeConfig, values, given={"source": path})
    _check(config, reader)
    problems = reader.problems
    warnings: list[str] = []
    if problems:
        raise ConfigError(path, problems)
    if check_files:
        _check_tls_files(config, problems, warnings)
        warnings += [f"http_accounts: this machine has no account {name!r}" for name in accounts.unknown(config.http_accounts)]
        if config.committee is not None:
            _check_signing_key(config.committee.key, config.me, problems, warnings)
    if problems:
        raise ConfigError(path, problems)
    if config.committee is None:
        return config, warnings + (_plugin_domain_warnings if plugins.is_plugin(config.protocol) else _raft_warnings)(config)
    domains = Counter(member.domain for member in config.members)
    return config, warnings + voters.domain_warnings(domains, config.bft_committee().quorum)


def parse(path: Path) -> dict[str, Any]:
    """Return the content of a TOML file. Raises ConfigError if it cannot be read."""
    try:
        values = read_toml(path, pipe=True)
        take_version("this file", values, FORMAT)
    except ValueError as error:
        raise ConfigError(path, [str(error)]) from None
    return values


def _add_usual_tolerance(values: dict[str, Any]) -> None:
    """Add the defaults of [committee], which depend on the number of members."""
    committee, members = values.get("committee"), values.get("members")
    if isinstance(committee, dict):
        # How many Byzantine members a BFT protocol can tolerate at most.
        usual = (len(members) - 1) // 3 if isinstance(members, list) and members else 0
        stop = committee.setdefault("stop", usual)
        committee.setdefault("lie", min(usual, stop) if type(stop) is int and stop >= 0 else usual)


# ------------------------------------------------------------------------------------------- checks of several keys


def _check(config: NodeConfig, reader: Reader) -> None:
    """Record the contradictions between keys. A key that has a problem already is left out. Runs the code of plugins."""
    protocol = config.protocol
    try:
        byzantine = reader.valid("protocol") and abilities_of(protocol).byzantine
    except plugins.PluginError as error:
        reader.problem("protocol", str(error))
        byzantine, protocol = config.committee is not None, RAFT  # so that the plugin is not loaded again
    members = check_members(config.members, config.protocol, reader, has_keys=byzantine)
    names = [member.id for member in members]
    if names and reader.valid("node") and config.node not in names:
        reader.problem(
            "node", f"{config.node!r} is not among the members ({', '.join(dict.fromkeys(names))}); add it to [[members]]"
        )
    _check_committee(config, names, reader, byzantine)
    reader.problems.extend(timing_problems(config.timing))
    _check_http(config, reader)
    _check_ranking(config, reader)
    try:
        read_texts(config.founders)
    except ValueError as error:
        reader.problem("founders", str(error))
    if config.founders and protocol != RAFT:
        reader.problem("founders", f"only a Raft cluster lists its founders in this file; the protocol here is {protocol}")
    if config.witness and protocol != RAFT:
        reader.problem("witness", f"only a Raft cluster can have witnesses; the protocol here is {protocol}")
    if names:
        for key, text in plugins.problems(protocol, config.machine, names).items():
            reader.problem(key, text)
    domains = [member.domain for member in members]
    reader.problems.extend(commit_domain_problems(config.storage.commit_domains, protocol, domains))


def check_members(members: tuple[Member, ...], protocol: str, reader: Reader, *, has_keys: bool = False) -> tuple[Member, ...]:
    """Check that there are members, that no two have the same id, address or key, and that they have keys exactly if
    `has_keys` is true. Returns the members whose id and domain are valid."""
    if not reader.valid("members"):
        return ()
    if not members:
        reader.problem("members", must_be("one or more tables [[members]]", []))
    named = []
    owners: dict[tuple[str, object], str] = {}
    for number, member in enumerate(members, 1):
        table = f"members[{number}]"
        if reader.valid(f"{table}.id", f"{table}.domain"):
            named.append(member)
        if member.key and not has_keys:
            reader.problem(f"{table}.key", _only_for_bft(protocol))
        elif not member.key and has_keys and reader.valid(f"{table}.key"):
            reader.problem(f"{table}.key", "is missing")
        for key, subject in (("id", f"{member.id!r} is"), ("address", f"{member.address} is"), ("key", "is")):
            value = getattr(member, key)
            if value and (owner := owners.setdefault((key, value), table)) != table:
                reader.problem(f"{table}.{key}", f"{subject} already the {key} of {owner}; every member needs its own")
    return tuple(named)


def _only_for_bft(protocol: str) -> str:
    return f'is only for protocol = "bft", {NEEDS_BYZANTINE}; this file has {protocol!r}'


def _check_committee(config: NodeConfig, names: list[str], reader: Reader, byzantine: bool) -> None:
    committee, abilities = config.committee, abilities_of(config.protocol)
    built_in_only = f'is only for protocol = "bft"; this file has {config.protocol!r}'
    if config.first_state is not None and not (byzantine and abilities.has_backups):
        reader.problem("first_state", built_in_only)
    if committee is None:
        if byzantine and reader.valid("committee"):
            reader.problem("committee", "is missing; add a table [committee]")
    elif not byzantine:
        reader.problem("committee", _only_for_bft(config.protocol))
    elif reader.valid("committee.leaders") and committee.leaders != BY_NAMES and not abilities.has_leader_schedules:
        reader.problem("committee.leaders", f"{built_in_only}, which chooses its leaders itself; remove the key")
    elif reader.valid("committee.leaders", "committee.probation") and committee.probation and committee.leaders == BY_NAMES:
        reader.problem("committee.probation", 'needs leaders = "domains" and protocol = "bft"; set these, or remove the key')
    elif names and reader.valid("committee.stop", "committee.lie"):
        count = Whole(0, len(config.members))
        if reader.check(count, committee.stop, "committee.stop") & reader.check(count, committee.lie, "committee.lie"):
            try:
                Committee(config.cluster or "", EPOCH, tuple(names), committee.stop, committee.lie)
            except CommitteeError as error:
                reader.problem("committee", str(error))


def _check_ranking(config: NodeConfig, reader: Reader) -> None:
    if config.ranking is not None and config.machine != "ranking":
        reader.problem("ranking", f'is only for machine = "ranking"; this file has {config.machine!r}')
    try:
        size = len(config.first_command)
    except ValueError as error:
        reader.problem("ranking", str(error))
    else:
        if size > config.limits.max_command_bytes:
            reader.problem("limits.max_command_bytes", f"must be at least {size}, the size of the command that sets [ranking]")


def timing_problems(timing: Timing) -> list[str]:
    """Returns the contradictions between the keys of [timing]."""
    problems = []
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
    return problems


def _check_http(config: NodeConfig, reader: Reader) -> None:
    http = config.http
    if http is None:
        return
    if reader.valid("listen") and _collide(http, config.listen):
        reader.problem("http", f"{http} is also the address in `listen`; give http its own port")
    if not http.is_loopback and config.http_tls is None and reader.valid("http_tls"):
        reader.problem(
            "http",
            f"{http} is not loopback, so plain HTTP is refused; use 127.0.0.1, or add [http_tls] with"
            " ca, certificate and key (client certificates are then required)",
        )


def _collide(one: Address, other: Address) -> bool:
    """Returns True if a process cannot listen on both addresses: they are equal, or one of them includes the other."""
    every_host = ("0.0.0.0", "::", EVERY_HOST)
    return one.port == other.port and (one.host == other.host or one.host in every_host or other.host in every_host)


def commit_domain_problems(count: int, protocol: str, member_domains: Iterable[str]) -> list[str]:
    """Returns why members in these power domains cannot run with `storage.commit_domains = count`."""
    domains = sorted(set(member_domains))
    if count > 1 and protocol != RAFT:
        return [f"storage.commit_domains: only Raft can do this; the protocol here is {protocol}"]
    if count > len(domains) > 0:
        return [f"storage.commit_domains: {count} power domains, but the members are only in {', '.join(domains)}"]
    return []


# ------------------------------------------------------------------------------------------------ warnings and files


def _raft_warnings(config: NodeConfig) -> list[str]:
    """Returns the warnings about the voters. There are none once the members have changed: only the log then says which of the
    nodes in the file are members, and how many votes they have."""
    domains = {member.id: member.domain for member in config.members}
    founders = read_texts(config.founders or domains)
    if set(founders.names) != set(domains):
        return []
    return voters.raft_warnings(founders.members, domains, config.storage.commit_domains)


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
        problems.extend(f"[http_tls] {problem}" for problem in map(why_no_file, paths) if problem)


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
