"""What stands beside figures from virtual time, so that nobody takes them for measurements of real processes."""

from collections.abc import Mapping
from typing import Final

NOTE: Final = "Times are simulated, and computing takes no time in the simulation."


def is_simulated(record: Mapping[str, object]) -> bool:
    """Whether a drill ran on virtual time. `record`: the contents of its `verdict.json` or `run.json`."""
    return record.get("links") == "virtual"


def titled(title: str, simulated: bool) -> str:
    return f"{title} (simulated)" if simulated else title
