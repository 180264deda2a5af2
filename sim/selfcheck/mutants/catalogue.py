"""Reads the mutants, and applies them to the text of the source.

The catalogue `sim/selfcheck/mutants/tables/PROTOCOL/*.toml` consists of tables `[[mutant]]` with these keys:

- `name`; `removes`: the safeguard, in words; `bug`: the real bug that the mutant represents, or the paper or
  page that asks for the safeguard. A file of the user's own may leave out `bug`.
- `file`, `old`, `new`: the edit; or `edit`: a list of such tables. `old` must occur in the file exactly once.
- `purpose`: `safety` or `liveness`. A run without progress counts as caught only for `liveness`.
- `mark`: the name in the call `sometimes(name)` in the safeguard's branch. Such calls count how often a branch is taken.
- `focus`: the name of a table in `focus.toml`, for mutants that show only under rare conditions. The table restricts which
  clusters, loads and faults are drawn from a seed. Or its key `instrument` selects the test method `twins` or `byzzfuzz` instead
  of the simulator (`explore`).
- `check`, `label`, `witness`: only for mutants of the test harness itself (`sim/selfcheck/mutants/tables/harness/PROTOCOL`).
  `check` says what such a mutant breaks. `bite`: the simulated fault `label` has no effect any more. `caught`: the normal mutant
  `witness` is no longer caught. `by`: the oracle `label` no longer reports the witness.
- `protocol`: only in a file of the user's own (`read_own`), whose folder does not tell it. Default: `raft`.

This module imports nothing that a mutant may change. Otherwise the original module would be loaded before the mutant can replace
it (`sim.selfcheck.mutants.import_hook`).
"""

import difflib
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from node.io.documents import read_toml
from node.io.schema import must_be, suggest
from sim.installation import ROOT

CATALOGUE: Final = Path(__file__).parent / "tables"
PROTOCOLS: Final = ("raft", "bft")
SAFETY, LIVENESS = "safety", "liveness"
"""The purpose of a removed safeguard."""
CORE, HARNESS = "core", "harness"
EXPLORE, TWINS, BYZZFUZZ = "explore", "twins", "byzzfuzz"
INSTRUMENTS: Final = (EXPLORE, TWINS, BYZZFUZZ)
_OWN: Final = ".toml"
"""A mutant's name that contains this refers to a file of the user's own."""
_FOCUS_KEYS: Final = (
    "title",
    "instrument",
    "shape",
    "machine",
    "nodes",
    "times",
    "members",
    "project_client",
    "kinds",
    "without",
    "faults",
    "plan",
    "settings",
    "timing",
    "weather",
    "load",
)
_MUTANT_KEYS: Final = (
    "name",
    "removes",
    "bug",
    "purpose",
    "mark",
    "file",
    "old",
    "new",
    "edit",
    "focus",
    "witness",
    "check",
    "label",
    "protocol",
)


class MutantError(ValueError):
    """A mutant does not exist or cannot be created. The text says which one, why, and what to do."""


@dataclass(slots=True, frozen=True)
class Edit:
    """A replacement in one file. The path is relative to the root of the repository."""

    file: str
    old: str
    new: str


@dataclass(slots=True, frozen=True, kw_only=True)
class Mutant:
    """The project's source with one safeguard removed."""

    name: str
    family: str
    """`core`: a safeguard of protocol, journal or replica. `harness`: an ability of the harness itself."""
    protocol: str
    """The protocol in whose simulated runs it is tested: `raft` or `bft`."""
    removes: str
    bug: str
    edits: tuple[Edit, ...]
    purpose: str = SAFETY
    """The purpose of the safeguard: `safety` or `liveness`."""
    mark: str = ""
    """The name in the call `sometimes(name)` in the safeguard's branch. The call counts how often the branch is taken. Empty:
    there is no such call."""
    focus: str = ""
    """The focus with which it is run. Empty: runs are drawn as by `ridethrough partition explore --machine kv`."""
    witness: str = ""
    """Harness mutants only: the mutant of the family `core` that the harness, or its oracle `label`, then misses."""
    check: str = ""
    """Harness mutants only: what it breaks. `bite`: a fault has no effect any more. `caught`: the witness is not
    caught any more. `by`: the oracle `label` does not report the witness any more."""
    label: str = ""
    """Harness mutants only: the fault that no longer has an effect (`bite`), or the oracle that is disabled (`by`)."""

    @property
    def files(self) -> list[str]:
        """The files that it changes."""
        return list(dict.fromkeys(edit.file for edit in self.edits))


