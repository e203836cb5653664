"""A store on several disks, and its move, with a real `kill -9` before every change of a file."""

import os
import shutil
import signal
import subprocess
import sys
from dataclasses import replace
from itertools import count
from pathlib import Path
from unittest.mock import patch

import pytest

from dds.primitives.errors import ConfigError, DiskFullError, InputError, StorageError
from dds.storage.disk.fileops import FileOps
from dds.storage.fragments.disks import DiskMissingError, add_disk
from dds.storage.fragments.former_stores import FormerStores
from dds.storage.fragments.fsck import fsck
from dds.storage.fragments.image import build_image
from dds.storage.fragments.moving import Move, clean_up
from dds.storage.fragments.returning_disks import use_returned_disks
from dds.storage.fragments.store_identity import (
    accept_next_store,
    check_store,
    fail_over,
    find_given_up,
    note_disks,
    note_store,
    own_salt,
)
from dds.storage.fragments.upkeep import Upkeep
from dds.storage.homes.home import NodeHome
from dds.storage.homes.keyfile import load_or_create_key
from tests.support.pages import REPOSITORY
from tests.support.storage.store_kit import OWNER, SMALL, UPLOAD, content_of, open_store, raw_of, segment_of, sweep_all

PACKED, ON_FIRST, ON_SECOND, LATER = (content_of(size, size) for size in (100, 20_000, 30_000, 40_000))


class FirstIsFull(FileOps):
    def free_bytes(self, path):
        return 1 << (40 if "-disk-" in str(path.resolve()) else 24)


def keep(store, data):
    store.stage(UPLOAD, OWNER, data)
    store.commit(UPLOAD, OWNER, encoding := segment_of([data]), raw_of(encoding), 0)


def new_node(root):
    (files := NodeHome(root / "node")).root.mkdir(0o700)
    load_or_create_key(files.key_file)
    return files


def two_disks(root):
    for name in "second", "new":
        (root / name).mkdir(parents=True)
    with open_store((files := new_node(root)).store_dir, ops=FirstIsFull()) as store:
        note_store(files, store.home.salt)
        keep(store, PACKED)
        keep(store, ON_FIRST)
        assert [add_disk(files.store_dir, store.home.salt, root / "second") for _ in range(2)] == [True, False]
        store.home.find_disks()
        note_disks(files)
        keep(store, ON_SECOND)
    assert len(list((root / "second").rglob("*.frag"))) == 1
    return files


def assert_holds(files, *contents):
    check_store(files)
    with open_store(files.store_dir) as store:
        assert [store.read(build_image(each).root) for each in contents] == list(contents)


def move(files, place, disk=None):
    if not (plan := Move.plan(files, place, disk)).is_switched:
        clean_up(files)
        plan.bytes_left()
        plan.copy(int)
        plan.switch(int)
    clean_up(files)


def kill_at_every_step(directory, is_second):
    def die(event, _):
        if event in ("os.rename", "os.remove", "os.symlink", "os.mkdir", "os.rmdir", "os.utime") and next(steps) == last:
            os.kill(os.getpid(), signal.SIGKILL)

    os.fsync = os.fdatasync = int  # a kill keeps the page cache
    for last in count():
        files, steps = two_disks(root := Path(directory, str(last))), count()
        disk = root / "second" if is_second else None
        if not (child := os.fork()):
            sys.addaudithook(die)
            move(files, root / "new", disk)
            os._exit(0)
        status = os.waitpid(child, 0)[1]
        assert_holds(files, PACKED, ON_FIRST, ON_SECOND)
        with open_store(files.store_dir, ops=FirstIsFull()) as store:
            keep(store, LATER)
        move(files, root / "new", disk)
        assert not list((disk or root / "node/store").rglob("*")), last
        assert_holds(files, PACKED, ON_FIRST, ON_SECOND, LATER)
        shutil.rmtree(root)
        if status != signal.SIGKILL:
            assert status == 0 and last > 20
            return


@pytest.mark.parametrize("is_second", [False, True])
def test_a_move_that_is_killed_at_any_step_loses_nothing_and_can_be_repeated(tmp_path, is_second):
    code = f"import tests.integration.storage.test_store_disks as m; m.kill_at_every_step({str(tmp_path)!r}, {is_second})"
    subprocess.run([sys.executable, "-c", code], cwd=REPOSITORY, check=True)


