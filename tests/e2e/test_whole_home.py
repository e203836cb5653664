"""A home directory as people have it is backed up by its schedule's own command, and restored on a new machine."""

import os
import re
import shlex
import shutil
import socket
import stat
import subprocess
from contextlib import chdir
from pathlib import Path

import pytest

from tests.e2e.devnet_cli import running_devnet
from tests.e2e.typist import Machine
from tests.support.patience import HANG_S

pytestmark = pytest.mark.e2e

FURNISH = """
git config --global user.name Zoe; git config --global user.email zoe@example.org
git init -q project; cd project
printf '#!/bin/sh\\n' > run; chmod +x run; ln -s run start; echo build > .gitignore; mkdir build; echo ignored > build/out
git add .; git commit -qm first; git gc -q; cd ..
mkdir -m 700 .ssh; (umask 77; printf -- '-----BEGIN OPENSSH PRIVATE KEY-----\\n' > .ssh/id_ed25519)
mkdir -p .cache/thumbnails Documents/empty; echo small > .cache/thumbnails/1.png
echo 'Signature: 8a477f597d28d172789f06886806bc55' > .cache/CACHEDIR.TAG
echo slides > Documents/talk.key; touch -d 2001-02-03 Documents/talk.key; mkfifo .pipe
"""
LEFT_OUT = (".dds", ".cache/thumbnails", ".ssh/agent", ".pipe")


def entries(root: Path) -> dict[str, tuple]:
    found = {}
    for path in root.rglob("*"):
        name, status = str(path.relative_to(root)), path.lstat()
        if path.is_symlink():
            found[name] = (os.readlink(path),)
        elif not name.startswith(LEFT_OUT):
            found[name] = stat.filemode(status.st_mode), status.st_mtime_ns, path.is_file() and path.read_bytes()
    return found


def command_of(unit: Path) -> list[str]:
    line = re.findall(r"(?m)^ExecStart=(.*)", unit.read_text())[0]
    return [word.replace("%%", "%").replace("$$", "$") for word in shlex.split(line)]


def test_a_whole_home_is_backed_up_by_its_schedule_and_restored(tmp_path: Path) -> None:
    laptop, new = Machine(tmp_path / "zoë & co, 100% $HOME"), Machine(tmp_path / "new")
    home, keys, words = laptop.directory, tmp_path / "keys.age", tmp_path / "words"
    words.write_text("correct horse battery staple")
    with (
        running_devnet(tmp_path / "network", "--nodes", "4", "--epoch", "3600") as network,
        socket.socket(socket.AF_UNIX) as agent,
    ):
        laptop.dds.run("network", "join", network.text("network", "invite", "--gift", 100, "--yes"), "--yes")
        laptop.dds.run("key", "backup", keys, "--passphrase-file", words)
        laptop.type(FURNISH)
        with chdir(home / ".ssh"):  # the address of a socket is short
            agent.bind("agent")
        laptop.use_timers()
        shown = laptop.type("dds backup ~ --every day --exclude-caches")
        assert "quote: at most" in shown and "scheduled every day at 04:" in shown and "up to 1 ECHO" in shown
        (unit,) = (home / ".config/systemd/user").glob("*.service")
        if shutil.which("systemd-analyze"):
            laptop.type("systemd-analyze verify ~/.config/systemd/user/dds-backup-*")

        laptop.type("cd project; echo more >> run; git commit -qam second")
        bare = {"HOME": str(home), "PATH": "/usr/bin:/bin"}
        night = subprocess.run(
            command_of(unit), cwd="/", env=bare, stdin=subprocess.DEVNULL, capture_output=True, timeout=HANG_S, check=False
        )
        assert (night.returncode, night.stderr) == (0, b"")
        stored = entries(home)

        new.dds.run("key", "restore", keys, "--passphrase-file", words)
        new.dds.run("get", home.name, "-o", restored := new.directory / "restored")
        assert len(new.dds.json("versions", home.name)["versions"]) == 2
    assert entries(restored) == stored and not any(os.path.lexists(restored / each) for each in LEFT_OUT)
    assert new.type("cd restored/project; git fsck --strict 2>&1 | cat; git status --porcelain") == ""
    assert new.type("git -C restored/project --no-pager log --format=%s").split() == ["second", "first"]
