"""The message classes of this project. Those of Raft are spread over its extensions, so they are found by their packages."""

# Importing these registers their messages.
import consensus.bft.messages
import consensus.raft  # noqa: F401
import node.protocol  # noqa: F401
from consensus import wire


def messages_of(*prefixes: str) -> list[type]:
    """Returns the registered classes whose modules begin with one of these names, ordered by name."""
    return sorted((cls for cls in wire._kind_of if cls.__module__.startswith(prefixes)), key=lambda cls: cls.__name__)


MESSAGES = messages_of("consensus.", "node.protocol")
