"""Where an HTTP answer ends, however its bytes are cut, and when its connection may carry another."""

import random
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dds.transport.answer import IN_PLACE_BYTES_MIN, Answer

OK = b"HTTP/1.1 200 OK\r\n"
SIZED = OK + b"Content-Length: 5\r\n\r\nhello"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n2\r\nhe\r\n3\r\nllo\r\n0\r\nLate: x\r\n\r\n"
INTERIM = b"HTTP/1.1 100 Continue\r\nLate: x\r\n\r\n"
LARGE = random.Random(1).randbytes(960 * 1024)
OFFSETS = st.integers(1, len(LARGE)) | st.sampled_from([1, 16, IN_PLACE_BYTES_MIN, len(LARGE)])


def read(raw, step):
    answer = Answer(5)
    for at in range(0, len(raw), step):
        answer.feed(raw[at : at + step])
    return answer


@pytest.mark.parametrize("raw", [SIZED, CHUNKED, INTERIM + SIZED])
def test_what_follows_an_answer_is_never_taken_for_the_next(raw):
    for step in range(1, 2 * len(raw)):
        for unasked in (b"", b"x", SIZED):
            answer = read(raw + unasked, step)
            assert (answer.is_whole, answer.status, answer.body(), answer.may_go_on) == (True, 200, b"hello", not unasked)
            assert b"late" not in answer.headers


@pytest.mark.parametrize("raw", [SIZED, CHUNKED])
def test_an_answer_that_is_cut_off_is_not_whole(raw):
    for size in range(len(raw)):
        answer = read(raw[:size], 7)
        answer.end()
        assert answer.is_over and not answer.is_whole and not answer.may_go_on


def test_a_connection_that_the_peer_will_close_is_not_used_again():
    answer = read(SIZED.replace(OK, OK + b"Connection: close\r\n"), 99)
    assert answer.is_whole and not answer.may_go_on


@pytest.mark.parametrize("raw", [INTERIM * 999, OK + b"X: y\r\n" * 9999, CHUNKED[:-4] + b"x" * 99_999], ids=len)
def test_what_never_ends_is_a_fault(raw):
    assert "too long" in read(raw, 1000).fault


@given(st.sampled_from([SIZED, CHUNKED]), st.integers(0, 80), st.binary(max_size=30), st.integers(0, 5), st.integers(1, 99))
def test_any_damage_gives_a_verdict(raw, at, put_in, left_out, step):
    answer = read(raw[:at] + put_in + raw[at + left_out :], step)
    answer.end()
    assert not (answer.is_whole and (answer.fault or (answer.is_success and len(answer.body()) > 5)))


@given(st.sets(OFFSETS, max_size=5).map(sorted), OFFSETS, OFFSETS, OFFSETS, st.integers(5000, 300_000))
def test_a_body_is_cut_at_the_same_places_however_it_arrives(cuts, size, early, arrived, step):
    body, answer = LARGE[: min(size, arrived)], Answer(len(LARGE), cuts)
    answer.feed(OK + b"Content-Length: %d\r\n\r\n" % size + body[:early])
    while rest := body[answer.size : answer.size + step]:
        if (room := answer.room()) is None:
            answer.feed(rest)
        else:
            count = min(len(room), len(rest))
            room[:count] = rest[:count]
            answer.filled(count)
    starts = [0, *(cut for cut in cuts if cut < len(body))]
    assert answer.parts() == [body[start:stop] for start, stop in zip(starts, [*starts[1:], None], strict=True)]
    assert answer.is_whole == (arrived >= size)


def test_each_part_is_received_into_its_own_buffer():
    answer = Answer(len(LARGE), [16, len(LARGE) - 3000])
    answer.feed(OK + b"Content-Length: %d\r\n\r\n" % len(LARGE))
    sizes = []
    while (room := answer.room()) is not None:
        sizes.append(len(room))
        answer.filled(len(room))
    assert sizes == [16, len(LARGE) - 3016, 3000]


def test_the_body_of_an_interim_response_is_not_taken_for_the_answer():
    answer = read(b"HTTP/1.1 199 X\r\nContent-Length: 5\r\n\r\nwrong" + SIZED, 99)
    assert answer.fault and not answer.body()


def test_tiny_chunks_do_not_multiply_the_memory_of_a_body():
    answer, chunks = Answer(20_000), b"1\r\nx\r\n" * 20_000
    answer.feed(OK + b"Transfer-Encoding: chunked\r\n\r\n")
    tracemalloc.start()
    answer.feed(chunks)
    body, peak_bytes = answer.body(), tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert body == b"x" * 20_000 and peak_bytes < 20 * len(body)


def test_an_endless_trailer_is_a_fault_however_large_the_body_may_be():
    answer = Answer(len(LARGE))
    for data in [CHUNKED[:-4], *[b"x" * 50_000] * 3]:
        answer.feed(data)
    assert "too long" in answer.fault
