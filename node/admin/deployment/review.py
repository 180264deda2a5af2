"""Finds what an operator should know before they accept a committee's file from an author whom they do not trust.

Equal fingerprints show only that all operators have the same file. The author still chooses the tolerances, the settings and who
else is a member. `node.admin.deployment.operators` refuses what is never right. This module warns of what the operators may have
agreed on, but would not notice otherwise."""

import dataclasses
import ipaddress
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from consensus.bft.committee import Committee
from node.admin.deployment.files import new_settings
from node.admin.deployment.operators import SETTING_TYPES, CommitteeFile, PublicMember, Tables, predecessor
from node.io.config.config import BFT, Member
from node.io.security import certificates
from node.ranking.settings import MODEL, ModelSettings
from node.ranking.switching import MODEL_KEY

_IF_LOWER: Final = {
    "timing.round_ms": "correct leaders may run out of time, which delays writes",
    "timing.longest_ms": "writes may stop if all disks or links become slow",
    "timing.idle_ms": "an idle cluster uses more CPU time",
    "timing.fresh_ms": "more answers are marked as stale",
    "limits.max_command_bytes": "longer commands are refused",
    "limits.max_inflight_bytes": "writes are refused sooner under load",
    "limits.max_sessions": "fewer clients can have a session",
    "limits.max_result_bytes": "commands are refused sooner as full",
    "limits.max_state_bytes": "the state is full sooner",
    "limits.max_clients": "fewer clients can connect",
    "limits.queries_in_queue": "queries are refused sooner under load",
    "storage.snapshot_bytes": "your node writes its whole state more often",
    "storage.reserve_bytes": "with a full disk, your node may be unable to vote",
    "ranking.model": "this is an older model",
}
_MORE_MEMORY: Final = "others can make your node use more memory"
_IF_HIGHER: Final = {
    "timing.round_ms": "a faulty leader can hold up writes for longer",
    "timing.longest_ms": "a slow cluster may wait longer for a faulty leader",
    "timing.idle_ms": "an idle cluster notices a faulty leader later",
    "timing.barrier_ms": "your node checks less often whether its state is current",
    "timing.fresh_ms": "older answers are marked as fresh",
    "limits.max_command_bytes": _MORE_MEMORY,
    "limits.max_inflight_bytes": _MORE_MEMORY,
    "limits.max_sessions": _MORE_MEMORY,
    "limits.max_result_bytes": _MORE_MEMORY,
    "limits.max_state_bytes": _MORE_MEMORY,
    "limits.max_clients": _MORE_MEMORY,
    "limits.queries_in_queue": _MORE_MEMORY,
    "limits.connection_bytes": _MORE_MEMORY,
    "storage.snapshot_bytes": "your node's journal grows larger, and a restart takes longer",
    "storage.archive": "your node keeps old segments of its journal, which take disk space",
    "storage.archive_bytes": "your node's old segments may fill its disk",
    "serving.model_us": "your node delays every query on purpose, as in a drill",
    "serving.cold_ms": "your node delays queries after a start on purpose, as in a drill",
}
"""Setting -> the harm that a lower or a higher value can do. A change is reported even if it is not listed here."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OldCluster:
    """What an operator knows, without the author's help, about the cluster that is being recovered."""

    committee: Committee
    keys: dict[str, bytes]
    """Member -> its public signing key."""
    settings: Tables
    members: Sequence[Member] = ()
    """The addresses and power domains. A backup does not have them, so they are known only from the operator's old folder."""
    authorities: frozenset[bytes] = frozenset()
    """The public keys of the operators' authorities, if they are known."""


def warnings(committee: CommitteeFile, old: OldCluster | None = None) -> list[str]:
    """Return one sentence for each way in which the committee is weaker than its members allow, or differs from the old cluster.
    The settings of a new cluster are compared with the defaults."""
    found = [*_unused_tolerance(committee), *_shared_fates(committee.members)]
    if committee.history is not None:
        found += lost_tolerance(predecessor(committee).roster.committee(""), committee.stop, committee.lie)
    if old is None:
        defaults = new_settings({}, committee.machine, BFT)
        return found + _changed_settings(committee, defaults, "{key} is {now}, and the default is {before}")
    return [
        *found,
        *lost_tolerance(old.committee, committee.stop, committee.lie),
        *_changed_members(committee.members, old),
        *_changed_settings(committee, old.settings, "{key} was {before}; in the new committee it is {now}"),
    ]


# Tolerance


def _unused_tolerance(committee: CommitteeFile) -> list[str]:
    count = len(committee.members)
    possible = (count - 1) // 3
    found = []
    if committee.lie == 0:
        allowed = f", although {count} members can tolerate {possible}" if possible else f"; that takes 4 members, not {count}"
        found.append(
            f"lie = 0: this committee tolerates no Byzantine member{allowed}. Clients believe a single node, so any one operator"
            " can forge their answers"
        )
    elif committee.lie < possible:
        found.append(
            f"lie = {committee.lie}: {count} members can tolerate {possible} Byzantine ones, but in this committee any"
            f" {committee.lie + 1} together can forge answers"
        )
    if committee.stop < possible:
        found.append(f"stop = {committee.stop}: {count} members can tolerate {possible} that fail, which is more than this")
    return found


