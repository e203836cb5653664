"""A home's upgrade in progress, written before money moves so that the next run can finish it after a crash."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import msgspec

from dds import platforms
from dds.primitives.errors import CorruptError, UnavailableError
from dds.storage.disk.fileops import FileOps, close_locked, disk_errors, write_atomic


@dataclass(frozen=True, slots=True)
class Handover:
    """What must hold once `segment` has moved to another contract. Levels, not amounts: restoring them twice is safe."""

    segment: bytes
    source: bytes
    target: bytes
    end_epoch: int  # it stays paid until then
    source_escrow: int  # the escrow left for the source's other segments
    target_escrow: int  # what the target had, plus this segment's share of the source's escrow
    moved_max: int  # bounds either transfer, in case the owner has used the contracts since
    term_epochs: int  # the target's term
    renews: bool


class UpgradeJournal:
    def __init__(self, home: Path) -> None:
        self.path = home / "upgrade.json"

    @contextmanager
    def locked(self) -> Iterator[None]:
        """
        Raises:
            UnavailableError: another process is upgrading.
        """
        with disk_errors("locking the upgrade journal"):
            descriptor = platforms.open(self.path.with_suffix(".lock"), os.O_RDWR | os.O_CREAT, 0o600)
        try:
            try:
                platforms.lock(descriptor)
            except BlockingIOError:
                raise UnavailableError("the daemon or another command is upgrading now", hint="follow it: dds list") from None
            yield
        finally:
            close_locked(descriptor)

    def read(self) -> Handover | None:
        with disk_errors(f"reading {self.path}"):
            try:
                return msgspec.json.decode(self.path.read_bytes(), type=Handover)
            except FileNotFoundError:
                return None
            except msgspec.DecodeError:
                raise CorruptError(f"{self.path} is damaged", hint="remove it, then check the terms in: dds list") from None

    def write(self, handover: Handover) -> None:
        write_atomic(self.path, msgspec.json.encode(handover))

    def clear(self) -> None:
        with disk_errors(f"removing {self.path}"):
            self.path.unlink()
            FileOps().sync_directory(self.path.parent)
