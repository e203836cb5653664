"""A stream is checked like a path before it is published, as far as its file or its bytes show what it is."""

import io
import os
from unittest.mock import patch

import pytest

from dds import Client
from dds.primitives.errors import InputError
from tests.sim.test_restore import data
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play


async def streams(world):
    v = await village(world, 4, with_content=False)
    documents = v.users.write({"tax.pdf": b"income"}, "documents")
    loose = v.users.write({"notes": b"hello", "other.key": b"ab" * 32}, "loose")
    linked = v.users.write({"will": b"all to the cat"}, "linked")
    (documents / "more").symlink_to(linked)
    await v.dds(v.home, "publish", v.users.write({"index.html": b"Hi"}, "site"), "--name", "blog", "--yes")
    made = await v.dds(v.home, "site key", "blog", "--budget", 1)
    (build_key,) = (each.encode() for each in made.values() if str(each).startswith("dds-build-1."))
    own_key = (v.home.home.root / "identity.key").read_bytes()

    async def put(stream, *options):
        with io.TextIOWrapper(stream) as stdin, patch("sys.stdin", stdin):
            return await world.dds(v.home, "put", "-", *options, "--yes")

    def redirected(path):
        """Like a shell's `<`, which passes no name."""
        stream = path.open("rb")
        stream.raw.name = "<stdin>"
        return stream

    def piped():
        reading, writing = os.pipe()
        os.write(writing, b"income")
        os.close(writing)
        return os.fdopen(reading, "rb")

    assert (await put(piped())).ok, "nothing is private yet"
    await v.dds(v.home, "backup", documents, "--follow-symlinks", "--yes")
    for stream, why in (
        (piped(), "does not show"),
        (redirected(linked / "will"), "was private"),
        (redirected(documents / "tax.pdf"), "was private"),
        (redirected(loose / "other.key"), "private key"),
        (io.BytesIO(build_key), "private key"),
        (io.BytesIO(own_key), "private key"),
    ):
        refused = await put(stream)
        assert refused.status == 2 and why in refused.stderr, refused
    assert (await put(redirected(documents / "tax.pdf"), "--private")).ok
    assert (await put(redirected(documents / "tax.pdf"), "--public")).ok
    assert (await put(redirected(loose / "notes"))).ok
    assert (await put(piped(), "--public")).ok
    for whole in b"ab" * 32, data(1, 100_000):  # a mere hash; more than is searched
        await v.dds(v.home, "get", (await put(io.BytesIO(whole))).results[0]["content"], "-o", out := v.users.write({}, "out"))
        assert out.read_bytes() == whole

    async def script():
        async with Client(v.home.home.root) as client:
            with piped() as pipe, pytest.raises(InputError, match="does not show"):
                await client.put(pipe, max_cost="1")
            for path, why in (documents / "tax.pdf", "was private"), (loose / "other.key", "private key"):
                with path.open("rb") as file:
                    with pytest.raises(InputError, match=why):
                        await client.put(file, max_cost="1")
                    with pytest.raises(InputError, match=why):
                        await client.publish(file, "leak", max_cost="1")
            with pytest.raises(InputError, match="private key"):
                await client.put(own_key, max_cost="1")
            with (documents / "tax.pdf").open("rb") as file:
                assert await client.read(await client.put(file, private=False, max_cost="1")) == b"income"

    await world.embed(v.home, "script").call(script())


def test_a_stream_from_a_private_folder_or_with_a_key_is_not_published_by_default(tmp_path):
    play(streams, tmp_path)
