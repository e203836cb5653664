"""A CAR comes back as it was written, however it is cut into pieces; one that lies or ends early is refused in words."""

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dds.content.car import CAR_HEADER_BYTES_MAX, CAR_SECTION_BYTES_MAX, CarReader, Section, car_header, car_section
from dds.content.dag_links import block_links
from dds.primitives.cid import DAG_CBOR, DAG_PB, RAW, cid_of
from dds.primitives.errors import DDSError, FormatError, IntegrityError, LimitError
from dds.primitives.foreign_cid import split_cid
from dds.primitives.varint import encode_varint

blocks = st.binary(max_size=300).flatmap(
    lambda data: st.sampled_from(
        [cid_of(data, RAW), cid_of(data, DAG_PB)[2:], cid_of(data, DAG_CBOR), b"\x01\x55\x00" + encode_varint(len(data)) + data]
    ).map(lambda cid: Section(cid, data))
)
BLOCK = Section(cid_of(b"data"), b"data")
CAR = car_header([BLOCK.cid]) + car_section(*BLOCK)


def read(raw, piece=1 << 20):
    reader, found = CarReader(), []
    for at in range(0, len(raw), piece):
        found += reader.feed(raw[at : at + piece])
    reader.finish()
    return reader.roots, found


def indexed(car, index=b"any index"):
    """A CARv2 around it."""
    head = bytes.fromhex("0aa16776657273696f6e02") + bytes(16) + struct.pack("<3Q", 60, len(car), 60 + len(car))
    return head.ljust(60, b"\0") + car + index


@given(st.lists(blocks, min_size=1, max_size=8), st.integers(1, 400), st.sampled_from([bytes, indexed]))
def test_a_car_reads_as_it_was_written(sections, piece, wrap):
    car = car_header([each.cid for each in sections]) + b"".join(car_section(*each) for each in sections)
    assert read(wrap(car), piece) == (tuple(each.cid for each in sections), sections)


@given(st.data())
def test_no_bytes_do_more_than_to_be_refused(data):
    car = data.draw(st.sampled_from([CAR, indexed(CAR)]))
    at = data.draw(st.integers(0, len(car)))
    hostile = car[:at] + data.draw(st.binary(max_size=40)) + car[data.draw(st.integers(at, len(car))) :]
    try:
        _, found = read(hostile, data.draw(st.integers(1, 99)))
    except DDSError:
        return
    assert all(cid == cid_of(block) for cid, block in found if len(cid) == len(BLOCK.cid) and cid[1] == RAW)


@pytest.mark.parametrize("cut", range(1, len(CAR)))
def test_a_car_that_was_cut_off_is_never_taken_for_whole(cut):
    if cut == len(car_header([BLOCK.cid])):
        assert read(CAR[:cut]) == ((BLOCK.cid,), [])  # it names a root that it does not have: for whoever reads DAGs to notice
        return
    with pytest.raises(FormatError):
        read(CAR[:cut])


@pytest.mark.parametrize(
    ("raw", "error", "words"),
    [
        (b"", FormatError, "ends inside its header"),
        (b"PK\x03\x04" + bytes(99), FormatError, "not a CAR file"),
        (b"\xff" * 99, FormatError, "not a CAR file"),
        (encode_varint(CAR_HEADER_BYTES_MAX + 1), FormatError, "header declares"),
        (encode_varint(10) + b"\xa1gversion\x03", FormatError, "version 3"),
        (CAR + encode_varint(CAR_SECTION_BYTES_MAX + 1), LimitError, "the limit is"),
        (CAR + car_section(BLOCK.cid, b"date"), IntegrityError, "does not match its CID"),
        (CAR + car_section(b"\x01\x55\x1e\x20" + bytes(32), b"data"), FormatError, "blake3"),
        (CAR + encode_varint(3) + b"\x09\x09\x09", FormatError, "does not start with a CID"),
        (CAR + bytes(9) + CAR, FormatError, "unexpected data"),
        (indexed(CAR)[:-20], FormatError, "truncated"),
    ],
)
def test_what_is_wrong_is_said(raw, error, words):
    with pytest.raises(error, match=words):
        read(raw)


def test_zeros_that_fill_up_a_car_are_its_end():
    assert read(CAR + bytes(5000), 64) == read(CAR)


@given(st.sampled_from([DAG_PB, DAG_CBOR]), st.binary(max_size=60), st.binary(max_size=60))
def test_no_block_does_more_to_who_looks_for_links_than_to_be_refused(codec, before, after):
    for middle in (b"", b"\xd8\x2a", b"\x82\xd8\x2a\x58\x25\x00" + BLOCK.cid, b'{"/":"'):
        block = before + middle + after
        try:
            links = block_links(cid_of(block, codec), block)
        except FormatError:
            continue
        assert all(split_cid(each).end == len(each) for each in links)
