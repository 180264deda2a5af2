"""Loads protocols and state machines that are not part of this project. Configuration files and command lines name them as
`module:name`. Loading one runs its code.

Nodes, drills and the simulator (`sim.virtual.subjects`) all accept such a name. So the same plugin runs on real processes and in
simulations.
"""

import inspect
import os
import re
import sys
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final

from consensus import wire
from consensus.core import Core, NodeId
from consensus.signatures import signature_of
from node.io.config import lazy_imports
from node.io.config.call_workload import CallWorkload, examples_of
from node.io.config.stored_modules import MODULES_NOW
from node.machine import Machine, MachineMistake
from node.methods.declaration import StateMachine, role_of
from node.methods.machine import MethodMachine
from node.state.checked_machine import OPTIONAL_METHODS, CheckedMachine
lazy from consensus.bft.committee import Committee
lazy from consensus.seat import Seat
lazy from node.io.security import keys

FIRST_KIND: Final = wire.FIRST_PLUGIN_KIND
"""The messages of plugin protocols have kinds (type numbers) from here on (`consensus.wire`)."""
PATH_VARIABLE: Final = "RIDETHROUGH_PLUGIN_PATH"
"""Environment variable with more folders to search for plugins, after Python's own. `LocalCluster` sets it for its nodes."""
_MACHINE_PARAMETERS: Final[dict[str, list[str]]] = {
    "check": ["command"], "apply": ["commands"], "query": ["query"], "digest": [], "snapshot": [], "restore": ["chunks"],
}  # fmt: skip


class PluginError(ValueError):
    """A plugin cannot be used. The text says which one, and why."""


def majority_of(nodes: int) -> int:
    return nodes // 2 + 1


def minority_of(nodes: int) -> int:
    """Returns how many nodes a majority protocol can lose permanently."""
    return (nodes - 1) // 2


