"""A share opens one part of a private archive, and lives and ends by itself. The real programs, in virtual time."""

import asyncio
import json
import os
import shutil
from dataclasses import replace

from dds.apps.cli.common import exits
from dds.runtime.dates import iso_text
from dds.storage.homes.home import write_client_config
from harness.sim.tester.world import DAY_S
from tests.sim.test_carrying_over import begin
from tests.sim.test_read_quotes import FILM
from tests.sim.test_read_quotes import archive as small_allowances
from tests.sim.test_restore import data, release
from tests.sim.test_working_keys import protect
from tests.support.virtual_time import play

FILES = {"trip/a.jpg": data(1), "trip/notes/day 1.txt": b"rain", "will.txt": b"all goes to the cat"}
DATE_S = 1_600_000_000


def key_of(made):
    return made["link"].partition("#")[2]


async def archived(it, *options):
    (folder := it.users.write(FILES, "disk")).rename(photos := folder.with_name("photos"))
    (photos / "trip" / "outward").symlink_to("../will.txt")
    (photos / "trip" / "a.jpg").chmod(0o640)
    os.utime(photos / "trip" / "a.jpg", (DATE_S, DATE_S))
    how = "--keep-key", "--preserve-mode", "--preserve-mtime", "--term", "1y", "--yes"
    return photos, await it.dds(it.home, "put", photos, *how, *options)


def stranger(world, name="friend"):
    world.connect(host := world.new_host(name))
    return host


async def a_part_is_shared_and_erased(world):
    it, me = await begin(world)
    photos, archive = await archived(it)
    friend = stranger(world)
    declined = await world.dds(it.home, "share photos/trip")
    assert declined.status == exits.BAD_INPUT and "--yes" in declined.stderr
    for wrong, why in (("photos/no", "no"), ("photos/trip/outward", "symbolic link"), ("photos/../x", "'..'")):
        refused = await world.dds(it.home, "share", wrong, "--yes")
        assert refused.status == exits.BAD_INPUT and why in refused.error, refused
    assert await me.names() == ["photos"]

    shutil.rmtree(photos / "trip" / "notes")
    assert "notes was deleted" in (await world.dds(it.home, "share photos/trip --yes")).error
    trip = await it.dds(it.home, "share photos/trip --term 90d --yes --at now")
    assert (trip["source"], trip["kind"], trip["stored"]["files"]) == ("photos/trip", "directory", 2)
    assert any("1 symbolic link" in note for note in trip["stored"]["notes"])
    await it.dds(friend, "get", trip["link"], "-o", out := it.users.write({}, "out"))
    assert sorted(each.name for each in out.rglob("*")) == ["a.jpg", "day 1.txt", "notes", "outward"]
    assert (out / "a.jpg").read_bytes() == data(1) and not (out / "outward").exists()
    assert ((out / "a.jpg").stat().st_mode & 0o777, (out / "a.jpg").stat().st_mtime) == (0o640, DATE_S)
    assert "does not open" in (await world.dds(friend, "ls", f"{archive['content']}#{key_of(trip)}")).error

    one = await it.dds(it.home, "share", f"{archive['link']}/trip/a.jpg", "--yes")
    whole = await it.dds(it.home, "share photos --yes --at now")
    assert await me.get(one["link"], friend) == data(1) and await me.get("photos/will.txt") == FILES["will.txt"]
    assert await me.get(f"{whole['link']}/will.txt", friend) == FILES["will.txt"]
    listed = (await it.dds(it.home, "share --list", photos / "trip"))["shares"]
    assert [(each["source"], each["link"]) for each in listed] == [
        ("photos/trip/a.jpg", one["link"]),
        ("photos/trip", trip["link"]),
    ]

    await asyncio.sleep(2)
    again = await it.dds(it.home, "put", photos, "--private", "--preserve-mode", "--preserve-mtime", "--yes")
    alone = await it.dds(
        it.home, "put", photos / "trip" / "a.jpg", "--keep-key", "--preserve-mode", "--preserve-mtime", "--yes"
    )
    assert "is a share" in (await world.dds(it.home, "put", photos, "--key-of", one["content"], "--yes")).error
    assert key_of(again) == key_of(archive)
    assert "dds versions photos/trip/notes" in (await world.dds(it.home, "share photos/trip/notes --yes")).stderr
    deleted = await it.dds(it.home, "share photos/trip/notes --yes --at", iso_text(trip["shared_ms"]))
    assert await me.get(f"{deleted['link']}/day 1.txt", friend) == await me.get("share/photos/trip/notes/day 1.txt") == b"rain"

    await release(it, one["content"])  # unlisted, but --key-of still finds its salt
    assert "is a share" in (await world.dds(it.home, "put", photos, "--key-of", one["content"], "--yes")).error
    assert (await it.dds(it.home, *one["erase"].split()[1:4], "--yes"))["erased"] == [one["content"]]
    second = await it.dds(it.home, "share photos/trip/a.jpg --yes")
    assert len({*map(key_of, (archive, alone, trip, one, whole, second))}) == 6
    assert not (await world.dds(stranger(world, "late"), "ls", one["link"])).ok
    assert await me.get(f"{archive['link']}/trip/a.jpg", friend) == data(1)

    erased = await me.rm("--erase", archive["content"], again["content"])
    assert any("shares are separate copies" in each and "3 more" in each for each in erased["warnings"])
    await world.leap(20 * DAY_S)
    assert await me.get(f"{trip['link']}/notes/day 1.txt", stranger(world, "later")) == b"rain"


