"""Where a node reaches the other members. The members of a cluster can change while the node runs."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from consensus.raft.membership import read_member
from node.io.config import file as config_file
from node.io.config.config import RAFT, ConfigError, Member, NodeConfig, parse_address
from node.io.schema import Reader

MAX_HEARD: Final = 64
"""Other nodes tell this node their addresses (`AddressBook.heard`). At most this many are remembered."""


def contact(member: Member) -> str:
    """Return the address and the power domain of a member as one text: the `contact` in `consensus.raft.membership.Member`."""
    return f"{member.address} {member.domain}"


def read_contact(name: str, text: str) -> Member | None:
    """Return the member `name` with its address and domain. `text`: both in the form that `contact` returns. Returns None if
    `text` is invalid."""
    address, _, domain = text.partition(" ")
    try:
        return Member(name, domain, parse_address(address))
    except ValueError:
        return None


def listed(texts: Sequence[str]) -> dict[str, Member | None]:
    """Return the members by name. `texts`: the members as the log contains them (`consensus.raft.membership`). The value is None
    for a member without a valid address."""
    members = [read_member(text) for text in texts]
    return {member.name: read_contact(member.name, member.contact) for member in members}


class AddressBook:
    """The addresses of all nodes that this node knows."""

    def __init__(
        self, config: NodeConfig, membership: Callable[[], Sequence[str]], in_roster: Callable[[str], Member | None] | None = None
    ) -> None:
        """`membership` returns the members in a Raft node's log; see `listed`. `in_roster` finds a member of a BFT committee."""
        self._in_roster = in_roster or (lambda name: None)
        self._has_keys = config.committee is not None
        self._configured = {member.id: member for member in config.members}
        self._source = config.source
        self._membership = membership
        self._heard: dict[str, Member] = {}
        self._read_at: int | None = None
        """Modification time that the configuration file had when it was last read."""

    def find(self, name: str) -> Member | None:
        """Return a node with its address, or None if the address is not known. An address in the configuration file has priority,
        because this node may need a different one than the other nodes. If the node is not in the file, the file is read again
        when it has changed."""
        if name not in self._configured and self._source is not None:
            self._read_again(self._source)
        agreed = listed(self._membership()).get(name) or self._in_roster(name)
        return self._configured.get(name) or agreed or self._heard.get(name)

    def heard(self, name: str, text: str) -> None:
        """Remember the address that another node has sent as its own. That node may be a new member which this node's log does
        not contain yet."""
        member = read_contact(name, text)
        if member is not None and (name in self._heard or len(self._heard) < MAX_HEARD):
            self._heard[name] = member

    def _read_again(self, source: Path) -> None:
        reader = Reader()
        try:
            # `find` is called for every message to a node that is not known. So the file is only read if it has changed.
            written = source.stat().st_mtime_ns
            if written == self._read_at:
                return
            self._read_at = written
            members = reader.value(tuple[Member, ...], config_file.parse(source).get("members"), "members")
        except ConfigError, OSError:
            return
        config_file.check_members(members, RAFT, reader, has_keys=self._has_keys)
        if not reader.problems:
            self._configured |= {member.id: member for member in members}
