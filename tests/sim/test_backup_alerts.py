"""The alerts and hints of a backup, followed as they are printed, on the real programs in virtual time."""

import os
import re
import shlex
import shutil

import pytest

from harness.sim.tester.world import DAY_S
from tests.sim.test_backups import Owner, files_in
from tests.sim.test_carrying_over import say
from tests.sim.test_scheduled_backups import UserManager
from tests.support.virtual_time import play


async def a_harmless_alert_hides_no_ransomware(world):
    it = await Owner().begin(world, files=12)
    told = await it.listen()
    first = await it.backup("--keep-last", 1)
    for number in range(6):
        (it.folder / f"{number}.jpg").unlink()
    (harmless,) = (await it.night())["alerts"]
    good = await it.night()
    for path in it.folder.iterdir():
        path.write_bytes(bytes(900))
    await it.night()
    await world.leap(DAY_S)
    shrunk, zeroed = (await it.night())["alerts"]
    assert shrunk == harmless and "rewritten" in zeroed["found"]
    assert await it.doctor() == [code for code, _ in told] == ["backup-suspicious"] * 2
    assert re.search("shrunk.*rewritten", await say(it.village, "stat", "photos"))

    other, _ = await it.laptop()
    await it.dds(other, "catalog sync")
    refused = await world.dds(other, "backup", "photos", "--accept", "--yes")
    assert refused.status == 2 and "shrunk" in refused.stderr and "rewritten" in refused.stderr
    assert (await world.dds(other, "backup", "photos", "--accept", "--at", "2020-01-01")).status == 2
    done = await it.dds(other, *shlex.split(harmless["todo"].rpartition("run: dds ")[2]))
    assert done["released"] == 1 and "rewritten" in done["open"][0]["why"]
    last = await it.night()
    assert [each["content"] for each in last["removed"]][-1] == first["content"]
    assert it.kept() == [good["content"], last["content"]] and last["alerts"] == [zeroed]
    assert "rewritten" in await say(it.village, "backup", "photos", "--accept") and await it.doctor() == []


async def the_hint_to_accept_all_spares_later_damage(world):
    it = await Owner().begin(world)
    await it.backup()

    async def bad_night():
        for path in it.folder.iterdir():
            path.write_bytes(it.random.randbytes(900))
        await it.backup()

    await bad_night()
    await bad_night()
    refused = await world.dds(it.home, "backup", "photos", "--accept", "--yes")
    (hint,) = re.findall(r"for all of these: dds ([^\n\"]*)", refused.stderr)
    await bad_night()
    done = await it.dds(it.home, *shlex.split(hint))
    assert len(done["accepted"]) == 2 and len(done["open"]) == 1
    for wrong in ("--until", "now"), ("--accept", "--until", "now", "--at", "now"), ("--accept", "--until", ""):
        assert (await world.dds(it.home, "backup", it.folder, "--yes", *wrong)).status == 2
    assert await it.doctor() == ["backup-suspicious"] and (await it.backup())["doubt"]
    assert "change no options" in await say(it.village, "backup", "photos", "--accept", "--keep-last", 9)
    assert (await it.backup())["doubt"] is None


def commands(text):
    return [shlex.split(each) for each in re.findall(r"run: dds ([^;\n]*)", text)]


async def the_hint_of_each_bad_night_repairs_the_folder_from_inside_it(world):
    it = await Owner().begin(world)
    (it.folder / "photos").write_text("a local path with the backup's name")
    await it.backup()
    good = files_in(it.folder)
    for _ in range(2):
        for path in it.folder.iterdir():
            path.write_bytes(it.random.randbytes(900))
        alerts = (await it.backup())["alerts"]
    (get, _), (same, accept) = (commands(each["todo"]) for each in alerts)
    shown = [line.strip() for line in (await say(it.village, "status")).splitlines()]
    assert get == same and sum(line.endswith(f"dds {shlex.join(get)}") for line in shown) == 2
    other, _ = await it.laptop()
    await it.dds(other, "catalog sync")
    elsewhere = str((await world.dds(other, "status")).results[0]["next"])
    assert "-o restored-photos" in elsewhere and "--force" not in elsewhere

    os.chdir(it.folder)  # a story has its own process
    await it.dds(it.home, *get)
    assert files_in(it.folder) == good
    undone = (await it.backup())["alerts"][-1]
    assert "undone" in undone["found"] and "dds get" not in undone["todo"]
    accepted = await say(it.village, *accept) + await say(it.village, "backup", it.folder, "--accept", "--until", "now")
    assert len(set(re.findall(r"accepted the backup of photos of (.*?): ", accepted))) == 3
    assert "type         mostly image/jpeg" in await say(it.village, "backup", it.folder, "--dry-run")