def test_a_share_opens_only_its_part_and_is_erased_by_itself(tmp_path):
    play(a_part_is_shared_and_erased, tmp_path)


async def public_content_is_shared(world):
    it, me = await begin(world)
    site = await it.dds(it.home, "put", folder := it.users.write(FILES, "site"), "--yes")
    home = it.home.home
    write_client_config(home.config_file, replace(home.client_config(), public_gateways=("https://gateway.example",)))
    made = await it.dds(it.home, "share", f"{folder.name}/trip/notes/day 1.txt")
    assert (made["link"], made["private"], made["erase"]) == (f"{site['content']}/trip/notes/day 1.txt", False, None)
    assert made["url"] == f"https://gateway.example/ipfs/{site['content']}/trip/notes/day%201.txt"
    assert not (await world.dds(it.home, "share", f"{folder.name}/no")).ok
    assert await me.names() == [folder.name]


def test_public_content_gets_its_plain_link_and_no_copy(tmp_path):
    play(public_content_is_shared, tmp_path)


async def the_home_is_lost_and_its_key_revoked(world):
    it, me = await begin(world)
    await archived(it)
    first = await it.dds(it.home, "share photos/trip/a.jpg --term 1y --yes")
    backup = await protect(it)
    world.network.distance_s = 0.05
    for kill_after_s in (0.5, 1, 1.5, 2, 3):
        await world.dds(it.home, "share photos/will.txt --yes", kill_after_s=kill_after_s)
        kept = [path.read_bytes() for path in it.home.home.root.rglob("*") if path.is_file()]
        assert not any(FILES["will.txt"] in each for each in kept)
    world.network.distance_s = 0.001
    second = await it.dds(it.home, "share photos/trip --term 1y --yes")
    await world.pass_epochs(2)
    world.power_off(it.home)
    it.home = me.home = world.new_host("new-laptop")
    await it.dds(it.home, "key revoke laptop --unused --yes", *backup)
    third = await it.dds(it.home, "share photos/trip/notes --term 1y --yes")
    await world.leap(60 * DAY_S)
    listed = (await it.dds(it.home, "share --list photos/trip"))["shares"]
    assert [each["link"] for each in listed] == [each["link"] for each in (third, second, first)]
    assert (await it.dds(it.home, "key link", first["content"]))["link"] == first["link"]
    assert await me.get(first["link"], stranger(world)) == data(1)

    await it.dds(it.home, "get --all", everything := it.users.write({}, "all"))
    paths = {each["name"]: each["path"] for each in json.loads((everything / "index.json").read_text())["files"]}
    assert paths["share/photos/trip/a.jpg"] == "shares/a.jpg" and (everything / "shares" / "a.jpg").read_bytes() == data(1)
    await me.rm("--erase", first["link"])
    assert not (await world.dds(stranger(world, "late"), "ls", first["link"])).ok
    assert await me.get("photos/trip/a.jpg") == data(1)


def test_shares_outlive_a_lost_home_and_a_revocation(tmp_path):
    play(the_home_is_lost_and_its_key_revoked, tmp_path)


async def the_free_allowance_is_too_small(world):
    it = await small_allowances(world)
    await it.dds(it.home, "put", folder := it.users.write({"film": FILM[::-1], "more": b"x"}, "films"), "--private", "--yes")
    refused = await world.dds(it.home, "share", f"{folder.name}/film")
    assert refused.status == exits.UNAVAILABLE and "--yes" in refused.stderr, refused
    made = await it.dds(it.home, "share", f"{folder.name}/film", "--yes")
    await it.dds(it.home, "get", made["link"], "-o", it.out, "--yes")
    assert it.out.read_bytes() == FILM[::-1]


def test_reading_for_a_share_has_its_own_quote(tmp_path):
    play(the_free_allowance_is_too_small, tmp_path)


async def retention_removes_the_original(world):
    it, me = await begin(world)
    folder = it.users.write({f"{number}.txt": data(number, 900) for number in range(20)}, "diary")
    await it.dds(it.home, "backup --keep-last 1 --yes", folder)
    whole = await it.dds(it.home, "share --yes", folder.name)
    for night in (1, 2):
        await world.leap(DAY_S)
        (folder / "0.txt").write_text(f"night {night}")
        await it.dds(it.home, "backup --yes", folder)
    assert await me.names() == [folder.name, f"share/{folder.name}"]
    assert key_of(await it.dds(it.home, "key link", folder.name)) != key_of(whole)
    assert await me.get(f"{whole['link']}/0.txt", stranger(world)) == data(0, 900)


def test_a_share_is_no_version_and_retention_leaves_it(tmp_path):
    play(retention_removes_the_original, tmp_path)
