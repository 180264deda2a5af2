"""Reads what a finished drill (a run with planned power cuts and faults) has left in its folder."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Any

from sim.check.history import Operation, read_history
from sim.check.verdict import Cut
from sim.faults.byzantine.lie_counts import LIES_FILE, read_lies
from sim.report.run_folder import read_facts


@dataclass(slots=True, frozen=True)
class RecordedRun:
    """The record of a finished run."""

    facts: dict[str, Any]
    """The contents of run.json. docs/reference/run-folder.md describes them."""
    operations: list[Operation]
    """All requests of the clients, with their outcomes."""
    data_folders: dict[str, Path]
    """Node -> its data folder. Leaves out Byzantine nodes, and nodes whose disk the run has damaged. Their data is not
    checked."""
    byzantine: dict[str, str]
    """Byzantine node -> how it was to misbehave (a strategy of `sim.faults.byzantine`)."""
    lies: dict[str, dict[str, int]]
    """Byzantine node -> kind of message -> how many it sent that an honest node would not have sent."""

    @property
    def cuts(self) -> list[Cut]:
        """The power cuts that happened."""
        return [Cut(**cut) for cut in self.facts["cuts"]]

    @property
    def final_digests(self) -> dict[str, tuple[int, bytes]]:
        """Honest node -> the index of the last log entry at which it computed a digest (a hash of its state), and that digest."""
        digests = self.facts["digests"]
        return {node: (int(digests[node][0]), bytes.fromhex(digests[node][1])) for node in digests if node not in self.byzantine}


def read_run(folder: Path) -> RecordedRun:
    """Read the folder of a finished run. Raises RunFolderError, OSError, or HistoryError if the history is invalid."""
    facts = read_facts(folder)
    data = {node: folder / place["data"] for node, place in facts["nodes"].items()}
    byzantine = {node: str(place["lies"]) for node, place in facts["nodes"].items() if place.get("lies")}
    return RecordedRun(
        facts,
        read_history(folder / "history.jsonl"),
        {node: path for node, path in data.items() if node not in byzantine and not facts["nodes"][node].get("disk")},
        byzantine,
        {node: read_lies(data[node].parent / LIES_FILE) for node in byzantine},
    )
