"""Tests of the minimal gRPC client: the bytes that it sends, and how it reads a server's frames."""

import pytest

from sim.bench.systems.etcd import linearizable_range, put
from sim.bench.systems.grpc import (
    ACK,
    DATA,
    END_HEADERS,
    END_STREAM,
    GOAWAY,
    HEADERS,
    PING,
    PREFACE,
    RST_STREAM,
    SETTINGS,
    WINDOW_UPDATE,
    Calls,
    field,
    frame,
    message,
    parse,
    request_headers,
    varint,
)
from sim.bench.systems.peer import FinishedCall

RESPONSE = frame(HEADERS, END_HEADERS, 1, b"\x88") + frame(DATA, 0, 1, message(b"\x0a\x00"))
TRAILERS = frame(HEADERS, END_HEADERS | END_STREAM, 1, b"\xbf")


def frames(data: bytes) -> list[tuple[int, int, int, bytes]]:
    """Returns (type, flags, stream, payload) of each frame."""
    found = []
    while data:
        end = 9 + int.from_bytes(data[:3])
        found.append((data[3], data[4], int.from_bytes(data[5:9]), data[9:end]))
        data = data[end:]
    return found


def opened() -> Calls:
    """Returns a connection that has sent its preface."""
    calls = Calls("h", "/a")
    assert calls.take().startswith(PREFACE)
    return calls


def test_numbers_and_fields_are_encoded_as_the_specification_shows() -> None:
    assert varint(150) == b"\x96\x01"
    assert field(2, b"testing") == b"\x12\x07testing"
    assert parse(b"\x08\x96\x01" + field(2, b"testing")) == {1: 150, 2: b"testing"}
    assert parse(put(7, b"value")) == {1: b"key-0000000007", 2: b"value"}
    assert parse(linearizable_range(7)) == {1: b"key-0000000007"}


@pytest.mark.parametrize("data", [b"\x08\x96", b"\x12\x07test", b"\x0b"])
def test_a_malformed_message_is_refused(data: bytes) -> None:
    with pytest.raises(ValueError, match=r"malformed|ends within"):
        parse(data)


def test_later_requests_refer_to_the_headers_of_the_first() -> None:
    first, later = request_headers("h", "/a")
    assert first == b"\x83\x86\x44\x02/a\x41\x01h\x5f\x10application/grpc\x40\x02te\x08trailers"
    assert later == b"\x83\x86\xc1\xc0\xbf\xbe"


def test_a_call_is_finished_when_the_trailers_have_arrived() -> None:
    calls = opened()
    calls.start(b"body", 5.0)
    headers, data = frames(calls.take())
    assert headers[:3] == (HEADERS, END_HEADERS, 1)
    assert data == (DATA, END_STREAM, 1, b"\0\0\0\0\x04body")
    assert calls.receive(RESPONSE + TRAILERS[:5]) == []
    assert calls.receive(TRAILERS[5:]) == [FinishedCall(5.0, "")]
    assert calls.last_message == b"\x0a\x00"


def test_a_call_without_a_message_has_failed() -> None:
    calls = opened()
    calls.start(b"", 1.0)
    calls.start(b"", 2.0)
    reset = frame(RST_STREAM, 0, 3, bytes(4))
    assert calls.receive(TRAILERS + reset) == [
        FinishedCall(1.0, "refused by the server"),
        FinishedCall(2.0, "reset by the server"),
    ]


def test_settings_and_pings_are_acknowledged_and_goaway_is_an_error() -> None:
    calls = opened()
    calls.receive(frame(SETTINGS, 0, 0, b"") + frame(PING, 0, 0, b"12345678") + frame(PING, ACK, 0, bytes(8)))
    assert frames(calls.take()) == [(SETTINGS, ACK, 0, b""), (PING, ACK, 0, b"12345678")]
    with pytest.raises(ConnectionError, match="too_many_pings"):
        calls.receive(frame(GOAWAY, 0, 0, bytes(8) + b"too_many_pings"))


def test_calls_wait_until_the_server_accepts_more_bytes() -> None:
    calls = opened()
    for _ in range(3):
        calls.start(bytes(30_000), 0.0)
    sent = frames(calls.take())
    assert sum(len(payload) for kind, *_, payload in sent if kind == DATA) == 65_535
    assert max(len(payload) for *_, payload in sent) <= 16_384
    calls.receive(frame(WINDOW_UPDATE, 0, 0, (30_000).to_bytes(4)))
    assert frames(calls.take())[-1][:3] == (DATA, END_STREAM, 5)


def with_large_call() -> Calls:
    """Returns a connection with a wide window, on which a call of 100,000 bytes has used up the window of its stream."""
    calls = opened()
    calls.receive(frame(WINDOW_UPDATE, 0, 0, (1 << 20).to_bytes(4)))
    calls.start(bytes(100_000), 0.0)
    assert sum(len(payload) for kind, *_, payload in frames(calls.take()) if kind == DATA) == 65_535
    return calls


@pytest.mark.parametrize(
    "widening",
    [frame(WINDOW_UPDATE, 0, 1, (50_000).to_bytes(4)), frame(SETTINGS, 0, 0, b"\0\4" + (200_000).to_bytes(4))],
    ids=["window update", "settings"],
)
def test_a_large_call_goes_on_when_the_server_widens_the_window_of_its_stream(widening: bytes) -> None:
    calls = with_large_call()

    calls.receive(widening)

    sent = [one for one in frames(calls.take()) if one[0] == DATA]
    assert sum(len(payload) for *_, payload in sent) == len(message(bytes(100_000))) - 65_535
    assert [flags for _, flags, _, _ in sent] == [0, 0, END_STREAM]


def test_a_large_call_that_the_server_refuses_does_not_hold_up_the_next() -> None:
    calls = with_large_call()
    calls.start(b"next", 1.0)

    calls.receive(TRAILERS)

    assert [one[:3] for one in frames(calls.take())] == [(HEADERS, END_HEADERS, 3), (DATA, END_STREAM, 3)]
