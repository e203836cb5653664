"""A disk's own limit and its removal: with kills, full and faulty disks, and writes in between."""

import errno
import os
import shutil
import signal
import subprocess
import sys
from dataclasses import replace
from itertools import count, islice
from pathlib import Path
from unittest.mock import patch

import pytest

from dds.primitives.errors import DiskFullError
from dds.storage.fragments.disk_space import DiskUse, capacity_after, room_after_moving
from dds.storage.fragments.disks import FIRST, REMOVING, add_disk, added_disks, disk_limits, set_limit
from dds.storage.fragments.draining import NO_ROOM, drain_alone
from dds.storage.fragments.fsck import fsck
from dds.storage.fragments.image import build_image
from dds.storage.fragments.store_identity import accept_next_store, fail_over, own_salt
from tests.integration.storage import test_mounts
from tests.integration.storage.test_store_disks import (
    LATER,
    ON_FIRST,
    ON_SECOND,
    PACKED,
    FirstIsFull,
    assert_holds,
    copies_of,
    keep,
    move,
    run,
    two_disks,
)
from tests.support.memory_disk import fast_directory
from tests.support.pages import REPOSITORY
from tests.support.storage.store_kit import OWNER, SMALL, content_of, open_store, segment_of, sweep_all

mount = test_mounts.mount
ALL = PACKED, ON_FIRST, ON_SECOND, LATER


def removing(root):
    files = two_disks(root)
    run(files, adding=[LATER])
    set_limit(files.store_dir, "2", REMOVING)
    return files


def drained(store):
    """The obstacle of each disk that is left."""
    *_, disks = islice(drain_alone(store), 5)
    return {each.name: each.obstacle for each in disks}


def drain(files, **how):
    with open_store(files.store_dir, **how) as store:
        return drained(store)


def bytes_in(place):
    return sum(each.stat().st_size for each in place.rglob("*") if each.suffix in (".frag", ".pack"))


def test_writes_stay_within_the_limits_and_a_lower_one_moves_only_the_excess(tmp_path):
    files = two_disks(tmp_path)
    contents = [content_of(each, 100_000) for each in range(9)]
    set_limit(files.store_dir, FIRST, 1)
    set_limit(files.store_dir, "2", 1_000_000)
    with open_store(files.store_dir) as store:
        for data in contents[:-1]:
            keep(store, data)
        with pytest.raises(DiskFullError):
            keep(store, contents.pop())
        assert 800_000 < bytes_in(tmp_path / "second") == store.disk_uses()[1].used_bytes <= 1_000_000
        set_limit(files.store_dir, FIRST, None)
        set_limit(files.store_dir, "2", 500_000)
        assert drained(store) == {FIRST: "", "2": ""}
        assert 390_000 < bytes_in(tmp_path / "second") <= 500_000
    assert_holds(files, ON_SECOND, *contents)
    assert fsck(files.store_dir).clean


def test_limits_stay_with_their_disks_through_a_move_and_the_loss_of_the_first(tmp_path):
    files = two_disks(tmp_path)
    set_limit(files.store_dir, FIRST, 10**8)
    set_limit(files.store_dir, "2", 10**9)
    move(files, tmp_path / "new")
    run(files)
    shutil.rmtree(tmp_path / "new")
    fail_over(files)
    assert disk_limits(files.store_dir) == {FIRST: 0, "2": 10**9, "3": 10**8}


def test_a_node_at_its_capacity_moves_sealed_fragments_and_the_journal_s_copy(tmp_path):
    files = two_disks(tmp_path)
    segment = segment_of([ON_SECOND])
    with open_store(files.store_dir, ops=FirstIsFull()) as store:
        assert store.seal(build_image(ON_SECOND).root, OWNER)
    add_disk(files.store_dir, own_salt(files), tmp_path / "new")
    run(files)
    set_limit(files.store_dir, "2", REMOVING)
    with open_store(files.store_dir, config=replace(SMALL, capacity_bytes=1), ops=FirstIsFull()) as store:
        assert drained(store) == {FIRST: "", "3": ""} and not store.unsealed(segment.segment_id, segment.root())
    assert not any((tmp_path / "second").iterdir())
    shutil.rmtree(files.store_dir)
    accept_next_store(files)
    assert_holds(files, PACKED, ON_SECOND)


