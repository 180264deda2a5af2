"""Some messages have no code, so other releases recognise them by their words. These words must never change."""

import msgpack

from node.io.security.credentials import revoked_text
from node.protocol import CERTIFICATE_REFUSED, NOT_ALL_UPGRADED
from node.ranking.commands import TOO_MANY_IMPORTS, Status


def test_a_refused_certificate_has_the_released_words() -> None:
    released = "the certificate of node/n1 is revoked; `ridethrough cluster certificates renew node/n1` issues a new one"

    assert revoked_text("node/n1") == released
    assert CERTIFICATE_REFUSED == "the certificate"


def test_a_command_that_is_too_new_is_refused_with_the_released_words() -> None:
    assert NOT_ALL_UPGRADED == "every member must run a release that knows this command"


def test_one_import_too_many_has_the_released_result() -> None:
    released = [Status.FULL, "the state counts the rows of 1024 imports already; nothing was changed"]

    assert msgpack.unpackb(TOO_MANY_IMPORTS) == released
