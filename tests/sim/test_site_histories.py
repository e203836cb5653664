"""Who can list a site's earlier versions: on the real programs in virtual time."""

from contextlib import contextmanager
from unittest.mock import patch

import pytest

from dds.client.replicated.heads.heads import Heads
from dds.client.replicated.heads.keys import derive_key
from dds.client.session import open_client
from dds.primitives.cid import cid_text, parse_cid
from dds.primitives.errors import UnavailableError
from dds.protocol.lookup import Lookup
from dds.wire import site_history
from dds.wire.codec import decode_versioned, encode
from tests.sim.test_carrying_over import begin, say
from tests.sim.test_get_all import get_all, stores_of
from tests.sim.test_protected_sites import page, publish, shown
from tests.sim.test_restore import now
from tests.sim.test_working_keys import protect
from tests.support.virtual_time import play


def stranger(it):
    it.world.connect(home := it.world.new_host(f"stranger-{len(it.world.network.machines)}"))
    return home


async def exposed(it, sites):
    """The numbers of the versions whose ContentID is anywhere in the records on the way from the address."""

    async def records():
        found = b""
        path = sites[0]["address"]
        async with open_client(home.home) as client:
            while path.startswith("/ipns/"):
                record = await client.heads.resolve(path.removeprefix("/ipns/"))
                found += record.raw
                path = record.path
        return found

    home = stranger(it)
    raw = await it.world.embed(home, "script").call(records())
    contents = {each["version"]: parse_cid(each["content"]) for each in sites}
    return [number for number, cid in contents.items() if cid in raw or cid_text(cid).encode() in raw]


async def listed(it, site, home):
    return [each["content"] for each in (await it.dds(home, "versions", site["address"]))["versions"]]


async def build_server(it, *backup, name="blog"):
    builder = it.world.new_host(f"builder-{len(it.world.network.machines)}")
    await it.dds(it.home, f"site key {name} --out", builder.home.root, "--budget", 1, *backup)
    return builder


@contextmanager
def writing_as_release_0_4():
    def unencrypted(history, signer, *, shows_live):
        return encode(history)

    with (
        patch("dds.client.sites.site_head.encode_history", unencrypted),
        patch("dds.client.keys.addresses.encode_history", unencrypted),
        patch("dds.client.sites.history_access.count_exposed", return_value=0),
    ):
        yield


@contextmanager
def reading_as_release_0_4():
    def unencrypted(note, signer=None):
        return decode_versioned(note, site_history.History, site_history.HISTORY_VERSION, "the history of this site")

    with (
        patch("dds.client.sites.site_head.decode_history", unencrypted),
        patch("dds.client.sites.reading.decode_history", unencrypted),
    ):
        yield


async def the_owner_chooses(world):
    it, _ = await begin(world)
    sites = [await publish(it, "with a secret")]
    then = await now(world)
    sites.append(await publish(it, "without"))
    contents = [each["content"] for each in reversed(sites)]
    assert await exposed(it, sites) == [2]
    assert await listed(it, sites[0], reader := stranger(it)) == contents[:1]
    assert not (await world.dds(reader, "get", sites[0]["address"], "--at", then, "-o", world.root / "old")).ok
    assert await listed(it, sites[0], it.home) == contents

    assert (await it.dds(it.home, "site set blog --history public"))["history"] == "public"
    assert await listed(it, sites[0], stranger(it)) == contents
    builder = await build_server(it)
    sites.append(await publish(it, "built", home=builder))
    assert await exposed(it, sites) == [1, 2, 3]
    await it.dds(it.home, "site set blog --history private")
    assert await exposed(it, sites) == [3], "the address's copy of the history was never public"
    await it.dds(it.home, "site revoke blog --discard --yes")
    assert await exposed(it, sites) == [2]
    assert (await it.dds(it.home, "site history blog"))["history"] == "private"


def test_an_address_gives_only_the_live_version_unless_its_owner_chooses_otherwise(tmp_path):
    play(the_owner_chooses, tmp_path)


