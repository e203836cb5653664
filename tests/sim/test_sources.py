"""A backup never removes another source's last version, or what was paid for by hand: the real programs in virtual time."""

import shutil
import sqlite3
from contextlib import closing
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from dds.client.objects import home_terms
from dds.primitives.cid import parse_cid
from dds.primitives.errors import UnavailableError
from dds.storage.client_state import sources
from dds.storage.client_state.catalog import Catalog
from dds.wire.histories import Run
from harness.sim.tester.world import DAY_S
from tests.sim.test_backups import Owner, files_in
from tests.sim.test_carrying_over import say
from tests.support.virtual_time import play


async def a_look_alike_under_another_name_is_another_history(world):
    it = await Owner().begin(world)
    first, photos = await it.backup("--keep-last", 1), files_in(it.folder)
    renamed = it.folder.rename(it.folder.with_name("scans"))
    for _ in range(2):
        last = await it.night("--keep-last", 1, folder=renamed)
    assert last["name"] == "scans" and last["history"] != first["history"]
    assert await it.read(first["link"]) == photos


async def a_copied_home_continues_and_the_originals_last_version_stays_until_it_is_removed(world):
    it = await Owner().begin(world)
    (it.folder / "taxes").write_text("only on the desktop")
    first = await it.backup("--keep-last", 1)
    world.connect(clone := world.new_host("clone"))
    shutil.copytree(it.home.home.root, clone.home.root, dirs_exist_ok=True)
    (it.folder / "taxes").unlink()
    assert "stays until you remove it" in str((await it.night(home=clone))["notes"])
    last = await it.night(home=clone)
    assert it.kept(clone) == [first["content"], last["content"]] and "stays until" not in str(last["notes"])
    await it.dds(clone, "rm", first["content"], "--yes")
    assert it.kept(clone) == [last["content"]]


async def twins_that_nothing_tells_apart_do_not_thin_each_other(world):
    it = await Owner().begin(world)
    with patch.object(sources, "directory_identity", lambda directory: b"the same path and inode"):
        await it.backup("--keep-last", 1)
        world.connect(twin := world.new_host("twin"))
        shutil.copytree(it.home.home.root, twin.home.root, dirs_exist_ok=True)
        (it.folder / "taxes").write_text("only on the original")
        ours = await it.night()
        (it.folder / "taxes").unlink()
        for _ in range(2):
            theirs = await it.night(home=twin)
        assert it.kept(twin) == [ours["content"], theirs["content"]]
        ours = await it.night()  # each goes on thinning its own
        assert it.kept() == [theirs["content"], ours["content"]]


async def a_clones_versions_stay_apart_through_a_removal_and_a_restore(world):
    it = await Owner().begin(world)
    former = (await it.backup())["content"]
    with Catalog(it.home.home.catalog_file) as catalog:  # as release 0.4 records a run
        content, note = it.history().newest
        catalog.histories.write(content, replace(note, runs=(Run(note.put_ms, 0, catalog.histories.home_id()),), sources=()))
    await it.night()
    world.connect(clone := world.new_host("clone"))
    shutil.copytree(it.home.home.root, clone.home.root, dirs_exist_ok=True)
    cloned = await it.night(home=clone)
    (it.folder / "1.jpg").unlink()
    rows = (await it.dds(it.home, "versions", "photos"))["versions"]
    theirs, ours, whole = cloned["source_label"], rows[1]["source_label"], it.history().full_label
    assert [(each["source_label"], each["is_from_here"]) for each in rows] == [(theirs, False), (ours, True), (ours, True)]
    assert (await say(it, "versions", "photos")).count("(this machine)") == 2

    plan = await say(it, "rm", whole, "--all-versions", "--yes")
    assert all(f"this removes every version of {each}, from" in plan for each in (ours, theirs))
    for words, label in ((("versions", it.folder), ours), (("rm", theirs, "--all-versions", "--yes"), theirs)):
        said = await say(it, *words, status=2)
        assert f"{it.folder}, was removed on" in said and f"restore {label}" in said
    for each in (theirs, former):
        await it.dds(it.home, "restore", each, "--yes")
    assert (await say(it, "backup", it.folder, "--yes")).count(f"{ours}: ") == 1
    await it.dds(it.home, "rm", theirs, "--all-versions", "--yes")
    assert it.kept()[0] == former and len(it.kept()) == 2 and cloned["content"] not in it.kept()


