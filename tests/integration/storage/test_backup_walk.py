"""What the walk of a backup leaves out and names, and when it reads an unchanged file."""

import errno
import os
import shlex
import sqlite3
from contextlib import closing
from dataclasses import replace

import pytest

from dds import platforms
from dds.content import builder
from dds.primitives.errors import InputError, SourceChangedError
from dds.storage.fragments.disks import MARKER, directory_name
from dds.storage.homes.home import ClientConfig, Home, write_client_config
from dds.storage.homes.keyfile import create_key
from dds.storage.trees import file_cache, selecting, walk
from dds.storage.trees.exclude_files import read_patterns, recorded_path
from dds.storage.trees.file_cache import FileCache, Unread
from dds.storage.trees.pattern_check import PatternUse
from dds.storage.trees.rereading import DAY_MS, ROTATION_DAYS, WRITEBACK_MS
from dds.storage.trees.source import build_dag, compute_cid, list_tree, measure_dag
from dds.storage.trees.source_facts import notes_on
from dds.storage.trees.source_types import SourceOptions
from tests.integration.storage.test_file_cache import overwrite

NOW_MS = 2_000_000_000_000
KEY = "ab" * 32 + "\n"
CACHE_TAG = "Signature: 8a477f597d28d172789f06886806bc55\n"


def backup(**more):
    return SourceOptions(hidden=True, may_change=True, is_backup=True, reads_ignore_files=False, **more)


def write(root, files):
    for name in files:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(files[name] if isinstance(files, dict) else name)
    return root


def read(root, options, on_block=lambda: None):
    blocks = []
    tree = build_dag(root, options, lambda block, position: (blocks.append((position, block.cid)), on_block()))
    return blocks, tree.not_kept.caveats


def stored(root, options):
    found = set()

    class Seen(PatternUse):
        def see(self, entry, is_directory, is_stored):
            found.update([os.fsdecode(entry)] * (is_stored and not is_directory))

    list_tree(root, options, Seen((), root))
    return found


def break_call(monkeypatch, call, paths, code=errno.EIO, from_offset=0):
    """Make a system call fail for these entries, as a bad disk does."""
    real, inodes = getattr(platforms, call), {path.lstat().st_ino for path in paths}

    def failing(what, *more, **named):
        inode = os.fstat(what).st_ino if isinstance(what, int) else os.lstat(what, dir_fd=named.get("dir_fd")).st_ino
        if inode in inodes and (call != "pread" or more[1] >= from_offset):
            raise OSError(code, os.strerror(code))
        return real(what, *more, **named)

    monkeypatch.setattr(platforms, call, failing)


@pytest.mark.parametrize("is_sharded", [False, True])
@pytest.mark.parametrize(
    ("call", "kind"), [("open", "file"), ("pread", "file"), ("open", "dir"), ("scandir", "dir"), ("readlink", "link")]
)
def test_an_unreadable_entry_leaves_the_blocks_of_a_tree_without_it(tmp_path, monkeypatch, call, kind, is_sharded):
    monkeypatch.setattr(builder, "BASIC_DIRECTORY_BYTES_MAX", 500 if is_sharded else 50_000)
    options = backup(exclude=("/good-7",))  # the patterns must stay in step with the directories
    write(tmp_path, [f"good-{n}" for n in range(60)])
    expected = read(tmp_path, options)[0]
    bad = [tmp_path / f"{n}-bad" for n in range(60)]
    for path in bad:
        path.symlink_to("x") if kind == "link" else write(tmp_path, [path.name + "/x" * (kind == "dir")])
    break_call(monkeypatch, call, bad)
    blocks, caveats = read(tmp_path, options)
    assert blocks == expected and caveats.unreadable == {path.name.encode(): "input/output error" for path in bad}
    assert measure_dag(tmp_path, replace(options, chunker="fastcdc")).files == 59
    with pytest.raises(InputError, match="-bad: Input/output error"):
        compute_cid(tmp_path)


