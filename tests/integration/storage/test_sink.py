"""Fetched trees come onto a disk whole, where they were meant to, or not at all."""

from __future__ import annotations

import errno
import io
import os
import resource
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import pytest

from dds.content.block import Ref
from dds.content.events import CLOSE, Data, Event, OpenDirectory, OpenFile, Symlink
from dds.content.reader import read_tree, run
from dds.primitives.cid import CID
from dds.primitives.errors import DiskFullError, FormatError, InputError, LimitError, StorageError
from dds.primitives.units import MIB
from dds.storage.disk.parts import STRAY_S
from dds.storage.disk.removal import remove
from dds.storage.trees.output_file import HOLE_BYTES
from dds.storage.trees.sink import TreeWriter
from dds.storage.trees.source import build_dag, compute_cid
from dds.storage.trees.source_types import SourceOptions
from dds.storage.trees.stream_output import StreamWriter
from tests.integration.storage.test_source import DEPTH, open_descriptors, open_files_at_most
from tests.support.content.content_dags import Tree, stored

REF = Ref(CID(b""))


def write(target: Path, events: Iterable[Event], **options: Any) -> None:
    with TreeWriter(target, **options) as writer:
        for event in events:
            writer.write(event)
        writer.commit()


def fetch(tree: Tree, target: Path, **options: Any) -> None:
    store, root = stored(tree, chunk_bytes=1000)
    write(target, run(read_tree(root), store.fetch), **options)


def then_fail(events: Iterable[Event]) -> Iterator[Event]:
    yield from events
    raise LimitError("the network went away")


TREE: Tree = {b"a": b"text" * 1000, b"d": {b"e": {}, b"\xff raw": b""}, b"link": "../../outside", b"z": "d"}


def test_what_is_written_has_the_same_content_id(tmp_path: Path) -> None:
    fetch(TREE, tmp_path / "out", fsync=True)
    _, root = stored(TREE, chunk_bytes=1 << 20)
    assert compute_cid(tmp_path / "out") == root.cid
    assert os.readlink(tmp_path / "out" / "link") == "../../outside"
    assert os.listdir(tmp_path) == ["out"]


@pytest.mark.parametrize("tree", [b"a file", "a link", {}])
def test_any_kind_of_root_is_written(tmp_path: Path, tree: Tree) -> None:
    fetch(tree, tmp_path / "out")
    assert snapshot(tmp_path) == {"out": tree}


OLD: dict[str, Tree] = {"mine": b"1", "same": b"old", "sub/mine": b"2", "sub/same": b"old", "sub/link": "mine", "empty": {}}
NEW: Tree = {b"same": b"new", b"sub": {b"same": b"new", b"link": "same", b"more": {b"deep": b"3"}}, b"z": b"4"}
BOTH: dict[str, Tree] = {
    **OLD,
    "same": b"new",
    "sub/same": b"new",
    "sub/link": "same",
    "sub/more": {},
    "sub/more/deep": b"3",
    "z": b"4",
}


def snapshot(root: Path) -> dict[str, Tree]:
    """Every path below `root`: a file's bytes, a link's target, {} for a directory that is empty or was made by a fetch."""
    found: dict[str, Tree] = {}
    for directory, names, files in os.walk(root):
        for path in (Path(directory) / name for name in names + files):
            what: Tree = os.readlink(path) if path.is_symlink() else {} if path.is_dir() else path.read_bytes()
            found[str(path.relative_to(root))] = what
    return found


@pytest.fixture
def there(tmp_path: Path) -> Path:
    """A directory with files of a person's own."""
    root = tmp_path / "there"
    (root / "empty").mkdir(parents=True)
    (root / "sub").mkdir()
    for name, what in OLD.items():
        if isinstance(what, str):
            (root / name).symlink_to(what)
        elif isinstance(what, bytes):
            (root / name).write_bytes(what)
    return root


def kept(tree: dict[str, Tree]) -> dict[str, Tree]:
    return {**tree, "sub": {}}


def test_a_directory_is_laid_into_one_that_is_there_and_nothing_else_is_touched(there: Path) -> None:
    inode = there.stat().st_ino
    with pytest.raises(InputError, match="there/same already exists"):
        fetch(NEW, there)
    assert snapshot(there) == kept(OLD)
    fetch(NEW, there, overwrite=True, fsync=True)
    assert snapshot(there) == kept(BOTH)
    fetch(NEW, there, overwrite=True)
    assert snapshot(there) == kept(BOTH)
    assert there.stat().st_ino == inode
    assert os.listdir(there.parent) == ["there"]


