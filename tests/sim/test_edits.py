"""Edits of sites and histories, on the real programs in virtual time."""

import asyncio
import random
from contextlib import suppress
from functools import partial
from unittest.mock import patch

import pytest

from dds import Client, ConflictError, InputError, Linked, NoEntryError, NotFoundError
from dds.client.replicated.heads.resolving import Resolver
from dds.client.sites.dropping import BATCH_S
from dds.primitives.cid import cid_text
from dds.primitives.units import KIB, MIB
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.keeping_records import RESUMABLE_MS
from dds.storage.trees.source import compute_cid
from harness.sim.tester.world import DAY_S
from tests.sim.test_carrying_over import begin, say
from tests.support.virtual_time import play

PAID = {"max_cost": "10"}


def noise(size, seed):
    return random.Random(seed).randbytes(size)


async def program(it, work, home=None):
    """Run `work` with a Python client of the home."""
    home = home or it.home

    async def run():
        async with Client(home.home.root) as client:
            return await work(client)

    return await it.world.embed(home, "blog").call(run())


def stranger(it):
    it.world.connect(reader := it.world.new_host(f"reader-{len(it.world.network.machines)}"))
    return reader


async def files_of(client, content, **options):
    found = {}
    async for each in client.ls(content, **options):
        path = f"{content}/{each.name}" if "#" not in content else content.replace("#", f"/{each.name}#")
        if each.kind == "directory":
            found |= {f"{each.name}/{name}": data for name, data in (await files_of(client, path, **options)).items()}
        else:
            found[each.name] = await client.read(path, **options)
    return found


def plain_cid(it, files):
    directory = it.users.write({}, "plain")
    for name, data in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(data)
    return cid_text(compute_cid(directory))


async def changing(world, private):
    it, _ = await begin(world)
    photo, chosen = noise(1500 * KIB, "photo"), random.Random(7)
    files = {}

    async def work(client):
        with pytest.raises(NotFoundError, match="no site or history"):
            await client.edit("blog", put={"a": b"a"}, **PAID)
        stored = await client.put(photo, name="photo.jpg", private=private, **PAID)
        files.update({"a/photo.jpg": photo, "b/photo.jpg": photo, "empty": b"", "text": "é".encode()})
        sources = {"a/photo.jpg": stored, "b/photo.jpg": Linked(stored.link), "empty": b"", "text": "é"}
        done = await client.edit("blog", put=sources, private=private, expected="", **PAID)
        assert private or done.sent_bytes < 100 * KIB
        await client.remove(stored.content, erase=True, **PAID)
        for number in range(14):
            put = {
                f"{chosen.choice('abc')}/{number}-{each}": noise(chosen.choice([9, 40_000]), number % 5) for each in range(2)
            }
            remove = ["a/photo.jpg"] if number == 3 else chosen.sample(sorted(set(files) - {"a/photo.jpg", "b/photo.jpg"}), 1)
            done = await client.edit("blog", put=put, remove=remove, expected=done.content, **PAID)
            files.update(put)
            del files[remove[0]]
            assert private or done.content == plain_cid(it, files)
            assert done.size == sum(map(len, files.values()))
            assert done.sent_bytes < 3 * len(photo)  # which has at least three copies' worth of fragments
        for bad, error in [
            ({"put": {"x": b"x"}, "expected": stored.content}, ConflictError),
            ({"put": {"x": b"x"}, "remove": ["missing"]}, NoEntryError),
            ({"put": {"b": b"x"}}, InputError),
            ({"put": {"b/photo.jpg/x": b"x"}}, InputError),
            ({"put": {"../x": b"x"}}, InputError),
        ]:
            with pytest.raises(error):
                await client.edit("blog", **bad, **PAID)
        again = await client.edit("blog", put=put, **PAID)
        assert (again.content, again.cost) == (done.content, 0)
        assert len(await client.versions("blog")) == (15 if private else 10)
        return done

    done = await program(it, work)
    await asyncio.sleep(BATCH_S)
    await it.dds(it.home, "compact --purge --yes")
    assert await program(it, lambda client: files_of(client, done.link), stranger(it)) == files
    await it.dds(it.home, "audit", done.content)
    await it.dds(it.home, "catalog check")