def test_a_lack_of_descriptors_and_an_unreadable_root_are_errors(tmp_path, monkeypatch):
    write(tmp_path, ["a"])
    break_call(monkeypatch, "open", [tmp_path / "a"], errno.EMFILE)
    break_call(monkeypatch, "scandir", [write(tmp_path / "root", ["b"])])
    for root in tmp_path, tmp_path / "root":
        with pytest.raises(InputError, match="cannot read"):
            read(root, backup())


def test_large_files_that_fail_midway_cost_one_more_walk_and_leave_no_block(tmp_path, monkeypatch):
    monkeypatch.setattr(walk, "LARGE_FILE_BYTES_MIN", 1000)
    expected = read(write(tmp_path, {"a": "small", "c": "c" * 2000}), options := backup())[0]
    write(tmp_path, {"b": "b" * 3_500_000, "d": "d" * 3_500_000})
    break_call(monkeypatch, "pread", [tmp_path / "b", tmp_path / "d"], from_offset=3_000_000)
    with pytest.raises(SourceChangedError, match="b: Input/output error"):
        read(tmp_path, options)
    blocks, caveats = read(tmp_path, options)
    assert blocks == expected and sorted(caveats.unreadable) == [b"b", b"d"]


def test_a_directory_that_is_sharded_only_by_its_unreadable_files_is_stored_by_the_next_walk(tmp_path, monkeypatch):
    monkeypatch.setattr(builder, "BASIC_DIRECTORY_BYTES_MAX", 500)
    expected = read(write(tmp_path, ["sub/good"]), options := backup())[0]
    break_call(monkeypatch, "open", list(write(tmp_path, [f"sub/{n}" for n in range(30)]).glob("sub/[0-9]*")))
    with pytest.raises(SourceChangedError):
        read(tmp_path, options)
    blocks, caveats = read(tmp_path, options)
    assert blocks == expected and len(caveats.unreadable) == 30


def test_what_content_cannot_hold_and_links_that_cannot_be_followed_are_named(tmp_path, monkeypatch):
    monkeypatch.setattr(walk, "DIRECTORY_DEPTH_MAX", 2)
    monkeypatch.setattr(selecting, "NAME_BYTES_MAX", 20)
    write(tmp_path, {"a/b/kept": "1", "a/b/c/deep": "2", "n" * 21: "3", "odd\n\udcff": "4"})
    for name, target in {"dangling": "none", "loop": "loop", "excluded": "excluded", "a/up": ".."}.items():
        (tmp_path / name).symlink_to(target)
    options = backup(follow_symlinks=True, exclude=("excluded",))
    assert sorted(read(tmp_path, options)[1].unreadable) == [b"a/b/c", b"a/up", b"dangling", b"loop", b"n" * 21]
    assert measure_dag(tmp_path, options).files == 2


@pytest.mark.parametrize(("moved", "lost"), [("a/b", []), ("a a/b", [b"a/later"])])
def test_the_walk_goes_on_after_its_directory_was_moved(tmp_path, moved, lost):
    root = write(tmp_path / "root", ["a/b/first", "a/later", "z"])
    moves = [root / each for each in moved.split()]
    caveats = read(root, backup(), lambda: [moves[-1].rename(tmp_path / moves.pop().name) for _ in list(moves)])[1]
    assert list(caveats.unreadable) == lost and not caveats.vanished


def test_homes_and_stores_are_skipped_but_no_look_alikes_or_other_keys(tmp_path):
    home = Home.open(tmp_path / "moved-home")
    create_key(home.identity_file)
    write_client_config(home.config_file, ClientConfig("club"))
    disk = directory_name(bytes(8), tmp_path / "2")
    kept = {
        "app/identity.key": KEY,
        "app/config.toml": "network = 'main'\npeers = 3",
        "app/packs/a": "",
        "app/FORMAT": "1",
        "disk/photo": "",
    }
    kept |= {"blog/.ddsignore": "*", "blog/draft": "", "cache/CACHEDIR.TAG": CACHE_TAG, "cache/a": ""}
    ours = {"moved-home/spool/a": "", "disk/FORMAT": "dds fragment store, format 1\n", "disk/packs/1": ""}
    ours |= {"newer/identity.key": KEY, "newer/catalog.sqlite": "", "newer/config.toml": kept["app/config.toml"]}
    write(tmp_path, kept | ours | {f"{disk}/{MARKER}": disk})
    assert stored(tmp_path, backup()) == set(kept)
    notes = notes_on(measure_dag(tmp_path, backup()))
    assert "3 DDS homes (newer/, moved-home/, dds-store-" in notes[0] and "1 fragment store (disk/)" in notes[1]


