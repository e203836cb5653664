"""Private content without a network: keys, bytes, and what a hostile author can do. On one: tests/e2e/test_private.py."""

import asyncio
import hashlib
import io
import itertools
import random
import zlib
from dataclasses import replace

import pytest
from cryptography.hazmat.primitives import ciphers
from hypothesis import given
from hypothesis import strategies as st

from dds.client.links import link_text, parse_link
from dds.client.read.opened import open_content
from dds.client.read.private import PlainContents
from dds.client.results import PutOptions
from dds.client.write.private import PrivateSource, encrypted_dag_max
from dds.client.write.put_source import KeptSource
from dds.content.block import Block, Built, Ref
from dds.content.builder import PostOrder, build_directory
from dds.content.private import (
    BLOCKS_MAX,
    Cipher,
    Encrypting,
    Keys,
    Table,
    encrypted_bytes,
    envelope_of,
    padded_bytes,
    table_bytes,
)
from dds.primitives.cid import cid_of, cid_text
from dds.primitives.errors import FormatError, InputError, IntegrityError, LimitError, PrivateError, SourceChangedError
from dds.primitives.ids import id_text
from dds.primitives.units import MIB
from dds.storage.trees.source import build_dag, measure_dag
from dds.storage.trees.source_types import SourceOptions
from tests.support.content.private_format import derive, piece, write_format_1
from tests.support.network.gateway_kit import ContentsHere, HeldHere

KEYS = Keys(bytes(range(32)))
KEY = bytes(32)
OPTIONS = PutOptions(class_name="standard", private=True)
HELLO = Block(cid_of(b"hello"), b"hello")


async def encrypt(source, spool, *, keys=KEYS, salt=b"", ack="all", **options):
    """The content as a network would hold it, its blocks, and its salt."""
    blocks = {}

    def sink(block, position):
        blocks[block.cid] = block.data

    private = PrivateSource(source, replace(OPTIONS, ack=ack, **options), keys, salt, lambda progress: None)
    async with private.prepared(spool) as made:
        is_kept = isinstance(made, KeptSource)
        built = made.blocks.replay(sink) if is_kept else build_dag(made, SourceOptions.of(private.options), sink)
    return HeldHere(ContentsHere(blocks), built.root.cid), blocks, private.salt


async def opened(held, path=""):
    return await open_content(await PlainContents().of(held, KEYS.key_of), path)


def test_keys_and_bytes_are_those_of_the_specification():
    seed = bytes(range(32))
    own = derive(seed, b"salt", HELLO.cid + b"a.txt")[:16]
    salt = own + derive(seed, b"mark", own)[:8]
    key = derive(seed, b"key", salt)
    assert (KEYS.salt_for(HELLO.cid + b"a.txt"), KEYS.key_of(salt)) == (salt, key)
    file = bytearray()
    encrypting = Encrypting(key, file.extend)
    encrypting.add(HELLO, 0)
    encrypting.finish(HELLO.cid, b"a.txt")
    table = HELLO.cid + b"\0\0\0\1" + b"\0\5a.txt" + b"\0\0\0\5"
    digest = hashlib.sha256(table).digest()
    stream = ciphers.Cipher(ciphers.algorithms.AES(derive(key, b"padding", digest)), ciphers.modes.CTR(bytes(16))).encryptor()
    padding = stream.update(bytes(4096 - 33 - 79 - 64))
    assert file == piece(key, b"hello") + padding + piece(key, table) + piece(key, (79).to_bytes(4, "big") + digest)


