"""Nothing private becomes public by default, and every quote and result says who can read it."""

import io
from functools import partial

import pytest

from dds import Client
from dds.primitives.errors import InputError, PrivateError
from tests.sim.test_everyday_output import run
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

ANYONE, KEY_HOLDERS = "anyone can read it", "only those with its key can read it"


async def private_sources(world):
    v = await village(world, 4, with_content=False)
    desk = v.users.write({"documents/tax.pdf": b"income", "documents/site/index.html": b"Hi", "documents2/a": b"a"}, "desk")
    documents = desk / "documents"
    assert KEY_HOLDERS in await run(v, "backup", documents, "--yes")
    (link := world.root / "shortcut").symlink_to(documents / "tax.pdf")
    for home in v.home, await v.users.restore(v.owner):
        await v.dds(home, "list")
        for words in (
            ("put", documents / "tax.pdf"),
            ("put", link),
            ("put", desk),
            ("publish", documents / "site", "--name", "a"),
        ):
            refused = await world.dds(home, *words, "--yes")
            assert refused.status == 2 and "was private" in refused.stderr and "--public" in refused.stderr, refused

    async def script():
        async with Client(v.home.home.root) as client:
            with pytest.raises(InputError, match="was private"):
                await client.put(documents / "tax.pdf", max_cost="1")
            for private, said in (False, ANYONE), (True, KEY_HOLDERS):
                assert said in str(await client.quote(b"note", private=private))
                assert (await client.put(b"note", private=private, max_cost="1")).private is private

    await world.embed(v.home, "script").call(script())
    assert ANYONE in await run(v, "put", desk / "documents2", status=2)  # the quote
    assert ANYONE in await run(v, "put", desk / "documents2", "--explain")
    assert ANYONE in await run(v, "put", desk / "documents2", "--yes")
    assert ANYONE in await run(v, "publish", documents / "site", "--name", "a", "--public", "--yes")
    assert KEY_HOLDERS in await run(v, "put", documents / "tax.pdf", "--private", status=2)
    assert (await v.dds(v.home, "put", documents / "tax.pdf", "--private", "--yes"))["private"] is True
    assert (await v.dds(v.home, "put", documents / "tax.pdf", "--public", "--yes"))["private"] is False


def test_a_part_of_a_private_folder_is_published_only_on_request(tmp_path):
    play(private_sources, tmp_path)


async def secrets_in_a_site(world):
    v = await village(world, 4, with_content=False)
    site = v.users.write({"index.html": b"A key starts with dds-build-1.eJw"}, "site")
    first = await v.dds(v.home, "publish", site, "--name", "blog", "--yes")
    made = await v.dds(v.home, "site key", "blog", "--budget", 1)
    (key,) = (each for each in made.values() if str(each).startswith("dds-build-1."))
    for name, data in {
        "blog-ci.key": f"{key}\n".encode(),
        "windows.key": f"{key}\r\n".encode("utf-16"),
        "deploy.sh": f"export DDS_BUILD_KEY='{key}'\n".encode(),
    }.items():
        (site / name).write_bytes(data)
        for words in ("publish", site, "--name", "blog"), ("put", site, "--public"), ("put", site / name):
            refused = await world.dds(v.home, *words, "--yes")
            assert refused.status == 2 and f"{name} is a private key" in refused.stderr and key not in refused.stderr, refused
        (site / name).unlink()

    (site / "drafts.txt").write_text("not yet")
    (site / ".ddsignore.txt").write_text("drafts.txt\n")
    refused = await world.dds(v.home, "publish", site, "--name", "blog", "--yes")
    assert refused.status == 2 and "name the file .ddsignore" in refused.stderr
    (site / ".ddsignore.txt").rename(site / ".ddsignore")
    assert (await v.dds(v.home, "publish", site, "--name", "blog", "--yes"))["content"] == first["content"]
    (site / "blog-ci.key").write_text(key)
    await v.dds(v.home, "backup", site, "--yes")


def test_a_key_or_an_exclusion_that_misses_stops_a_publication(tmp_path):
    play(secrets_in_a_site, tmp_path)


async def choices_of_key(world):
    v = await village(world, 4, with_content=False)
    secret = b"SECRET"
    path = v.users.write({"pay.txt": secret}, "docs") / "pay.txt"

    async def script():
        async with Client(v.home.home.root) as client:
            first = await client.put(path, private=True, max_cost="1")
            await client.put(b"a post", segment=False, max_cost="1")  # from now on, bytes go straight into the open log
            for make in lambda: secret, lambda: io.BytesIO(secret), lambda: iter([secret]), lambda: {"a": secret}:
                for name in "kk", "":
                    put = partial(client.put, name=name, segment=False, max_cost="1")
                    with pytest.raises(InputError, match="only a file or directory can keep its key"):
                        await put(make(), keep_key=True)
                    with pytest.raises(InputError, match="need private content"):
                        await put(make(), keep_key=False, private=False)
                    for choice in {"keep_key": False}, {"key_of": first.content}:
                        stored = await put(make(), **choice)
                        assert stored.private and "#" in stored.link
                        with pytest.raises(PrivateError):
                            await client.read(stored.content)
            with path.open("rb") as file:
                assert (await client.put(file, keep_key=False, max_cost="1")).private
            for choice in {"keep_key": True}, {"keep_key": False}, {"key_of": first.content}:
                assert (await client.put(path, max_cost="1", **choice)).private
                with pytest.raises(InputError, match="a site is public"):
                    await client.publish({"index.html": secret}, "site", max_cost="1", **choice)

    await world.embed(v.home, "script").call(script())


def test_a_choice_of_key_encrypts_or_refuses_every_kind_of_source(tmp_path):
    play(choices_of_key, tmp_path)


async def followed_links(world):
    v = await village(world, 4, with_content=False)
    desk = v.users.write({"all/docs/sub/pay.txt": b"income", "site/a/index.html": b"Hi", "open/a": b"a"}, "desk")
    site, link = desk / "site", desk / "site/a/p"
    await v.dds(v.home, "put", desk / "all/docs", "--private", "--yes")
    (desk / "open/further").symlink_to("../all/docs/sub/pay.txt")
    for target in "all/docs/sub/pay.txt", "all/docs/sub", "all/docs", "all", "open/further", "open":
        link.unlink(missing_ok=True)
        link.symlink_to(f"../../{target}")
        for words in ("put", site), ("publish", site, "--name", "blog"):
            refused = await world.dds(v.home, *words, "--follow-symlinks", "--yes")
            assert refused.status == 2 and "was private" in refused.stderr and str(link) in refused.stderr, (target, refused)
    for options in (), ("--follow-symlinks", "--exclude", "further"), ("--follow-symlinks", "--public"):
        assert (await v.dds(v.home, "put", site, *options, "--yes"))["private"] is False


def test_a_followed_link_into_a_private_folder_is_published_only_on_request(tmp_path):
    play(followed_links, tmp_path)
