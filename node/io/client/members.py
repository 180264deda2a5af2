"""A client's links to the members of the cluster. The members of a Raft cluster can change while the client runs."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import trio

from node.io.client.link import Link
from node.io.config.addresses import listed
from node.io.config.config import Member


class Links:
    """One link for each member. `all`: the current links, in a list that is changed and never replaced. `by_name`: the same links
    by the name of the node."""

    def __init__(self, make: Callable[[Member], Link], members: Sequence[Member]) -> None:
        """`make` creates a link. `members`: those that are known at first."""
        self._make = make
        self.all = [make(member) for member in members]
        self.by_name = {link.member.id: link for link in self.all}
        self._addresses = {member.id: member for member in members}
        self._scopes: dict[str, trio.CancelScope] = {}
        self._nursery: trio.Nursery | None = None
        self._term = -1
        """The latest term whose leader has said who the members are."""

    def run(self, nursery: trio.Nursery) -> None:
        """Connect to all members, including those that `update` adds later."""
        self._nursery = nursery
        for link in self.all:
            self._start(link)

    def update(self, texts: Sequence[str], term: int, *, from_leader: bool) -> None:
        """Connect to new members, and disconnect from removed ones. `texts` and `term`: as in `node.protocol.Leader`. Members
        whose address is not known are ignored. If no address is known, nothing changes.

        `from_leader`: whether the leader itself says this. The log of any other node may be far behind: a new node knows only the
        members with which the cluster began. So other nodes can only add members, and only until the leader of this term has
        sent its own list."""
        if term < self._term or (term == self._term and not from_leader):
            return
        members = {name: self._addresses.get(name) or member for name, member in listed(texts).items()}
        if from_leader:
            self._term = term
        else:
            members |= {name: link.member for name, link in self.by_name.items()}
        if members.keys() == self.by_name.keys() or not any(members.values()):
            return
        for name, member in members.items():
            if name not in self.by_name and member is not None:
                self._addresses[name] = member
                link = self.by_name[name] = self._make(member)
                self.all.append(link)
                self._start(link)
        for name in [name for name in self.by_name if name not in members]:
            self.all.remove(self.by_name.pop(name))
            self._scopes.pop(name).cancel()

    def _start(self, link: Link) -> None:
        assert self._nursery is not None
        self._scopes[link.member.id] = trio.CancelScope()
        self._nursery.start_soon(self._run, link, self._scopes[link.member.id])

    async def _run(self, link: Link, scope: trio.CancelScope) -> None:
        with scope:
            await link.run()