def test_a_store_works_without_a_missing_disk_until_it_is_found_or_given_up(tmp_path):
    files = two_disks(tmp_path)
    (tmp_path / "second").rename(elsewhere := tmp_path / "elsewhere")
    with pytest.raises(ConfigError, match="is its disk mounted"):
        fsck(files.store_dir, repair=True)
    with open_store(files.store_dir) as store:
        keep(store, content_of("meanwhile", 20_000))
        assert store.read(build_image(ON_FIRST).root) == ON_FIRST and not Upkeep(store).scrub_step()
        with pytest.raises(DiskMissingError):
            store.read(build_image(ON_SECOND).root)
    plan = Move.plan(files, elsewhere)
    assert plan.is_remounted
    plan.switch(int)
    assert_holds(files, ON_SECOND)
    shutil.rmtree(elsewhere)
    accept_next_store(files)
    assert_holds(files, PACKED, ON_FIRST)
    with open_store(files.store_dir) as store:
        assert store.shares_on_lost_disks() == [(segment_of([ON_SECOND]).segment_id, 0)]
        keep(store, LATER)


def test_a_move_to_a_small_or_faulty_disk_or_into_the_store_keeps_the_old_one(tmp_path):
    files = two_disks(tmp_path)
    with pytest.raises(InputError, match="inside the store"):
        move(files, files.store_dir / "frags")
    for name, fault, error in ("free_bytes", lambda *_: 10, DiskFullError), ("read", lambda *_: b"?", StorageError):
        with patch.object(FileOps, name, fault), pytest.raises(error):
            move(files, tmp_path / "new")
    assert files.store_dir == files.root / "store"
    assert_holds(files, PACKED, ON_FIRST, ON_SECOND)


def test_what_the_node_stores_between_the_copy_and_the_switch_is_moved_too(tmp_path):
    plan = Move.plan(files := two_disks(tmp_path), tmp_path / "new")
    with open_store(files.store_dir) as store:
        plan.copy(int)
        keep(store, LATER)
        with pytest.raises(ConfigError):
            plan.switch(int)
    plan.switch(int)
    clean_up(files)
    assert_holds(files, PACKED, ON_FIRST, ON_SECOND, LATER)


def run(files, *, adding=(), deleting=()):
    """What a node does with its store between a start and a stop."""
    fail_over(files)
    with open_store(files.store_dir, config=replace(SMALL, trash_window_ms=0), ops=FirstIsFull()) as store:
        note_store(files, store.home.salt)
        use_returned_disks(store)
        formers = FormerStores(store)
        while formers.step() is not None:
            pass
        for data in adding:
            keep(store, data)
        for data in deleting:
            store.release(segment_of([data]).segment_id, 0)
        sweep_all(store)
        return len(store.segments_after(b"", 100))


def copies_of(root, data):
    return sum(data in path.read_bytes() for path in root.rglob("*.frag"))


@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize("is_given_up", [False, True])
@pytest.mark.parametrize("name", ["node/store", "second"])
def test_a_disk_that_returns_brings_back_all_but_what_was_deleted(tmp_path, name, is_given_up, is_deleted):
    files = two_disks(tmp_path)
    there, other = (ON_SECOND, ON_FIRST) if name == "second" else (ON_FIRST, ON_SECOND)
    (tmp_path / name).rename(tmp_path / "unmounted")
    if is_given_up:
        accept_next_store(files)
    run(files, adding=[LATER], deleting=[there] * is_deleted)
    with open_store(files.store_dir) as store:
        assert all(store.read(build_image(each).root) == each for each in (PACKED, other, LATER))
    (tmp_path / "unmounted").rename(tmp_path / name)
    assert run(files) == 4 - is_deleted and copies_of(tmp_path, there) == 1 - is_deleted
    assert len(list(tmp_path.rglob("packs"))) == 2 and fsck(files.store_dir).clean
    move(files, tmp_path / "new")
    assert_holds(files, PACKED, other, LATER, *[there] * (not is_deleted))


def test_a_first_disk_brings_back_what_the_copy_of_its_journal_had_missed(tmp_path):
    files = two_disks(tmp_path)
    missed = [content_of("small", 100), content_of("large", 20_000)]
    for disk, adding in (tmp_path / "second", missed), (files.store_dir, [LATER]):
        disk.rename(tmp_path / "unmounted")
        run(files, adding=adding)
        (tmp_path / "unmounted").rename(disk)
    assert run(files) == 6 and copies_of(tmp_path, missed[1]) == 1
    assert_holds(files, PACKED, ON_FIRST, ON_SECOND, LATER, *missed)


