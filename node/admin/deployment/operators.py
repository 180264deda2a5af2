"""Makes a BFT cluster of several operators, none of whom holds the secrets of another.

1. Each operator makes a folder of keys (`create_keys`), and hands over its `member.toml`, which has only public parts.
2. Anybody joins these files into the committee's file (`assemble`, `write_committee`).
3. Each operator makes the files of their own node from that file and their own keys (`deploy`).

Whoever joins the files need not be trusted. Each operator checks their own entry, and all compare the file's fingerprint. The id
of the cluster is the beginning of the fingerprint, so nodes that were made from different files refuse each other. What the
author can still choose is shown to each operator, with warnings (`node.admin.deployment.review`).

To change the members, anybody makes the file of the next committee (`succeed`). The operators consent to it
(`node.admin.members.consenting`), and a newcomer gives it to `deploy`. That file also has the first committee and the handovers
since then. So the cluster's id and the present members follow from it, and its fingerprint covers all that a newcomer trusts.

There is no common certificate authority. Each operator has one, which can issue only their own node and clients
(`node.io.security.certificates`).
"""

import dataclasses
import json
import re
import secrets
import shutil
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Any, Final

from consensus.bft.certificates import decode_checkpoint
from consensus.bft.committee import MAX_MEMBERS, Committee, CommitteeError
from consensus.bft.epochs.lineage import Lineage
from consensus.bft.roster import Roster, RosterMember
from node.admin.deployment import files as deployment
from node.admin.deployment.files import COMMITTEE_FILE, Deployment, Platform
from node.admin.errors import FAILED, ClusterError
from node.admin.folder import SETTINGS, SIGNING_KEY, require_empty, with_model
from node.formats import check_version, take_version
from node.io import documents
from node.io.config import committees, config
from node.io.config.config import BFT, EPOCH, MACHINES, Address, Member, WrittenAddress
from node.io.durable_file import exclusive, new_folder, replace, write_new
from node.io.file_lookup import exists, is_dir, is_file
from node.io.schema import ParsedText, Reader, Whole, one_of, shown, text_of_form
from node.io.security import certificates, keys
from node.io.security.certificates import AUTHORITIES, AUTHORITY, AUTHORITY_KEY, CertificateError
from node.io.security.names import Name, read_public

FORMAT: Final = 1
"""Version of `member.toml` and of the committee's file."""
MEMBER_FILE: Final = "member.toml"
DEPLOYED: Final = "deployed.txt"
"""In a folder of keys: the ids of the clusters for which a node was made from it."""
_CLUSTER_DIGITS: Final = 32
"""So many digits of the fingerprint are the cluster's id. With few, a file could be found that has the id of an earlier cluster,
whose signatures would then count."""
# No dot, because it separates the member from the client in a client's name. No capitals, because TLS ignores the case in the
# name of an authority.
_MEMBER_NAME: Final = re.compile(r"[a-z][a-z0-9-]{0,31}")
_MEMBER_NAME_FORM: Final = "a lower-case letter, then at most 31 lower-case letters, digits or dashes"
_PATH_SETTINGS: Final = (("log", "file"), ("storage", "platter"))
"""The author of a committee's file must not choose where the nodes of others write."""
_HOST: Final = re.compile(r"[\w.:-]{1,253}(%[\w.-]{1,15})?", re.ASCII)
"""Stricter than an address in config.toml. Letters of other alphabets can imitate another member's host, and the zone of an IPv6
address could be any text."""
SETTING_TYPES: Final[Mapping[str, Any]] = {
    "timing": config.Timing,
    "limits": config.Limits,
    "storage": config.Storage,
    "serving": config.Serving,
    "log": config.Log,
    "first_state": config.FirstState,
}
"""The dataclass of each table of settings, except `ranking`, whose keys depend on the model."""

Tables = Mapping[str, Mapping[str, Any]]