def byzantine_quorum_of(nodes: int) -> int:
    """Returns the smallest number for which any two quorums share a correct node, if fewer than a third of the nodes are
    Byzantine."""
    return (nodes + (nodes - 1) // 3) // 2 + 1


def byzantine_budget_of(nodes: int) -> int:
    """Returns how many nodes may fail while such a quorum remains. Of 6 nodes 2 may fail, and 1 of them may be Byzantine."""
    return nodes - byzantine_quorum_of(nodes)


type MakeSeated = Callable[[Seat, Random], Core]
"""An alias, because a dataclass evaluates its annotations, which would import `Seat`."""


@dataclass(slots=True, frozen=True)
class ProtocolDescription:
    """A protocol: how to create its core (`consensus.core.Core`) on a node, and which nodes it needs for progress."""

    name: str
    make: Callable[[NodeId, Sequence[NodeId], Random], Core]
    """(node, members, random numbers) -> the core of that node."""
    vital: int = 0
    """How many members are always needed for progress and must keep their disks. They are the first ones that `in_order` returns.
    0 for most protocols."""
    quorum: Callable[[int], int] = majority_of
    """Number of nodes -> how many must be healthy and connected for progress."""
    budget: Callable[[int], int] = minority_of
    """Number of nodes -> how many may be lost permanently, including Byzantine ones."""
    seated: MakeSeated | None = field(default=None, kw_only=True)
    """(seat in the committee, random numbers) -> the core of that member. A protocol has this instead of `make` if it tolerates
    Byzantine members. Its clients then sign their requests, and believe only what enough members say."""
    strategies: tuple[Any, ...] = field(default=(), kw_only=True)
    """Ways in which a Byzantine member can attack this very protocol (`sim.faults.byzantine.base.ByzantineStrategy`)."""

    @property
    def byzantine(self) -> bool:
        """Whether the protocol tolerates Byzantine members."""
        return self.seated is not None

    def stopped_without(self, members: Sequence[NodeId], missing: Collection[NodeId]) -> str:
        """Returns why the protocol stops while the nodes `missing` are down, or an empty string if it continues."""
        vital = [name for name in in_order(members)[: self.vital] if name in missing]
        if vital:
            return f"the protocol needs {', '.join(vital)}"
        left, quorum = len(members) - len(missing), self.quorum(len(members))
        return f"the protocol needs {quorum} of {len(members)} nodes, and {left} are left" if left < quorum else ""


@dataclass(slots=True, frozen=True)
class MachineDescription:
    """A replicated state machine: how to create it."""

    name: str
    make: Callable[[], Machine]


def is_plugin(name: str) -> bool:
    """Whether the name of a protocol or state machine means a plugin, not a built-in one."""
    return ":" in name


def in_order(members: Sequence[NodeId]) -> list[NodeId]:
    """Returns the members in the order in which a plugin protocol gets them on every node: n2 comes before n10. The configuration
    files may list them in any order."""
    return sorted(members, key=lambda name: (len(name), name))


def message_kinds(protocol: str) -> frozenset[int]:
    """Returns the kinds of the messages that plugins have registered. Empty if the protocol called `protocol` is built in."""
    return frozenset(kind for kind in wire.kinds() if kind >= FIRST_KIND) if is_plugin(protocol) else frozenset()


def protocol(spec: str) -> ProtocolDescription:
    """Returns a description of the protocol `module:name`. The object of that name must be a `ProtocolDescription`, or a class or
    function that returns a core when it is called with (node, members, rng). The class may have the attributes `vital`, `quorum`
    and `budget` of `ProtocolDescription`. If it has `byzantine = True`, it is called with (seat, rng) instead, and may have
    `strategies`. Raises PluginError."""
    found = load(spec, "protocol", "raft")
    _adopt_messages(spec, found)
    if isinstance(found, ProtocolDescription):
        return found
    if not callable(found):
        raise PluginError(
            f"protocol {spec!r} must be a class or function that is called with (node, members, rng) and returns a "
            f"consensus.core.Core, but it is a {type(found).__name__}"
        )
    if getattr(found, "byzantine", False):
        return _byzantine_protocol(spec, found)

    def make(node: NodeId, members: Sequence[NodeId], rng: Random) -> Core:
        return _make_core(spec, found, "(node, members, rng)", node, members, rng)

    usual = ProtocolDescription(spec, make)
    needs = {name: getattr(found, name, getattr(usual, name)) for name in ("vital", "quorum", "budget")}
    return ProtocolDescription(spec, make, **needs)


def _code_of(found: object) -> object:
    """Returns the class or function that makes a plugin's cores or machines."""
    if isinstance(found, ProtocolDescription):
        return found.seated or found.make
    if isinstance(found, MachineDescription):
        return found.make
    return found


def _adopt_messages(spec: str, found: object) -> None:
    try:
        wire.adopt(_code_of(found))
    except ValueError as error:
        raise PluginError(f"protocol {spec!r}: {error}") from None


def _byzantine_protocol(spec: str, found: Callable[..., Core]) -> ProtocolDescription:
    for name in ("vital", "quorum", "budget"):
        # As an attribute of its cores, such a name is harmless: a property, or one that `__init__` sets.
        if isinstance(inspect.getattr_static(found, name, None), int | staticmethod):
            raise PluginError(f"protocol {spec!r} tolerates Byzantine members, so its committee decides `{name}`; remove it")

    def make(node: NodeId, members: Sequence[NodeId], rng: Random) -> Core:
        raise PluginError(f"protocol {spec!r} tolerates Byzantine members and needs keys, which this command cannot give it")

    def seated(seat: Seat, rng: Random) -> Core:
        return _make_core(spec, found, "(seat, rng), as `byzantine = True` demands", seat, rng)

    strategies = getattr(found, "strategies", ())
    if not isinstance(strategies, tuple | list):
        raise PluginError(f"protocol {spec!r}: `strategies` must be a tuple of classes, not {strategies!r}")
    return ProtocolDescription(
        spec, make, quorum=byzantine_quorum_of, budget=byzantine_budget_of, seated=seated, strategies=tuple(strategies)
    )


def _make_core(spec: str, found: Callable[..., Core], signature: str, *arguments: Any) -> Core:
    try:
        core = found(*arguments)
    except TypeError as error:
        raise PluginError(f"protocol {spec!r} cannot be made with {signature}: {error}") from error
    _require_methods(core, Core, "consensus.core.Core", f"protocol {spec!r}")
    return core


def _trial_seat(members: Sequence[NodeId]) -> Seat:
    """Returns a seat of the first member with new keys, in order to find out whether a core can be made."""
    key = keys.SigningKey()
    return Seat(members[0], Committee.usual("trial", 1, members), keys.MemberKeyring(key, dict.fromkeys(members, key.public)))


def check_protocol(spec: str, members: Sequence[NodeId]) -> None:
    """Load a protocol, create a core, and ask what a cluster of these members needs. Raises PluginError if that fails."""
    found = protocol(spec)
    try:
        if found.seated is not None:
            found.seated(_trial_seat(in_order(members)), Random(0))
        else:
            found.make(in_order(members)[0], in_order(members), Random(0))
        found.stopped_without(members, ())
    except PluginError:
        raise
    except Exception as error:
        raise PluginError(f"protocol {spec!r} fails with {len(members)} members: {_describe(error)}") from error


def refuse_byzantine(spec: str, tool: str) -> None:
    """Raises PluginError if a plugin protocol tolerates Byzantine members. `tool` names what cannot test such a protocol."""
    if protocol(spec).byzantine:
        raise PluginError(
            f"{spec} tolerates Byzantine members, and {tool} is for protocols that tolerate only crashes; "
            "use `partition explore` and `partition twins`"
        )


def machine(spec: str) -> MachineDescription:
    """Returns a description of the state machine `module:name`. The object of that name must be a `MachineDescription`, or a
    class or function that returns a `Machine` or a `StateMachine` when it is called without arguments. Raises PluginError."""
    found = load(spec, "machine", "kv")
    if isinstance(found, MachineDescription):
        return replace(found, make=partial(_make_machine, spec, found.make))
    return MachineDescription(spec, partial(_make_machine, spec, found))


def _make_machine(spec: str, make: Callable[[], Machine | StateMachine]) -> Machine:
    try:
        made = make()
    except TypeError as error:
        raise PluginError(f"machine {spec!r} cannot be made without arguments: {error}") from error
    if isinstance(made, StateMachine):
        try:
            return MethodMachine(made)
        except (TypeError, ValueError) as error:
            raise PluginError(f"machine {spec!r}: {error}") from None
    if any(map(role_of, vars(type(made)).values())):
        raise PluginError(f"machine {spec!r} uses @command or @query, so it must derive from ridethrough.StateMachine")
    _require_methods(made, Machine, "node.machine.Machine", f"machine {spec!r}")
    _check_members(made, f"machine {spec!r}")
    return made


def _check_members(made: Machine, what: str) -> None:
    """Raises PluginError if the node could not call a method of a machine. `what`: the beginning of the error text."""
    for name, parameters in _MACHINE_PARAMETERS.items():
        try:
            signature_of(getattr(made, name), follow_wrapped=False).bind(*parameters)
        except TypeError:
            raise PluginError(f"{what}: its method must be {name}({', '.join(['self', *parameters])})") from None
        except ValueError:
            continue  # a compiled method may have no signature
    for name in OPTIONAL_METHODS:
        member = getattr(made, name, None)
        if member is not None and not callable(member):
            raise PluginError(f"{what}: `{name}` is the name of an optional method of a machine; rename that attribute")
    if getattr(made, "freeze_lazily", None) and not getattr(made, "prepare_restore", None):
        raise PluginError(f"{what} has the method freeze_lazily, so it also needs prepare_restore")


def workload(spec: str) -> Callable[[str, Random], Any]:
    """Returns the function `workload` of a state machine: (client, random numbers) -> what that client sends in a test, see
    `sim.virtual.subjects.Workload`. Nodes and scripts do not need it. Raises PluginError if the machine has none, or if its first
    command or query cannot be drawn."""
    try:
        found = _find_workload(spec)
        trial = found("c1", Random(0))
        if missing := [name for name in ("command", "query") if not callable(getattr(trial, name, None))]:
            raise TypeError(f"the result of `workload` has no method {', '.join(missing)}")
        for name, sent in (("command", trial.command(1, 1)), ("query", trial.query())):
            if not isinstance(sent, bytes | bytearray | memoryview):
                raise TypeError(f"the workload's `{name}` must return bytes, not {type(sent).__name__}")
    except PluginError:
        raise
    except Exception as error:
        problem = str(error) if isinstance(error, TypeError) else _describe(error)
        raise PluginError(f"machine {spec!r} cannot be tested: {problem}") from error
    return found


def _find_workload(spec: str) -> Callable[[str, Random], Any]:
    named = load(spec, "machine", "kv")
    found: Callable[[str, Random], Any] | None = getattr(named, "workload", None)
    if callable(found) and not role_of(found):
        return found
    is_plain_class = isinstance(named, type) and not issubclass(named, StateMachine)
    made = None if is_plain_class and not any(map(role_of, vars(named).values())) else machine(spec).make()
    if isinstance(made, MethodMachine):
        return partial(CallWorkload, made.methods, examples_of(made))
    of_instance: Callable[[str, Random], Any] | None = getattr(made, "workload", None)
    if not callable(of_instance):
        raise PluginError(
            f"{spec}: to be tested, a machine needs `workload(client: str, rng: Random)`, which returns an object with "
            "`command(session, seq)`, `query()` and `sizes(variant)`"
        )
    return of_instance


def new_machine(spec: str) -> Machine:
    """Load a state machine and create it. Raises PluginError if that fails in any way."""
    try:
        return machine(spec).make()
    except PluginError:
        raise
    except Exception as error:
        raise PluginError(f"machine {spec!r} cannot be made: {_describe(error)}") from error


def check_machine(spec: str) -> None:
    """Create a state machine, and try the methods that a node would first call long after its start. Raises PluginError if it
    cannot be created, or one of these returns the wrong type."""
    made = CheckedMachine(new_machine(spec))
    for method in (made.digest, made.snapshot):
        try:
            method()
        except MachineMistake as error:
            raise PluginError(f"machine {spec!r}: {error}") from None
        except Exception:
            continue  # some protocols never call these methods, and a node names an exception when it happens


def problems(protocol: str, machine: str, members: Sequence[NodeId]) -> dict[str, str]:
    """Check the protocol and the state machine if they are plugins. Returns error messages under the keys `protocol` and
    `machine`. A key is missing if there is no problem."""
    found = {}
    try:
        if is_plugin(protocol):
            check_protocol(protocol, members)
    except PluginError as error:
        found["protocol"] = str(error)
    try:
        if is_plugin(machine):
            check_machine(machine)
    except PluginError as error:
        found["machine"] = str(error)
    return found


def _require_methods(made: object, interface: type, name: str, what: str) -> None:
    """Raises PluginError if `made` lacks methods of the interface called `name`. `what`: the beginning of the error text."""
    wanted = [key for key, value in vars(interface).items() if inspect.isfunction(value) and not key.startswith("_")]
    missing = [key for key in wanted if not callable(getattr(made, key, None))]
    if missing:
        raise PluginError(f"{what} does not implement {name}; it has no method {', '.join(missing)}")


def import_module(module: str, what: str) -> Any:
    """Import and return a module that the user has named. `what`: the beginning of error texts. Raises PluginError if the import
    raises any exception."""
    if not all(part.isidentifier() for part in module.split(".")):
        raise PluginError(f"{what}: {module!r} is not the name of a module")
    try:
        return lazy_imports.import_whole(module)
    except ModuleNotFoundError as error:
        found = not f"{module}.".startswith(f"{error.name}.")  # True: the missing module is one that `module` imports
        if not found and module in MODULES_NOW:  # only now, because a module in `docs.examples` may be the user's own
            return import_module(MODULES_NOW[module], what)
        hint = _name_clash(str(error))
        if not found and not hint:
            hint = f"; modules are searched where Python searches, and in the current folder ({os.getcwd()})"
        raise PluginError(f"{what}: cannot import {module}: {error}{hint}") from None
    except ImportError as error:
        raise PluginError(f"{what}: cannot import {module}: {error}{_name_clash(str(error))}") from None
    except (Exception, SystemExit) as error:
        raise PluginError(f"{what}: cannot import {module}, it raised {_describe(error)}") from error


def _describe(error: BaseException) -> str:
    """Returns the text for an exception of a plugin's code."""
    return f"{type(error).__name__}: {error}{_name_clash(str(error))}"


def _name_clash(message: str) -> str:
    """Returns advice to append to an error message, if that quotes the name of one of our packages and the user has a module of
    the same name. Otherwise returns an empty string."""
    searched = [Path(folder).absolute() for folder in (*more_folders(), os.getcwd(), *sys.path)]
    folders = [folder for folder in searched if not os.path.isfile(folder / "node" / "hash_tree.py")]  # no copy of this project
    for name in re.findall(r"'(consensus|node|sim)['.]", message):
        for folder in folders:
            for place in (folder / f"{name}.py", folder / name):
                if (place.suffix and os.path.isfile(place)) or any(place.glob("*.py")):
                    return (
                        f"; {place} has the same name as Ridethrough's package {name!r}, which hides it: rename it, or move it "
                        "into a package of your own"
                    )
    return ""


def search_current_folder() -> None:
    """Let Python find modules in the current folder, after all other places."""
    _search(os.getcwd())


def _search(here: str) -> None:
    if here not in sys.path:
        sys.path.append(here)


def more_folders() -> list[str]:
    """Returns the folders in `PATH_VARIABLE`."""
    return [folder for folder in os.environ.get(PATH_VARIABLE, "").split(os.pathsep) if folder]


def load(spec: str, what: str, builtin: str = "") -> Any:
    """Returns the object named by `module:name`. The module may also be in the current folder. `what`, `builtin`: the kind of
    object and a built-in name, for error texts. Raises PluginError."""
    module, colon, name = spec.partition(":")
    also = f"{builtin!r} or " if builtin else ""
    if not colon or not name:
        raise PluginError(f"no {what} {spec!r}: give {also}module:Class (for example examples.counter:Counter)")
    for folder in (*more_folders(), os.getcwd()):
        _search(folder)
    found = import_module(module, f"{what} {spec!r}")
    try:
        lazy_imports.require_used_by(_code_of(getattr(found, name, None)))
    except ImportError as error:
        raise PluginError(f"{what} {spec!r} uses a lazy import that fails: {error}{_name_clash(str(error))}") from error
    if not hasattr(found, name):
        there = [key for key, value in vars(found).items() if inspect.isclass(value) and value.__module__ == found.__name__]
        hint = _name_clash(repr(module)) or f"; it has {', '.join(there) or 'no classes'}"
        raise PluginError(f"{what} {spec!r}: {module} has no {name!r}{hint}")
    return getattr(found, name)