def restore(files, backup):
    shutil.rmtree(files.root)
    backup.rename(files.root)


@pytest.mark.parametrize("knows_disk", [False, True])
def test_a_store_from_an_older_backup_takes_the_newer_shares_of_its_further_disk(tmp_path, knows_disk):
    files = two_disks(tmp_path)
    backup = shutil.copytree(files.root, tmp_path / "backup", symlinks=True)
    run(files, adding=[LATER])
    restore(files, backup)
    if not knows_disk:
        (files.store_dir / "disks/2").unlink()
        add_disk(files.store_dir, own_salt(files), tmp_path / "second")
    fsck(files.store_dir, repair=True)
    assert run(files) == 4 and copies_of(tmp_path, LATER) == 1
    assert_holds(files, PACKED, ON_FIRST, ON_SECOND, LATER)
    assert fsck(files.store_dir).clean


def test_a_disk_that_an_older_backup_gave_up_keeps_its_newer_shares(tmp_path):
    files = two_disks(tmp_path)
    backup = shutil.copytree(files.root, tmp_path / "backup", symlinks=True)
    run(files, adding=[LATER])
    restore(files, backup)
    (tmp_path / "second").rename(tmp_path / "unmounted")
    accept_next_store(files)
    run(files, adding=[content_of("meanwhile", 20_000)])
    (tmp_path / "unmounted").rename(tmp_path / "second")
    with open_store(files.store_dir) as store:
        use_returned_disks(store)
        sweep_all(store)  # a node sweeps while it takes shares back
    assert run(files) == 5
    assert_holds(files, ON_SECOND, LATER)


def test_a_move_that_is_repeated_from_a_backup_keeps_the_shares_of_both_stores(tmp_path):
    files = new_node(tmp_path)
    run(files, adding=[PACKED])
    backup = shutil.copytree(files.root, tmp_path / "backup")
    move(files, tmp_path)
    run(files, adding=[LATER])
    restore(files, backup)
    run(files, adding=[ON_FIRST])
    with pytest.raises(ConfigError, match="has newer data"):
        move(files, tmp_path)
    Move.plan(files, tmp_path).adopt()
    assert run(files) == 3 and not (files.root / "store").exists()
    assert_holds(files, PACKED, ON_FIRST, LATER)


def test_a_further_disk_is_not_moved_over_its_newer_self(tmp_path):
    files = two_disks(tmp_path)
    shutil.copytree(tmp_path / "second", tmp_path / "backup", symlinks=True)
    run(files, adding=[LATER])
    (tmp_path / "second").rename(tmp_path / "new")
    (tmp_path / "backup").rename(tmp_path / "second")
    with pytest.raises(ConfigError, match="has newer data"):
        move(files, tmp_path / "new", tmp_path / "second")
    assert copies_of(tmp_path, LATER) == 1


def test_the_only_store_is_taken_back_after_it_was_given_up(tmp_path):
    files = new_node(tmp_path)
    run(files, adding=[PACKED, ON_FIRST])
    disk = files.store_dir.rename(tmp_path / "store")
    open_store(tmp_path / "dds-store-of-another-node").close()
    accept_next_store(files)
    assert run(files, adding=[LATER]) == 1
    assert find_given_up(files, tmp_path) == [disk] and run(files) == 3
    assert_holds(files, PACKED, ON_FIRST, LATER)


def test_files_are_no_leftovers_when_the_journal_is_gone(tmp_path):
    files = new_node(tmp_path)
    run(files, adding=[ON_FIRST])
    shutil.rmtree(files.store_dir / "packs")
    run(files)
    fsck(files.store_dir, repair=True)
    assert copies_of(tmp_path, ON_FIRST) == 1


@pytest.mark.parametrize("has_key", [True, False])
def test_a_node_that_has_lost_its_home_recognizes_its_further_disk_by_its_key(tmp_path, has_key):
    key = two_disks(tmp_path).key_file.read_bytes()
    shutil.rmtree(tmp_path / "node")
    files = new_node(tmp_path)
    if has_key:
        files.key_file.write_bytes(key)
    run(files)
    find_given_up(files, (tmp_path / "second").rename(tmp_path / "elsewhere"))
    assert run(files) == 2 * has_key and copies_of(tmp_path, ON_SECOND) == 1
    assert_holds(files, *[PACKED, ON_SECOND] * has_key)