def test_a_cache_needs_the_signature_and_keeps_its_tag(tmp_path):
    write(tmp_path, {"cache/CACHEDIR.TAG": CACHE_TAG, "cache/sub/a": "", "not/CACHEDIR.TAG": "", "not/a": ""})
    assert stored(tmp_path, backup(exclude_caches=True)) == {"cache/CACHEDIR.TAG", "not/CACHEDIR.TAG", "not/a"}


def test_one_file_system_skips_other_ones_and_dead_mounts(tmp_path, monkeypatch):
    write(tmp_path, ["a", "dead/b", "closed/c"])
    (tmp_path / "other").symlink_to("/proc/sys/fs")
    break_call(monkeypatch, "open", [tmp_path / "dead", tmp_path / "closed"], errno.ENOTCONN)
    assert walk.is_mount_point("/proc") and not walk.is_mount_point(str(tmp_path / "dead"))
    monkeypatch.setattr(walk, "is_mount_point", lambda path: path == str(tmp_path / "dead"))
    tree = measure_dag(tmp_path, backup(one_file_system=True, follow_symlinks=True))
    caveats = tree.not_kept.caveats
    assert (tree.files, str(caveats.mounts), list(caveats.unreadable)) == (1, "dead/, other/", [b"closed"])


@pytest.mark.parametrize("name", ["session.key", "sub/it's [a] *.key ", "a\\b.key"])
def test_the_hint_about_a_key_excludes_nothing_else(tmp_path, name):
    others = ["talk.key", "sub/session.key", "sub/it's a b.key", "release.keystore"]
    write(write(tmp_path, others), {name: KEY})
    with pytest.raises(InputError, match="is a private key") as refusal:
        compute_cid(tmp_path)
    pattern = shlex.split(refusal.value.hint.partition("--exclude ")[2].partition(", or ")[0])
    assert stored(tmp_path, SourceOptions(exclude=tuple(pattern))) == set(others)


def with_file(file, root):
    return backup(file_patterns=tuple(read_patterns(recorded_path(str(file), root), root)[0]))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_an_exclude_file_is_read_as_people_save_it(tmp_path, monkeypatch, encoding):
    root = write(tmp_path / "me", ["kept", "#kept", "a.tmp", "b.tmp", "Müll/a", ".cache/a", "sub/.cache/a", "iso/a", "$a"])
    monkeypatch.setenv("HOME", str(root))
    monkeypatch.setenv("EMPTY", "")
    lines = ["#kept", "", "  *.tmp  ", "!b.tmp", "Müll", "$HOME/.cache", "~/iso/", "$EMPTY/*", "$$a", "[broken"]
    (file := tmp_path / "excludes").write_bytes("\r\n".join(lines).encode(encoding))
    assert stored(root, with_file(file, root)) == {"kept", "#kept", "b.tmp", "sub/.cache/a"}
    assert read_patterns(bytes(file), root)[1] == ["[broken"]


def test_a_systems_folder_in_an_exclude_file_is_not_its_namesake_in_the_source(tmp_path):
    top = tmp_path.parts[1]
    root = write(tmp_path / "me", [f"{top}/project", "drafts/a", "iso/a"])
    (file := tmp_path / "excludes").write_text(f"/{top}\n/{top}/*\n/drafts\n{root.as_posix()}/iso\n")
    assert stored(root, with_file(file, root)) == {f"{top}/project"}
    assert not read_patterns(bytes(file), root)[1]


