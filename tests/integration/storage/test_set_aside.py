"""What a store keeps beside its journal: good fragments stay, and erased ones leave by their date."""

import errno
import os
import shutil
from contextlib import suppress
from dataclasses import replace

import pytest

from dds.primitives.errors import DiskFullError
from dds.protocol.erasure import DAY_MS, HOUR_MS, REWRITE_MS
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.disk.database import delete_damaged_copies
from dds.storage.fragments import unlisted
from dds.storage.fragments.disks import add_former
from dds.storage.fragments.former_stores import RETRY_MS, FormerStores
from dds.storage.fragments.fsck import fsck, rebuild_index
from dds.storage.fragments.image import build_image
from dds.storage.fragments.store_identity import own_salt
from tests.integration.storage.test_store_disks import (
    LATER,
    ON_FIRST,
    ON_SECOND,
    PACKED,
    FirstIsFull,
    assert_holds,
    keep,
    two_disks,
)
from tests.support.storage.store_kit import (
    SMALL,
    Clock,
    compact_all,
    content_of,
    let_pass,
    open_store,
    raw_of,
    segment_of,
    sweep_all,
)

NO_TRASH = replace(SMALL, trash_window_ms=0)
ERASED = content_of("erased", 500)


def files_with(root, data):
    return sum(data in path.read_bytes() for path in root.rglob("*") if path.is_file())


def erase(store, data):
    store.release(segment_of([data]).segment_id, 0)
    sweep_all(store)


def search(store):
    searching = unlisted.UnlistedSearch(store)
    while searching.step():
        pass


@pytest.mark.parametrize("mishap", ["backup", "backup without index", "damage", "damage and fsck"])
def test_files_that_the_journal_has_lost_are_taken_back_or_leave_after_14_days(tmp_path, mishap):
    path = tmp_path / "store"
    clock = Clock()
    with open_store(path) as store:
        keep(store, ON_FIRST)
    backup = shutil.copytree(path, tmp_path / "backup")
    with open_store(path) as store:
        start = store.log.end
        keep(store, LATER)
        keep(store, ON_SECOND)
        assert store.seal(build_image(LATER).root, b"n" * 32)
        end = store.log.end
    if "backup" in mishap:
        shutil.copytree(backup, path, dirs_exist_ok=True)
    else:
        raw = store.log.path(1).read_bytes()
        store.log.path(1).write_bytes(raw[:start] + bytes(end - start) + raw[end:])
    if mishap != "backup":
        store.home.remove_index()
    if "fsck" in mishap:
        assert fsck(path, repair=True).clean
    open_store(path).close()
    with open_store(path, clock=clock) as store:
        search(store)
        let_pass(store, clock, 13 * DAY_MS)
        assert not unlisted.expire_step(store) and sweep_all(store) == (0, 0, 0) and not store.uploads()
        wanted = segment_of([LATER])
        assert unlisted.take_back(store, wanted, raw_of(wanted), 0) == (1, 1)
    with open_store(path, clock=clock) as store:
        search(store)
        let_pass(store, clock, DAY_MS)
        assert files_with(path, ON_SECOND) and unlisted.expire_step(store)
        sweep_all(store)
        assert not files_with(path, ON_SECOND) and store.read(build_image(LATER).root) == LATER


def test_the_search_leaves_a_file_alone_that_an_upload_is_writing(tmp_path):
    with open_store(tmp_path / "store") as store:
        (number,) = store.files.write([build_image(LATER)])
        store.files.path(number).write_bytes(b"so far")
        search(store)
        assert store.files.path(number).exists()


@pytest.mark.parametrize("is_index_lost", [False, True])
def test_an_erased_fragment_leaves_the_quarantine(tmp_path, is_index_lost):
    clock = Clock()
    with open_store(tmp_path / "store", config=NO_TRASH, clock=clock) as store:
        compact_all(store)
        start = store.log.end
        keep(store, ERASED)
        erase(store, ERASED)
        let_pass(store, clock, REWRITE_MS - HOUR_MS)
    raw = bytearray(store.log.path(1).read_bytes())
    raw[start] ^= 1
    store.log.path(1).write_bytes(raw)
    if is_index_lost:
        store.home.remove_index()
    with open_store(tmp_path / "store", clock=clock) as store:
        for wait_ms, left in (HOUR_MS, 1), (DAY_MS, 0):
            let_pass(store, clock, wait_ms)
            compact_all(store)
            assert files_with(tmp_path, ERASED) == files_with(store.home.quarantine, ERASED) == left


class Filling(FirstIsFull):
    """Files whose path contains `full` can grow by a few bytes only."""

    full = "nothing"
    is_hidden = False

    def free_bytes(self, path):
        return 100 if self.full == "packs" and not self.is_hidden else super().free_bytes(path)

    def write(self, fd, parts, at):
        if self.full in os.readlink(f"/proc/self/fd/{fd}") and at + sum(map(len, parts)) > os.fstat(fd).st_size + 100:
            raise OSError(errno.ENOSPC, "full")
        super().write(fd, parts, at)


@pytest.mark.parametrize(("full", "is_hidden"), [("packs", False), ("packs", True), ("journal/packs", False)])
def test_an_erased_fragment_leaves_a_full_device(tmp_path, full, is_hidden):
    files = two_disks(tmp_path)
    clock = Clock()
    with open_store(files.store_dir, config=NO_TRASH, clock=clock, ops=(device := Filling())) as store:
        compact_all(store)
        keep(store, live := content_of("live", 8000))
        keep(store, ERASED)
        erase(store, ERASED)
        store.log.begin_new_next()
        sweep_all(store)
        store.journal_copy.step()
        assert files_with(tmp_path, ERASED) == 2
        device.full = full
        device.is_hidden = is_hidden
        let_pass(store, clock, REWRITE_MS)
        with suppress(DiskFullError):
            compact_all(store)
        store.journal_copy.step()
        assert not files_with(tmp_path, ERASED) and store.log.path(1).exists() == (full == "packs")
    rebuild_index(files.store_dir)
    assert fsck(files.store_dir, deep=True).clean and not store.home.former_stores()
    assert_holds(files, PACKED, ON_FIRST, ON_SECOND, live)


def test_a_former_store_that_waits_for_a_disk_keeps_no_erased_fragment(tmp_path):
    files = two_disks(tmp_path)
    clock = Clock()
    (tmp_path / "second").rename(tmp_path / "unmounted")
    with open_store(tmp_path / "store", clock=clock) as store:
        add_former(store.home.path, files.store_dir, own_salt(files))
        formers = FormerStores(store)

        def merge_after(wait_ms):
            let_pass(store, clock, wait_ms)
            while formers.step() is not None:
                pass
            return files_with(files.root, PACKED)

        assert merge_after(0) and not merge_after(REWRITE_MS)
        (tmp_path / "unmounted").rename(tmp_path / "second")
        merge_after(RETRY_MS)
        assert all(store.read(build_image(each).root) == each for each in (PACKED, ON_FIRST, ON_SECOND))


def test_damaged_copies_of_a_database_go_when_they_are_old(tmp_path):
    for name in "logs.sqlite", "logs.sqlite.damaged", "logs.sqlite.damaged-2-wal":
        (tmp_path / name).write_bytes(ERASED)
    for ahead_ms, left in (-HOUR_MS, 3), (HOUR_MS, 1):
        delete_damaged_copies(tmp_path / "logs.sqlite", wall_clock_ms() + ahead_ms)
        assert files_with(tmp_path, ERASED) == left