def kill_at_every_step(directory):
    def step(*_):
        if next(steps) == last:
            os.kill(os.getpid(), signal.SIGKILL)

    os.fsync = os.fdatasync = int  # a kill keeps the page cache
    for last in count():
        files = removing(root := Path(directory, str(last)))
        steps = count()
        if not (child := os.fork()):
            os.fsync = os.fdatasync = step
            sys.addaudithook(lambda event, _: event in ("os.rename", "os.remove", "os.mkdir", "os.rmdir") and step())
            drain(files)
            os._exit(0)
        status = os.waitpid(child, 0)[1]
        assert_holds(files, *ALL)
        assert drain(files) == {FIRST: ""} and not any((root / "second").iterdir()), last
        assert fsck(files.store_dir).clean and copies_of(root, LATER) == copies_of(root, ON_SECOND) == 1, last
        assert_holds(files, *ALL)
        shutil.rmtree(root)
        if status != signal.SIGKILL:
            assert status == 0 and last > 20
            return


def test_a_removal_that_is_killed_at_any_step_loses_nothing_and_goes_on(tmp_path):
    with fast_directory(tmp_path) as directory:
        code = f"import tests.integration.storage.test_disk_limits as m; m.kill_at_every_step({directory!r})"
        subprocess.run([sys.executable, "-c", code], cwd=REPOSITORY, check=True)


@pytest.mark.parametrize("ops", [None, FirstIsFull()], ids=["seen", "hidden, as by a user's quota"])
def test_a_removal_waits_while_the_other_disk_is_full(tmp_path, mount, ops):
    files = removing(tmp_path)
    move(files, small := mount(tmp_path / "small", "mount", "-ttmpfs", "-osize=4m", "none"))
    with open_store(files.store_dir, ops=ops) as store:
        (small / "filler").write_bytes(bytes(shutil.disk_usage(small).free - 20_000))
        assert drained(store)["2"] == NO_ROOM
        assert [store.read(build_image(each).root) for each in ALL] == list(ALL)
        (small / "filler").unlink()
        assert drained(store) == {FIRST: ""}
    assert_holds(files, *ALL)
    assert fsck(files.store_dir).clean


def test_a_copy_that_reads_back_wrong_replaces_nothing(tmp_path):
    class Faulty(FirstIsFull):
        def sync(self, fd):
            if os.fstat(fd).st_size > len(ON_SECOND):
                self.set_direct(fd, False)
                os.pwrite(fd, b"rot", 20_000)

    files = removing(tmp_path)
    assert "reads back differently" in drain(files, ops=Faulty()).get("2", "")
    assert_holds(files, *ALL)


def test_a_read_only_disk_with_a_damaged_file_gives_up_all_the_others(tmp_path):
    class ReadOnly(FirstIsFull):
        def unlink(self, path):
            if "-disk-" in str(path.resolve()):
                raise OSError(errno.EROFS, "read-only")
            super().unlink(path)

    files = removing(tmp_path)
    min((tmp_path / "second").rglob("*.frag")).write_bytes(b"rot")
    assert drain(files, ops=ReadOnly())["2"] == "2 files cannot be read or deleted"
    shutil.rmtree(tmp_path / "second")
    accept_next_store(files)
    assert_holds(files, LATER)


@pytest.mark.parametrize("event", ["purged", "unplugged"])
def test_what_happens_during_a_copy_is_respected(tmp_path, event):
    def interrupted(images):
        if event == "purged":
            store.release(segment_of([ON_SECOND]).segment_id, 0)
            sweep_all(store)
        else:
            (tmp_path / "second").rename(tmp_path / "unplugged")
        return write(images)

    files = removing(tmp_path)
    with open_store(files.store_dir, config=replace(SMALL, trash_window_ms=0)) as store:
        write = store.files.write
        with patch.object(store.files, "write", interrupted):
            drained(store)
    if event == "unplugged":
        assert added_disks(files.store_dir)
        (tmp_path / "unplugged").rename(tmp_path / "second")
    assert drain(files) == {FIRST: ""} and copies_of(tmp_path, ON_SECOND) == (event == "unplugged")
    assert_holds(files, LATER)


def test_the_capacity_follows_a_limit_within_what_the_disks_hold_and_what_is_stored():
    def disks(limit, free=500, device="b"):
        return [DiskUse("1", "a", 100, 0, free, 0, None), DiskUse("2", device, 300, 0, 50, 0, limit)]

    assert room_after_moving(disks(REMOVING, 50)) == -250 and room_after_moving(disks(REMOVING, 50, "a")) == 50
    assert [capacity_after(each, -350, disks(REMOVING), 10) for each in (500, 800, 2000)] == [410, 450, 600]
    assert [capacity_after(each, 650, disks(1000), 10) for each in (500, 2000)] == [950, 2000]
