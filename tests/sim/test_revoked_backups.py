"""Backups that were made after a revoked key's restore point, on the real programs in virtual time."""

import shlex
from contextlib import redirect_stdout

from harness.sim.tester.world import HOUR_S
from tests.sim.test_backups import Owner
from tests.sim.test_restore import now
from tests.support.virtual_time import play


async def protected(world):
    it = await Owner().begin(world, files=12)
    it.root_options = it.users.backup_options(it.village.owner)
    await it.dds(it.home, "key protect", *it.root_options, "--yes")
    return it


async def safe_time(world):
    await world.leap(HOUR_S)
    since = await now(world)
    await world.leap(HOUR_S)
    return since


async def revoke(it, since):
    return await it.dds(it.home, "key revoke", "main", "--since", since, *it.root_options, "--yes")


def command_in(text):
    return shlex.split(text.rpartition(": dds ")[2])


async def later_options_wait_for_the_owner(world):
    it = await protected(world)
    since = await safe_time(world)
    (it.folder / "secret.env").write_text("left out")
    await it.backup("--exclude", "secret.env", "--keep-last", 1, "--term", "2y")
    (told,) = [each for each in (await revoke(it, since))["notes"] if "--exclude secret.env --term 2y --keep-last 1" in each]
    assert await it.doctor() == ["backup-options"]

    answer = await world.dds(it.home, "backup", it.folder, "--yes")
    assert answer.ok and "no dates or modes" not in answer.stderr
    assert any("old links do not open it" in each for each in answer.results[0]["notes"])
    for words in ((), ("--keep-last", 1)):  # a nightly job's own options confirm no others
        done = await it.night(*words)
        assert "secret.env" not in await it.read(done["link"]) and not done["removed"]
        assert [each["code"] for each in done["alerts"]] == ["backup-options"] and it.history().settings.term == "15mo"

    confirmed = await it.dds(it.home, *command_in(told), "--yes")
    assert confirmed["removed"] and not confirmed["alerts"] and await it.doctor() == []
    done = await it.night()
    assert done["removed"] and "secret.env" not in await it.read(done["link"]) and it.history().settings.term == "2y"


def test_later_options_are_neither_dropped_nor_trusted_until_the_owner_confirms_them(tmp_path):
    play(later_options_wait_for_the_owner, tmp_path)


async def alerts_outlast_a_revocation(world):
    it = await protected(world)
    await it.backup("--keep-last", 9)
    await it.night()  # it leaves a restore point
    since = await safe_time(world)
    for number in range(6):
        (it.folder / f"{number}.jpg").unlink()
    await it.night()
    await it.dds(it.home, "backup", "photos", "--accept")
    (it.folder / "loop").symlink_to("loop")
    await it.backup("--follow-symlinks", "--keep-last", 9, "--exclude", "loop")
    partial = await world.dds(it.home, "backup", it.folder, "--exclude", "", "--yes")
    assert partial.status == 1
    await revoke(it, since)

    assert sorted(await it.doctor()) == ["backup-options", "backup-partial", "backup-suspicious"]
    assert "loop" in str((await it.dds(it.home, "versions", "photos"))["versions"][0]["partial"])
    (it.folder / "loop").unlink()
    accepted, *_, options = (await it.backup())["alerts"]
    assert "shrunk" in accepted["found"] and "accepted with a key that is now revoked" in accepted["found"]
    assert ": --follow-symlinks --keep-last 9." in options["found"]


def test_alerts_and_partial_marks_outlast_a_revocation(tmp_path):
    play(alerts_outlast_a_revocation, tmp_path)


async def a_key_is_redirected(world):
    it = await protected(world)
    (file := world.root / "new.key").touch()
    file.chmod(0o644)
    with file.open("w") as output, redirect_stdout(output):
        assert (await world.dds(it.home, "key add", "server", *it.root_options)).ok
    assert '"key"' in file.read_text() and file.stat().st_mode & 0o777 == 0o600


def test_a_key_that_is_redirected_to_a_file_is_private(tmp_path):
    play(a_key_is_redirected, tmp_path)
