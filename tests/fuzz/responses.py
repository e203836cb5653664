"""The client's parser raises nothing, keeps its limits, and agrees with h11 however the bytes are split."""

from random import Random

import h11

from dds.transport.answer import IN_PLACE_BYTES_MIN, Answer
from tests.fuzz.inputs import CHUNKED, bounded_memory, expanded, framed, reference_body, split

GUIDES = ["dds.transport.answer"]
OK = b"HTTP/1.1 200 OK\r\n"
SIZED = OK + b"Content-Length: 5\r\n\r\nhello"
SEEDS = [
    SIZED,
    SIZED + SIZED,
    OK + CHUNKED + b"\r\n2;x=y\r\nhe\r\n3\r\nllo\r\n0\r\nLate: x\r\n\r\n",
    OK + b"X: <<y>>\r\n\r\n",
    b"HTTP/1.1 100 Continue\r\n\r\n" + SIZED,
    b"HTTP/1.1 103 Early Hints\r\nContent-Length: 2\r\n\r\n\r\n" + SIZED,
    b"HTTP/1.0 404 Not Found\r\n\r\nuntil the end",
]
BODY = Random(0).randbytes(2 * IN_PLACE_BYTES_MIN)


def read(pieces, max_bytes, cuts=()):
    """Deliver the pieces as PooledConnection does, and then close. Also returns whether the connection was reusable."""
    answer = Answer(max_bytes, cuts)
    for piece in pieces:
        while piece and (room := answer.room()) is not None:
            count = min(len(room), len(piece))
            room[:count], piece = piece[:count], piece[count:]
            room.release()
            answer.filled(count)
        answer.feed(piece)
    is_reusable = answer.may_go_on
    answer.end()
    return answer, is_reusable


def outcome(pieces, max_bytes):
    answer, _ = read(pieces, max_bytes)  # empty lines after a chunked body prevent reuse only if they arrive separately
    if not answer.is_whole:
        return None
    assert not answer.fault and not (answer.is_success and answer.size > max_bytes)
    return answer.body(), answer.status, answer.headers


def check(data):
    random, raw = Random(data), expanded(data)
    max_bytes = random.choice([4, 5, len(BODY), len(BODY)])
    with bounded_memory():
        at_once = outcome([raw], max_bytes)
    assert outcome(split(raw, random), max_bytes) == at_once
    if at_once and raw == data:  # h11 is slow on long input
        assert reference_body(raw, h11.CLIENT) in (None, at_once[0])
    if not random.randrange(4):
        check_valid(data + BODY[: random.choice([1, random.randint(1, len(BODY))])], random)


def check_valid(body, random):
    parts = split(body, random)
    cuts = [sum(map(len, parts[:count])) for count in range(1, len(parts))]
    answer, is_reusable = read(split(OK + b"Name: value\r\n" + framed(body, random), random), len(body), cuts)
    assert answer.is_whole and is_reusable
    assert (answer.status, answer.headers[b"name"], answer.parts()) == (200, b"value", parts)
