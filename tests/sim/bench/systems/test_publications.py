"""Tests of the load client for NATS: the bytes that it sends, and how it reads a server's replies."""

import pytest

from sim.bench.systems.nats import Publications
from sim.bench.systems.peer import FinishedCall

ACK = b'{"stream":"kv", "seq":7}'


def published(count: int) -> tuple[Publications, list[bytes]]:
    """Returns a client with open publications, meant to start at 0, 1, 2 ..., and the subjects of their replies."""
    client = Publications()
    inbox = client.take().split(b"SUB ")[1].split(b"*")[0]
    for number in range(count):
        client.start(b"a\r\nb", float(number))
    replies = [b"%s%d" % (inbox, number + 1) for number in range(count)]
    assert client.take() == b"".join(b"PUB kv.log %s 4\r\na\r\nb\r\n" % reply for reply in replies)
    return client, replies


def reply(subject: bytes, payload: bytes) -> bytes:
    return b"MSG %s 1 %d\r\n%s\r\n" % (subject, len(payload), payload)


@pytest.mark.parametrize("step", [1, 7, 1000])
def test_each_publication_ends_once_with_its_own_reply_however_the_bytes_arrive(step: int) -> None:
    client, (first, second) = published(2)
    data = b"INFO {}\r\n" + reply(second, ACK) + b"PING\r\n" + reply(second, ACK) + reply(first, ACK)
    finished = [one for start in range(0, len(data), step) for one in client.receive(data[start : start + step])]
    assert finished == [FinishedCall(1.0, ""), FinishedCall(0.0, "")]
    assert client.take() == b"PONG\r\n"


def test_only_an_acknowledgement_of_the_stream_counts() -> None:
    client, subjects = published(4)
    data = b"HMSG %s 1 16 16\r\nNATS/1.0 503\r\n\r\n\r\n" % subjects[0]
    data += reply(subjects[1], b'{"error":{"code":503,"description":"no space"},"stream":"kv","seq":0}')
    data += reply(subjects[2], b'{"stream":"kv","error":{"description":"too many"}}') + reply(subjects[3], b"")
    errors = [one.error for one in client.receive(data)]
    assert errors == ["no leader of the stream listens", "no space", "too many", "unexpected reply b''"]
    with pytest.raises(ConnectionError, match="Slow Consumer"):
        client.receive(b"-ERR 'Slow Consumer'\r\n")
