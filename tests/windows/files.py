"""What differs on Windows and needs no network. It runs in Windows' Python, under Wine or not: python tests/windows/files.py"""

# ruff: noqa: PT027 - pytest is not installed there

import asyncio
import ctypes
import os
import pkgutil
import random
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from contextlib import ExitStack, chdir
from importlib import import_module
from pathlib import Path
from unittest.mock import patch

import dds
from dds import platforms
from dds.apps.cli.common import exits
from dds.content.block import Ref, UnreadBlock
from dds.content.events import CLOSE, Data, OpenDirectory, OpenFile, Symlink
from dds.platforms import windows
from dds.platforms.mounts import file_system
from dds.primitives.cid import CID
from dds.primitives.errors import DDSError, InputError
from dds.storage.disk.removal import remove
from dds.storage.homes.keyfile import create_key, load_key
from dds.storage.trees.file_cache import FileCache
from dds.storage.trees.sink import TreeWriter
from dds.storage.trees.source import build_dag, compute_cid
from dds.storage.trees.source_types import SourceOptions
from dds.transport import tls_socket

REF = Ref(CID(b""))
HANG_S = 60
CLIENT_PACKAGES = ("dds.api.", "dds.client.", "dds.gateway.", "dds.ledger_client.", "dds.apps.cli.")
POSIX_MODULES = ("dds.apps.cli.warm", "dds.client.get_all.offline")  # loaded only on such a system


def events(name, tree):
    if isinstance(tree, bytes):
        yield from (OpenFile(name, len(tree), REF), Data(tree), CLOSE)
    elif isinstance(tree, str):
        yield Symlink(name, tree.encode())
    else:
        yield OpenDirectory(name, REF)
        for entry in tree.items():
            yield from events(*entry)
        yield CLOSE


def write(tree, target, **options):
    with TreeWriter(Path(target), **options) as writer:
        for event in events(b"", tree):
            writer.write(event)
        writer.commit()


