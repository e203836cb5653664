"""A source that cannot be stored is refused from its sizes, on the real programs in virtual time."""

import os
import shutil
from random import Random

from dds.primitives.units import GIB
from harness.sim.tester.small_segments import use_small_segments
from tests.sim.test_second_put import watch
from tests.sim.test_space_quotes import MB, disks
from tests.support.virtual_time import play


def make_sparse(path, size_bytes):
    path.touch()
    os.truncate(path, size_bytes)


async def too_large(world):
    v = await disks(world, [12 * MB] * 4)
    folder = v.users.write({"notes.txt": b"small"}, "images")
    make_sparse(folder / "a.img", 9 * 1024 * GIB)
    reads = watch(folder / "a.img")

    async def refusal(*words):
        answer = await world.dds(v.home, words[0], folder, *words[1:], "--yes")
        assert not answer.ok and sum(reads) < MB, answer  # a sample reads its first bytes
        assert "--exclude" in answer.stderr, answer
        return answer

    for words in ("backup",), ("put",), ("put", "--private"), ("put", "--chunker", "fastcdc"), ("publish", "--name", "blog"):
        refused = await refusal(*words)
        assert refused.status == 4 and "at least 9" in refused.stderr and "would fit" in refused.stderr, refused
    assert "would fit" in (await v.dds(v.home, "put", folder, "--chunker", "fastcdc", "--explain"))["no_offer"]

    await v.dds(v.home, "backup", folder, "--exclude", "a.img", "--yes")
    assert (await refusal("backup", "--exclude", "")).status == 4

    make_sparse(folder / "b.img", 9 * 1024 * GIB)
    for words in ("backup", "--exclude", ""), ("put", "--private"):
        assert "must be smaller than 16" in (await refusal(*words)).stderr


def test_a_source_beyond_a_limit_or_the_space_is_not_read(tmp_path):
    play(too_large, tmp_path)


async def nearly_full(world):
    use_small_segments(world.history)
    v = await disks(world, [12 * MB] * 4)
    folder = v.photos(9, "archive")
    await v.dds(v.home, "backup", folder, "--yes")

    v.home = await v.users.restore(v.owner)
    (folder / "caption.txt").write_text("At the lake")
    await v.dds(v.home, "backup", folder, "--yes")

    shutil.copytree(folder, folder / "copy")
    assert (await v.dds(v.home, "backup", folder, "--yes"))["stored_bytes"] < MB

    images = v.users.write({"notes.txt": Random(1).randbytes(200_000)}, "images")  # public: a private version may reuse nothing
    await v.dds(v.home, "put", images, "--yes")
    make_sparse(images / "disk.img", 60 * MB)
    assert (await v.dds(v.home, "put", images, "--yes"))["content_bytes"] > 60 * MB


def test_stored_files_copies_and_holes_need_no_space(tmp_path):
    play(nearly_full, tmp_path)
