"""Who may use a file after a get has replaced it, or added it to a shared folder. `cp` is the reference."""

import os
import stat
import struct
import subprocess
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from dds.content.reader import read_tree, run
from dds.primitives.errors import DDSError
from dds.storage.trees.sink import TreeWriter
from dds.storage.trees.source_types import SourceOptions
from tests.integration.storage.test_restoring import BOTH, build, mode
from tests.support.photo_archives import files_in, write_files

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs several users")

USER, OTHER, FAMILY = 60_001, 60_002, 60_003
ACCESS, DEFAULT = "system.posix_acl_access", "system.posix_acl_default"
# The owner and FAMILY may read and write, and nobody else. Source: Linux's posix_acl_xattr.h.
ACL = struct.pack("<I" + "HHi" * 5, 2, 0x01, 7, -1, 0x04, 0, -1, 0x08, 7, FAMILY, 0x10, 7, -1, 0x20, 0, -1)


@pytest.fixture
def place():
    """A directory that every user can reach."""
    before = os.umask(0o022)
    with TemporaryDirectory(dir="/tmp") as scratch:
        Path(scratch).chmod(0o777)
        yield Path(scratch)
    os.umask(before)


@contextmanager
def as_user(user):
    groups = os.getgroups()
    os.setgroups([FAMILY])
    os.setresgid(user, user, 0)
    os.setresuid(user, user, 0)
    try:
        yield
    finally:
        os.setresuid(0, 0, 0)
        os.setresgid(0, 0, 0)
        os.setgroups(groups)


def get(source, target, options=None, *, watch=lambda: None, **how):
    root, blocks = build(source, options or SourceOptions())
    with TreeWriter(target, overwrite=True, **how) as writer:
        for event in run(read_tree(root), lambda ref: blocks[ref.cid].data):
            writer.write(event)
            watch()
        writer.commit()
    return [each.path for each in writer.screen.refusals]


def access(path):
    status = path.stat()
    return oct(status.st_mode), status.st_uid, status.st_gid, {each: os.getxattr(path, each) for each in os.listxattr(path)}


def folder(path):
    """A folder of USER, with files that are private, executable, shared or another user's."""
    names = ["acl/plain", "family/theirs", "listed", "run.sh", "tax"]
    write_files(path, dict.fromkeys(names, b"old"))
    (path / "plain").mkdir()
    for each in path, *path.rglob("*"):
        os.chown(each, USER, USER)
    os.chown(path / "family", USER, FAMILY)
    os.chown(path / "family/theirs", OTHER, FAMILY)
    for name, bits in ("", 0o2755), ("family", 0o2770), ("family/theirs", 0o660), ("run.sh", 0o755), ("tax", 0o600):
        (path / name).chmod(bits)
    os.setxattr(path / "listed", ACCESS, ACL)
    os.setxattr(path / "acl", DEFAULT, ACL)
    return names


@pytest.mark.parametrize("key", [b"", b"key"])
@pytest.mark.parametrize("user", [0, USER])
def test_owners_modes_and_acls_are_as_after_cp(place, user, key):
    folder(place / "cp")
    names = [*folder(out := place / "out"), "new", "acl/new", "acl/sub/new", "family/new", "family/sub/new", "plain/sub/new"]
    source = write_files(place / "in", dict.fromkeys(names, b"new data"))
    subprocess.run(["chmod", "-R", "a+w", source], check=True)  # a new file's mode then depends only on its folder
    for command in ["mkdir", "acl/sub"], ["cp", "-r", f"{source}/.", "."]:  # cp would apply the umask despite a default ACL
        subprocess.run(command, cwd=place / "cp", user=user, group=user, extra_groups=[FAMILY], check=True)
    with as_user(user):
        get(source, out, resume_key=key)
        for name in "tax", "family/theirs":
            get(source / name, out / name, resume_key=key)
    assert files_in(out) == files_in(source)
    for path in out.rglob("*"):
        assert access(path) == access(place / "cp" / path.relative_to(out)), path


@pytest.mark.parametrize("part", ["", "tax"])
def test_a_private_file_is_private_while_it_is_written(place, part):
    def watch():
        seen.update(mode(each) & 0o077 for each in out.rglob("*") if each.is_file())

    seen = set()
    source = write_files(place / "in", {"tax": b"new"})
    (write_files(out := place / "out", {"tax": b"old"}) / "tax").chmod(0o400)
    get(source / part, out / part, watch=watch)
    assert seen == {0} and mode(out / "tax") == 0o400 and files_in(out) == {"tax": b"new"}


def test_a_stored_mode_wins_but_the_owner_and_the_folders_group_stay(place):
    folder(out := place / "out")
    source = write_files(place / "in", {"tax": b"new", "family/sub/new": b"new"})
    (source / "tax").chmod(0o640)
    get(source, out, BOTH)
    assert access(out / "tax")[:3] == (oct(stat.S_IFREG | 0o640), USER, USER)
    assert (mode(out / "family/sub"), (out / "family/sub/new").stat().st_gid) == (0o2755, FAMILY)


def test_set_id_bits_go_and_other_hard_links_keep_the_old_bytes(place):
    out = write_files(place / "out", {"program": b"old"})
    (out / "program").chmod(0o6755)
    (place / "snapshot").hardlink_to(out / "program")
    get(write_files(place / "in", {"program": b"new"}), out)
    assert (mode(out / "program"), (place / "snapshot").read_bytes()) == (0o755, b"old")


def test_what_a_user_may_not_change_is_named_and_the_rest_is_delivered(place):
    names = folder(out := place / "out")
    source = write_files(place / "in", dict.fromkeys([*names, "plain/new"], b"new"))
    for name in "run.sh", "listed", "plain":
        os.chown(out / name, OTHER, OTHER)
    (out / "listed").chmod(0o444)
    (out / "tax").chmod(0o400)
    with as_user(USER):
        with pytest.raises(DDSError, match="3 conflicts"):
            get(source, out)
        assert set(files_in(out / "acl").values()) == {b"old"}
        assert get(source, out, keep_going=True) == ["listed", "plain/new", "run.sh"]
    assert [name for name, data in sorted(files_in(out).items()) if data == b"old"] == ["listed", "run.sh"]
