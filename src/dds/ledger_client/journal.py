"""An on-disk journal of transactions with unknown outcomes, so that an interrupted program can resume safely.

    DIR/<account>-<random>.txs     [sent ms, transactions as signed]; held by flock(2) while its program lives

Decides what is recorded, and for how long an equal request counts as a retry. sender.py determines the outcomes. An invalid
file was never completed, so its transactions were never sent.

Source: docs/manual/money.md, "Interrupted payments".
"""

from __future__ import annotations

import os
import secrets
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from dds import platforms
from dds.primitives.errors import ConfigError, FormatError
from dds.primitives.ids import id_text
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.disk.fileops import FileOps, close_locked
from dds.storage.homes.home import private_directory
from dds.wire.codec import Message, decode, encode
from dds.wire.ledger_api import SUBMIT_BYTES_MAX

REPEAT_MS_MAX: Final = 20 * 3_600_000  # after this an equal request may be new, such as a daily payment
KEPT_MS_MAX: Final = 24 * 3_600_000  # for a record that nobody adopts, unless it is of a payment
_FILE_MODE: Final = 0o600


class Record(Message, frozen=True):
    sent_ms: int
    txs: list[bytes]

    @property
    def age_ms(self) -> int:
        return abs(wall_clock_ms() - self.sent_ms)


class Journal:
    """One account's journal in one program. Writes are synced, and take a few ms each."""

    def __init__(self, directory: Path, account: bytes) -> None:
        self._directory, self._name = directory, id_text(account)
        self._path: Path | None = None
        self._descriptor = -1
        self.is_open = False  # a sent transaction has an unknown outcome

    def note(self, txs: Sequence[bytes]) -> None:
        """Record transactions before they are sent, replacing the settled ones. If the disk fails, they are sent unrecorded."""
        self.is_open = True
        with suppress(OSError, ConfigError):
            if self._path is None:
                self._create()
            os.ftruncate(self._descriptor, 0)
            platforms.pwritev(self._descriptor, [encode(Record(wall_clock_ms(), list(txs)))], 0)
            platforms.sync_file(self._descriptor)

    def settle(self) -> None:
        """Mark the outcomes as known. The file stays until `close`, because the caller has not been told yet."""
        self.is_open = False

    def close(self) -> None:
        """Forget what is settled, and leave the rest for the next program."""
        if self._path is not None:
            if not self.is_open:
                self._path.unlink(missing_ok=True)
            close_locked(self._descriptor)
            self._path = None

    def has_left(self) -> bool:
        """Whether there may be something to `adopt`."""
        return self._path is None and any(self._left())

    def _left(self) -> Iterator[Path]:
        return self._directory.glob(f"{self._name}-*.txs")

    def adopt(self, is_wanted: Callable[[bytes], bool], is_payment: Callable[[bytes], bool]) -> Record | None:
        """Take over the one transaction that another program left with an unknown outcome. A payment may be of any age."""
        for path in sorted(self._left()) if self._path is None else ():
            with suppress(OSError):  # deleted meanwhile, or its program is still running
                descriptor = platforms.open(path, os.O_RDWR)
                if self._take_over(path, descriptor, is_wanted, is_payment):
                    self._path, self._descriptor, self.is_open = path, descriptor, True
                    return _parsed(descriptor)
                os.close(descriptor)
        return None

    def _take_over(
        self, path: Path, descriptor: int, is_wanted: Callable[[bytes], bool], is_payment: Callable[[bytes], bool]
    ) -> bool:
        try:
            platforms.lock(descriptor)
        except OSError:
            return False
        record = _parsed(descriptor)
        if len(record.txs) == 1 and (record.age_ms < REPEAT_MS_MAX or is_payment(record.txs[0])):
            return is_wanted(record.txs[0]) and path.exists()
        if record.age_ms > KEPT_MS_MAX:
            path.unlink(missing_ok=True)
        return False

    def _create(self) -> None:
        """Give the file its name only once it is locked, so that nobody takes it for abandoned."""
        private_directory(self._directory)
        path = self._directory / f"{self._name}-{secrets.token_hex(8)}.txs"
        new = path.with_suffix(".new")
        self._descriptor = platforms.open(new, os.O_RDWR | os.O_CREAT | os.O_EXCL, _FILE_MODE)
        platforms.lock(self._descriptor, wait=True)
        new.rename(path)
        FileOps().sync_directory(self._directory)  # or a power cut could lose the file
        self._path = path


def _parsed(descriptor: int) -> Record:
    try:
        return decode(platforms.pread(descriptor, SUBMIT_BYTES_MAX, 0), Record, max_bytes=SUBMIT_BYTES_MAX)
    except FormatError:
        return Record(0, [])
