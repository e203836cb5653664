"""A store on several disks, and its move, with a real `kill -9` before every change of a file."""

import os
import shutil
import signal
import subprocess
import sys
from itertools import count
from pathlib import Path
from unittest.mock import patch

import pytest

from dds.primitives.errors import ConfigError, DiskFullError, InputError, StorageError
from dds.storage.disk.fileops import FileOps
from dds.storage.fragments._disks import add_disk
from dds.storage.fragments._moving import Move, clean_up
from dds.storage.fragments.image import build_image
from dds.storage.fragments.store_identity import accept_next_store, check_store, note_store
from dds.storage.homes.home import NodeHome
from tests.support.pages import REPOSITORY
from tests.support.storage.store_kit import OWNER, UPLOAD, content_of, open_store, raw_of, segment_of

PACKED, ON_FIRST, ON_SECOND, LATER = (content_of(size, size) for size in (100, 20_000, 30_000, 40_000))


class FirstIsFull(FileOps):
    def free_bytes(self, path):
        return 1 << (40 if "-disk-" in str(path.resolve()) else 24)


def keep(store, data):
    store.stage(UPLOAD, OWNER, data)
    store.commit(UPLOAD, OWNER, encoding := segment_of([data]), raw_of(encoding), 0)


def two_disks(root):
    for name in "node", "second", "new":
        (root / name).mkdir(parents=True)
    with open_store((files := NodeHome(root / "node")).store_dir, ops=FirstIsFull()) as store:
        note_store(files, store.home.salt)
        keep(store, PACKED)
        keep(store, ON_FIRST)
        assert [add_disk(files.store_dir, store.home.salt, root / "second") for _ in range(2)] == [True, False]
        store.home.find_disks()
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


def test_a_disk_that_is_missing_stops_the_node_until_it_is_found_or_given_up(tmp_path):
    files = two_disks(tmp_path)
    (tmp_path / "second").rename(elsewhere := tmp_path / "elsewhere")
    with pytest.raises(ConfigError, match="is its disk mounted"):
        open_store(files.store_dir)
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
