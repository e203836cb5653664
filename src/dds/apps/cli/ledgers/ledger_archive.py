"""A ledger archive: a growing file of blocks and events that outlasts the host's retention window.

    FILE              one line per block, as `dds ledger export` writes it, with the block's events
    FILE.checkpoint   the state before the first block, unless that is the ledger's first

An incomplete last line is ignored, and rewritten by the next call.
Source: docs/manual/engines.md, "Archives".
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import msgspec

from dds import platforms
from dds.apps.cli.ledgers.ledger_blocks import block_line
from dds.apps.cli.ledgers.ledger_replay import Copy, Watch
from dds.apps.cli.ledgers.placement_replay import LINE_BYTES_MAX, Exported, Hex
from dds.engines.checkpoints import buckets_of
from dds.ledger.checkpoint import open_index
from dds.ledger.events import Event
from dds.ledger.genesis import Genesis, hash_of
from dds.ledger_client.results import LedgerEvent
from dds.primitives.errors import ConfigError, FormatError, InputError
from dds.storage.disk.fileops import FILE_MODE, disk_errors
from dds.storage.ledger_state.checkpoint_file import CheckpointFile
from dds.wire.codec import decode, encode, in_words
from dds.wire.ledger_api import BlockReply, open_head
from dds.wire.ledger_checkpoint import HEAD_PART, INDEX_PART

CHECKPOINT_SUFFIX: Final = ".checkpoint"
_BEGINNING: Final = b'{"height"'
_TAIL_BYTES: Final = 1 << 20  # read at once, from the end, to find the last line


class _Row(msgspec.Struct, frozen=True):
    seq: int
    tx: Hex
    by: str
    event: Hex


class _Line(msgspec.Struct, frozen=True):
    """The fields that an archive adds to an exported block."""

    height: int
    last_seq: int = -1  # the last event up to this block; -1 if the file has none
    events: tuple[_Row, ...] = ()


@dataclass(frozen=True, slots=True)
class End:
    """A file's last block, last event, and size up to there. At most an incomplete line follows."""

    height: int = 0
    seq: int = 0
    size: int = 0


@dataclass(frozen=True, slots=True)
class Archive:
    """Blocks and events in a file."""

    path: Path

    @property
    def blocks(self) -> Exported:
        return Exported(self.path)

    @property
    def checkpoint(self) -> Path:
        """The checkpoint before the first block, for a file that does not start at the genesis."""
        return self.path.with_name(self.path.name + CHECKPOINT_SUFFIX)

    def first_height(self) -> int:
        """
        Raises:
            InputError: the file has no blocks.
        """
        line = next(self._lines(), None)
        if line is None:
            raise InputError(f"{self.path} has no blocks")
        return line.height

    def copy(self, watch: Watch | None = None) -> Copy:
        """Return the ledger's state before the first block.

        Raises:
            InputError: the file does not start at the genesis, and its checkpoint is missing or wrong.
        """
        genesis, first = self.blocks.genesis(), self.first_height()
        if first == 1:
            return Copy(genesis, watch)
        try:
            return _copy_of(CheckpointFile(self.checkpoint), genesis, first, watch)
        except (ConfigError, FormatError) as error:
            raise InputError(
                f"{self.path} starts at block {first:,}, and the state before it is unavailable: {error.message}",
                hint=f"keep {self.checkpoint.name} in the same directory",
            ) from None

    def end(self) -> End:
        """
        Raises:
            InputError: the file is not an archive.
        """
        line, size = _last_line(self.path)
        if not line:
            return End()
        last = _decoded(self.path, line)
        if last.last_seq < 0:
            raise InputError(
                f"{self.path} has blocks without their events", hint="give 'dds ledger archive' a new file, not an export"
            )
        return End(last.height, last.last_seq, size)

    def events(self, **filters: Any) -> Iterator[LedgerEvent]:
        """List the events that match all filters (as in LedgerClient.events), oldest first."""
        for line in self._lines():
            for row in line.events:
                event = _event(self.path, line.height, row)
                if all(_value(event, name) == wanted for name, wanted in filters.items()):
                    yield event

    def append(self, lines: Sequence[str], size: int) -> int:
        """Write after the first `size` bytes, and return the file's new size."""
        raw = "".join(line + "\n" for line in lines).encode()
        flags = os.O_RDWR | os.O_CREAT
        with disk_errors(f"writing {self.path}"), os.fdopen(platforms.open(self.path, flags, FILE_MODE), "r+b") as file:
            file.truncate(size)
            file.seek(size)
            file.write(raw)
            file.flush()
            os.fsync(file.fileno())
        return size + len(raw)

    def _lines(self) -> Iterator[_Line]:
        try:
            with self.path.open("rb") as file:
                while line := file.readline(LINE_BYTES_MAX):
                    yield _decoded(self.path, line)
        except OSError as error:
            raise InputError(f"cannot read {self.path}: {error.strerror}") from None


def _copy_of(file: CheckpointFile, genesis: Genesis, first: int, watch: Watch | None) -> Copy:
    head, _ = open_head(file.part(HEAD_PART), genesis.network)
    if (head.height, head.genesis_hash) != (first - 1, hash_of(genesis)):
        raise FormatError(f"{file.path} has the state at block {head.height:,} of {head.network}")
    checkpoint = open_index(file.part(INDEX_PART), head.root)
    return Copy.at(genesis, head, checkpoint, buckets_of(checkpoint, file), watch)


def archived_line(block: BlockReply, events: Sequence[LedgerEvent], last_seq: int, genesis: bytes = b"") -> str:
    """A block with its events."""
    rows = [{"seq": each.seq, "tx": each.tx_id.hex(), "by": each.tx_name, "event": encode(each.event).hex()} for each in events]
    return json.dumps({**json.loads(block_line(block, genesis)), "last_seq": last_seq, "events": rows})


def _last_line(path: Path) -> tuple[bytes, int]:
    """Return the last complete line, and the offset of its end."""
    try:
        with path.open("rb") as file:
            at = size = file.seek(0, os.SEEK_END)
            tail = b""
            while at and tail.count(b"\n") < 2:  # the end of the last line, and of the one before
                before, at = at, max(0, at - _TAIL_BYTES)
                file.seek(at)
                tail = file.read(before - at) + tail
    except FileNotFoundError:
        return b"", 0
    except OSError as error:
        raise InputError(f"cannot read {path}: {error.strerror}") from None
    if size and b"\n" not in tail and not tail.startswith(_BEGINNING):
        raise InputError(f"{path} is not a ledger archive")
    whole = tail.rfind(b"\n") + 1
    return tail[:whole].rstrip(b"\n").rpartition(b"\n")[2], at + whole


def _decoded(path: Path, line: bytes) -> _Line:
    try:
        return msgspec.json.decode(line, type=_Line)
    except msgspec.DecodeError as error:
        raise InputError(f"{path} is not a ledger archive: {in_words(error)}") from None


def _event(path: Path, height: int, row: _Row) -> LedgerEvent:
    try:
        return LedgerEvent(row.seq, height, bytes.fromhex(row.tx), row.by, decode(bytes.fromhex(row.event), Event))
    except FormatError as error:
        raise InputError(f"{path}, block {height}: {error.message}") from None


def _value(event: LedgerEvent, name: str) -> object:
    return event.tx_id if name == "tx_id" else getattr(event.event, name)