@pytest.mark.parametrize("private", [False, True])
def test_a_tree_follows_its_edits_and_keeps_what_it_links(tmp_path, private):
    play(changing, tmp_path, private)


async def competing(world, private):
    """Two programs in each of two homes, each with concurrent edits of its own."""
    it, owner = await begin(world)
    first = await program(it, lambda client: client.edit("feed", put={"big": noise(MIB, 1)}, private=private, **PAID))
    other = owner.other_home("server")

    def worker(number):
        async def work(client):
            async def post(lane):
                return [await client.edit("feed", put={f"{number}/{lane}-{at}": f"{at}"}, **PAID) for at in range(3)]

            return [each for lane in await asyncio.gather(*map(post, range(3))) for each in lane]

        return program(it, work, (it.home, other)[number % 2])

    done = [each for some in await asyncio.gather(*map(worker, range(4))) for each in some]
    assert len({each.content for each in done}) < len(done), "concurrent edits share versions"
    wanted = {f"{number}/{lane}-{at}": b"%d" % at for number in range(4) for lane in range(3) for at in range(3)}

    async def conditional(client, text):
        with suppress(ConflictError):
            return await client.edit("feed", put={"count": text}, expected=newest, **PAID)

    newest = (await program(it, lambda client: client.versions("feed")))[0].content
    racing = (program(it, partial(conditional, text=text), home) for text, home in (("a", it.home), ("b", other)))
    (winner,) = filter(None, await asyncio.gather(*racing))
    for home in (it.home, other) if private else ():
        with Catalog(home.home.catalog_file) as catalog:
            assert not catalog.keeping.due(world.now_ms() + RESUMABLE_MS), "nothing is paid for the attempts that have lost"
    await world.leap(20 * DAY_S)  # what was released is gone
    for home in it.home, other:
        found = await program(it, lambda client: files_of(client, "feed", at="now"), home)
        assert found == {**wanted, "big": noise(MIB, 1), "count": found["count"]}
        assert (await program(it, lambda client: client.versions("feed"), home))[0].content == winner.content != first.content


@pytest.mark.parametrize("private", [False, True])
def test_edits_of_several_programs_and_homes_keep_each_other(tmp_path, private):
    play(competing, tmp_path, private)


async def erasing(world, private):
    it, _ = await begin(world)
    secret, photo = noise(5000, "secret"), noise(200 * KIB, "photo")

    async def work(client):
        stored = await client.put(photo, name="photo.jpg", private=private, **PAID)
        post = {"post/text": secret, "post/photo": stored}
        links = [(await client.edit("alice", put={**post, "about": noise(300 * KIB, 2)}, private=private, **PAID)).link]
        bob = await client.edit("bob", put={"photo": stored}, private=private, **PAID)
        links += [(await client.edit("alice", put={f"{at}": f"{at}"}, **PAID)).link for at in range(11)]
        await asyncio.sleep(2 * BATCH_S)  # the site drops two versions
        await client.remove("photo.jpg", erase=True, **PAID)
        done = await client.edit("alice", remove=["post"], erase=True, **PAID)
        assert done.erased.gone_by is not None and not done.erased.staying
        assert private or done.erased.purge_by is not None, "it shares a segment, which a later program repacks"
        with pytest.raises(NoEntryError):
            await client.edit("alice", remove=["post"], erase=True, **PAID)
        versions = await client.versions("alice")
        assert len(versions) == (13 if private else 10)
        for at, version in enumerate(versions[1:]):
            assert set(await files_of(client, "alice", at=version.at)) == {"about", *map(str, range(11 - at))}
        await client.edit("alice", put={"later": b"x"}, **PAID)
        return links, bob

    async def read(client):
        for link in links:
            with pytest.raises(NotFoundError):
                await files_of(client, link)
        assert await files_of(client, bob.link) == {"photo": photo}

    links, bob = await program(it, work)
    await program(it, read, stranger(it))


