"""What is assumed of a file system is true of it. The mounts are real, where this user may make them."""

import os
import shutil
import subprocess
from contextlib import closing

import pytest

from dds.apps.cli.admin.doctor_node import check_disk_of
from dds.apps.cli.main import run
from dds.apps.cli.nodes.disks import _offered
from dds.client.checks.machine import check_disk
from dds.platforms import mounts as platform_mounts
from dds.platforms.mounts import file_system, parse_mount
from dds.primitives.errors import InputError
from dds.primitives.units import GIB, MIB
from dds.storage.fragments.disks import add_disk
from dds.storage.homes.home import Home, NodeConfig
from dds.storage.trees.overlay import ConflictChecker
from dds.storage.trees.source import compute_cid
from tests.integration.storage import test_file_cache
from tests.integration.storage.test_file_cache import build
from tests.support.network.discovery_samples import stopped_ledger
from tests.support.storage import mounts
from tests.support.storage.store_kit import open_store

clock = test_file_cache.clock
site = test_file_cache.site
mount = mounts.mount
sshfs = mounts.sshfs


@pytest.mark.parametrize(
    ("described", "disk", "shows_changes", "is_hazard"),
    [
        ("ext4 /dev/sda1", "0:7", True, False),
        ("zfs tank/media/films", "tank", True, False),
        ("tmpfs ", "0:7", True, True),
        *((f"{kind} /dev/sdb1", "0:7", False, False) for kind in ("vfat", "exfat", "fuseblk", "fuse.mergerfs", "newfs")),
        *((f"{kind} nas:/a", "nas:/a", False, True) for kind in ("nfs4", "cifs", "fuse.sshfs", "fuse.rclone", "9p")),
    ],
)
def test_a_line_of_the_mount_table_tells_the_disk_and_what_it_promises(described, disk, shows_changes, is_hazard):
    found = parse_mount(rf"36 35 0:7 / /mnt/my\040-\040disk rw shared:1 master:2 - {described} rw")
    assert found.mount_point == "/mnt/my - disk"
    assert (found.disk, found.shows_changes, bool(found.hazard)) == (disk, shows_changes, is_hazard)


def test_a_link_is_followed_and_a_covered_mount_is_passed_over(tmp_path, mount):
    inner = mount(tmp_path / "my disk/inner", "mount", "-t", "tmpfs", "none")
    outer = mount(inner.parent, "mount", "-t", "ramfs", "none")
    inner.mkdir()
    (tmp_path / "link").symlink_to(inner)
    assert file_system(tmp_path / "link")[:2] == ("ramfs", str(outer))
    assert platform_mounts._by_path(outer, outer.stat().st_dev)[:2] == ("ramfs", str(outer)), "as on macOS"


def test_files_on_sshfs_are_read_again_and_the_rest_of_the_tree_is_not(site, sshfs, monkeypatch):
    def write(data):
        (nas / "vault").write_bytes(data)
        os.utime(nas / "vault", (1_700_000_000, 1_700_000_000))

    nas = sshfs(site / "nas")
    write(b"old")
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(platform_mounts.FileSystem, "may_skip_files", lambda self, is_backup: True)
        before = build(site)[0]
        write(b"new")
        assert build(site)[0] == before, "sshfs hides the change"
    root, _, unread = build(site)
    assert root == compute_cid(site) != before and unread == 10 * MIB + 305


@pytest.mark.skipif(not shutil.which("mkfs.btrfs"), reason="needs btrfs-progs")
def test_the_space_of_two_subvolumes_counts_once(tmp_path, mount):
    with (tmp_path / "image").open("wb") as image:
        image.truncate(GIB)
    subprocess.run(["mkfs.btrfs", "-q", image.name], check=True)
    disk = mount(tmp_path / "disk", "mount", "-o", "loop", image.name)
    subprocess.run(["btrfs", "subvolume", "create", disk / "second"], check=True)
    assert disk.stat().st_dev != (disk / "second").stat().st_dev
    with pytest.raises(InputError, match="already uses the disk"):
        _offered(disk / "second", [disk])
    with open_store(disk / "store") as store:
        for place, most in (
            (disk / "second", GIB),
            (mount(tmp_path / "third", "mount", "-ttmpfs", "-osize=1g", "none"), 2 * GIB),
        ):
            add_disk(disk / "store", store.home.salt, place)
            store.home.find_disks()
            assert most / 2 < store.device_free_bytes() < most


def test_a_node_in_memory_is_warned_of(tmp_path, mount, capsys):
    home = Home(mount(tmp_path / "memory", "mount", "-t", "tmpfs", "none") / "home")
    assert run(["--home", str(home.root), "node", "init", "--network", "net", "--ledger", stopped_ledger()]) == 0
    assert "a restart of the machine erases it" in capsys.readouterr().err
    home.node.store_dir.mkdir(exist_ok=True)
    for check in check_disk(home), next(check_disk_of(home.node, NodeConfig("n", "net"), None)):
        assert check.grade == "warn" and "in memory" in str(check)


def test_a_node_is_not_made_in_memory_by_default(tmp_path, mount, capsys, monkeypatch):
    monkeypatch.setenv("HOME", str(memory := mount(tmp_path / "memory", "mount", "-t", "tmpfs", "none")))
    monkeypatch.delenv("DDS_HOME", raising=False)
    assert run(["node", "init", "--network", "net", "--ledger", stopped_ledger()]) == 2
    assert "--home" in capsys.readouterr().err and not Home(memory / ".dds").node.config_file.exists()


def test_a_get_sees_a_bind_mount_before_it_downloads_into_it(tmp_path, mount):
    (tmp_path / "elsewhere").mkdir()
    mount(tmp_path / "photos", "mount", "--bind", tmp_path / "elsewhere")
    fd = os.open(tmp_path, os.O_RDONLY)
    with closing(ConflictChecker(fd, "out", overwrite=True)) as checker, pytest.raises(InputError, match="different file"):
        checker.enter(b"photos")
    os.close(fd)
