"""The properties that the search checks (the first three are from figure 3 of the Raft paper):

- a term has at most one leader;
- a new leader has all entries that were committed in earlier terms;
- no two nodes apply different entries at an index;
- a linearizable read waits for all entries that any node had applied when the read began;
- no core raises an exception, or the alarm for a disk that was rolled back.

To check them, the search must know which nodes have led, which entries were committed, and when reads began. This is the
*history* of a run."""

from typing import Final

from consensus.core import NodeId
from sim.explore.exhaust.node_table import Facts, Transition

History = tuple[tuple[tuple[int, NodeId], ...], tuple[tuple[int, bytes, int], ...], tuple[tuple[NodeId, int, int], ...]]
"""((term, leader) for each term that had a leader, (index, entry, term) for each committed entry, (node, token, index) for each
read). The entry was committed in this term or in an earlier one. The read must see the entries up to this index."""
BEGINNING: Final = 0
"""The number of the history in which nothing has happened yet."""


class Violation(Exception):
    """A property does not hold."""


class Histories:
    """Checks each step of a node, and gives each history a number. `known`: all histories; the index is the number."""

    def __init__(self) -> None:
        self.known: list[History] = [((), (), ())]
        self._numbers: dict[History, int] = {self.known[0]: BEGINNING}

    def after(self, history: int, name: NodeId, before: Facts, step: Transition, facts: Facts) -> int:
        """Return the number of the history after a step of the node `name`. `before` and `facts` describe the node before and
        after the step. Raises Violation."""
        if step.error:
            raise Violation(f"{name} raises {step.error}")
        elected = facts.leads and not before.leads
        if not (elected or step.applied or step.asked or step.granted):
            return history
        leaders, committed, reads = self.known[history]
        if step.asked:
            reads = tuple(sorted((*reads, (name, step.asked, committed[-1][0] if committed else 0))))
        for token, index in step.granted:
            for reader, asked, least in reads:
                if (reader, asked) == (name, token) and index < least:
                    raise Violation(f"{name} answers a read from entry {index}, but entry {least} was applied before it began")
        if elected and (facts.term, name) not in leaders:
            for term, other in leaders:
                if term == facts.term:
                    raise Violation(f"{other} and {name} both lead term {term}")
            for index, entry, term in committed:
                if term < facts.term and not facts.holds(index, entry):
                    raise Violation(f"{name} leads term {facts.term} without entry {index}, which was committed by term {term}")
            leaders = tuple(sorted((*leaders, (facts.term, name))))
        entries = {index: (entry, term) for index, entry, term in committed}
        for index, entry in step.applied:
            if entries.setdefault(index, (entry, facts.term))[0] != entry:
                raise Violation(f"{name} applies another entry at index {index} than a node before it")
        found = leaders, tuple((index, *entries[index]) for index in sorted(entries)), reads
        number = self._numbers.setdefault(found, len(self.known))
        if number == len(self.known):
            self.known.append(found)
        return number
