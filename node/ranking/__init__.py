"""A recommender model as a replicated state machine: it learns from interactions of users with items, and ranks items for a user.

Start with `machine.py`, which applies commands and answers queries. `costs.py` estimates how long a command takes it. Its clients
need only these modules:

    commands.py    what can be written to the log, and the results
    queries.py     what can be asked, and the answers
    settings.py    the limits of the tables, and the parameters of learning
    ids.py         the ids of users and items
    batches.py     divides many rows into commands
    switching.py   how a cluster gets to a later model

The packages do the machine's work. Each imports only packages below it:

    learning/      how an interaction, or a count of an exported model, gets into the model
    answering/     rankings, rows for an export, and the list of imports
    removal/       how users and items are deleted or expire, and how their rows are used again
    model/         the replicated state, its published versions, its snapshots and digests
    tables/        containers that grow, and are frozen and hashed, in small steps
    compiling/     turns the loops into machine code
    arithmetic/    the loops over integers

All of them use these terms:

- The *model* (1, 2 or 3) and the *rules* of model 3 (1, 2 or 3) say what commands mean. A CONFIGURE command can raise either
  number. The code for all of them stays, because an old log must have the same effect in every release (`settings.RULES`).
- A *slot* is the number of a user's or an item's row. A parameter `kind` is often USERS or ITEMS, and says which are meant.
- A *version* is a set of the model's parameters: the *live* one, which learns, or a *published* copy of it.
- A row whose user or item was removed is *vacant*. With the rules 3, it becomes *free* for another id when nothing refers to it
  any more. An id's *birth* is its serial number, which tells it from the earlier owners of its row.

The modules `commands`, `queries` and `settings` do not import numpy, so that clients start fast. Accessing `RankingMachine` loads
numpy, and making one loads the compiled arithmetic. This package may import `consensus` and all of `node` except `node.io`.
"""

from collections.abc import Callable, Iterable

from node.ranking import commands, queries
from node.ranking.compiling.groups import Group
from node.ranking.settings import ModelSettings, RankingSettings
lazy from node.ranking.compiling import compiled, compiler
lazy from node.ranking.machine import RankingMachine

__all__ = ["ModelSettings", "RankingMachine", "RankingSettings", "commands", "queries", "warm"]


def warm(say: Callable[[str], None] | None = None, groups: Iterable[Group] = tuple(Group)) -> None:
    """Compile the model's arithmetic unless the cache folder has it, and load it. Compiling takes many seconds, so call this
    before anything waits for a node. Its messages go to `say`, by default to standard error. What is not in `groups` is compiled
    when it is first used."""
    for group in groups:
        compiler.load(say or compiler.print_message, group)
    compiled.load()
