"""A witness's persistent state: the nodes that it acknowledged in an epoch, and its report.

    <epoch>.proven    26-byte entries appended as answers come; a node's last complete entry counts:
                      node number u32 | targets u16 | proven, bit i: target i (16 bytes) | CRC-32 of these
    <epoch>.report    the report as it was first signed, body only; replaced atomically, synced before anybody sees it

Sending two different reports is an offence, so a report is synced before it is sent and is resent unchanged. Acknowledgements
are not synced: losing one costs a node one vote of many.
Source: docs/spec/proofs.md, "Witnesses".
"""

from __future__ import annotations

import os
import re
import struct
from pathlib import Path
from typing import Final

from dds.primitives.errors import StorageError
from dds.storage.disk.checksum import crc32
from dds.storage.disk.fileops import DIRECTORY_MODE, FileOps, disk_errors, write_file_durably

EPOCHS_KEPT: Final = 4
REPORT_BYTES_MAX: Final = 256 << 10
PROVEN_BYTES_MAX: Final = 64 << 20
_FIELDS: Final = struct.Struct(">IH16s")
_ENTRY_BYTES: Final = _FIELDS.size + 4
_NAME: Final = re.compile(r"([0-9]{1,13})\.(proven|report)")


class WitnessLog:
    """One directory per network, since epochs differ between networks. For one process and one thread at a time."""

    def __init__(self, directory: Path, ops: FileOps | None = None) -> None:
        self._directory, self._ops = directory, ops or FileOps()
        with disk_errors("opening the witness log"):
            directory.mkdir(DIRECTORY_MODE, parents=True, exist_ok=True)

    def note_proven(self, epoch: int, number: int, asked: int, proven: int) -> None:
        """
        Raises:
            StorageError
        """
        with disk_errors("recording an audit"), self._path(epoch, "proven").open("ab") as file:
            fields = _FIELDS.pack(number, asked, proven.to_bytes(16, "big"))
            file.write(fields + crc32(fields).to_bytes(4, "big"))

    def proven(self, epoch: int) -> dict[int, tuple[int, int]]:
        """(targets, proven) by node number. A torn last entry is truncated, so that appends can continue.

        Raises:
            StorageError
        """
        raw, found = self._read(epoch, "proven", PROVEN_BYTES_MAX), {}
        whole = len(raw) // _ENTRY_BYTES * _ENTRY_BYTES
        if whole < len(raw):
            with disk_errors("repairing the witness log"):
                os.truncate(self._path(epoch, "proven"), whole)
        for at in range(0, whole, _ENTRY_BYTES):
            fields = raw[at : at + _FIELDS.size]
            if crc32(fields) == int.from_bytes(raw[at + _FIELDS.size : at + _ENTRY_BYTES], "big"):
                number, asked, proven = _FIELDS.unpack(fields)
                found[number] = asked, int.from_bytes(proven, "big")
        return found

    def keep_report(self, epoch: int, body: bytes) -> None:
        """Save the report durably.

        Raises:
            StorageError
        """
        with disk_errors("storing a report"):
            write_file_durably(self._ops, self._path(epoch, "report"), body)

    def report(self, epoch: int) -> bytes | None:
        """
        Raises:
            StorageError
        """
        return self._read(epoch, "report", REPORT_BYTES_MAX) or None

    def forget(self, epoch: int) -> None:
        """Remove what is older than EPOCHS_KEPT epochs before `epoch`."""
        with disk_errors("pruning the witness log"):
            for path in self._directory.iterdir():
                found = _NAME.fullmatch(path.name)
                if found and int(found[1]) < epoch - EPOCHS_KEPT:
                    path.unlink(missing_ok=True)

    def _path(self, epoch: int, kind: str) -> Path:
        return self._directory / f"{epoch}.{kind}"

    def _read(self, epoch: int, kind: str, bytes_max: int) -> bytes:
        path = self._path(epoch, kind)
        with disk_errors(f"reading {path.name}"):
            try:
                with path.open("rb") as file:
                    raw = file.read(bytes_max + 1)
            except FileNotFoundError:
                return b""
        if len(raw) > bytes_max:
            raise StorageError(f"{path} is larger than {bytes_max} bytes")
        return raw
