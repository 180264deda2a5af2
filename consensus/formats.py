"""The error for stored data that a later release has written, and its messages. `node.formats` checks versions with them."""

import reprlib


class NewerFormat(ValueError):
    """The data may well be intact, so it must be neither repaired nor replaced."""


def newer(what: str, found: int, known: int) -> str:
    """Returns the message for data of version `found`, if this program reads up to version `known`."""
    return (
        f"{what} has format version {reprlib.repr(found)}; this program reads up to version {known}. "
        "Use the later release that wrote it"
    )


def unknown_record(protocol: str, kind: int, last_kind: int) -> str:
    """Returns the message for a journal record of a kind that `protocol` does not have. A release can add a kind without a new
    version of the journal, and a journal does not name its protocol. So nothing tells which of the two has happened."""
    return (
        f"unknown record kind {kind}; this program reads the kinds 1 to {last_kind} of {protocol}. "
        "If a later release wrote the journal, use that release. "
        "If another protocol wrote it, correct `protocol` in the configuration"
    )
