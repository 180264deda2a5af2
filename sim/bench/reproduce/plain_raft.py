"""Makes this project's Raft behave like that of the paper, by intercepting messages between the cores.

The cores ask for pre-votes before a candidacy, and a candidate that is refused a vote tries again sooner. The paper has neither.
"""

from collections.abc import Mapping
from typing import Any

from consensus.core import NodeId
from consensus.raft import RaftCore
from consensus.raft.messages import PreVote, PreVoteReply, RequestVoteReply
from sim.virtual.cores import FaultlessDriver


def intercept(cluster: FaultlessDriver, cores: Mapping[NodeId, RaftCore], sender: NodeId, receiver: NodeId, message: Any) -> bool:
    """Returns whether the network must drop this message, because the paper's Raft would not send or use it.

    Each pre-vote is granted at once, so a server whose timeout expires is a candidate at the same moment. A refused vote of the
    candidate's own term changes nothing in the paper. A refusal from a later term does, so it is delivered."""
    if type(message) is PreVote:
        cluster.deliver_after(0, receiver, sender, PreVoteReply(message.term, True))
        return True
    return (
        type(message) is RequestVoteReply and not message.granted and receiver in cores and message.term <= cores[receiver].term
    )
