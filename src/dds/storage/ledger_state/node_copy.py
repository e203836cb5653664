"""A node's copy of the ledger: a checkpoint or the genesis, and the blocks since.

    ledger-copy/genesis.bin
    ledger-copy/N/HEIGHT.checkpoint    absent if the copy begins with the genesis
    ledger-copy/N/blocks               for each LogReply: u32 length, big endian || the reply
    ledger-copy/N/refused              the height after which the node last refused the host's blocks
    ledger-copy/state.sqlite           the state that the blocks lead to (engines/replay.py)
    ledger-copy-lost/                  the copy from before a rollback, until the node's operator accepts that

A new copy gets the next number N, and the older one stays until the new one has reached a signed head. Nothing is synced: a
torn end is dropped, and fetched again. Source: docs/spec/hosts.md, "Copies".
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds.primitives.errors import FormatError
from dds.storage.disk.fileops import disk_errors, write_atomic
from dds.storage.homes.home import private_directory
from dds.storage.ledger_state.checkpoint_file import CheckpointDirectory
from dds.wire.codec import decode, encode
from dds.wire.ledger_hosts import LOG_BYTES_MAX, LogReply

DIRECTORY_NAME: Final = "ledger-copy"
LOST_NAME: Final = "ledger-copy-lost"
LENGTH_BYTES: Final = 4


class LedgerCopy:
    """`height` and `root` are those of its last block, and `head` is the last signed head that its blocks lead to."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.shelf, self._file = directory, CheckpointDirectory(directory), directory / "blocks"
        self.base = self.height = max(self.shelf.heights(), default=0)
        self.root, self.head, self.log_bytes = b"", b"", 0
        self.base_bytes = self.shelf.path(self.base).stat().st_size if self.base else 0
        self._places: dict[int, tuple[int, int]] = {}  # of each reply, by the height before it
        with disk_errors(f"reading {self._file}"), suppress(FileNotFoundError, FormatError), self._file.open("rb") as file:
            while 0 < (length := int.from_bytes(file.read(LENGTH_BYTES), "big")) <= LOG_BYTES_MAX:
                reply = decode(file.read(length), LogReply, max_bytes=LOG_BYTES_MAX)
                if reply.after != self.height:
                    break
                self._note(reply, length)

    def append(self, reply: LogReply) -> None:
        assert reply.after == self.height
        raw = encode(reply)
        with disk_errors(f"writing {self._file}"), self._file.open("ab") as file:
            file.truncate(self.log_bytes)
            file.write(len(raw).to_bytes(LENGTH_BYTES, "big") + raw)
        self._note(reply, len(raw))

    def _note(self, reply: LogReply, length: int) -> None:
        self._places[reply.after] = self.log_bytes + LENGTH_BYTES, length
        self.height, self.root, self.head = reply.after + len(reply.blocks), reply.root, reply.head or self.head
        self.log_bytes += LENGTH_BYTES + length

    def mark_refused(self) -> None:
        if not self.has_refused():
            write_atomic(self.directory / "refused", str(self.height).encode())

    def has_refused(self) -> bool:
        """Whether the node has refused blocks after this copy's last."""
        with disk_errors(f"reading {self.directory}"), suppress(FileNotFoundError):
            return (self.directory / "refused").read_bytes() == str(self.height).encode()
        return False

    def cut(self, height: int) -> LedgerCopy:
        """Drop the replies after this block, and return what is left."""
        if height in self._places:
            with disk_errors(f"writing {self._file}"):
                os.truncate(self._file, self._places[height][0] - LENGTH_BYTES)
        return LedgerCopy(self.directory)

    def log_after(self, height: int) -> bytes | None:
        """The encoded reply that follows this block, if one does."""
        if height not in self._places:
            return None
        at, length = self._places[height]
        with disk_errors(f"reading {self._file}"), self._file.open("rb") as file:
            file.seek(at)
            return file.read(length)


class LedgerCopies:
    """`whole` is the newest copy that has reached a signed head, and `newest` the one that is being extended."""

    def __init__(self, root: Path) -> None:
        self._directory = root / DIRECTORY_NAME
        self.genesis_file = self._directory / "genesis.bin"
        self.state_file = self._directory / "state.sqlite"
        self._lost_directory = root / LOST_NAME
        self.lost = LedgerCopy(self._lost_directory / "1") if self._lost_directory.is_dir() else None
        self._copies = [LedgerCopy(self._directory / str(number)) for number in self._numbers()]

    def _numbers(self) -> list[int]:
        names = os.listdir(self._directory) if self._directory.is_dir() else ()
        return sorted(int(name) for name in names if name.isascii() and name.isdigit())

    @property
    def newest(self) -> LedgerCopy | None:
        return self._copies[-1] if self._copies else None

    @property
    def whole(self) -> LedgerCopy | None:
        return next((each for each in reversed(self._copies) if each.head), None)

    def download_path(self) -> Path:
        return private_directory(self._directory) / "fetched"

    def begin(self, base: int) -> LedgerCopy:
        """Start a copy from the checkpoint of block `base` at `download_path`, or with 0 from the genesis."""
        directory = self.download_path().with_name(str(max(self._numbers(), default=0) + 1))
        with disk_errors(f"writing {directory}"):
            private_directory(directory)
            if base:
                self.download_path().replace(CheckpointDirectory(directory).path(base))
        self._copies = [*self._copies, LedgerCopy(directory)]
        self.tidy()
        return self._copies[-1]

    def cut(self, height: int) -> None:
        """Drop the newest copy's replies after this block."""
        self._copies[-1] = self._copies[-1].cut(height)

    def set_aside(self) -> None:
        """Keep the whole copy as `lost`, unless that has a longer history already."""
        if (whole := self.whole) is None or (self.lost is not None and self.lost.height > whole.height):
            return
        self.drop_lost()
        with disk_errors(f"writing {self._lost_directory}"):
            shutil.copy(self.genesis_file, private_directory(self._lost_directory))
            self.lost = LedgerCopy(whole.directory.rename(self._lost_directory / "1"))
        self._copies = [each for each in self._copies if each is not whole]

    def drop_lost(self) -> None:
        shutil.rmtree(self._lost_directory, ignore_errors=True)
        self.lost = None

    def tidy(self) -> None:
        """Delete all but those two."""
        needless = [each for each in self._copies if each not in (self.whole, self.newest)]
        self._copies = [each for each in self._copies if each not in needless]
        for each in needless:
            shutil.rmtree(each.directory, ignore_errors=True)
