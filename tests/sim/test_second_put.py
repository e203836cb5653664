"""A second put reads only what has changed, on the real programs in virtual time."""

import os
import random

import pytest

from dds import platforms
from dds.primitives.units import MIB
from dds.storage.trees.source import compute_cid
from harness.sim.tester.world import DAY_S
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

FILM = random.Random(1).randbytes(12 * MIB)


def watch(path):
    """Collect the size of every read from this file."""
    sizes, status = [], path.stat()

    def counting(call):
        def read(fd, *more):
            data = call(fd, *more)
            sizes.extend([len(data)] if os.path.samestat(os.fstat(fd), status) else [])
            return data

        return read

    os.read, platforms.pread = counting(os.read), counting(platforms.pread)
    return sizes


async def again(world, command, *options, later=(), bytes_max=MIB):
    it = await village(world, 4, with_content=False, renews=False)
    site = it.users.write({"film": FILM, "index.html": b"one"}, "site")
    reads = watch(site / "film")
    page_reads = watch(site / "index.html")

    async def read_bytes(*more):
        reads.clear()
        page_reads.clear()
        done = await it.dds(it.home, command, site, *options, *more, "--yes")
        total, out = sum(reads), it.users.write({}, "out")
        assert done.get("stored", done)["unread_files"] == (total < len(FILM)) + (not page_reads)
        await it.dds(it.home, "get", done.get("link") or done["content"], "-o", out)
        assert compute_cid(out) == compute_cid(site)
        return total

    assert await read_bytes() >= len(FILM)
    later = (*later, site.name) if later else ()
    (site / "index.html").write_bytes(b"two")
    assert await read_bytes(*later) <= bytes_max
    assert await read_bytes(*later, "--reread") >= len(FILM)
    await world.leap(400 * DAY_S)
    assert await read_bytes(*later) >= len(FILM), "it has expired, so it is stored again"


async def published(world):
    await again(world, "publish", "--name", "blog")


async def content_defined(world):
    await again(world, "put", "--chunker", "fastcdc", "--segment", bytes_max=0)


async def private(world):
    await again(world, "put", "--private", later=("--key-of",), bytes_max=3 * MIB)


@pytest.mark.parametrize("story", [published, content_defined, private])
def test_only_changed_files_and_missing_data_are_read(story, tmp_path):
    play(story, tmp_path)