class Files(unittest.TestCase):
    def setUp(self):
        self.enterContext(chdir(self.enterContext(tempfile.TemporaryDirectory())))

    def refused(self, error, words, action, *arguments, **options):
        with self.assertRaises(error) as raised:
            action(*arguments, **options)
        assert words in raised.exception.message, raised.exception

    def test_every_module_of_the_client_loads(self):
        for found in pkgutil.walk_packages(dds.__path__, "dds."):
            if found.name.startswith(CLIENT_PACKAGES) and found.name not in POSIX_MODULES:
                import_module(found.name)

    def test_a_tree_is_written_on_a_volume_that_refuses_some_forms_of_its_path(self):
        """Only the driver's refusals are simulated. The remaining form comes from Windows, and is used."""
        final_path = windows._kernel.GetFinalPathNameByHandleW
        opened, by_device, invalid_function = 0x8, 0x2, 1  # FILE_NAME_OPENED, VOLUME_NAME_NT, ERROR_INVALID_FUNCTION

        def only_with(needed):
            def call(handle, path, size, flags):
                ctypes.set_last_error(invalid_function)
                return final_path(handle, path, size, flags) if flags & needed else 0

            return patch.object(windows._kernel, "GetFinalPathNameByHandleW", call)

        for needed in (opened, by_device):
            with self.subTest(needed), only_with(needed):
                if needed == by_device:
                    with open("probe", "wb") as probe:
                        path = windows._path_of(probe.fileno())
                    assert path.startswith("\\\\?\\GLOBALROOT\\Device\\") and path.endswith("\\probe"), path
                    if hasattr(ctypes.windll.ntdll, "wine_get_version"):
                        self.skipTest("such a path does not open under Wine")
                write({b"inner": {b"file": b"data"}}, f"out{needed}")
                assert Path(f"out{needed}/inner/file").read_bytes() == b"data"
        with only_with(0), self.assertRaises(DDSError):
            write({b"inner": {b"file": b"data"}}, "refused")
        assert not os.path.exists("refused")

    def test_names_that_windows_would_misread_write_nothing(self):
        os.mkdir("there")
        outside = os.fsencode(os.path.abspath("escaped"))
        for name in (b"..\\escaped", outside, b"C:escaped", b"a:stream", b"NUL", b"com1.txt", b"a.", b"a ", b"\xff"):
            with self.subTest(name):
                self.refused(InputError, "Windows cannot use", write, {b"first": b"1", name: b"x"}, "out")
                self.refused(InputError, "Windows cannot use", write, {name: {b"f": b"x"}}, "there", overwrite=True)
                self.refused(InputError, "Windows cannot use", write, b"x", "there", name=platforms.fsdecode(name))
                assert (os.listdir(), os.listdir("there")) == (["there"], [])

    def test_a_directory_is_on_the_same_volume_by_name_and_when_open(self):
        fd = platforms.open(".", os.O_RDONLY | platforms.O_DIRECTORY)
        try:
            assert file_system(fd).kind == file_system(Path()).kind == "ntfs"
        finally:
            os.close(fd)

    def test_the_file_cache_skips_a_file_until_it_changes(self):
        def first_block():
            blocks = []
            with FileCache(Path("cache"), backup_ms=1) as cache:
                build_dag(Path("site"), SourceOptions(), lambda block, position: blocks.append(block), cache)
            return blocks[0]

        write({b"a": {b"page": b"one"}}, "site")
        page, deadline = Path("site/a/page"), time.monotonic() + HANG_S
        while not isinstance(block := first_block(), UnreadBlock):  # until its times are no longer racy
            assert time.monotonic() < deadline
        assert block.data == b"one"
        page.write_bytes(b"two")
        assert first_block().data == b"two"

    def test_names_that_differ_only_by_case_write_nothing(self):
        for first in (b"1", {}):
            for second in (b"2", {}):
                self.refused(DDSError, "cannot tell its name from", write, {b"Readme": first, b"README": second}, "out")
        assert os.listdir() == []

    def test_a_link_to_another_machine_or_drive_is_not_created(self):
        for target in ("//localhost/share", "\\\\localhost\\share", "C:/Windows"):
            self.refused(DDSError, "relative targets", write, {b"link": target}, "out")
        assert os.listdir() == []

    def test_a_directory_is_merged_and_a_name_in_another_case_replaces_nothing(self):
        write({b"same": b"old", b"sub": {b"mine": b"1"}}, "out")
        self.refused(InputError, "would replace 'same'", write, {b"SAME": b"new"}, "out", overwrite=True)
        new = {b"same": b"new\r\n\x1a\n", b"sub": {b"more": b"2"}}
        self.refused(InputError, "already exists", write, new, "out")
        write(new, "out", overwrite=True, fsync=True)
        assert Path("out/same").read_bytes() == b"new\r\n\x1a\n"
        assert sorted(os.listdir("out/sub")) == ["mine", "more"] and len(os.listdir("out")) == 2

    def test_paths_may_be_longer_than_260_characters(self):
        write({b"d" * 100: {b"f" * 250: b"deep"}}, "out")
        assert Path("\\\\?\\" + os.path.abspath("out"), "d" * 100, "f" * 250).read_bytes() == b"deep"
        assert compute_cid(Path("out")) != compute_cid(Path("out", "d" * 100))
        assert remove(Path("out")) and os.listdir() == []

    def test_a_key_file_admits_only_its_owner(self):
        key = create_key(Path("own.key"))
        assert load_key(Path("own.key")).public == key.public
        Path("copy.key").write_bytes(Path("own.key").read_bytes())
        windows = import_module("dds.platforms.windows")
        everyone = windows.c_void_p()
        windows._security.ConvertStringSecurityDescriptorToSecurityDescriptorW(
            "D:P(A;;FA;;;WD)", 1, windows.byref(everyone), None
        )
        assert windows._security.SetFileSecurityW("copy.key", 4, everyone)
        self.refused(DDSError, "accessible to other users", load_key, Path("copy.key"))

    def test_a_lock_excludes_other_processes_but_not_their_reads(self):
        other = "import os; from dds import platforms as p; f = p.open('lock', os.O_RDWR); "
        other += "print(p.pread(f, 9, 0)); p.lock(f, shared=True)"

        def other_locks():
            done = subprocess.run([sys.executable, "-c", other], capture_output=True, timeout=HANG_S)
            assert b"b'ab'" in done.stdout and (done.returncode == 0 or b"BlockingIOError" in done.stderr), done
            return done.returncode == 0

        fd = platforms.open("lock", os.O_RDWR | os.O_CREAT)
        self.addCleanup(os.close, fd)
        platforms.pwritev(fd, [b"a", b"b"], 0)
        platforms.lock(fd)
        assert not other_locks()
        platforms.lock(fd, shared=True)
        assert other_locks()

    def test_an_idle_pipe_is_not_readable_until_it_has_data_or_ends(self):
        reading, writing = os.pipe()
        assert not platforms.wait_readable(reading, 1)
        os.write(writing, b"x"), os.close(writing)
        assert platforms.wait_readable(reading, 1) and os.read(reading, 9) == b"x" and platforms.wait_readable(reading, 1)
        os.close(reading)

    def test_more_than_512_sockets_are_watched(self):
        async def watch(stack):
            watcher, ready = platforms.readiness(asyncio.get_running_loop()), asyncio.Queue()
            sockets = [stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(600)]
            for each in sockets:
                each.bind(("127.0.0.1", 0))
                watcher.add_reader(each.fileno(), lambda each=each: ready.put_nowait((each, each.recv(9))))
            for each in random.Random(1).sample(sockets, 5):
                sockets[0].sendto(b"x", each.getsockname())
                assert await asyncio.wait_for(ready.get(), HANG_S) == (each, b"x")

        with ExitStack() as stack:
            asyncio.run(watch(stack))

    def test_a_closed_pipe_ends_a_command_quietly(self):
        reading, writing = os.pipe()
        os.close(reading)
        with open(writing, "wb") as pipe:
            done = subprocess.run(
                [sys.executable, "-m", "dds.apps.cli.main", "version"], stdout=pipe, stderr=subprocess.PIPE, check=False
            )
        assert (done.returncode, done.stderr) == (exits.BROKEN_PIPE, b""), done

    def test_a_refused_connection_is_reported(self):
        with socket.socket() as unused, self.assertRaises(ConnectionRefusedError):
            unused.bind(("127.0.0.1", 0))
            asyncio.run(asyncio.wait_for(tls_socket.connect(socket.AF_INET, unused.getsockname()), HANG_S))


if __name__ == "__main__":
    unittest.main()
