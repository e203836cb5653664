"""The copy that a share makes, without a network. On one: tests/sim/test_shares.py, and tests/e2e/test_private.py."""

import asyncio
import os
import random
from itertools import pairwise

import pytest

from dds.client.read.opened import open_content
from dds.client.read.paths import find_path, split_path
from dds.client.read.private import find_envelope, open_envelope
from dds.client.write.loop_reads import BATCH_BYTES, Counts
from dds.client.write.share_source import ShareSource
from dds.content.block import Built, Ref
from dds.content.builder import PostOrder, build_directory
from dds.content.private import PIECE_EXTRA_BYTES, Cipher
from dds.platforms.shielding import shielded
from dds.primitives.cid import RAW
from dds.primitives.errors import FormatError
from dds.primitives.units import MIB
from tests.integration.client.test_private import KEYS, encrypt
from tests.support.network.gateway_kit import ContentsHere, HeldHere

SALT = KEYS.salt_for(b"of a share")
KEY = KEYS.key_of(SALT)


async def plain_of(held):
    return await open_envelope(await find_envelope(held.root, held.fetch), held.fetch, KEYS.key_of)


async def source_of(held, path):
    plain = await plain_of(held)
    part = await find_path(plain.root, split_path(path), plain.fetch)
    return ShareSource(part, plain.fetch, os.fsencode(os.path.basename(path)), SALT, KEY), plain.table.blocks_below(part)


async def copied(source, sink=None):
    blocks = {}
    sink = sink or (lambda block, position: blocks.update({block.cid: block.data}))
    built = await source.during(asyncio.to_thread(source.replay, sink))
    return HeldHere(ContentsHere(blocks), built.root.cid)


async def pieces_of(held):
    """Every piece of the encrypted file: of the blocks, the table and the footer."""
    envelope, plain = await find_envelope(held.root, held.fetch), await plain_of(held)
    file = await (await open_content(held, f"dds-private-2-{envelope.salt.hex()}")).read()
    stops = [end + at * PIECE_EXTRA_BYTES for at, end in enumerate(plain.table._ends)]
    table_bytes = int.from_bytes(Cipher(KEYS.key_of(envelope.salt)).decrypt(file[-64:])[:4], "big")
    return [*(file[a:b] for a, b in pairwise(stops)), file[-64 - table_bytes : -64], file[-64:]]


@pytest.fixture
def archive(tmp_path):
    (trip := tmp_path / "family-archive" / "trip").mkdir(parents=True)
    (trip / "many").mkdir()
    for number in range(1100):  # a sharded directory, with repeats
        (trip / "many" / f"{number}-{'x' * 200}").write_text(f"number {number % 7}")
    (trip / "film").write_bytes(random.Random(1).randbytes(2 * MIB + 1))
    (trip / "empty").touch()
    (trip / "nothing").mkdir()
    (trip / "inward").symlink_to("film")
    (trip / "outward").symlink_to("../will")
    (trip.parent / "will").write_text("all goes to the cat")
    return trip.parent


@pytest.mark.parametrize("path", ["trip", "trip/film", "trip/empty", "trip/nothing"])
async def test_a_share_has_the_bytes_of_a_put_of_that_path_alone(archive, tmp_path, path):
    held, *_ = await encrypt(archive, tmp_path)
    source, blocks = await source_of(held, path)
    share = await copied(source)
    alone, *_ = await encrypt(archive / path, tmp_path, salt=SALT)
    assert share.root.cid == alone.root.cid
    assert blocks == len(await pieces_of(share)) - 2
    if path == "trip":
        assert source.counts == Counts(1102, 1100 * 8 + 2 * MIB + 1, 1)


async def test_the_key_of_a_share_decrypts_no_piece_of_the_archive(archive, tmp_path):
    held, _, salt = await encrypt(archive, tmp_path)
    share = await copied((await source_of(held, "trip"))[0])
    theirs, ours = await pieces_of(held), await pieces_of(share)
    assert len(theirs) > len(ours) > 1100
    assert None not in map(Cipher(KEYS.key_of(salt)).decrypt, theirs)
    assert {*map(Cipher(KEY).decrypt, theirs)} == {None}
    readable = b"".join(map(Cipher(KEY).decrypt, ours))
    assert b"number 6" in readable and b"the cat" not in readable and b"family-archive" not in readable


async def test_reading_stays_a_window_ahead_and_a_cancellation_does_not_wait_for_it(tmp_path):
    (tmp_path / "film").write_bytes(random.Random(1).randbytes(48 * MIB))
    plain = await plain_of((await encrypt(tmp_path / "film", tmp_path))[0])
    asked, ahead, is_stuck = [], [], asyncio.Event()

    async def fetch(refs):
        asked.extend(refs)
        if len(asked) > 45:
            is_stuck.set()
            await asyncio.Event().wait()
        return await plain.fetch(refs)

    async def put():
        thread = asyncio.ensure_future(asyncio.to_thread(source.replay, lambda _, at: ahead.append(len(asked) * MIB - at)))
        try:
            await shielded(thread)
        finally:
            await asyncio.gather(thread, return_exceptions=True)

    source = ShareSource(plain.root, fetch, b"film", SALT, KEY)
    sharing = asyncio.create_task(source.during(put()))
    await is_stuck.wait()
    sharing.cancel()
    with pytest.raises(asyncio.CancelledError):
        await sharing
    assert 0 < max(ahead) <= 24 * MIB + BATCH_BYTES


@pytest.mark.parametrize("wrong_by", [-1, 1, 1 << 40])
async def test_a_strangers_link_with_a_false_size_is_refused(wrong_by):
    blocks = {}
    out = PostOrder(lambda block, position: blocks.update({block.cid: block.data}))
    root = build_directory(out, {b"a": Built(out.emit(b"hello", RAW), 5 + wrong_by, 5)})

    async def fetch(refs):
        return [blocks[ref.cid] for ref in refs]

    with pytest.raises(FormatError, match="wrong size"):
        await copied(ShareSource(Ref(root.cid, 0, root.tsize), fetch, b"", SALT, KEY))
