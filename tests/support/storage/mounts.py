"""Real file systems, where this user may mount them."""

import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from dds.primitives.units import MIB

SFTP_SERVER = "/usr/lib/openssh/sftp-server"


@pytest.fixture
def mount():
    def make(point, *command):
        point.mkdir(parents=True, exist_ok=True)
        if subprocess.run([*command, point], check=False).returncode:
            pytest.skip(f"this user or kernel cannot run: {command}")
        mounted.callback(subprocess.run, ["umount", "--lazy", point], check=True)
        return point

    with ExitStack() as mounted:
        yield make


@pytest.fixture
def sshfs(tmp_path, mount):
    """Mounts an empty directory at a path, which may be relative to `tmp_path`. No network is used."""
    if not (shutil.which("sshfs") and Path(SFTP_SERVER).exists()):
        pytest.skip("needs sshfs and sftp-server")
    (tmp_path / "served").mkdir()
    (tmp_path / "ssh").write_text(f"#!/bin/sh\nexec {SFTP_SERVER}\n")
    (tmp_path / "ssh").chmod(0o700)
    return lambda point: mount(tmp_path / point, "sshfs", "-o", f"ssh_command={tmp_path}/ssh", f"localhost:{tmp_path}/served")


@pytest.fixture
def exfat(tmp_path, mount):
    """An empty disk of 64 MiB."""
    if not all(map(shutil.which, ("mkfs.exfat", "mount.exfat-fuse", "losetup"))):
        pytest.skip("needs exfatprogs and exfat-fuse")
    with (tmp_path / "exfat.img").open("wb") as image:
        image.truncate(64 * MIB)
    subprocess.run(["mkfs.exfat", image.name], check=True, capture_output=True)
    attached = subprocess.run(["losetup", "--find", "--show", image.name], check=False, capture_output=True, text=True)
    if attached.returncode:
        pytest.skip("this user or kernel has no loop devices")
    device = attached.stdout.strip()
    try:
        return mount(tmp_path / "exfat", "mount.exfat-fuse", device)
    finally:
        subprocess.run(["losetup", "--detach", device], check=True)  # this takes effect when it is unmounted