def load(protocol: str = "raft") -> dict[str, Mutant]:
    """Read the mutants of a protocol. Returns name -> mutant, the mutants of the harness last. Raises MutantError
    if the catalogue is invalid."""
    if protocol not in PROTOCOLS:
        raise MutantError(f"no mutants of protocol {protocol!r}; there are some of {', '.join(PROTOCOLS)}")
    found: dict[str, Mutant] = {}
    known = focuses(protocol)
    for folder, family in ((CATALOGUE / protocol, CORE), (CATALOGUE / HARNESS / protocol, HARNESS)):
        for path in sorted(folder.glob("[0-9]*.toml")):
            for mutant in _read(path, family, protocol):
                if mutant.name in found:
                    raise MutantError(f"{path.name}: there are two mutants {mutant.name!r}")
                found[mutant.name] = mutant
    for mutant in found.values():
        if mutant.focus and mutant.focus not in known:
            raise MutantError(f"{mutant.name}: there is no focus {mutant.focus!r}; there are {', '.join(known)}")
        if mutant.witness and mutant.witness not in found:
            raise MutantError(f"{mutant.name}: its witness {mutant.witness!r} does not exist")
    return found


def pick(names: Sequence[str], protocol: str = "") -> list[Mutant]:
    """Returns the mutants with these names. `protocol`: accept only mutants of this protocol; if it is empty, those of all
    protocols. A name can also be a file of the user's own (see `read_own`). Raises MutantError for an unknown name."""
    known = {**load(one) for one in ([protocol] if protocol else PROTOCOLS)}
    chosen: list[Mutant] = []
    for name in names:
        if _OWN in name:
            own = read_own(name)
            for mutant in own:
                if mutant.protocol != (protocol or mutant.protocol):
                    raise MutantError(f"{mutant.name} is a mutant of {mutant.protocol}, not of {protocol}; see --protocol")
            chosen += own
        elif name in known:
            chosen.append(known[name])
        else:
            asked = f"mutants --protocol {protocol} --list" if protocol else "mutants --list"
            hint = suggest(name, known, f"`ridethrough partition {asked}` names them")
            raise MutantError(f"no mutant {name!r}; {hint}")
    return chosen


def read_own(spec: str) -> list[Mutant]:
    """Returns the mutants in a file of the user's own: `FILE.toml` for all, `FILE.toml:NAME` for one. Their names have the form
    `FILE.toml:NAME`, so that commands that contain them can be repeated. Raises MutantError."""
    file, _, wanted = spec.partition(f"{_OWN}:")
    path = Path(file if file.endswith(_OWN) else file + _OWN)
    if Path.cwd() != ROOT:
        path = path.resolve()  # some processes that read the file run in another folder
    if not path.is_file():
        raise MutantError(f"there is no file {path}")
    found = [replace(mutant, name=f"{path}:{mutant.name}") for mutant in _read(path, CORE, "")]
    chosen = [mutant for mutant in found if not wanted or mutant.name == f"{path}:{wanted}"]
    if not chosen:
        names = [mutant.name.rpartition(":")[2] for mutant in found]
        raise MutantError(f"{path}: no mutant {wanted!r}; {suggest(wanted, names)}")
    for mutant in chosen:
        if mutant.protocol not in PROTOCOLS:
            raise MutantError(f"{mutant.name}: protocol is {' or '.join(PROTOCOLS)}, not {mutant.protocol!r}")
        if mutant.focus and mutant.focus not in focuses(mutant.protocol):
            hint = suggest(mutant.focus, focuses(mutant.protocol))
            raise MutantError(f"{mutant.name}: there is no focus {mutant.focus!r}; {hint}")
    return chosen


def focuses(protocol: str = "raft") -> dict[str, dict[str, Any]]:
    """Returns the tables of a protocol's `focus.toml`, by name. `sim.selfcheck.mutants.worker.plan_of` explains most of their
    keys. Raises MutantError if a table is invalid."""
    path = CATALOGUE / protocol / "focus.toml"
    try:
        found: dict[str, dict[str, Any]] = read_toml(path)
    except ValueError as error:
        raise MutantError(f"{path.name}: {error}") from None
    for name, focus in found.items():
        stray = sorted(set(focus) - set(_FOCUS_KEYS))
        if stray:
            raise MutantError(f"{path.name}: {name}: unknown key {stray[0]!r}; known: {', '.join(_FOCUS_KEYS)}")
        if instrument_of(focus) not in INSTRUMENTS:
            raise MutantError(f"{path.name}: {name}: no instrument {instrument_of(focus)!r}; there are {', '.join(INSTRUMENTS)}")
    return found


def focus_of(protocol: str, name: str) -> dict[str, Any]:
    """Returns the focus with this name, which must exist. An empty name stands for a focus that restricts nothing."""
    return focuses(protocol)[name] if name else {}


def instrument_of(focus: dict[str, Any]) -> str:
    """Returns the test method that this focus selects: `explore` (the default), `twins` or `byzzfuzz`."""
    return str(focus.get("instrument", EXPLORE))


def machine_of(focus: dict[str, Any]) -> str:
    """Returns the state machine of the runs with this focus, as for `ridethrough partition explore --machine`."""
    return str(focus.get("machine", "kv"))


def _read(path: Path, family: str, protocol: str) -> list[Mutant]:
    try:
        rows = read_toml(path)
    except ValueError as error:
        raise MutantError(f"{path}: {error}") from None
    if set(rows) != {"mutant"} or not _are_tables(rows["mutant"]):
        raise MutantError(f"{path.name}: expected tables [[mutant]] and nothing else")
    return [
        _mutant(row, f"{path.name}: {row.get('name', 'a mutant without a name')}", family, protocol) for row in rows["mutant"]
    ]