async def keys_change(world):
    async def rescued(out, *words, home=None):
        result, _, files = await get_all(it, "--all-versions", *words, home=home, out=out)
        assert not result["uncertain"], result
        return {path: raw for path, raw in files.items() if path.startswith("sites/")}

    it, _ = await begin(world)
    sites = [await publish(it, "one"), await publish(it, "two")]
    backup = await protect(it)
    sites.append(await publish(it, "three"))
    spare = [await publish(it, text, name="new") for text in ("first", "second")]
    assert (await exposed(it, sites), await exposed(it, spare)) == ([3], [2])
    await it.dds(it.home, "site set blog --history public")
    since = await now(world)
    await it.dds(it.home, "site set blog --history private")
    it.home = world.new_host("new-laptop")
    await it.dds(it.home, "key revoke laptop --since", since, *backup, "--yes")
    assert (await exposed(it, sites), await exposed(it, spare)) == ([3], [2])
    builder = await build_server(it, *backup)
    sites.append(await publish(it, "four", home=builder))
    assert await exposed(it, sites) == [4]
    assert len(await listed(it, sites[0], it.home)) == 4
    for home, number, text in (builder, 1, "one"), (it.home, 2, "two"):
        await it.dds(home, "site rollback blog --yes --to", number)
        assert await shown(it, sites[0]) == text

    texts = {"blog": ["one", "two", "three", "four", "one", "two"], "new": ["first", "second"]}
    wanted = {f"sites/{name}/{at}/a": text.encode() for name in texts for at, text in enumerate(texts[name], 1)}
    (it.home.home.root / "addresses").rename(hidden := world.root / "addresses")
    assert await rescued("by-the-ledger") == wanted
    world.power_off(world.ledger)
    result, _, files = await get_all(it, "--all-versions", out="by-neither", status=4)
    assert "--backup" in str(result["missing"]) and files["sites/blog/6/a"] == b"two"
    hidden.rename(it.home.home.root / "addresses")
    assert await rescued("by-the-home") == wanted
    for node in world.nodes:
        world.power_off(node)
    assert await rescued("by-the-root", *backup, *stores_of(world, world.nodes), home=world.new_host("rescuer")) == wanted


def test_the_owner_keeps_every_version_through_working_keys_a_theft_and_a_build_key(tmp_path):
    play(keys_change, tmp_path)


async def rescue(it, out, *words, **options):
    """The pages that `get --all` writes for each version, the live versions, and what is uncertain."""
    result, rows, files = await get_all(it, *words, out=out, **options)
    pages = {path.split("/")[2]: raw.decode() for path, raw in files.items() if path.startswith("sites/")}
    return pages, [each["version"] for each in rows.values() if each.get("live")], result["uncertain"]


async def former_build_keys(world, is_protected):
    it, _ = await begin(world)
    address = (await publish(it, "first", name="notes"))["address"]
    backup = await protect(it) if is_protected else ()
    head = None
    while head is None or f"/ipns/{head.name}" > address:  # heads are read in the order of their names
        builder = await build_server(it, *backup, name="notes")
        head = derive_key(builder.home.identity(), builder.home.client_config().network, "notes.site")
        await publish(it, "built", name="notes", home=builder)
        await it.dds(it.home, "site revoke notes --yes", *backup)
    number = (await publish(it, "own", "--keep", 1, name="notes"))["version"]
    pages, live, uncertain = await rescue(it, "revoked", "--all-versions")
    assert (live, uncertain) == ([number], []), (live, uncertain)
    assert {version: text for version, text in pages.items() if version.isdigit()} == {str(number): "own"}

    async def mislead():  # a revoked key can still sign its head
        async with open_client(builder.home) as client:
            await client.heads.update(head, await client.heads.resolve(head.name), elsewhere["address"])

    elsewhere = await publish(it, "elsewhere", name="other")
    await world.embed(builder, "script").call(mislead())
    _, rows, files = await get_all(it, out="misled")
    assert rows[f"sites/notes/{number}"]["live"] and files[f"sites/notes/{number}/a"] == b"own"