async def test_a_link_of_format_1_still_opens_and_the_same_file_keeps_its_key(tmp_path):
    (tmp_path / "a.txt").write_bytes(b"hello")
    held, _, salt = await encrypt(tmp_path / "a.txt", tmp_path)
    assert cid_text(held.root.cid) == "bafybeie3zroinzmcny5hu7qmqg7hrgprbkmp7xxjmyrzr3rkangouwd2uu"
    assert id_text(KEYS.key_of(salt)) == "bbofapd2vraweacfvbwguua2lbkn7wxerg4244whgoq3zq6allda"
    blocks = {}
    old = write_format_1(tmp_path / "old", salt, KEYS.key_of(salt), b"a.txt", b"hello")
    root = build_dag(old, SourceOptions(), lambda block, _: blocks.update({block.cid: block.data})).root.cid
    assert cid_text(root) == "bafybeicuur6mfnryzwvuqmjcoo7lk2cdylthmtmfzg6wl6egbc7efeaoau", "as format 1 was released"
    assert await (await opened(HeldHere(ContentsHere(blocks), root))).read() == b"hello"
    with pytest.raises(PrivateError, match="does not open"):
        await PlainContents().of(HeldHere(ContentsHere(blocks), root), KEY)


def test_the_stored_file_shows_neither_the_exact_size_nor_where_the_padding_begins():
    def stored(data, name):
        file = bytearray()
        encrypting = Encrypting(KEY, file.extend)
        encrypting.add(Block(cid_of(data), data), 0)
        encrypting.finish(cid_of(data), name)
        return bytes(file)

    for sizes, padded in (((1, 2, 3900), 4096), ((MIB, MIB + 1, MIB + 30_000), MIB + 32_768)):
        files = [stored(bytes(size), b"name") for size in sizes]
        assert {len(file) for file in files} == {padded}
        assert all(len(zlib.compress(file, 1)) > padded for file in files)
        for one, other in itertools.combinations(files, 2):  # under one key, and with tables of one length
            assert not any(one[at : at + 4] == other[at : at + 4] for at in range(padded - 4096, padded - 3))


@given(st.integers(1, 1 << 45), st.integers(0, 1 << 20))
def test_padding_costs_little_and_a_larger_content_is_never_stored_smaller(size, more):
    padded = padded_bytes(size)
    assert size <= padded < size + max(4096, size / 32) and padded == padded_bytes(padded) <= padded_bytes(size + more)
    assert len(f"{padded:b}".rstrip("0")) <= 7, "significant bits"


