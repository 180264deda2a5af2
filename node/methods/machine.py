"""Runs a user's `StateMachine` as a `node.machine.Machine`."""

import reprlib
from collections.abc import Sequence
from hashlib import sha256
from itertools import islice
from typing import Final

from node.machine import Machine, QueryError
from node.methods import calls, values
from node.methods.calls import Call
from node.methods.declaration import COMMAND, QUERY, StateMachine, deleted_attributes, methods_of, refuse_hidden_state

MAX_RESULT_BYTES: Final = 4 << 10
"""The longest result of a command. Sessions remember results, to answer retries."""
MAX_ANSWER_BYTES: Final = 1 << 20
"""The longest result of a query."""

_CHUNK_BYTES: Final = 1 << 20
_CALL_BYTES: Final = 200
"""A call on an empty state takes about as long as copying this many bytes of state."""
_GROWTH_BYTES: Final = 4 << 10
"""The state may grow much between the time when commands are put into an entry and the time when it is applied. So every command
counts for at least this many bytes, which keeps entries short."""
_REPORTED_ATTRIBUTES: Final = 64
"""A node's status must stay small, even if a machine makes attributes from its data."""
_CLIENT_METHODS: Final = {COMMAND: "call", QUERY: "ask"}


class MethodMachine:
    """The machine for a `StateMachine`. It is a separate object, so that the user's methods may have any names.

    Between calls, the state exists only as the bytes of its snapshot, and every call gets a new instance that is decoded from
    them. So a failed command leaves nothing behind, and a replica that has restored a snapshot cannot differ from the others.

    A state that an earlier version of the class has made may lack an attribute that `__init__` sets now. It gets the new
    attributes when a call first fails for lack of one. Until then, its bytes are those of replicas with the earlier class."""

    block_bytes = 32 << 10

    def __init__(self, first: StateMachine) -> None:
        """`first`: an instance with the initial state. Raises TypeError or ValueError if it breaks a rule."""
        self.declared = type(first)
        refuse_hidden_state(self.declared)
        self.methods = methods_of(self.declared)
        self._state = self._first_state = self._encode(first)
        self._deleted = deleted_attributes(self.declared)

    def instance(self) -> StateMachine:
        """Returns an instance of the user's class with a copy of the state."""
        made = object.__new__(self.declared)
        vars(made).update(values.decode(self._state, "the state", state=True))
        return made

    def _run(self, call: Call, data: bytes) -> tuple[StateMachine, object]:
        """Run a method on a copy of the state. Returns that copy and the result. `data`: the encoded `call`."""
        function = self.methods[call.name].function
        instance = self.instance()
        try:
            return instance, function(instance, *call.args, **call.kwargs)
        except AttributeError as error:
            added = self._added_attributes()
            if error.obj is not instance or error.name not in added:
                raise

        # The first attempt may have changed its copy of the state, and its arguments.
        instance, call = self.instance(), Call.decode(data)
        vars(instance).update(added)
        return instance, function(instance, *call.args, **call.kwargs)

    def _added_attributes(self) -> dict[str, object]:
        """Returns the attributes that `__init__` sets and the state lacks, with their starting values. One that a command may
        have deleted stays absent, because commands in the log may have failed for that reason."""
        if self._deleted is None:
            return {}
        present = vars(self.instance())
        first = values.decode(self._first_state, "the state", state=True)
        return {name: value for name, value in first.items() if name not in present and name not in self._deleted}

    def _encode(self, instance: StateMachine) -> bytes:
        try:
            state = values.encode(vars(instance), state=True)
        except values.NotPlainData as error:
            raise TypeError(error.explain(f"self.{error.path[0]}", 1)) from None
        if len(state) > self.declared.max_state_bytes:
            raise ValueError(
                f"the state would have {len(state):,} bytes, and {self.declared.__name__}.max_state_bytes is "
                f"{self.declared.max_state_bytes:,}; remove data, or raise that limit for a new cluster"
            )
        return state

    def _parse(self, data: bytes, role: str) -> Call:
        """Decode a call. Raises ValueError unless it fits a method with this role."""
        try:
            call = Call.decode(data)
        except ValueError as error:
            raise ValueError(f"{error}; use client.{_CLIENT_METHODS[role]}(name, ...) or encode_call(name, ...)") from None
        if role == QUERY and call.name == calls.DIGEST_QUERY:
            return call
        method = self.methods.get(call.name)
        if method is None:
            known = ", ".join(name for name, other in self.methods.items() if other.role == role) or "none"
            raise ValueError(f"{self.declared.__name__} has no {role} {reprlib.repr(call.name)}; it has {known}")
        if method.role != role:
            raise ValueError(f"{call.name} is a {method.role}, not a {role}; use client.{_CLIENT_METHODS[method.role]}")
        try:
            method.signature.bind(None, *call.args, **call.kwargs)
        except TypeError as error:
            parameters = ", ".join(list(method.signature.parameters)[1:])
            raise ValueError(f"{call.name}({parameters}): {str(error)[:200]}") from None
        return call

    def check(self, command: bytes) -> str | None:
        try:
            self._parse(command, COMMAND)
        except ValueError as error:
            return str(error)
        return None

    def apply(self, commands: Sequence[bytes]) -> list[bytes]:
        return [self._apply(command) for command in commands]

    def _apply(self, command: bytes) -> bytes:
        name = "the command"
        try:
            call = self._parse(command, COMMAND)
            name = call.name
            instance, value = self._run(call, command)
            result = calls.returned(value, MAX_RESULT_BYTES)
            self._state = self._encode(instance)
        except MemoryError:
            raise  # the other replicas may have had enough memory
        except (Exception, SystemExit) as error:
            # Unlike in `apply_each`, this includes OSError, because people raise PermissionError and TimeoutError on purpose.
            return calls.raised(calls.COMMAND_RAISED, name, error)
        return result

    def query(self, query: bytes) -> bytes:
        try:
            call = self._parse(query, QUERY)
        except ValueError as error:
            raise QueryError(str(error)) from None
        if call.name == calls.DIGEST_QUERY:
            return calls.returned(self.digest(), MAX_ANSWER_BYTES)
        try:
            _, value = self._run(call, query)
            return calls.returned(value, MAX_ANSWER_BYTES)
        except (Exception, SystemExit) as error:
            # An answer, not a refusal: a KeyError says something about the state, so it is checked like any other answer.
            return calls.raised(calls.QUERY_RAISED, call.name, error)

    def digest(self) -> bytes:
        return sha256(self._state).digest()

    def snapshot(self) -> list[bytes]:
        return [self._state[start : start + _CHUNK_BYTES] for start in range(0, len(self._state), _CHUNK_BYTES)]

    def restore(self, chunks: Sequence[bytes]) -> None:
        state = b"".join(chunks)
        attributes = values.decode(state, "the snapshot", state=True)
        if type(attributes) is not dict or not all(type(name) is str for name in attributes):
            raise ValueError("the snapshot is malformed: it has no table of attributes")
        self._state = state

    # A call takes longer when the state is larger. These optional members keep the node's turns and restarts short.

    def extra_bytes(self, commands: Sequence[bytes]) -> int:
        return len(commands) * max(_GROWTH_BYTES, len(self._state))

    def cost(self, commands: Sequence[bytes]) -> int:
        return len(commands) * (1 + len(self._state) // _CALL_BYTES)

    def queries_a_turn(self) -> int:
        return max(1, self.block_bytes // (_CALL_BYTES + len(self._state)))


def attribute_digests(machine: Machine) -> dict[str, str]:
    """Returns attribute -> a short hash of its value, which shows where replicas differ. Empty for other kinds of machines."""
    if not isinstance(machine, MethodMachine):
        return {}
    parts = values.split_state(b"".join(machine.snapshot()))
    names = (name for name in parts if name.isidentifier())
    return {name: sha256(parts[name]).hexdigest()[:16] for name in islice(names, _REPORTED_ATTRIBUTES)}
