"""The view of a core in words, for hosts and for walks."""

from consensus.core import CoreView


def leader_in(view: CoreView) -> str | None:
    """Returns who leads. With BFT, `CoreView.leader` is always the node itself, because every member accepts requests."""
    leader: str | None = view.facts.get("leader", view.leader)
    return leader


def describe_core(view: CoreView, applied: int) -> str:
    """Returns one line with the role of a node, and how far its log is."""
    role = f"{view.node}: {view.role}, term {view.term}, vote {view.voted_for}, leader {leader_in(view)}"
    log = f"log {view.first_index}..{view.last_index}, durable {view.durable_index}, commit {view.commit_index}"
    return f"{role}; {log}; applied {applied}"
