"""The list of revoked certificates: a text file `revoked.txt` beside the authority's certificate.

A line revokes all certificates of one name whose validity began at or before a time:

    client/alice 2027-03-01T12:00:00Z

So a line also revokes certificates that the administrator does not know of, while a certificate issued later for the same name is
valid. The list is not signed, because anyone who can change it could also replace the authority's certificate in the same folder.
"""

import json
import re
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from node.io.durable_file import replace
from node.io.file_lookup import with_advice

REVOKED: Final = "revoked.txt"
ISSUED_AHEAD: Final = "issued-ahead.txt"
"""A list of the same form in the authority's folder. It has the latest beginning of a name's former certificates, if a renewal
has gone back in time. That happens when a clock is corrected."""
_LINE: Final = re.compile(r"((?:node|client)/[A-Za-z0-9][A-Za-z0-9._-]{0,62})\s+(\S+)")
_HEAD: Final = "# Every certificate of this name whose validity began at or before this time is revoked. Copy to every machine.\n"
_AHEAD_HEAD: Final = "# A former certificate of this name began at this time. `certificates revoke` needs this to cover it.\n"


def read_revoked(path: Path) -> tuple[dict[str, int], list[str]]:
    """Read the list. Returns (revoked, problems).

    `revoked` maps each name (`role/name`) to the time, in Unix seconds, up to which its certificates are revoked. It is empty if
    the file does not exist or cannot be read. `problems` has an error message if the file cannot be read, and one for each line
    that cannot be parsed; the other lines still count."""
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return {}, []
    except OSError as error:
        return {}, [with_advice(f"{path}: cannot be read: {(error.strerror or str(error)).lower()}", error)]
    # To refuse this file would be to let the revoked certificates in. So UTF-16 is read too, and a damaged line stops no other.
    text = data.decode(json.detect_encoding(data), "replace")
    revoked: dict[str, int] = {}
    problems: list[str] = []
    for number, line in enumerate(text.splitlines(), 1):
        content = line.partition("#")[0].strip()
        if not content:
            continue
        match = _LINE.fullmatch(content)
        try:
            if match is None:
                raise ValueError
            until = int(datetime.strptime(match[2], "%Y-%m-%dT%H:%M:%SZ").replace(tzinfo=UTC).timestamp())
        except ValueError:
            problems.append(
                f"{path}, line {number}: {content!r:.100} is invalid and was skipped; write ROLE/NAME and a time, such as"
                " client/alice 2027-03-01T12:00:00Z"
            )
        else:
            revoked[match[1]] = max(until, revoked.get(match[1], until))
    return revoked, problems


def write_revoked(path: Path, revoked: Mapping[str, int]) -> None:
    """Replace the list atomically. Raises OSError."""
    _write_list(path, _HEAD, revoked)


def write_issued_ahead(path: Path, beginnings: Mapping[str, int]) -> None:
    """Replace the list `ISSUED_AHEAD` atomically. `read_revoked` reads it. Raises OSError."""
    _write_list(path, _AHEAD_HEAD, beginnings)


def _write_list(path: Path, head: str, times: Mapping[str, int]) -> None:
    lines = [f"{name} {datetime.fromtimestamp(time, UTC):%Y-%m-%dT%H:%M:%SZ}\n" for name, time in sorted(times.items())]
    replace(path, (head + "".join(lines)).encode(), 0o644)