def lost_tolerance(old: Committee, stop: int, lie: int) -> list[str]:
    """Return warnings if a recovered or changed cluster with these tolerances survives fewer faults than the old one."""
    found = []
    if lie < old.lie:
        found.append(f"lie was {old.lie} and is now {lie}: the new cluster tolerates fewer Byzantine members than the old one")
    if stop < old.stop:
        found.append(f"stop was {old.stop} and is now {stop}: the new cluster tolerates fewer failed members than the old one")
    return found


# Members


def _shared_fates(members: Sequence[PublicMember]) -> list[str]:
    """Warn of members that are less independent than the file claims."""
    found = [
        f"{_names(group)} have the same host, {group[0].address.host}: they fail together, and whoever controls it has"
        f" {len(group)} votes"
        for group in _groups(members, lambda member: _plain_host(member.address.host))
        if len(group) > 1
    ]
    for group in _groups(members, lambda member: member.domain.lower()):
        if len(spellings := sorted({member.domain for member in group})) > 1:
            found.append(
                f"the power domains {' and '.join(spellings)} differ only in case, but count as independent; if they are the"
                f" same, {_names(group)} lose power together"
            )
    local = [member for member in members if _is_local(member.address.host)]
    if len(local) < len(members):
        found += [f"{one.id} has the address {one.address}, at which no other host can reach it" for one in local]
    return found


def _groups(members: Sequence[PublicMember], common: Callable[[PublicMember], str]) -> list[list[PublicMember]]:
    groups = defaultdict(list)
    for member in members:
        groups[common(member)].append(member)
    return list(groups.values())


def _names(members: Sequence[PublicMember]) -> str:
    return " and ".join(member.id for member in members)


def _plain_host(host: str) -> str:
    """Return the same text for different spellings of a host. Names are not looked up."""
    try:
        address = ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return "127.0.0.1" if host.lower() == "localhost" else host.lower()
    return str(getattr(address, "ipv4_mapped", None) or address)


def _is_local(host: str) -> bool:
    try:
        address = ipaddress.ip_address(_plain_host(host))
    except ValueError:
        return False
    return address.is_loopback or address.is_unspecified


def _changed_members(members: Sequence[PublicMember], old: OldCluster) -> list[str]:
    names = {member.id for member in members}
    found = [f"{name} was a member of the old cluster, and is left out" for name in sorted(old.keys) if name not in names]
    places = {member.id: member for member in old.members}
    for member in members:
        name = member.id
        if name not in old.keys:
            found.append(f"{name} was no member of the old cluster; make sure that no other member's operator controls it")
            continue
        ask = f"ask the operator of {name} whether they made it"
        if member.key != old.keys[name]:
            found.append(f"{name} has another signing key than in the old cluster; {ask}")
        if old.authorities and certificates.check_operator_authority(member.authority, name) not in old.authorities:
            found.append(f"{name} has another certificate authority than in the old cluster; {ask}")
        before = places.get(name, member.member)
        if before.address != member.address:
            found.append(f"{name} had the address {before.address}, and now has {member.address}")
        if before.domain != member.domain:
            found.append(f"{name} was in the power domain {before.domain}, and is now in {member.domain}")
    return found


# Settings


def _changed_settings(committee: CommitteeFile, reference: Tables, sentence: str) -> list[str]:
    """Warn of every difference, because nearly every setting can do harm in both directions."""
    expected = _in_effect(reference, committee.machine)
    found = []
    for key, now in _in_effect(committee.settings, committee.machine).items():
        before = expected[key]
        if now == before:
            continue
        text = sentence.format(key=key, now=written(now), before=written(before))
        if isinstance(now, int) and (harm := (_IF_LOWER if now < before else _IF_HIGHER).get(key)):
            text += f": {harm}"
        found.append(text)
    return found


def _in_effect(settings: Tables, machine: str) -> dict[str, Any]:
    """Return `table.key` -> the value with which a node runs. The author can also change a setting by leaving it out."""
    tables = {
        name: {field.name: field.default for field in dataclasses.fields(kind)} | dict(settings.get(name, {}))
        for name, kind in SETTING_TYPES.items()
        if name != "first_state"  # `recover` refuses any other than the one that it has computed
    }
    if machine == "ranking":
        defaults = {MODEL_KEY: MODEL, **ModelSettings(forgetting=0).stored_table()}
        tables["ranking"] = defaults | dict(settings.get("ranking", {MODEL_KEY: 1}))
    return {f"{name}.{key}": value for name, table in tables.items() for key, value in table.items()}


def written(value: object) -> str:
    """Return the value of a setting for a message."""
    if isinstance(value, bool):
        return str(value).lower()
    return "not set" if value is None else str(value)
