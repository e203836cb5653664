"""A stream that a quote or a failed put has read is stored whole by the next put, or refused."""

from __future__ import annotations

import gzip
import io
import os

import fsspec
import pytest

from dds import InputError
from dds.api import unstored
from dds.api.incoming import as_path

DATA = b"a photo " * 100


def pipe(data=DATA):
    reading, writing = os.pipe()
    os.write(writing, data)
    os.close(writing)
    return open(reading, "rb")


def after_a_header():
    file = io.BytesIO(b"header" + DATA)
    file.seek(6)
    return file


async def pieces():
    yield DATA[:5]
    yield DATA[5:]


class Upload:
    """As a web framework's: it can seek, but has no position."""

    def __init__(self):
        self.body = io.BytesIO(DATA)

    async def read(self, size):
        return self.body.read(size)


SOURCES = {
    "file": lambda world: after_a_header(),
    "pipe": lambda world: pipe(),
    "gzip in a pipe": lambda world: gzip.GzipFile(fileobj=pipe(gzip.compress(DATA))),
    "iterator": lambda world: iter([DATA[:5], b"", DATA[5:]]),
    "async iterator": lambda world: pieces(),
    "async reader": lambda world: Upload(),
    "own file": lambda world: world.owner.open(world.put(DATA)),
    "fsspec": lambda world: fsspec.filesystem("dds", home=world.reader).open(world.put(DATA)),
}


@pytest.mark.parametrize("kind", SOURCES)
def test_a_put_after_a_quote_and_a_failed_put_stores_every_byte(world, kind):
    source = SOURCES[kind](world)
    assert world.owner.quote(source) == world.owner.quote(source) == world.owner.quote(DATA)
    with pytest.raises(InputError):
        world.owner.put(source, chunker="unknown")
    assert world.owner.read(world.put(source, name="photo")) == DATA
    assert not list((world.reader.parent / "owner").rglob("put-*"))


def test_a_quote_leaves_a_pipe_that_is_named_by_its_path_unread(world):
    with pipe() as file:
        with pytest.raises(InputError, match="pipe"):
            world.owner.quote(path := f"/dev/fd/{file.fileno()}")
        assert world.owner.read(world.put(path)) == DATA


async def copy_of(source, spool, **how):
    async with as_path(source, spool, "", **how) as path:
        return path.read_bytes()


async def test_a_stream_at_its_end_is_refused_but_an_empty_one_is_not(tmp_path):
    for source in (after_a_header(), pipe(), pieces()):
        assert await copy_of(source, tmp_path) == DATA
        with pytest.raises(InputError, match="at its end"):
            await copy_of(source, tmp_path)
    for source in (io.BytesIO(), pipe(b"")):
        assert await copy_of(source, tmp_path, consume=False) == await copy_of(source, tmp_path) == b""


async def test_the_rest_of_an_interrupted_stream_is_not_taken_for_all_of_it(tmp_path):
    reading, writing = os.pipe2(os.O_NONBLOCK)
    with open(reading, "rb") as source:
        with open(writing, "wb", buffering=0) as sender:
            sender.write(b"the start")
            with pytest.raises(InputError, match="has not ended"):
                await copy_of(source, tmp_path)
            sender.write(b"the rest")
        with pytest.raises(InputError, match="in the middle"):
            await copy_of(source, tmp_path)


async def test_a_stream_that_its_owner_moved_back_is_stored_once(tmp_path):
    await copy_of(source := Upload(), tmp_path, consume=False)
    source.body.seek(0)
    assert await copy_of(source, tmp_path) == DATA and not list(tmp_path.iterdir())


async def test_copies_of_streams_that_are_never_put_do_not_pile_up(tmp_path, monkeypatch):
    await copy_of(Upload(), tmp_path, consume=False)
    assert not list(tmp_path.iterdir())
    monkeypatch.setattr(unstored, "PINNED_STREAMS_MAX", 1)
    first, second = iter([DATA]), iter([DATA])
    for source in (first, second):
        await copy_of(source, tmp_path, consume=False)
    assert await copy_of(second, tmp_path) == DATA and not list(tmp_path.iterdir())
    with pytest.raises(InputError, match="at its end"):
        await copy_of(first, tmp_path)