@pytest.mark.parametrize("private", [False, True])
def test_an_erased_path_leaves_every_version_and_no_other_tree(tmp_path, private):
    play(erasing, tmp_path, private)


async def repeating(world):
    """A plain put names a repeated block once, at its first place, and an edit may remove that place."""
    it, _ = await begin(world)
    chosen, large = random.Random(3), noise(MIB, 0) * 2 + noise(9, 0)
    files = {f"many/{number:0250}": noise(200, chosen.randrange(700)) for number in range(1000)}  # a sharded folder
    files |= {"a/large": large, "z/large": large, "a/twin/x": b"x", "z/twin/x": b"x", "a/empty": b""}

    async def work(client):
        await client.publish(files, "site", **PAID)
        for number in range(24):
            remove = ["a"] if number == 2 else chosen.sample(sorted(each for each in files if each.startswith("many/")), 4)
            put = {f"new/{number}": noise(70 * KIB, number)}
            done = await client.edit("site", put=put, remove=remove, **PAID)
            for path in [each for each in files if each in remove or each.partition("/")[0] in remove]:
                del files[path]
            files.update(put)
        return done

    done = await program(it, work)
    assert done.content == plain_cid(it, files)
    assert len((await it.dds(it.home, "stat", done.content))["segments"]) <= 10
    await it.dds(it.home, "audit", done.content)  # which follows the whole DAG through the rows that the manifest names


def test_repeated_blocks_stay_and_small_segments_are_merged(tmp_path):
    play(repeating, tmp_path)


async def commands(world):
    it, _ = await begin(world)
    folder = it.users.write({"keep": noise(3 * MIB, 1), "secret": b"secret"}, "diary")
    new = it.users.write({"new": b"new"}, "local") / "new"
    patron = await it.users.add("patron", home := stranger(it))
    assert (await world.pay(patron.account)).ok
    foreign = await it.dds(home, "put", it.users.write({"a": noise(MIB + 1, 2), "b": b"b"}, "theirs"), "--yes")

    first = await it.dds(it.home, "put --name diary --private --yes", folder)
    second = await it.dds(it.home, "edit diary --yes --put", f"new={new}", "--link", f"theirs={foreign['content']}")
    assert first["link"].partition("#")[2] != second["link"].partition("#")[2], "the first link must not open it"
    await it.dds(it.home, "edit news --public --yes --link a=diary/theirs/b")
    assert "is private" in await say(it, "edit news --yes --link b=diary/secret", status=2)
    assert "was private" in await say(it, "edit news --yes --put", f"b={folder / 'secret'}", status=2)
    assert "not as expected" in await say(it, "edit news --yes --remove a --expected", first["content"], status=2)
    await it.dds(home, "rm", foreign["content"], "--erase", "--yes")

    await it.dds(it.home, "backup", folder, "--name", "nightly", "--yes")
    edited = await it.dds(it.home, "edit nightly --yes --remove secret --erase")
    assert edited["stored"]["reused_bytes"] >= 2 * MIB and edited["erasure"]["gone_by_ms"], edited
    await it.dds(it.home, "backup", folder, "--name", "nightly", "--yes")

    async def read(client):
        assert set(await files_of(client, second["link"])) == {"keep", "secret", "new", "theirs/a", "theirs/b"}
        versions = await client.versions("nightly")
        assert [len(await files_of(client, "nightly", at=each.at)) for each in versions] == [2, 1, 1]

    await program(it, read)


def test_the_command_edits_puts_and_backups_and_publishes_nothing_private(tmp_path):
    play(commands, tmp_path)


