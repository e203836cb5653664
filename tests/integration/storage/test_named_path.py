"""What is named on a command line is followed and read, and `dds cid` says what a put of it gives."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from threading import Thread

import pytest

from dds.apps.cli.common import exits
from dds.apps.cli.content.cid import check_paths
from dds.apps.cli.main import run
from dds.primitives.errors import InputError
from dds.storage.trees.named_path import own_descriptor, readable
from dds.storage.trees.source import build_stream
from dds.storage.trees.source_types import SourceOptions
from tests.support.descriptors import descriptors
from tests.support.patience import HANG_S

HELLO = "bafkreifzjut3te2nhyekklss27nh3k72ysco7y32koao5eei66wof36n5e"  # "hello world", as Kubo names it
DDS = f"{sys.executable} -m dds.apps.cli.main"


def cid_of_path(path: object, capsys: pytest.CaptureFixture[str]) -> str:
    assert run(["cid", str(path)]) == exits.OK
    return capsys.readouterr().out.strip()


def write_to(path: Path) -> Thread:
    """Somebody else who writes into a named pipe, and waits for a reader."""
    writer = Thread(target=path.write_bytes, args=(b"hello world",))
    writer.start()
    return writer


def test_a_link_gives_the_content_id_of_what_it_leads_to(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "file").write_bytes(b"hello world")
    (tmp_path / "link").symlink_to("file")
    (tmp_path / "link-to-link").symlink_to("link")
    assert cid_of_path(tmp_path / "link-to-link", capsys) == HELLO


def test_a_path_is_found_however_the_disk_stores_its_letters(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    composed, decomposed = "é/ü", "e\u0301/u\u0308"  # as a keyboard gives them, and as files come from a Mac
    for stored, typed in ((composed, decomposed), (decomposed, composed)):
        file = tmp_path / str(len(stored)) / stored
        file.parent.mkdir(parents=True)
        file.write_bytes(b"hello world")
        assert cid_of_path(tmp_path / str(len(stored)) / typed, capsys) == HELLO
    assert run(["cid", str(tmp_path / "à")]) == exits.BAD_INPUT


def test_a_named_pipe_is_read_to_its_end(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    os.mkfifo(tmp_path / "pipe")
    writer = write_to(tmp_path / "pipe")
    assert cid_of_path(tmp_path / "pipe", capsys) == HELLO
    writer.join()


def _pipe() -> int:
    read, write = os.pipe()
    os.write(write, b"hello world")
    os.close(write)
    return read


def _socket() -> int:
    ours, theirs = socket.socketpair()
    ours.sendall(b"hello world")
    ours.close()
    return theirs.detach()


def _file_read_halfway() -> int:
    """As a shell leaves it behind: `(read line; dds cid /dev/stdin) < file`."""
    with tempfile.TemporaryFile() as file:
        descriptor = os.dup(file.fileno())
    os.write(descriptor, b"line\nhello world")
    os.lseek(descriptor, 5, os.SEEK_SET)
    return descriptor


@pytest.mark.parametrize("opened", [_pipe, _socket, _file_read_halfway])
@pytest.mark.parametrize("directory", ["/dev/fd", "/proc/self/fd"])
def test_an_open_descriptor_is_read_from_where_it_stands(
    opened: Callable[[], int], directory: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    descriptor = opened()
    try:
        (tmp_path / "link").symlink_to(f"{directory}/{descriptor}")
        assert own_descriptor(tmp_path / "link") == descriptor
        assert cid_of_path(tmp_path / "link", capsys) == HELLO
    finally:
        os.close(descriptor)


def test_a_shell_may_hand_a_command_s_output_over_by_any_of_its_ways() -> None:
    script = f"{DDS} cid <(printf 'hello world'); printf 'hello world' | {DDS} cid /dev/stdin"
    done = subprocess.run(["bash", "-c", script], capture_output=True, text=True, timeout=HANG_S, check=True)
    assert done.stdout == f"{HELLO}\n{HELLO}\n"


def test_what_cannot_be_stored_is_named_before_anything_is_done(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("dangling").symlink_to("gone")
    Path("file").write_bytes(b"x")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("sock")
        for path, told in {
            "dangling": "dangling is a broken symbolic link: gone does not exist",
            "sock": "sock is a socket",
            "/dev/null": "/dev/null is a device",
            "/dev/fd/9999": "/dev/fd/9999 is not open",
            "gone": "no such file or directory: gone",
            "": "a path is empty",
            "file/x": "cannot read file/x: Not a directory",
        }.items():
            with pytest.raises(InputError, match=f"^{told}"):
                check_paths(["file", path])
    with pytest.raises(InputError, match="only once"):
        check_paths(["-", "/dev/stdin"])
    for command in ("cid", "put"):
        assert run(["--home", "none", command, "file", "dangling"]) == exits.BAD_INPUT
        out, err = capsys.readouterr()
        assert (out, err.startswith("dds: dangling is a broken symbolic link")) == ("", True)


def test_a_stream_that_was_opened_is_closed_again(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    before = descriptors()
    writer = write_to(tmp_path / "pipe")
    with readable(tmp_path / "pipe") as source:
        assert not isinstance(source, Path)
        writer.join()
        assert build_stream(source, SourceOptions(), lambda block, position: None).content_bytes == 11
    assert descriptors() <= before


def test_a_file_of_proc_is_a_stream_and_an_empty_file_is_not(tmp_path: Path) -> None:
    (tmp_path / "empty").touch()
    with readable(tmp_path / "empty") as source:
        assert source == tmp_path / "empty"
    with readable(Path("/proc/version")) as source:
        assert not isinstance(source, Path)
        assert source.read() == Path("/proc/version").read_bytes()