@pytest.mark.parametrize("size", [0, 1, 3925, 3926, 3927, MIB - 28, MIB, MIB + 1, 5 * MIB])
async def test_every_range_of_a_file_of_any_size_comes_back_and_no_more_is_stored_than_was_quoted(size, tmp_path):
    rng, source = random.Random(size), tmp_path / "file"
    source.write_bytes(data := rng.randbytes(size))
    held, blocks, _ = await encrypt(source, tmp_path / "spool")
    file = await opened(held)
    assert await file.read() == data
    for start in (0, size // 2, max(0, size - 1), MIB - 3):
        assert await file.read(start, start + 7) == data[start : start + 7]
    measured = measure_dag(source)
    bytes_max, blocks_max = encrypted_dag_max(measured.root.tsize, measured.blocks, "file")
    assert sum(map(len, blocks.values())) <= bytes_max and len(blocks) <= blocks_max
    assert (await encrypt(source, tmp_path / "spool", ack="local"))[1] == blocks, "by way of the daemon it is the same"
    assert await (await opened((await encrypt(io.BytesIO(data), tmp_path / "spool"))[0])).read() == data
    assert list((tmp_path / "spool").iterdir()) == []


async def test_what_is_stored_twice_is_stored_once_within_one_key_only(tmp_path):
    (album := tmp_path / "album").mkdir()
    (album / "b").write_bytes(random.Random(1).randbytes(12 * MIB))
    _, first, salt = await encrypt(album, tmp_path)
    assert (await encrypt(album, tmp_path))[1] == first
    assert not first.keys() & (await encrypt(album, tmp_path, keys=Keys(KEY)))[1].keys()
    (album / "a").write_bytes(b"comes before it")
    _, changed, other_salt = await encrypt(album, tmp_path)
    assert KEYS.key_of(other_salt) != KEYS.key_of(salt) and not first.keys() & changed.keys()
    _, shared, _ = await encrypt(album, tmp_path, salt=salt)
    assert sum(len(block) for cid, block in shared.items() if cid not in first) < 3 * MIB


async def test_a_range_fetches_little_and_nothing_plain_is_left_for_who_has_no_key(tmp_path):
    (tmp_path / "film").write_bytes(data := random.Random(2).randbytes(16 * MIB))
    made, blocks, _ = await encrypt(tmp_path / "film", tmp_path)
    network, plain = ContentsHere(blocks), PlainContents()
    held = HeldHere(network, made.root.cid)
    file = await open_content(await plain.of(held, KEYS.key_of), "")
    assert await file.read(8 * MIB, 8 * MIB + 100) == data[8 * MIB :][:100]
    assert sum(len(blocks[cid]) for cid in network.asked) < 4 * MIB
    assert not network.has_at_hand(cid_of(data[8 * MIB : 9 * MIB]))
    for key, why in ((b"", "key is missing"), (Keys(KEY).key_of, "key is missing"), (KEY, "does not open")):
        with pytest.raises(PrivateError, match=why):
            await plain.of(held, key)


async def test_a_source_that_changes_between_its_two_readings_is_refused(tmp_path):
    (source := tmp_path / "diary").write_text("one")
    async with PrivateSource(source, OPTIONS, KEYS, b"", lambda progress: None).prepared(tmp_path) as made:
        source.write_text("two")
        with pytest.raises(SourceChangedError):
            await asyncio.to_thread(made.blocks.replay, lambda block, position: None)


@given(st.sampled_from([b"", HELLO.cid, HELLO.cid + b"\0\0\0\2\0\0"]), st.binary(max_size=40), st.integers(0, 1 << 33))
def test_a_hostile_table_is_refused_or_leads_to_a_piece_of_bounded_size(head, rest, size):
    try:
        table = Table(KEY, Cipher(KEY).encrypt(Block(HELLO.cid, head + rest)))
        start, stop = table.span(Ref(HELLO.cid, 0, size or table.root.tsize))
    except FormatError:
        return
    assert 0 <= start < stop <= start + 2 * MIB + 28


def test_pieces_that_were_changed_or_swapped_and_sizes_beyond_the_limits_are_refused():
    cipher = Cipher(KEY)
    table, piece = Table(KEY, cipher.encrypt(Block(cid_of(b"t"), HELLO.cid + b"\0\0\0\1\0\0\0\0\0\5"))), cipher.encrypt(HELLO)
    assert table.block(table.root, piece) == b"hello"
    for wrong in (b"", piece[:-1], piece[:13] + bytes([piece[13] ^ 1]) + piece[14:], cipher.encrypt(Block(cid_of(b"x"), b"x"))):
        with pytest.raises(IntegrityError):
            table.block(table.root, wrong)
    for tail in (b"", b"\0\0\0\1", b"\xff" * 4):
        with pytest.raises(FormatError):
            table_bytes(tail)
    with pytest.raises(LimitError):
        encrypted_bytes(0, BLOCKS_MAX + 1, b"")


def test_a_newer_version_is_called_newer():
    made = []
    build_directory(PostOrder(lambda block, _: made.append(block)), {b"dds-private-3-" + b"0" * 48: Built(HELLO.cid, 5, 5)})
    with pytest.raises(InputError, match="newer dds"):
        envelope_of(made[0].cid, made[0].data)


@pytest.mark.parametrize(
    ("form", "path"),
    [
        ("{cid}#{key}", ""),
        ("{cid}%23{key}", ""),
        (" <{cid}#{KEY}> ", ""),
        ("https://example.net/ipfs/{cid}#{key}.", ""),
        ("{cid}#{key}/a b/c", "a b/c"),
        ("dds://{cid}/a%20b#{key}", "a b"),
        ("http://localhost:8080/open/{cid}#{key}/a%20b", "a b"),
        ("http://{cid}.ipfs.localhost:8080/#{key}", ""),
    ],
)
def test_a_key_is_found_in_links_as_people_paste_them(form, path):
    key = bytes(range(32))
    link = parse_link(form.format(cid=cid_text(HELLO.cid), key=id_text(key), KEY=id_text(key).upper()))
    assert (link.cid, link.path, link.key) == (HELLO.cid, path, key)
    assert "key" not in repr(link) and parse_link(link_text(link.cid, link.key)).key == key