async def an_unrelated_namesake_gets_neither_the_key_nor_the_options(world):
    it = await Owner().begin(world)
    first = await it.backup("--exclude", "1.jpg")
    other, folder = await it.laptop()
    for path in folder.iterdir():
        path.write_bytes(it.random.randbytes(900))
    second = await it.backup(home=other, folder=folder)
    assert second["link"].partition("#")[2] != first["link"].partition("#")[2] and "--name photos@" in str(second["notes"])
    assert await it.read(second["link"]) == files_in(folder)


async def a_pattern_that_the_backup_was_made_with_need_not_match_in_a_get(world):
    it = await Owner().begin(world)
    (patterns := it.folder.with_name("patterns")).write_text("*.tmp\n")
    await it.backup("--exclude-file", patterns, "--exclude", "cache")
    get = "get", "photos", "-o", it.users.write({}, "out"), "--force", "--exclude-file", patterns, "--exclude", "cache"
    said = await say(it, *get, "--exclude", "dta", "--exclude", "/lgs", status=2)
    assert "nothing matches the patterns 'dta', '/lgs', so" in said and "for example" in said
    await say(it, *get)


async def a_link_to_the_newest_dump_is_one_source(world):
    it = await Owner().begin(world)
    link = it.folder.with_name("current")
    for night in range(3):
        link.unlink(missing_ok=True)
        link.symlink_to(it.users.write({"db.sql": b"rows %d" % night}, "dump"))
        last = await it.backup("--keep-last", 1, folder=link)
    assert it.kept() == [last["content"]]


async def what_was_endowed_or_renewed_by_hand_stays(world):
    it = await Owner().begin(world)
    endowed, renewed, unmarked, last_former = [(await it.night())["content"] for _ in range(4)]
    await it.dds(it.home, "endow", endowed, 1, "--yes")
    await it.dds(it.home, "renew", renewed, "--term", "1d", "--yes")
    with Catalog(it.home.home.catalog_file) as catalog:  # as release 0.4 records a run and a renewal
        (version,) = (each for each in it.history().versions if each.content == parse_cid(unmarked))
        await it.dds(it.home, "renew", unmarked, "--term", "5y", "--yes")
        runs = tuple(run._replace(source=catalog.histories.home_id()) for run in version.note.runs)
        catalog.histories.write(version.content, replace(version.note, runs=runs, sources=()))
        content, note = it.history().newest
        catalog.histories.write(content, replace(note, runs=(note.runs[0]._replace(source=runs[0].source),), sources=()))
    between = (await it.night())["content"]
    await world.leap(DAY_S)
    (it.folder / "new.jpg").write_text("new")
    assert [each["content"] for each in (await it.backup("--keep-last", 1, "--dry-run"))["removed"]] == [between]
    last = await it.backup("--keep-last", 1)
    assert it.kept() == [endowed, renewed, unmarked, last_former, last["content"]] and not last["problems"]


async def a_version_that_may_be_endowed_stays_while_its_manifest_does_not_arrive(world):
    async def unanswered(network, catalog, note):
        if note.cid == parse_cid(endowed):
            raise UnavailableError("no holder answers")
        return await read_needs(network, catalog, note)

    it = await Owner().begin(world)
    endowed = (await it.night())["content"]
    await it.dds(it.home, "endow", endowed, 1, "--yes")
    with closing(sqlite3.connect(it.home.home.catalog_file)) as database, database:  # as on a new machine
        database.execute("DELETE FROM needs WHERE cid = ?", (parse_cid(endowed),))
    read_needs, home_terms.read_needs = home_terms.read_needs, unanswered
    (it.folder / "new.jpg").write_text("new")
    (last,) = (await world.dds(it.home, "backup", it.folder, "--keep-last", 1, "--yes")).results
    assert it.kept() == [endowed, last["content"]]


@pytest.mark.parametrize(
    "story",
    [
        a_version_that_may_be_endowed_stays_while_its_manifest_does_not_arrive,
        a_look_alike_under_another_name_is_another_history,
        a_copied_home_continues_and_the_originals_last_version_stays_until_it_is_removed,
        twins_that_nothing_tells_apart_do_not_thin_each_other,
        a_clones_versions_stay_apart_through_a_removal_and_a_restore,
        an_unrelated_namesake_gets_neither_the_key_nor_the_options,
        a_pattern_that_the_backup_was_made_with_need_not_match_in_a_get,
        a_link_to_the_newest_dump_is_one_source,
        what_was_endowed_or_renewed_by_hand_stays,
    ],
)
def test_a_source(story, tmp_path):
    play(story, tmp_path)