def _are_tables(value: Any) -> bool:
    return isinstance(value, list) and all(isinstance(item, dict) for item in value)


def _mutant(row: dict[str, Any], where: str, family: str, protocol: str) -> Mutant:
    unknown = sorted(set(row) - set(_MUTANT_KEYS))
    if unknown:
        raise MutantError(f"{where}: unknown key {unknown[0]!r}; known: {', '.join(_MUTANT_KEYS)}")
    missing = [key for key in ("name", "removes", *(["bug"] if protocol else [])) if not row.get(key)]
    if missing:
        raise MutantError(f"{where}: {missing[0]} is missing")
    for key, value in row.items():
        if not (_are_tables(value) if key == "edit" else isinstance(value, str)):
            raise MutantError(f"{where}: {key} {must_be('tables [[mutant.edit]]' if key == 'edit' else 'a string', value)}")
    places = row.get("edit") or [{key: row.get(key, "") for key in ("file", "old", "new")}]
    edits = tuple(map(_edit, places))
    if not all(edit.file and edit.old for edit in edits):
        raise MutantError(f"{where}: an edit needs file, old and new")
    kind, focus = row.get("purpose", SAFETY), row.get("focus", "")
    if kind not in (SAFETY, LIVENESS):
        raise MutantError(f"{where}: purpose is safety or liveness, not {kind!r}")
    check = row.get("check", "")
    if family == HARNESS and (check not in ("bite", "caught", "by") or (check != "bite" and not row.get("witness"))):
        raise MutantError(
            f"{where}: a mutant of the harness needs `check`: `bite`, or `caught` or `by` together with a `witness`"
        )
    return Mutant(
        name=row["name"],
        family=family,
        protocol=protocol or row.get("protocol", PROTOCOLS[0]),
        removes=row["removes"],
        bug=row.get("bug", ""),
        edits=edits,
        purpose=kind,
        mark=row.get("mark", ""),
        focus=focus,
        witness=row.get("witness", ""),
        check=check,
        label=row.get("label", ""),
    )


def _edit(table: dict[str, Any]) -> Edit:
    file, old, new = (str(table.get(key, "")).strip("\n") for key in ("file", "old", "new"))
    return Edit(file, old, new)


# ------------------------------------------------------------------------------------------------------------- differences


def mutate(mutants: Sequence[Mutant]) -> dict[str, str]:
    """Returns file -> its text with all of these mutants applied. Raises MutantError if one no longer fits the source."""
    texts: dict[str, str] = {}
    for mutant in mutants:
        for edit in mutant.edits:
            text = texts.get(edit.file)
            if text is None:
                path = ROOT / edit.file
                if not path.is_file():
                    raise MutantError(f"{mutant.name}: there is no file {edit.file}")
                text = path.read_text(encoding="utf-8")
            count = text.count(edit.old)
            if count == 0:
                raise MutantError(f"{mutant.name}: {_explain_missing_text(edit, text)}")
            if count > 1:
                raise MutantError(
                    f"{mutant.name}: the text that it replaces occurs {count} times in {edit.file}, not once. Add some of the "
                    f"code around it to `old` and `new`. It looks for:\n{edit.old}"
                )
            texts[edit.file] = text.replace(edit.old, edit.new)
    return texts


def _explain_missing_text(edit: Edit, text: str) -> str:
    """Returns an error message that says where the code may have gone. `text`: that of the edit's file."""
    problem = f"the text that it replaces occurs 0 times in {edit.file}. It looks for:\n{edit.old}\n"

    # A file that is split usually stays in its package, such as consensus/raft.
    package = ROOT.joinpath(*Path(edit.file).parent.parts[:2])
    sources = sorted(package.rglob("*.py")) if package != ROOT and package.resolve().is_relative_to(ROOT) else []
    having = [path.relative_to(ROOT).as_posix() for path in sources if edit.old in path.read_text(encoding="utf-8")]
    if having and edit.file not in having:
        return f"{problem}This text is in {', '.join(having[:3])}. If that is the code that you mean, change `file`."

    advice = "The code may have been rewritten. Change `old` and `new` of the mutant to fit it."
    lines = [line.strip() for line in text.splitlines()]
    gone = [line.strip() for line in edit.old.splitlines() if line.strip() not in lines]
    if gone and (similar := difflib.get_close_matches(gone[0], lines, n=1)):
        advice += f" The most similar line is line {lines.index(similar[0]) + 1}:\n{similar[0]}"
    return problem + advice


def show(mutant: Mutant) -> str:
    """Returns the change as a unified diff."""
    parts: list[str] = []
    for file, text in mutate([mutant]).items():
        before = (ROOT / file).read_text(encoding="utf-8").splitlines(keepends=True)
        parts += difflib.unified_diff(before, text.splitlines(keepends=True), f"a/{file}", f"b/{file}")
    return "".join(parts)