def test_a_directory_goes_in_without_overwriting_where_nothing_is_in_its_way(there: Path) -> None:
    fetch({b"sub": {b"new": b"5"}, b"empty": {}}, there)
    assert snapshot(there) == kept({**OLD, "sub/new": b"5"})


def test_the_present_directory_is_laid_into_like_any(there: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(there)
    fetch(NEW, Path("."), overwrite=True)
    assert snapshot(there) == kept(BOTH)


@pytest.mark.parametrize(
    ("tree", "told"),
    [
        ({b"sub": b"a file"}, "sub is a directory"),
        ({b"sub": "a link"}, "sub is a directory"),
        ({b"same": {}}, "same is a file"),
        ({b"sub": {b"link": b"a file"}}, "sub/link is a symbolic link"),
        ({b"sub": {b"link": {b"f": b""}}}, "sub/link is a symbolic link"),
        ({b"pipe": b"x"}, "pipe is a named pipe"),
    ],
)
def test_only_what_a_fetch_could_have_written_is_replaced_by_its_like(there: Path, tree: Tree, told: str) -> None:
    os.mkfifo(there / "pipe")
    before = sorted(os.listdir(there)), os.lstat(there / "sub" / "link").st_ino
    store, root = stored(tree)
    events = [event for event in run(read_tree(root), store.fetch) if not isinstance(event, Data)]
    with pytest.raises(InputError, match=told):
        write(there, then_fail(events), overwrite=True)  # it is told before any bytes are there
    assert (sorted(os.listdir(there)), os.lstat(there / "sub" / "link").st_ino) == before


def test_a_link_in_the_target_leads_nothing_out_of_it(there: Path) -> None:
    outside = there.parent / "outside"
    outside.mkdir()
    (there / "way").symlink_to(outside)
    with pytest.raises(InputError, match="way is a symbolic link"):
        fetch({b"way": {b"f": b"x"}}, there, overwrite=True)
    assert os.listdir(outside) == []


def test_what_goes_wrong_half_way_through_is_undone(there: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The last entry that is moved cannot be: a disk that has had enough."""
    before, descriptors, rename, moved = snapshot(there), open_descriptors(), os.rename, []

    def failing(source: bytes, target: bytes, **directories: int) -> None:
        moved.append(source)
        if len(moved) == 4:
            raise OSError(errno.EIO, "Input/output error")
        rename(source, target, **directories)

    monkeypatch.setattr(os, "rename", failing)
    with pytest.raises(StorageError, match="there: Input/output error"):
        fetch(NEW, there, overwrite=True)
    assert len(moved) > 4  # and was put back
    assert snapshot(there) == before
    assert open_descriptors() == descriptors


def test_nothing_is_changed_in_a_directory_by_a_fetch_that_fails(there: Path) -> None:
    before = snapshot(there)
    store, root = stored(NEW)
    *events, _ = run(read_tree(root), store.fetch)
    with pytest.raises(LimitError):
        write(there, then_fail(events), overwrite=True)
    assert snapshot(there) == before


@pytest.mark.parametrize("leaf", [b"new", "new"])
def test_a_file_goes_into_a_directory_by_its_name(there: Path, leaf: Tree) -> None:
    with pytest.raises(InputError, match="is a directory"):
        fetch(leaf, there, overwrite=True)
    for name in ("fresh", "same"):
        if name == "same":
            with pytest.raises(InputError, match="same already exists"):
                fetch(leaf, there, name=name)
        fetch(leaf, there, name=name, overwrite=name == "same")
    with pytest.raises(InputError, match="sub is a directory"):
        fetch(leaf, there, name="sub", overwrite=True)
    assert snapshot(there) == kept({**OLD, "fresh": leaf, "same": leaf})


def test_a_file_is_replaced_by_a_file_only_when_that_is_allowed(there: Path) -> None:
    target = there / "same"
    trees: list[Tree] = [b"new", "new", {b"new": b""}]
    for tree in trees:
        with pytest.raises(InputError, match="exists"):
            fetch(tree, target)
    with pytest.raises(InputError, match="same is a file"):
        fetch({b"new": b""}, target, overwrite=True)
    assert snapshot(there) == kept(OLD)
    fetch(b"new", target, overwrite=True)
    assert snapshot(there) == kept({**OLD, "same": b"new"})


def test_a_target_that_is_a_link_stays_one_and_leads_to_what_is_new(there: Path) -> None:
    (there.parent / "to-file").symlink_to("there/same")
    (there.parent / "to-directory").symlink_to("there")
    (there.parent / "dangling").symlink_to("gone")
    with pytest.raises(InputError, match="exists"):
        fetch(b"new", there.parent / "to-file")
    with pytest.raises(InputError, match="cannot replace the target of a link"):
        fetch("same", there.parent / "to-file", overwrite=True)
    with pytest.raises(InputError, match="broken symbolic link"):
        fetch(b"new", there.parent / "dangling", overwrite=True)
    fetch(b"new", there.parent / "to-file", overwrite=True)
    fetch({b"z": b"4"}, there.parent / "to-directory")
    assert snapshot(there) == kept({**OLD, "same": b"new", "z": b"4"})
    assert sorted(os.listdir(there.parent)) == ["dangling", "there", "to-directory", "to-file"]


def test_a_target_that_appears_meanwhile_is_not_replaced(tmp_path: Path) -> None:
    target = tmp_path / "out"
    with TreeWriter(target) as writer:
        for event in (OpenFile(b"", 1, REF), Data(b"x"), CLOSE):
            writer.write(event)
        target.write_bytes(b"somebody else's")
        with pytest.raises(InputError, match="exists"):
            writer.commit()
    assert target.read_bytes() == b"somebody else's"
    assert os.listdir(tmp_path) == ["out"]


def test_nothing_is_left_of_a_fetch_that_fails(tmp_path: Path) -> None:
    before = open_descriptors()
    events = (OpenDirectory(b"", REF), OpenDirectory(b"d", REF), OpenFile(b"f", 9, REF), Data(b"half"))
    with pytest.raises(LimitError):
        write(tmp_path / "out", then_fail(events))
    assert os.listdir(tmp_path) == []
    assert open_descriptors() == before


@pytest.mark.parametrize("name", [b"..", b".", b"", b"a/b", b"/etc/passwd", b"../up", b"nul\x00"])
def test_a_hostile_name_is_refused_even_when_a_reader_lets_it_pass(tmp_path: Path, name: bytes) -> None:
    (tmp_path / "in").mkdir()
    for hostile in (OpenFile(name, 0, REF), OpenDirectory(name, REF), Symlink(name, b"x")):
        with pytest.raises(FormatError):
            write(tmp_path / "in" / "out", (OpenDirectory(b"", REF), hostile))
    assert os.listdir(tmp_path) == ["in"]
    assert os.listdir(tmp_path / "in") == []


def test_nothing_is_written_through_a_symbolic_link_of_the_tree(tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    outside.mkdir()
    begin = (OpenDirectory(b"", REF), Symlink(b"a", os.fsencode(outside)))
    file = (OpenFile(b"a", 1, REF), Data(b"x"), CLOSE)
    directory = (OpenDirectory(b"a", REF), OpenFile(b"f", 1, REF), Data(b"x"), CLOSE, CLOSE)
    for then in (file, directory):
        with pytest.raises(FormatError, match="'a' exists twice"):
            write(tmp_path / "out", (*begin, *then, CLOSE))
    assert os.listdir(outside) == []
    assert os.listdir(tmp_path) == ["outside"]


def test_a_thousand_levels_are_written_and_removed_with_few_open_files(tmp_path: Path) -> None:
    down, up = [OpenDirectory(b"", REF), *[OpenDirectory(b"directory", REF)] * DEPTH], [CLOSE] * (DEPTH + 1)
    with open_files_at_most(open_descriptors() + 8):
        write(tmp_path / "out", [*down, *up])
        assert build_dag(tmp_path / "out", SourceOptions(), lambda block, position: None).directories == DEPTH + 1
        with pytest.raises(LimitError):
            write(tmp_path / "other", then_fail(down))
        assert os.listdir(tmp_path) == ["out"]
        assert remove(tmp_path / "out")


def test_a_name_too_long_for_the_disk_is_named(tmp_path: Path) -> None:
    with pytest.raises(StorageError, match="xxxx"):
        fetch({b"x" * 300: b""}, tmp_path / "out")
    assert os.listdir(tmp_path) == []


def test_a_missing_parent_is_an_input_error(tmp_path: Path) -> None:
    with pytest.raises(InputError, match="no-parent"):
        fetch(b"x", tmp_path / "no-parent" / "out")


def test_a_stream_gets_a_file_s_bytes_and_refuses_directories() -> None:
    stream = io.BytesIO()
    store, root = stored(b"some bytes", chunk_bytes=3)
    writer = StreamWriter(stream)
    for event in run(read_tree(root), store.fetch):
        writer.write(event)
    assert stream.getvalue() == b"some bytes"
    with pytest.raises(InputError, match="directory"):
        writer.write(OpenDirectory(b"", REF))


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="no /dev/full")
def test_a_full_disk_is_told_from_other_failures() -> None:
    with open("/dev/full", "wb", buffering=0) as full, pytest.raises(DiskFullError):
        StreamWriter(full).write(Data(b"x"))


@pytest.mark.parametrize("size", [2000, 4 * MIB])
def test_the_file_that_does_not_fit_is_named(tmp_path: Path, size: int) -> None:
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    events = [OpenDirectory(b"", REF), OpenDirectory(b"new", REF), OpenFile(b"film", size, REF), Data(b"x" * size), CLOSE]
    resource.setrlimit(resource.RLIMIT_FSIZE, (size // 2, before[1]))
    try:
        with pytest.raises(DiskFullError, match=r"cannot write new/film of .*out: File too large"):
            write(tmp_path / "out", events)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


@pytest.mark.parametrize(
    ("tree", "found"), [(b"x", {"new": {b"own": b"x"}}), ("x", {"new": {b"own": "x"}}), ({b"a": b""}, None)]
)
def test_a_directory_is_made_for_what_is_to_lie_in_it(tmp_path: Path, tree: Tree, found: dict[str, Tree] | None) -> None:
    for _ in range(2):  # the second time it is there
        fetch(tree, tmp_path / "new", name="own", into=True, overwrite=True)
        assert tree_at(tmp_path / "new") == (tree if found is None else found["new"])
    (tmp_path / "file").write_bytes(b"mine")
    with pytest.raises(InputError, match="file is not a directory"):
        fetch(tree, tmp_path / "file", name="own", into=True, overwrite=True)
    assert sorted(os.listdir(tmp_path)) == ["file", "new"]


def tree_at(path: Path) -> Tree:
    if path.is_symlink():
        return os.readlink(path)
    return {os.fsencode(each.name): tree_at(each) for each in path.iterdir()} if path.is_dir() else path.read_bytes()


@pytest.mark.parametrize(
    "sizes", [(3 * HOLE_BYTES,), (0, 1, 5 * HOLE_BYTES, 70_000), (5, 9, 9 * HOLE_BYTES + 5, 3, HOLE_BYTES)]
)
def test_long_runs_of_zeros_are_holes_and_read_as_before(tmp_path: Path, sizes: tuple[int, ...]) -> None:
    data = b"".join((b"x" if at % 2 else b"\0") * size for at, size in enumerate(sizes))
    parts = [data[at : at + 100_000] for at in range(0, len(data), 100_000)]
    write(tmp_path / "out", (OpenFile(b"", len(data), REF), *map(Data, parts), CLOSE))
    write(tmp_path / "whole", (OpenFile(b"", len(data), REF), Data(data), CLOSE))
    assert (tmp_path / "out").read_bytes() == (tmp_path / "whole").read_bytes() == data


def test_a_hole_takes_no_room_where_files_can_have_some(tmp_path: Path) -> None:
    with (tmp_path / "sparse").open("wb") as file:
        file.truncate(8 * MIB)
    if (tmp_path / "sparse").stat().st_blocks:
        pytest.skip("this file system has no sparse files")
    write(tmp_path / "out", (OpenFile(b"", 8 * MIB, REF), *[Data(bytes(MIB))] * 8, CLOSE))
    assert (tmp_path / "out").stat().st_size == 8 * MIB
    assert (tmp_path / "out").stat().st_blocks * 512 < MIB


WRITER = """
import sys
from pathlib import Path
from dds.content.events import Data, OpenDirectory, OpenFile
from tests.integration.storage.test_sink import REF, TreeWriter
with TreeWriter(Path(sys.argv[1])) as writer:
    if sys.argv[2] == "directory":
        writer.write(OpenDirectory(b"", REF))
    writer.write(OpenFile(b"a", 9, REF))
    writer.write(Data(b"half"))
    print("ready", flush=True)
    sys.stdin.read()
"""


@pytest.mark.parametrize("kind", ["file", "directory"])
def test_what_a_killed_fetch_left_goes_with_the_next_one_and_nothing_of_a_living_one(tmp_path: Path, kind: str) -> None:
    command = [sys.executable, "-c", WRITER, str(tmp_path / "out"), kind]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None and process.stdout.readline() == b"ready\n"
        (part,) = tmp_path.iterdir()
        long_ago = part.stat().st_mtime - 2 * STRAY_S
        os.utime(part, (long_ago, long_ago))
        fetch(b"x", tmp_path / "first")
        assert part.exists()
        process.kill()
    replaced, empty = part.with_suffix(".old"), tmp_path / f".dds-{'0' * 16}.old"
    for path in (replaced, empty):
        path.mkdir()
    (replaced / "0").write_bytes(b"the only copy")
    for path in (part, replaced, empty):
        os.utime(path, (long_ago, long_ago))
    fetch(b"x", tmp_path / "second")
    assert sorted(os.listdir(tmp_path)) == [replaced.name, "first", "second"]
