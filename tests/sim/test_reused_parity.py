"""A put relies on another publisher's segment only if its parity is right. The real programs, in virtual time."""

import asyncio
import sqlite3
from contextlib import closing
from unittest.mock import AsyncMock, patch

import pytest

from dds.client.write import read_back
from dds.erasure import stripes
from dds.node.keep import folds
from dds.primitives.cid import parse_cid
from dds.primitives.errors import LimitError
from dds.storage.client_state.catalog import Catalog
from dds.storage.homes.keyfile import load_key
from tests.sim.test_carrying_over import begin
from tests.sim.test_restore import data
from tests.support.virtual_time import play

VIDEO = data(1, 3_000_000)


def encoder_with_wrong(wrong):
    encode = stripes.encode

    def faulty(k, m, slots):
        parity = [bytearray(fragment) for fragment in encode(k, m, slots)]
        for fragment in parity[wrong]:
            fragment[100] ^= 1
        return [bytes(fragment) for fragment in parity]

    return faulty


async def put_after_a_stranger(world, encoder, *, absent=None):
    """`absent`: the index of the fragment whose holder is off during the second put."""
    it, me = await begin(world, 5)
    video = it.users.write({"video.mp4": VIDEO}, "desk") / "video.mp4"
    geometry = (
        () if absent is None else ("--class", "custom", "-k", "2", "-m", "2")
    )  # the default would narrow during the outage
    with patch.object(stripes, "encode", encoder):
        theirs = await it.dds(world.founder, "put", video, *geometry, "--yes")
    await asyncio.sleep(10)
    if absent is not None:
        with Catalog(world.founder.home.catalog_file) as catalog:
            (segment,) = catalog.terms.needs()[parse_cid(theirs["content"])]
            holder = catalog.holders([segment])[segment][absent]
        await next(each for each in world.nodes if load_key(each.home.node.key_file).public == holder).daemon.stop()
    return it, me, await it.dds(it.home, "put", video.parent, *geometry, "--yes")  # a folder, so that the segments differ


async def the_parity_is_wrong(world, wrong):
    it, me, put = await put_after_a_stranger(world, encoder_with_wrong(wrong))
    assert put["sent_bytes"] > len(VIDEO) and any("parity does not match" in note for note in put["notes"])
    await it.dds(it.home, "audit", put["content"])
    for node in world.nodes:
        await node.daemon.stop()
        world.connect(reader := world.new_host(f"reader-of-{node.name}"))
        assert await me.get(put["content"] + "/video.mp4", reader) == VIDEO
        await world.start(node).started()
        await asyncio.sleep(10)


@pytest.mark.parametrize("wrong", [slice(None), slice(-1, None)], ids=["all", "last"])
def test_a_segment_with_wrong_parity_is_stored_again(tmp_path, wrong):
    play(the_parity_is_wrong, tmp_path, wrong)


async def the_parity_is_right(world):
    _, _, put = await put_after_a_stranger(world, stripes.encode)
    assert put["sent_bytes"] < len(VIDEO) // 10


def test_a_sound_segment_is_reused(tmp_path):
    play(the_parity_is_right, tmp_path)


async def the_holders_are_busy(world):
    with patch.object(folds, "fold_share", side_effect=LimitError("busy")):
        _, _, put = await put_after_a_stranger(world, encoder_with_wrong(slice(None)))
    assert put["sent_bytes"] > len(VIDEO)


def test_a_segment_whose_parity_stays_unknown_is_stored_again(tmp_path):
    play(the_holders_are_busy, tmp_path)


async def a_holder_is_absent(world, is_wrong):
    encoder = encoder_with_wrong(slice(-1, None)) if is_wrong else stripes.encode
    _, _, put = await put_after_a_stranger(world, encoder, absent=-1)
    assert any("parity does not match" in note for note in put["notes"]) == is_wrong
    assert put["sent_bytes"] > len(VIDEO) if is_wrong else put["sent_bytes"] < len(VIDEO) // 10


@pytest.mark.parametrize("is_wrong", [True, False])
def test_the_fragment_of_an_absent_holder_is_checked_too(tmp_path, is_wrong):
    play(a_holder_is_absent, tmp_path, is_wrong)


async def an_earlier_release_has_reused_it(world, is_wrong):
    with patch.object(read_back, "check_parity", AsyncMock(return_value=set())):
        it, _, first = await put_after_a_stranger(world, encoder_with_wrong(slice(None)) if is_wrong else stripes.encode)
    assert first["sent_bytes"] < len(VIDEO) // 10
    with closing(sqlite3.connect(it.home.home.catalog_file)) as database:
        database.executescript("DROP TABLE checked_parity; PRAGMA user_version = 3")
    folder = it.users.write({"video.mp4": VIDEO}, "desk")
    put = await it.dds(it.home, "put", folder, "--yes")
    assert put["content"] == first["content"] and (put["sent_bytes"] > len(VIDEO)) == is_wrong
    await it.dds(it.home, "audit", put["content"])
    with patch.object(read_back, "check_parity", side_effect=AssertionError("once is enough")):
        assert (await it.dds(it.home, "put", folder, "--yes"))["sent_bytes"] < len(VIDEO) // 10


@pytest.mark.parametrize("is_wrong", [True, False])
def test_what_an_earlier_release_reused_is_checked_once(tmp_path, is_wrong):
    play(an_earlier_release_has_reused_it, tmp_path, is_wrong)
