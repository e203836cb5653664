"""Private content includes hidden files, through every interface."""

import pytest

from dds import Client
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.client.write.resume_key import dag_key
from dds.primitives.cid import CID
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

FILES = {"main.py": b"print(1)", ".env": b"TOKEN=1", ".git/HEAD": b"ref: refs/heads/main"}


async def hidden_files(world):
    v = await village(world, 4, with_content=False)

    async def stored(link):
        await v.dds(v.home, "get", link, "-o", out := v.users.write({}, "out"))
        return {each.relative_to(out).as_posix() for each in out.rglob("*") if each.is_file()}

    async def put(*options):
        return await v.dds(v.home, "put", v.users.write(FILES, "project"), "--yes", *options)

    first = await put("--private")
    assert await stored(first["link"]) == set(FILES)
    for options in ("--keep-key",), ("--key-of", first["content"]), ("--public", "--hidden"):
        assert await stored((await put(*options))["link"]) == set(FILES), options
    for options in ("--public",), ("--private", "--no-hidden"):
        assert await stored((await put(*options))["link"]) == {"main.py"}, options

    async def script():
        folder = v.users.write(FILES, "scripted")
        async with Client(v.home.home.root) as client:
            assert (await client.quote(folder, private=True)).size == sum(map(len, FILES.values()))
            whole = await client.put(folder, private=True, max_cost="1")
            plain = await client.put(folder, private=True, hidden=False, max_cost="1")
        async with open_client(v.home.home) as session:  # as the gateway's page does
            return whole.link, plain.link, (await session.put(folder, PutOptions(private=True))).link

    links = await world.embed(v.home, "script").call(script())
    assert [await stored(each) for each in links] == [set(FILES), {"main.py"}, set(FILES)]


def test_only_public_content_leaves_hidden_files_out_by_default(tmp_path):
    play(hidden_files, tmp_path)


@pytest.mark.parametrize(("hidden", "is_same"), [(False, True), (True, False)])
def test_an_import_resumes_whether_or_not_it_names_the_default(hidden, is_same):
    keys = {dag_key(b"", CID(b""), options) for options in (PutOptions(), PutOptions(hidden=hidden))}
    assert (len(keys) == 1) is is_same