async def the_hint_for_a_renamed_folder_moves_its_history_and_schedule(world):
    it, manager = await Owner().begin(world), UserManager()
    first = await it.backup("--every", "day")
    renamed = it.folder.rename(it.folder.with_name("pictures"))
    said = await say(it.village, "backup", it.folder, status=2)
    assert "not mounted" in said and "not mounted" not in await say(it.village, "backup", f"{renamed}-typo", status=2)
    (verb, _, *words), off = commands(said)
    assert (await it.dds(it.home, verb, renamed, *words, "--yes"))["history"] == first["history"]
    await it.dds(it.home, *off)
    assert len(manager.timers) == 1 and await it.doctor() == []


def new_machine(it):
    it.world.connect(new := it.world.new_host("new"))
    shutil.copy(it.home.home.identity_file, new.home.identity_file)
    return new


async def a_new_machine_follows_a_move_but_guesses_no_rival(world):
    it = await Owner().begin(world)
    await it.backup()
    desktop, there = await it.laptop()
    new = new_machine(it)
    moved = await it.night(home=desktop, folder=there)
    await it.dds(new, "catalog sync")
    assert moved["content"] in str(await it.dds(new, "stat", "photos"))

    await it.night()
    await it.night(home=desktop, folder=there)
    refused = await world.dds(new, "get", "photos", "-o", out := it.users.write({}, "out"))
    assert refused.status == 2 and not out.exists()
    await it.dds(it.home, "catalog sync")
    assert (await world.dds(it.home, "get", "photos", "-o", out)).status == 2
    await it.dds(desktop, "stat", "photos")
    (label,) = re.findall(rf"(photos@\w+) for \S*{re.escape(str(it.folder))} \(20.*?, 9 files, ", refused.stderr)
    await it.dds(new, "get", label, "-o", out)
    assert files_in(out) == files_in(it.folder)
    rows = (await it.dds(new, "versions", "photos"))["versions"]
    assert [(each["changes"]["added"], each["changes"]["removed"]) for each in rows[:2]] == [(1, 0)] * 2
    assert [each["change"] for each in rows[2:]] == ["oldest"] * 2


async def a_later_source_that_lacks_files_has_not_taken_over(world):
    it = await Owner().begin(world, files=12)
    await it.backup()
    desktop, there = await it.laptop()
    new = new_machine(it)
    for number in range(4):
        (there / f"{number}.jpg").unlink()
    await it.night("--name", "photos", home=desktop, folder=there)
    await it.dds(new, "catalog sync")
    assert "2 sources" in (await world.dds(new, "ls", "photos")).stderr


async def a_commit_is_no_rewrite_but_an_encrypted_repository_is(world):
    it = await Owner().begin(world)
    state = ["index", "COMMIT_EDITMSG", "refs/heads/main", "logs/HEAD", "logs/refs/heads/main"]
    for night in range(2):
        for name in (*state, *(f"objects/{night}/{n}" for n in range(3))):
            (path := it.folder / "code/.git" / name).parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f"{name} after commit {night}")
        assert not (await it.night())["alerts"]
    for path in it.folder.glob("code/.git/objects/*/*"):
        path.write_bytes(it.random.randbytes(900))
    assert "rewritten" in (await it.night())["doubt"]


@pytest.mark.parametrize(
    "story",
    [
        a_harmless_alert_hides_no_ransomware,
        the_hint_to_accept_all_spares_later_damage,
        the_hint_of_each_bad_night_repairs_the_folder_from_inside_it,
        the_hint_for_a_renamed_folder_moves_its_history_and_schedule,
        a_new_machine_follows_a_move_but_guesses_no_rival,
        a_later_source_that_lacks_files_has_not_taken_over,
        a_commit_is_no_rewrite_but_an_encrypted_repository_is,
    ],
)
def test_an_alert_or_hint(story, tmp_path):
    play(story, tmp_path)
