"""Hashes of what commands have meant on a user's machine. They leave out the texts of exceptions, which change with the author's
wording and with the version of Python."""

from collections.abc import Callable, Sequence
from hashlib import sha256
from typing import Final

from node.methods import calls
from node.methods.machine import MethodMachine
from node.protocol import Outcome
from node.state.state import Applied, ReplicatedState, SignedOutcome

MAX_REHASHED_RESULTS: Final = 2000
"""`digest_without_texts` hashes all sessions and their results again. So many take a few milliseconds."""


def is_users_machine(state: ReplicatedState) -> bool:
    """Whether the machine's code can change at any restart. A built-in machine keeps the meaning of old entries by itself."""
    return state.checked is not None or isinstance(state.machine, MethodMachine)


def hash_of_results(state: ReplicatedState, applied: Sequence[Applied]) -> bytes:
    """Return a hash of the results among what `state.apply` has returned."""
    without_text: Callable[[bytes], bytes] = calls.without_text if isinstance(state.machine, MethodMachine) else bytes
    hashed = sha256()
    for item in applied:
        outcome = item.message if isinstance(item, SignedOutcome) else item
        if isinstance(outcome, Outcome):
            for result in map(without_text, outcome.results):
                hashed.update(len(result).to_bytes(4, "little") + result)
    return hashed.digest()


def hash_of_machine(state: ReplicatedState) -> bytes:
    """Return a hash of the machine's state, without the sessions."""
    return sha256(state.callee.digest()).digest()  # a user's digest may have any length, and a constant beginning


def digest_without_texts(state: ReplicatedState) -> bytes:
    """Like `state.digest`, but equal for replicas that differ only in the texts of the exceptions that their sessions remember.
    Empty if the machine is no `StateMachine`, or if the sessions are too large."""
    if not isinstance(state.machine, MethodMachine) or state.sessions.size() > MAX_REHASHED_RESULTS:
        return b""
    sessions = state.sessions.dump_with(calls.without_text)
    return sha256(state.machine.digest() + repr(state.limits.fields()).encode() + sessions).digest()