def test_a_ddsignore_as_exclude_file_leaves_out_what_it_does_for_a_put(tmp_path):
    inside = ["drafts/a", "sub/drafts/a", "a.txt", "sub/b.txt", "keep.txt", "sub/x/c", "x/sub/x/c"]
    root = write(tmp_path / "root", [*inside, *(f"blog [1]/{each}" for each in inside)])
    write(root, {"blog [1]/.ddsignore": "/drafts\n*.txt\n!keep.txt\nsub/x/\n"})
    assert stored(root, with_file(root / "blog [1]/.ddsignore", root)) == stored(root, SourceOptions(hidden=True))


@pytest.mark.parametrize("content", [None, "pipe", b"\xfc", b"{\\rtf1 *.tmp}"])
def test_an_unusable_exclude_file_is_refused_by_name(tmp_path, content):
    if content:
        os.mkfifo(tmp_path / "list") if content == "pipe" else (tmp_path / "list").write_bytes(content)
    with pytest.raises(InputError, match="list"):
        read_patterns(b"list", tmp_path)


class Nights:
    """Backups of 90 small files and a larger one, whose times show no change."""

    def __init__(self, tmp_path, monkeypatch, changed_ms=1):
        monkeypatch.setattr(file_cache, "is_settled", lambda times_ns, now_ns: True)
        monkeypatch.setattr(platforms, "changed_ns", lambda fd, status: changed_ms * 1_000_000)
        self.root = write(write(tmp_path / "root", [f"{n % 2}/file-{n}" for n in range(90)]), {"large": "ab" * 600_000})
        self.cache = tmp_path / "cache"

    def read_files(self, backup_ms):
        """Of the first walk. The second, as after a quote, must read nothing."""
        counts = []
        for _ in range(2):
            with FileCache(self.cache, unread=(unread := Unread()), backup_ms=backup_ms) as cache:
                self.cid = build_dag(self.root, backup(), lambda block, position: None, cache).root.cid
            counts.append(91 - unread.files)
        assert counts[1] == 0
        return counts[0]


def test_a_file_is_read_once_more_and_then_once_in_each_rotation(tmp_path, monkeypatch):
    it = Nights(tmp_path, monkeypatch)
    assert [it.read_files(NOW_MS + run) for run in range(3)] == [91, 91, 0]
    counts = [it.read_files(NOW_MS + day * DAY_MS + 1) for day in range(1, ROTATION_DAYS + 1)]
    assert sum(counts) == 91 and max(counts) <= 20
    assert it.read_files(NOW_MS + 2 * ROTATION_DAYS * DAY_MS + 1) == 91, "missed nights are made up for"
    assert it.read_files(NOW_MS) == 91, "the clock was ahead"


def test_a_hidden_change_is_found_and_confirmed_and_no_put_returns_to_the_old_bytes(tmp_path, monkeypatch):
    it = Nights(tmp_path, monkeypatch)
    assert [it.read_files(NOW_MS + run) for run in range(2)] == [91, 91]
    overwrite(it.root / "0/file-4")
    with FileCache(it.cache, backup_ms=(later_ms := NOW_MS + ROTATION_DAYS * DAY_MS + 1)) as cache:
        assert build_dag(it.root, backup(), lambda block, position: None, cache).root.cid == compute_cid(it.root)
    assert it.read_files(0) == 0 and it.cid == compute_cid(it.root)
    assert [it.read_files(later_ms + run) for run in (1, 2)] == [1, 0]


def test_two_quick_runs_do_not_confirm_a_file_whose_writer_may_be_active(tmp_path, monkeypatch):
    it = Nights(tmp_path, monkeypatch, NOW_MS)
    assert [it.read_files(NOW_MS + later_ms) for later_ms in (1, 2, 3, WRITEBACK_MS, WRITEBACK_MS + 1)] == [91, 91, 0, 91, 0]


def test_the_cache_of_release_0_4_serves_puts_and_a_backup_checks_it_once(tmp_path, monkeypatch):
    it = Nights(tmp_path, monkeypatch)
    it.read_files(NOW_MS)
    with closing(sqlite3.connect(it.cache)) as db:
        db.executescript("ALTER TABLE files DROP COLUMN due_ms; PRAGMA user_version = 1")
    assert [it.read_files(backup_ms) for backup_ms in (0, NOW_MS, NOW_MS + 1)] == [0, 91, 0]
