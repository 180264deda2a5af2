"""Changes of the cluster's members at the request of an operator."""

from __future__ import annotations

from consensus.core import Core, CoreAbilities, Out
from consensus.raft.membership import read_texts
from node.protocol import ChangeMembers, Code, MembersAnswer
from node.requests.writes import CODES


def change_members(core: Core, message: ChangeMembers, allowed: bool, now: int, out: Out) -> MembersAnswer:
    """Ask the protocol to change the members, and return the answer for the client. `allowed`: whether the client is the
    operator."""
    number = message.request
    if not allowed:
        reason = "only the operator may change the members; `operator` in the node's configuration names the certificate"
        return MembersAnswer(number, Code.BAD_COMMAND, reason, None)
    changes = CoreAbilities(core).member_changes
    if changes is None:
        return MembersAnswer(number, Code.BAD_COMMAND, "only the members of a Raft cluster can change", None)
    view = core.observe()
    if view.role == "leader" and sorted(view.membership) != sorted(message.seen):
        reason = f"the cluster has other members than you have seen: {', '.join(view.membership)}"
        return MembersAnswer(number, Code.BUSY, reason, view.leader)
    try:
        refusal = changes.change_members(read_texts(message.members), now, out)
    except ValueError as error:
        return MembersAnswer(number, Code.BAD_COMMAND, str(error), view.leader)
    if refusal is not None:
        return MembersAnswer(number, CODES[refusal.code], refusal.reason, refusal.leader)
    return MembersAnswer(number, 0, "", view.leader)