@dataclass(frozen=True, slots=True)
class PublicMember:
    """What an operator hands over: the contents of `member.toml`."""

    id: Annotated[str, text_of_form(_MEMBER_NAME.fullmatch, _MEMBER_NAME_FORM)]
    domain: Name
    address: WrittenAddress
    key: Annotated[bytes, ParsedText(read_public)]
    """The public key that verifies the member's votes."""
    authority: str
    """The certificate of the operator's authority, in PEM form."""

    @property
    def member(self) -> Member:
        """The member as a node's configuration has it."""
        return Member(self.id, self.domain, self.address, self.key)

    @property
    def listed(self) -> RosterMember:
        """The member as a roster has it."""
        return RosterMember(self.id, self.key, self.domain, str(self.address), self.authority)

    def table(self) -> dict[str, str]:
        """Return the values as they are written."""
        return {**dataclasses.asdict(self), "address": str(self.address), "key": self.key.hex()}


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """What came before a later committee: `stop` and `lie` of the first one, and the handovers since then."""

    stop: Annotated[int, Whole(0, MAX_MEMBERS)]
    lie: Annotated[int, Whole(0, MAX_MEMBERS)]
    handovers: tuple[Annotated[bytes, ParsedText(bytes.fromhex)], ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitteeFile:
    """All that the operators of a cluster must agree on."""

    nonce: Annotated[str, text_of_form(re.compile(r"[0-9a-f]{32}").fullmatch, "32 hexadecimal digits")]
    """Random, so that another cluster of the same members has another id."""
    machine: Annotated[str, one_of(*MACHINES)]
    """Never a plugin, with which the file's author would choose code for the others to run."""
    stop: Annotated[int, Whole(0, MAX_MEMBERS)]
    lie: Annotated[int, Whole(0, MAX_MEMBERS)]
    members: tuple[PublicMember, ...]
    settings: Tables
    """The tables of config.toml that all nodes share."""
    probation: bool = False
    """`committee.probation` of every node. A stored file may lack the key, and must keep its fingerprint."""
    founders: tuple[PublicMember, ...] = ()
    history: History | None = None
    """Only a later committee has these two."""

    def values(self) -> dict[str, Any]:
        """Return the contents of the file."""
        values = {
            "version": FORMAT,
            "nonce": self.nonce,
            "machine": self.machine,
            "stop": self.stop,
            "lie": self.lie,
            **({"probation": True} if self.probation else {}),
            **{name: dict(table) for name, table in self.settings.items()},
            "members": [member.table() for member in _by_name(self.members)],
        }
        if self.history is not None:
            handovers = [handover.hex() for handover in self.history.handovers]
            values["history"] = {"stop": self.history.stop, "lie": self.history.lie, "handovers": handovers}
            values["founders"] = [member.table() for member in _by_name(self.founders)]
        return values

    @property
    def fingerprint(self) -> str:
        """SHA-256 of all values, in hexadecimal. Comments, spacing and the order in the file do not count."""
        values = self.values()
        if self.history is not None:
            # What was signed counts, and not who signed it: two operators may know a handover from different quorums.
            values["history"]["handovers"] = [decode_checkpoint(one).checkpoint.body().hex() for one in self.history.handovers]
        return sha256(json.dumps(values, sort_keys=True, default=str).encode()).hexdigest()

    @property
    def cluster(self) -> str:
        """The id of the cluster."""
        return self.first.fingerprint[:_CLUSTER_DIGITS]

    @property
    def first(self) -> CommitteeFile:
        """The file with which the cluster began."""
        if self.history is None:
            return self
        stop, lie = self.history.stop, self.history.lie
        return dataclasses.replace(self, members=self.founders, stop=stop, lie=lie, founders=(), history=None)

    @property
    def roster(self) -> Roster:
        """The committee as the nodes know it. Raises CommitteeError."""
        members = _by_name(self.members)
        if self.history is None:
            return Roster(EPOCH, tuple(RosterMember(one.id, one.key) for one in members), self.stop, self.lie)
        return Roster(EPOCH + len(self.history.handovers) + 1, tuple(one.listed for one in members), self.stop, self.lie)

    def lineage(self) -> Lineage:
        """Return the committees before a later one. Raises ValueError if a handover is invalid."""
        assert self.history is not None
        lineage = Lineage(self.cluster, self.first.roster, keys.verify)
        for handover in self.history.handovers:
            lineage.extend(handover)
        return lineage

    @property
    def quorum(self) -> int:
        """How many members a write needs."""
        return Committee(self.cluster, EPOCH, tuple(member.id for member in self.members), self.stop, self.lie).quorum


def _by_name(members: Sequence[PublicMember]) -> tuple[PublicMember, ...]:
    return tuple(sorted(members, key=lambda member: member.id))


# An operator's keys


def create_keys(folder: Path, name: str, domain: str, address: Address) -> PublicMember:
    """Create a folder with the keys of one member, completely or not at all. Raises ClusterError."""
    if not _MEMBER_NAME.fullmatch(name):
        raise ClusterError(f"--name {name!r}: a member's name must be {_MEMBER_NAME_FORM}")
    require_empty(folder)
    try:
        with new_folder(folder, last=MEMBER_FILE) as unfinished:
            key = keys.SigningKey()
            key.save(unfinished / SIGNING_KEY)
            authority = certificates.create_operator_authority(unfinished, name).certificate.read_text(encoding="ascii")
            public = PublicMember(name, domain, address, key.public, authority)
            replace(unfinished / MEMBER_FILE, documents.dump({"version": FORMAT, **public.table()}).encode())
    except (CertificateError, keys.SigningKeyError) as error:
        raise ClusterError(str(error), FAILED) from None
    return public


def read_member(path: Path) -> PublicMember:
    """Read a `member.toml` that an operator has handed over. Raises ClusterError."""
    values = _read_public_file(path, f"a {MEMBER_FILE}, which `keys` makes")
    if "members" in values:
        raise ClusterError(f"{path}: this describes a whole cluster; give the {MEMBER_FILE} of each operator")
    reader = Reader()
    member = reader.read(PublicMember, values, apart=("version",))
    if reader.problems:
        raise ClusterError(f"{path}: not a {MEMBER_FILE} as `keys` makes it: {'; '.join(reader.problems)}")
    return member


def _read_public_file(path: Path, wanted: str) -> dict[str, Any]:
    """Return the values of a file that goes from one operator to others. No error shows the contents of a private key."""
    if is_dir(path):
        raise ClusterError(f"{path}: a folder; give {wanted}. A folder of keys is secret, and stays with its operator")
    try:
        text = documents.read_text(path)
        if "PRIVATE KEY" in text:
            raise ClusterError(
                f"{path}: contains a private key; give {wanted}. If the key has left its operator, it is no longer secret: they"
                " must make new keys"
            )
        values = documents.parse_toml(text)
        take_version("this file", values, FORMAT)
        check_version("this file", values.get("version", FORMAT), FORMAT)
    except ValueError as error:
        raise ClusterError(f"{path}: {error}; give {wanted}") from None
    return values


# The committee


def assemble(members: Sequence[PublicMember], *, machine: str, stop: int, lie: int, settings: Tables) -> CommitteeFile:
    """Return the committee of a new cluster. `settings`: as in `deployment.create`. Raises ClusterError."""
    # The defaults are written out, so that operators with different releases get the same ones.
    tables = deployment.new_settings(settings, machine, BFT)
    committee = CommitteeFile(
        nonce=secrets.token_hex(16), machine=machine, stop=stop, lie=lie, members=tuple(members), settings=tables, probation=True
    )
    return _from_values(committee.values() | {"members": [member.table() for member in members]})


def succeed(earlier: CommitteeFile, lineage: Lineage, members: Sequence[PublicMember], stop: int, lie: int) -> CommitteeFile:
    """Return the committee that is to follow the newest one of `lineage`. `earlier`: any committee of that cluster. Raises
    ClusterError."""
    first = earlier.first
    history = History(stop=first.stop, lie=first.lie, handovers=tuple(lineage.handovers))
    later = dataclasses.replace(first, members=tuple(members), stop=stop, lie=lie, founders=first.members, history=history)
    return _from_values(later.values())


def newest(earlier: CommitteeFile, lineage: Lineage) -> CommitteeFile:
    """Return the newest committee of `lineage`. `earlier`: any committee of that cluster. Raises ClusterError."""
    first, roster = earlier.first, lineage.newest
    if roster.epoch == EPOCH:
        return first
    tables = [
        {"id": one.name, "domain": one.domain, "address": one.address, "key": one.key.hex(), "authority": one.authority}
        for one in roster.members
    ]
    reader = Reader()
    members = reader.value(tuple[PublicMember, ...], tables, "members")
    if reader.problems:
        raise ClusterError(f"the committee of epoch {roster.epoch} is not one of several operators: {reader.summary()}")
    history = History(stop=first.stop, lie=first.lie, handovers=tuple(lineage.handovers[:-1]))
    return dataclasses.replace(first, members=members, stop=roster.stop, lie=roster.lie, founders=first.members, history=history)


def predecessor(later: CommitteeFile) -> CommitteeFile:
    """Return the committee that a later one is to follow."""
    return newest(later, later.lineage())


def without_paths(settings: Tables) -> Tables:
    """Return the settings without those that each operator chooses alone."""
    return {
        name: {key: value for key, value in table.items() if (name, key) not in _PATH_SETTINGS}
        for name, table in settings.items()
    }


def write_committee(path: Path, committee: CommitteeFile) -> None:
    """Write a new file. Raises ClusterError."""
    try:
        write_new(path, documents.dump(committee.values()).encode(), 0o644)
    except FileExistsError:
        raise ClusterError(f"{path} exists already and is not overwritten; give a new file, or no members to show it") from None
    except OSError as error:
        raise ClusterError(f"cannot write {path}: {error.strerror or error}", FAILED) from None


def read_committee(path: Path) -> CommitteeFile:
    """Read a committee's file, and check it like one that an adversary has written. Raises ClusterError."""
    values = _read_public_file(path, "the file that `committee` has made")
    if "authority" in values:
        raise ClusterError(f"{path}: this describes one member; `committee` joins the files of all members")
    try:
        return _from_values(values)
    except ClusterError as error:
        raise ClusterError(f"{path}: {error}") from None


def _from_values(values: Mapping[str, Any]) -> CommitteeFile:
    reader = Reader()
    settings = {name: reader.value(dict[str, Any], values[name], name) for name in SETTINGS if name in values}
    committee = reader.read(CommitteeFile, values, given={"settings": settings}, apart=("version", *SETTINGS))
    if reader.problems:
        raise ClusterError("; ".join(reader.problems))
    _check_settings(committee)
    _check_members(committee.members)
    check_tolerance([member.member for member in committee.members], committee.stop, committee.lie)
    if committee.history is not None or committee.founders:
        _check_succession(committee)
    # The fingerprint does not cover the order, so it must not reach the files of nodes and clients.
    return dataclasses.replace(committee, members=_by_name(committee.members), founders=_by_name(committee.founders))


def _check_succession(later: CommitteeFile) -> None:
    """Raises ClusterError unless the history is valid, and each member is either unchanged or has a name that was never used."""
    if later.history is None:
        raise ClusterError("`founders` needs the table `history`; make the file with `committee --follows`")
    _check_members(later.founders)
    try:
        lineage = later.lineage()
    except ValueError as error:
        raise ClusterError(f"history: {error}; make the file with `committee --follows`") from None
    present = newest(later, lineage)
    _check_members(present.members)
    staying = {member.id: member.table() for member in present.members}
    used = {*roster.names for roster in lineage.rosters}
    advice = "It can join only with new keys under a new name, which `keys` makes"
    for member in later.members:
        if member.id in staying:
            if changed := [key for key, value in member.table().items() if staying[member.id][key] != value]:
                raise ClusterError(f"{member.id} is a member with another {' and '.join(changed)}. {advice}")
        elif member.id in used:
            raise ClusterError(f"{member.id} has left the cluster. {advice}")
    if (_by_name(later.members), later.stop, later.lie) == (_by_name(present.members), present.stop, present.lie):
        raise ClusterError(f"these are the present members; give the {MEMBER_FILE} of each member of the next committee")
    try:
        lineage.check_successor(later.roster)
    except CommitteeError as error:
        raise ClusterError(str(error)) from None


def _check_members(members: Sequence[PublicMember]) -> None:
    for member in members:
        if not _HOST.fullmatch(member.address.host):
            raise ClusterError(
                f"the `address` of {member.id} has the host {shown(member.address.host)}; it must be an IP address, or a host"
                " name in ASCII"
            )
    _check_distinct(members)


def _check_settings(committee: CommitteeFile) -> None:
    """Raises ClusterError unless a node knows every key and value. So the settings have no free text that could be printed."""
    for table, key in _PATH_SETTINGS:
        if key in committee.settings.get(table, {}):
            raise ClusterError(f"{table}.{key}: a committee may not set a path; each operator sets it in their own config.toml")
    reader = Reader()
    for name, kind in SETTING_TYPES.items():
        if name in committee.settings:
            reader.read(kind, committee.settings[name], name)
    if reader.problems:
        raise ClusterError(reader.summary())
    with_model(committee.settings, committee.machine, BFT)


def _check_distinct(members: Sequence[PublicMember]) -> None:
    """Raises ClusterError unless every member has a name, an address, a key and a limited authority of its own."""
    owners: dict[tuple[str, object], str] = {}
    for member in members:
        if ("name", member.id) in owners:
            raise ClusterError(f"two members are called {member.id}; give each file once, and each member a name of its own")
        try:
            authority = certificates.check_operator_authority(member.authority, member.id)
        except CertificateError as error:
            raise ClusterError(f"the `authority` of {member.id} {error}; ask for the {MEMBER_FILE} as `keys` made it") from None
        parts = {"name": member.id, "address": member.address, "signing key": member.key, "authority's key": authority}
        for what, value in parts.items():
            owner = owners.setdefault((what, value), member.id)
            if owner != member.id:
                raise ClusterError(f"{owner} and {member.id} have the same {what}; each member needs its own, from `keys`")


def check_tolerance(members: Sequence[Member], stop: int, lie: int) -> None:
    """Raises ClusterError unless these members tolerate that many faults, and the loss of any one power domain."""
    try:
        quorum = Committee("", EPOCH, tuple(member.id for member in members), stop, lie).quorum
    except CommitteeError as error:
        raise ClusterError(str(error)) from None
    spare = len(members) - quorum
    if stop == 0:
        raise ClusterError("this committee would tolerate no fault; it takes 4 members in 4 power domains to tolerate any one")
    for domain, count in Counter(member.domain for member in members).items():
        if count > spare:
            names = ", ".join(member.id for member in members if member.domain == domain)
            raise ClusterError(
                f"domain {domain} has too many members ({names}): without it, {len(members) - count} of {len(members)} are left,"
                f" and a write needs {quorum}. Put at most {spare} into each domain, or add members in other domains"
            )


# An operator's node


def deploy(
    folder: Path,
    committee: CommitteeFile,
    keys_folder: Path,
    platform: Platform,
    *,
    http_port: int,
    add_state: Callable[[Deployment], object] | None = None,
) -> tuple[Deployment, list[str]]:
    """Like `deployment.create`, but the folder gets only the node and the clients of the operator who has these keys."""
    if "first_state" in committee.settings and add_state is None:
        raise ClusterError("this committee was made for a backup; give the same options to `recover BACKUP NEW_FOLDER`")
    own = _own_member(committee, keys_folder)
    # Until a later committee begins, its new node follows the present one, and its clients trust only that.
    lineage = None if committee.history is None else committee.lineage()
    present = committee if lineage is None else newest(committee, lineage)
    plan = Deployment(
        folder=folder,
        cluster=committee.cluster,
        members=deployment.joined([one.member for one in present.members], [one.member for one in committee.members]),
        machine=committee.machine,
        http_port=http_port,
        founders=(),
        settings=committee.settings,
        protocol=BFT,
        stop=committee.stop,
        lie=committee.lie,
        own=own.id,
        probation=committee.probation,
        lineage=lineage,
    )

    def add_keys(made: Deployment) -> Deployment:
        for name in (AUTHORITY, AUTHORITY_KEY):
            _copy_private(keys_folder / name, made.authority)
        _copy_private(keys_folder / SIGNING_KEY, made.node_folder(own.id))
        (made.authority / AUTHORITY).chmod(0o644)
        trusted = dict.fromkeys(one.authority for one in (*present.members, *committee.members))
        (made.authority / AUTHORITIES).write_text("".join(trusted), encoding="ascii")
        write_committee(made.folder / COMMITTEE_FILE, committee)
        return made

    with exclusive(keys_folder):
        record = keys_folder / DEPLOYED
        before = record.read_text(encoding="utf-8") if exists(record) else ""
        if committee.cluster in before.split():
            raise ClusterError(
                f"{keys_folder}: the node {own.id} of this cluster was made before. A second one would begin with an empty"
                f" journal, and could contradict the votes of the first. Only if the first has never run, or if you start the new"
                f" one as after a lost disk (see README.txt), delete the line {committee.cluster} from {record}"
            )

        def finish(made: Deployment) -> None:
            if add_state is not None:
                add_state(made)
            if lineage is not None:
                committees.save_lineage(made.folder / committees.FOLDER, lineage)
            # Before the folder gets its name: no node may exist that the record lacks.
            replace(record, f"{before.rstrip()}\n{committee.cluster}\n".lstrip().encode())

        return deployment.write_folder(plan, platform, add_keys, finish)


def join(
    folder: Path, later: CommitteeFile, keys_folder: Path, platform: Platform, *, http_port: int, beside: Path
) -> tuple[Deployment, list[str]]:
    """Like `deploy`, for an operator who joins a running cluster. `beside`: the folder of the committee's file. If the cluster
    was recovered, its first state must be there."""

    def add_state(made: Deployment) -> None:
        deployment.copy_first_state(made, beside, made.node_folder(made.own))

    return deploy(folder, later, keys_folder, platform, http_port=http_port, add_state=add_state)


def _own_member(committee: CommitteeFile, folder: Path) -> PublicMember:
    """Return the member whose keys are in this folder. Raises ClusterError unless the committee has it as it was handed over."""
    if not is_file(folder / MEMBER_FILE):
        raise ClusterError(f"--keys {folder}: not a folder of keys (it has no {MEMBER_FILE}); `keys` makes one")
    own = read_member(folder / MEMBER_FILE)
    try:
        signing_key = keys.load_key(folder / SIGNING_KEY).public
        authority = certificates.load_authority(folder, committee.cluster).certificate
        handed_over = certificates.check_operator_authority(own.authority, own.id)
    except (CertificateError, keys.SigningKeyError) as error:
        raise ClusterError(f"--keys {folder}: {error}; restore the folder from its backup") from None
    if signing_key != own.key or certificates.public_point(authority) != handed_over:
        raise ClusterError(f"--keys {folder}: the keys are not those of its {MEMBER_FILE}; restore the folder from its backup")
    listed = next((member for member in committee.members if member.id == own.id), None)
    advice = f"Do not use this committee; ask for one that is made with your {folder / MEMBER_FILE}"
    if listed is None:
        names = ", ".join(member.id for member in committee.members)
        raise ClusterError(f"the committee does not have your member {own.id}; it has {names}. {advice}")
    if changed := [key for key, value in own.table().items() if listed.table()[key] != value]:
        raise ClusterError(f"the committee has a member {own.id}, but not with your {' and '.join(changed)}. {advice}")
    return own


def _copy_private(source: Path, folder: Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    (folder / source.name).touch(mode=0o600)
    shutil.copyfile(source, folder / source.name)
