"""How a configuration names a cluster, a node, a public key and the files for TLS. Importing this loads no cryptography."""

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final

from node.io.schema import text_of_form

_CLUSTER: Final = re.compile(r"[0-9a-f]{6,64}")
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")

CLUSTER_FORM: Final = "6 to 64 hexadecimal digits in lower case"
NAME_FORM: Final = "a letter or digit, then at most 62 letters, digits, dots, dashes or underscores"
PUBLIC_BYTES: Final = 32
"""Length of a public Ed25519 key."""


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """Paths of the authority's certificate, of this process's own certificate, and of its key."""

    ca: Path
    certificate: Path
    key: Path


def is_cluster_id(text: str) -> bool:
    """Whether `text` has the form of a cluster id (`CLUSTER_FORM`)."""
    return _CLUSTER.fullmatch(text) is not None


def is_name(text: str) -> bool:
    """Whether `text` has the form of a node's, client's or domain's name (`NAME_FORM`)."""
    return _NAME.fullmatch(text) is not None


ClusterId = Annotated[str, text_of_form(is_cluster_id, CLUSTER_FORM)]
Name = Annotated[str, text_of_form(is_name, NAME_FORM)]


def read_public(text: str) -> bytes:
    """Parse a public key from 64 hexadecimal digits in lower case. Raises ValueError for any other text."""
    try:
        raw = bytes.fromhex(text)
    except ValueError:
        raw = b""
    if len(raw) != PUBLIC_BYTES or text != raw.hex():
        raise ValueError(f"{text!r:.80} is not a public key; it must be {2 * PUBLIC_BYTES} hexadecimal digits in lower case")
    return raw
