"""A home that keeps the passphrase of its key backup gives the root to a thief, so it must not claim a working key."""

import pytest

from dds.apps.cli.common import exits
from dds.storage.homes.backup_note import NOTE_FILE, read_backup_note, write_backup_note
from dds.storage.homes.working_key import working_key_of
from tests.sim.test_setup import Laptop, passphrase_in, saying
from tests.sim.test_small_networks import village
from tests.sim.test_working_keys import files_with
from tests.support.virtual_time import play


async def enter_alone_gives_no_working_key(world):
    laptop = Laptop(await village(world, 3, with_content=False), "laptop")
    home = laptop.host.home
    shown = await laptop.join()
    assert working_key_of(home) is None and "not yet: this home still keeps the passphrase" in shown
    assert "revoke" not in shown and (await laptop.states())["working key"] == "later"
    root, note = home.identity(), read_backup_note(home)
    (home.root / f".{NOTE_FILE}.1.tmp").write_bytes((home.root / NOTE_FILE).read_bytes())  # as a killed write leaves it
    await laptop.type("dds setup", notes=True)
    assert working_key_of(home) and (await laptop.states())["working key"] == "done"
    assert not files_with(root.seed, home.root) and not files_with(passphrase_in(shown).encode(), home.root)

    write_backup_note(home, note)  # as release 0.4 has left its homes
    assert (await laptop.states())["working key"] == "later"
    assert "would get the root key" in str((await world.dds(laptop.host, "doctor")).results)
    await laptop.type("dds setup", notes=True)
    assert (await laptop.states())["working key"] == "done"


async def protecting_takes_the_kept_passphrase_and_no_other(world):
    laptop = Laptop(await village(world, 3, with_content=False), "laptop")
    home = laptop.host.home
    passphrase = passphrase_in(await laptop.join())
    protect = f"dds key protect --yes --backup {read_backup_note(home).file.name}"
    # Simulated backups are not encrypted, so this is like an earlier backup with a passphrase of its own.
    assert "dds setup" in await laptop.type(protect, saying(passphrase=["that of another backup"]), exits.BAD_INPUT)
    assert working_key_of(home) is None and read_backup_note(home).passphrase == passphrase
    await laptop.type(protect, saying(passphrase=[passphrase]))
    assert working_key_of(home) and not files_with(passphrase.encode(), home.root)


async def a_backup_made_for_the_working_key_is_handed_over_first(world):
    laptop = Laptop(await village(world, 3, with_content=False), "laptop")
    home = laptop.host.home
    await laptop.join(answer=lambda question: "n" * question.startswith("Use a working key"), notes=True)
    read_backup_note(home).file.unlink()
    assert "Write down its passphrase" in await laptop.type("dds setup")
    assert working_key_of(home) is None
    await laptop.type("dds setup", notes=True)
    assert working_key_of(home) and not read_backup_note(home).passphrase


@pytest.mark.parametrize(
    "story",
    [
        enter_alone_gives_no_working_key,
        protecting_takes_the_kept_passphrase_and_no_other,
        a_backup_made_for_the_working_key_is_handed_over_first,
    ],
)
def test_a_working_key_needs_the_passphrase_off_the_disk(story, tmp_path):
    play(story, tmp_path)