async def starting_together(world):
    """The anchor is stored between one home's question to the nodes and its question to the ledger."""
    it, owner = await begin(world)
    other, confirm, started = owner.other_home("server"), Resolver._confirm, []
    address = await program(it, lambda client: asyncio.sleep(0, client._opened()[0].heads.key("feed.site").signer.public))

    async def overtaken(resolver, poll, ledger):
        if poll.key == address and not started:
            started.append(True)
            await asyncio.sleep(3)
        return await confirm(resolver, poll, ledger)

    async def post(number, home):
        await asyncio.sleep(number)
        return await program(it, lambda client: client.edit("feed", put={f"{number}": b"x"}, private=False, **PAID), home)

    async def conditional(client, text):
        with suppress(ConflictError):
            await client.edit("feed", put={"count": text}, expected=late, **PAID)

    with patch.object(Resolver, "_confirm", overtaken):
        late, _ = await asyncio.gather(post(0, it.home), post(1, other))
    assert late.content == plain_cid(it, {"0": b"x", "1": b"x"}) and late.version == 2
    await asyncio.gather(*(program(it, partial(conditional, text=home.name), home) for home in (it.home, other)))
    listed = await program(it, lambda client: client.list(pattern="site/*"))
    assert len(listed) == 3, "the attempts that have lost are not kept"


def test_a_site_that_another_home_is_starting_can_be_edited(tmp_path):
    play(starting_together, tmp_path)


async def second_thoughts(world):
    it, _ = await begin(world)

    async def work(client):
        for name in "one", "two":
            await client.put({"café": "x", "stays": "y"}, name=name, **PAID)
        await client.edit("one", remove=["cafe\u0301"], erase=True, **PAID)
        assert not await client.removed("one"), "nothing brings the path back"
        assert len(await files_of(client, "two", at="now")) == 2 and len(await files_of(client, "one", at="now")) == 1

        good = await client.edit("site", put={"a": "good"}, private=False, **PAID)
        await client.edit("site", put={"a": "bad", "secret": "s"}, **PAID)
        await client.edit("site", remove=["secret"], erase=True, **PAID)
        for name, bad in [("site", {"private": True}), ("", {"private": True}), (good.address, {})]:
            with pytest.raises(InputError):
                await client.edit(name, put={"a": "a"}, **bad, **PAID)
        return good

    async def again(client):
        await client.remove(good.address, force=True)
        with pytest.raises(NotFoundError, match="was removed"):
            await client.edit("site", put={"new": "n"}, **PAID)
        anew = await client.edit("site", put={"new": "n"}, private=False, expected="", **PAID)
        assert await files_of(client, anew.address) == {"new": b"n"}

    good = await program(it, work)
    assert (await it.dds(it.home, "site rollback site --yes"))["content"] == good.content
    await program(it, again)


def test_an_erased_path_does_not_return_and_a_removed_site_starts_again(tmp_path):
    play(second_thoughts, tmp_path)


async def erasing_in_two_homes(world, private):
    """Each rewrites the same earlier versions, while one home goes on posting."""
    it, owner = await begin(world)
    files = {"large": noise(MIB, 1), "a": b"a", "b": b"b"}
    first = await program(it, lambda client: client.edit("feed", put=files, private=private, **PAID))
    other = owner.other_home("server")

    async def erase(client, path, posts):
        async def post():
            return [await client.edit("feed", put={f"posts/{number}": b"x"}, **PAID) for number in range(posts)]

        return await asyncio.gather(client.edit("feed", remove=[path], erase=True, **PAID), post())

    async def check(client):
        listed = await client.list(pattern="*feed")
        assert len(listed) >= 3
        for each in listed:
            assert not {"a", "b"} & set(await files_of(client, await client.link(each.content) if private else each.content))
        assert all(each.erased for each in await client.removed() if each.content == first.content)
        assert len(await files_of(client, "feed", at="now")) == 4

    await asyncio.gather(program(it, partial(erase, path="a", posts=3)), program(it, partial(erase, path="b", posts=0), other))
    await program(it, check)
    assert not (await world.dds(stranger(it), "ls", first.link)).ok


@pytest.mark.parametrize("private", [False, True])
def test_concurrent_erasures_leave_neither_path(tmp_path, private):
    play(erasing_in_two_homes, tmp_path, private)
