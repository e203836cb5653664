"""A home's disk cache with several users, a killed writer, damage and a bad disk."""

from __future__ import annotations

import errno
import os
import random
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from dds.content.dagpb import PBLink, PBNode, encode_node
from dds.primitives.cid import CID, DAG_PB, cid_of, cid_text
from dds.storage.disk.fileops import FileOps
from dds.storage.node_state.denylist import DenylistFile
from dds.storage.node_state.home_cache import FREE_BYTES_MIN, HomeCache, cache_usage, clear_cache

ROOM = 10_000
CONTENT = cid_of(b"the root")


def blocks(*numbers: int) -> dict[CID, bytes]:
    return {cid_of(data): data for data in (random.Random(number).randbytes(1000) for number in numbers)}


def opened(home: Path, ops: FileOps | None = None) -> HomeCache:
    return HomeCache(home / "cache", ROOM, DenylistFile(home), ops)


def read_through(cache: HomeCache, *numbers: int) -> bool:
    """Whether all were cached; they are offered afterwards."""
    wanted = blocks(*numbers)
    found = cache.get(list(wanted))
    cache.put(CONTENT, wanted)
    return found == wanted


def test_users_share_the_blocks_and_one_limit(tmp_path: Path) -> None:
    first, second = opened(tmp_path), opened(tmp_path)
    assert not read_through(first, 0) and read_through(second, 0)
    for number in range(1, 30):
        read_through(second if number % 2 else first, number)
        assert cache_usage(tmp_path / "cache").size_bytes <= ROOM
    first.close()
    assert [read_through(second, 100) for _ in range(4)][-1], "it takes over, and evicts what the other one wrote"
    assert ROOM // 2 < cache_usage(tmp_path / "cache").size_bytes <= ROOM
    second.close()


def test_a_killed_writer_leaves_neither_its_lock_nor_a_partial_block(tmp_path: Path) -> None:
    program = f"""
import os, pathlib
from dds.primitives.cid import cid_of
from dds.storage.node_state.home_cache import FileOps, HomeCache, DenylistFile
class Dying(FileOps):
    def rename(self, source, target):
        os.kill(os.getpid(), 9)
home = pathlib.Path({str(tmp_path)!r})
HomeCache(home / "cache", {ROOM}, DenylistFile(home), Dying()).put(cid_of(b"x"), {{cid_of(b"x"): b"x"}})
"""
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == -9
    assert cache_usage(tmp_path / "cache").size_bytes == 1
    cache = opened(tmp_path)
    assert not read_through(cache, 1) and read_through(cache, 1)
    assert cache_usage(tmp_path / "cache").size_bytes == 1000
    cache.close()


def test_a_damaged_block_is_a_miss_and_is_replaced(tmp_path: Path) -> None:
    for is_cached in (False, False, True):
        cache = opened(tmp_path)
        assert read_through(cache, 1) == is_cached
        cache.close()
        if not (tmp_path / "damaged").exists():
            (tmp_path / "damaged").touch()
            next(tmp_path.rglob("baf*")).write_bytes(bytes(1000))


class Full(FileOps):
    def write(self, *args: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")


class NearlyFull(FileOps):
    def free_bytes(self, path: Path) -> int:
        return FREE_BYTES_MIN


class ReadOnly(FileOps):
    def make_directory(self, path: Path) -> None:
        raise OSError(errno.EROFS, "Read-only file system")


@pytest.mark.parametrize("disk", [Full, NearlyFull, ReadOnly])
def test_a_bad_disk_serves_what_it_has_and_takes_nothing(tmp_path: Path, disk: type[FileOps]) -> None:
    before, cache = opened(tmp_path), opened(tmp_path, disk())
    read_through(before, 1)
    before.close()
    assert [read_through(cache, number) for number in (1, 2, 2, 1)] == [True, False, False, True]
    assert cache_usage(tmp_path / "cache").blocks == 1
    cache.close()


def test_a_writer_continues_after_the_cache_was_cleared(tmp_path: Path) -> None:
    cache = opened(tmp_path)
    for _ in range(3):
        read_through(cache, *range(9))
    clear_cache(tmp_path / "cache")
    assert cache_usage(tmp_path / "cache").blocks == 0
    assert not read_through(cache, 20) and read_through(cache, 20)
    cache.close()


@pytest.mark.parametrize("rival", ["deletes each file first", "takes over", "finishes a write"])
def test_clearing_succeeds_beside_a_writer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rival: str) -> None:
    cache, unlink, root = opened(tmp_path), os.unlink, tmp_path / "cache"
    read_through(cache, *range(9))

    def unlink_after_the_rival(name: str, **options: Any) -> None:
        if rival == "deletes each file first":
            unlink(name, **options)
        else:
            monkeypatch.undo()
            if rival == "takes over":
                DenylistFile(tmp_path).add([cid_text(cid_of(b"other"))])
                read_through(cache, 20)
            else:
                (next(root.glob("cleared-*")) / "late").write_bytes(b"block")
        unlink(name, **options)

    monkeypatch.setattr(os, "unlink", unlink_after_the_rival)
    clear_cache(root)
    monkeypatch.undo()
    assert not list(root.glob("cleared-*")) and not cache.get(list(blocks(*range(9))))
    cache.close()


def test_denied_content_is_dropped_and_not_added_again(tmp_path: Path) -> None:
    cache, leaves = opened(tmp_path), blocks(1, 2)
    node = encode_node(PBNode(tuple(PBLink(cid, b"", 1000) for cid in leaves), b""))
    file = cid_of(node, DAG_PB)
    cache.put(file, {file: node} | leaves)
    cache.put(CONTENT, blocks(3))
    DenylistFile(tmp_path).add([cid_text(file)])
    assert cache.get([*leaves, *blocks(3)]) == blocks(3), "other content stays cached"
    cache.put(file, leaves)
    cache.put(CONTENT, {file: node})  # as an entry of a directory that is allowed
    cache.put(CONTENT, leaves | blocks(3))
    assert cache.get([file, *leaves, *blocks(3)]) == blocks(3)
    assert cache_usage(tmp_path / "cache").blocks == 1
    cache.close()


def test_clearing_works_where_a_locked_directory_cannot_be_renamed(tmp_path, monkeypatch):
    def refuse(*_):
        raise PermissionError

    cache = opened(tmp_path)
    read_through(cache, *range(9))
    monkeypatch.setattr(Path, "rename", refuse)
    clear_cache(tmp_path / "cache")
    assert cache_usage(tmp_path / "cache").blocks == 0
    assert not read_through(cache, 20) and read_through(cache, 20)
    cache.close()