@pytest.mark.parametrize("is_protected", [False, True], ids=["root", "working"])
def test_get_all_follows_the_address_and_not_a_former_build_key(tmp_path, is_protected):
    play(former_build_keys, tmp_path, is_protected)


@contextmanager
def silent(head):
    """None of its holders answers."""
    look_up = Heads.look_up

    async def looking_up(self, name, **options):
        return Lookup(None, UnavailableError("silence")) if name == head else await look_up(self, name, **options)

    with patch.object(Heads, "look_up", looking_up):
        yield


async def silent_heads(world):
    it, _ = await begin(world)
    address = (await publish(it, "one"))["address"].removeprefix("/ipns/")
    builder = await build_server(it)
    await publish(it, "two", home=builder)
    with silent(address):
        pages, live, uncertain = await rescue(it, "by-the-build-key")
    assert (pages["2"], live) == ("two", [2]) and "the site blog" in [each["what"] for each in uncertain], uncertain
    await it.dds(it.home, "site revoke blog --yes")
    await publish(it, "three")
    with silent(address):
        pages, live, _ = await rescue(it, "by-the-catalog", status=4)
    assert (sorted(pages.values()), live) == (["one", "three", "two"], [])


def test_get_all_says_when_it_has_not_read_a_sites_address(tmp_path):
    play(silent_heads, tmp_path)


async def an_earlier_site(world, is_protected, has_build_key):
    it, _ = await begin(world)
    with writing_as_release_0_4():
        sites = [await publish(it, "one"), await publish(it, "two")]
        backup = await protect(it) if is_protected else ()
        builder = await build_server(it, *backup) if has_build_key else None
    assert await exposed(it, sites) == [1, 2]
    sites.append(await publish(it, "three", home=builder))
    is_delegated = is_protected or has_build_key
    assert ("dds site set blog --history private" in str(sites[-1]["notes"])) == is_delegated
    if is_protected:
        assert "--backup FILE" in await say(it, "site set blog --history private", status=2)
        await it.dds(it.home, "site set blog --history private", *backup)
    sites.append(await publish(it, "four"))
    assert not sites[-1]["notes"] and sites[-1]["build_key"] == has_build_key
    assert await exposed(it, sites) == [4]
    if has_build_key:
        assert (await it.dds(it.home, "site revoke blog --discard --yes", *backup))["version"] == 2
    await it.dds(it.home, "site rollback blog --to 1 --yes")
    assert await shown(it, sites[0]) == "one"


@pytest.mark.parametrize("has_build_key", [False, True], ids=["owner", "build-key"])
@pytest.mark.parametrize("is_protected", [False, True], ids=["root", "working"])
def test_a_site_of_release_0_4_keeps_its_versions_and_becomes_private(tmp_path, is_protected, has_build_key):
    play(an_earlier_site, tmp_path, is_protected, has_build_key)


async def an_earlier_release(world):
    it, _ = await begin(world)
    sites = [await publish(it, "one"), await publish(it, "two")]
    with reading_as_release_0_4():
        assert await shown(it, sites[0]) == "two"
        for words in ("publish", page(it, "three"), "--name", "blog", "--keep", 1, "--yes"), ("site rollback blog --yes",):
            answer = await world.dds(it.home, *words)
            assert not answer.ok and "upgrade dds" in str(answer), answer
        await world.dds(it.home, "catalog check --repair --yes")
    assert not (await it.dds(it.home, "list --removed"))["removed"]
    await it.dds(it.home, "site rollback blog --yes")
    assert await shown(it, sites[0]) == "one"


def test_release_0_4_reads_the_live_version_and_changes_nothing(tmp_path):
    play(an_earlier_release, tmp_path)


async def retention(world):
    it, _ = await begin(world)
    sites = [await publish(it, text, "--keep", 2) for text in ("one", "two", "three")]
    one, two, three = (each["content"] for each in sites)
    assert [each["removed"] for each in sites] == [[], [], [one]]
    stored = {each["content"] for each in (await it.dds(it.home, "list"))["contents"]}
    assert stored & {one, two, three} == {two, three}


def test_retention_removes_only_the_version_that_a_site_drops(tmp_path):
    play(retention, tmp_path)
