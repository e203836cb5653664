"""`dds list` finds objects by what it shows of them."""

from tests.sim.test_small_networks import village
from tests.support.virtual_time import play


async def selection(world):
    async def put(files, *options):
        return (await it.dds(it.home, "put", it.users.write(files, "photos"), *options, "--yes"))["content"]

    async def listed(*words):
        return {row["content"] for row in (await it.dds(it.home, "list", *words))["contents"]}

    it = await village(world, 3, with_content=False)
    file, folder, private = await put({"": b"one"}), await put({"a": b"two"}), await put({"a": b"three"}, "--private")
    assert await listed(file) == {file}
    assert await listed("--pattern", "ph*/") == {folder, private}
    assert await listed("--pattern", "ph*") == {file, folder, private}


def test_a_content_id_selects_its_object_and_a_final_slash_directories(tmp_path):
    play(selection, tmp_path)
