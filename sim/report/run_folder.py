"""The files in the folder of a drill: reads them, and makes the samples of `metrics.jsonl`. docs/reference/run-folder.md
describes them."""

import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final, cast

from node.formats import check_version
from node.io.documents import MAX_JSON_BYTES, UnreadableFile, read_json
from sim.check.records import RunRecord
from sim.check.verdict import RunVerdict

FORMAT: Final = 1
"""Version of all files in the folder, under the key `format` of `run.json`. A folder without it has version 1."""
VERDICT: Final = "verdict.json"
"""The results of all checks. It is written last, so a folder that has it belongs to a finished run."""
_NEEDED: Final = ("acked_updates", "passed", "void", "checks", "cuts", "write_outages")


class RunFolderError(ValueError):
    """A folder is not that of a finished run, or one of its files is damaged. The message names the file and the problem."""


def read_verdict(folder: Path | str) -> RunVerdict:
    """Returns the content of `verdict.json`. Raises RunFolderError."""
    folder = Path(folder)
    check_format(folder)
    path = folder / VERDICT
    if not path.is_file():
        raise RunFolderError(_why_not_a_run(folder))
    verdict = _read_object(path)
    for name in _NEEDED:
        if name not in verdict:
            raise RunFolderError(f"{path} has no {name!r}; was it made by an older version?")
    return cast(RunVerdict, verdict)


def read_facts(folder: Path) -> RunRecord:
    """Returns the content of `run.json`. Raises RunFolderError."""
    facts = _read_object(folder / "run.json")
    try:
        check_version(f"the run in {folder}", facts.get("format", 1), FORMAT)
    except ValueError as error:
        raise RunFolderError(str(error)) from None
    return cast(RunRecord, facts)


def check_format(folder: Path) -> None:
    """Raises RunFolderError if a later release has written the folder. A run that still goes on has no `run.json` yet."""
    if (folder / "run.json").is_file():
        read_facts(folder)


def iterate_metrics(folder: Path) -> Iterator[dict[str, Any]]:
    """Yield the samples and events in `metrics.jsonl`, in file order; none if there is no such file. Raises RunFolderError."""
    path = folder / "metrics.jsonl"
    if not path.is_file():
        return
    with path.open("rb") as file:
        for number, line in enumerate(iter(lambda: file.readline(MAX_JSON_BYTES + 1), b""), 1):
            if not line.strip():
                continue
            try:
                if len(line) > MAX_JSON_BYTES:
                    raise ValueError(f"more than {MAX_JSON_BYTES:,} bytes")
                row = json.loads(line)
                if type(row) is not dict or type(row.get("t")) is not int:
                    raise ValueError("expected an object with an integer 't' (microseconds)")
            except RecursionError:
                raise RunFolderError(f"{path}, line {number}: nested too deeply") from None
            except ValueError as error:
                raise RunFolderError(f"{path}, line {number}: {error}") from None
            yield row


def _read_object(path: Path) -> dict[str, Any]:
    try:
        found = read_json(path)
    except UnreadableFile as error:
        raise RunFolderError(f"{path} {error}") from None
    except ValueError as error:
        raise RunFolderError(f"{path} is damaged; it is not valid JSON: {error}") from None
    if not isinstance(found, dict):
        raise RunFolderError(f"{path} is damaged; it is not a JSON object")
    return found


def _why_not_a_run(folder: Path) -> str:
    """Returns why a folder without `verdict.json` cannot be used. If it contains folders of finished runs, names one of them."""
    if not folder.exists():
        return f"{folder} does not exist"
    if not folder.is_dir():
        return f"{folder} is not a folder; give the folder of a run, such as runs/20260131-120000-quick-1"
    if (folder / "hashes.txt").exists():
        return f"{folder} has the results of a campaign of `ridethrough partition explore`, not of a drill"
    inside = sorted(path.parent for path in folder.glob("*/" + VERDICT))
    if inside:
        return f"{folder} is not the folder of a run, but contains such folders, for example {inside[0]}"
    if any((folder / name).exists() for name in ("history.jsonl", "run.json", "scenario.toml")):
        return f"the run in {folder} was not finished: {VERDICT} is missing; run the drill again"
    return f"{folder} is not the folder of a run: {VERDICT} is missing"


_SAMPLED: Final = {
    "role": "role", "term": "term", "commit": "commit_index", "applied": "applied_index", "age_us": "age_us", "tier": "tier",
    "disk_free": "disk_free_bytes",
}  # fmt: skip
"""Name in a sample -> name in a node's status."""


def sample(node: str, domain: str, power: str, status: Mapping[str, Any] | None, now: int) -> dict[str, Any]:
    """Return a sample of a node at the time `now` (us). `power`: `lit`, or `dark` if its domain has no power. `status`: the
    node's answer to a status request; None if there was none."""
    row: dict[str, Any] = {"t": now, "node": node, "domain": domain, "power": power}
    if status is None:
        return {**row, "role": None}
    if status["quarantined"]:
        row["quarantined"] = True
    return {**row, **{name: status[key] for name, key in _SAMPLED.items()}}
