"""Puts of a folder that is in use, on the real programs in virtual time."""

import pickle
from random import Random

import pytest

import dds
from dds import platforms
from dds.primitives.units import MIB
from dds.storage.trees.source import compute_cid
from tests.integration.storage.test_changing_files import rewriting
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play


async def in_use(world, option):
    it = await village(world, 4, with_content=False)
    photo = Random(1).randbytes(100_000)
    folder = it.users.write({"a.jpg": photo, "mail": bytes(MIB + 9), "z.tmp": b"soon gone"}, "folder")
    pread = platforms.pread
    rewrite = rewriting(folder / "mail", 99)

    def read(fd, size, offset):
        if offset == MIB:
            (folder / "z.tmp").unlink(missing_ok=True)
        return rewrite(fd, size, offset)

    async def in_python():
        async with dds.Client(it.home.home.root) as client:
            with pytest.raises(dds.SourceChangedError, match="mail changed") as raised:
                await client.put(folder, private=option == "--private", max_cost="1")
        assert (raised.type, raised.value.code) == (dds.PartlyStoredError, "source-changed")
        return pickle.loads(pickle.dumps(raised.value)).stored

    platforms.pread = read
    answer = await world.dds(it.home, "put", folder, option, "--yes")
    assert (await world.embed(it.home, "python").call(in_python())).changed == ["mail"]
    platforms.pread = pread
    (put,) = answer.results
    assert (answer.status, put["changed"], put["vanished"]) == (1, ["mail"], ["z.tmp"])
    await it.dds(it.home, "get", put["link"], "-o", world.root / "first")
    assert (world.root / "first/a.jpg").read_bytes() == photo

    put = await it.dds(it.home, "put", folder, option, "--yes")
    await it.dds(it.home, "get", put["link"], "-o", world.root / "second")
    assert compute_cid(world.root / "second") == compute_cid(folder)


@pytest.mark.parametrize("option", ["--public", "--private"])
def test_a_put_stores_the_rest_names_what_changed_and_exits_with_1(tmp_path, option):
    play(in_use, tmp_path, option)
