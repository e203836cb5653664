"""The last ledger head that a node has verified, the last rollback it has noticed, and which one its operator has accepted.

Two files, each replaced atomically and synced: the node writes one, the command line the other.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final, TypeVar

from dds.primitives.errors import ConfigError, FormatError
from dds.primitives.units import KIB
from dds.protocol.rollback import Rollback
from dds.storage.disk.fileops import write_atomic
from dds.wire.codec import Message, decode, encode
from dds.wire.ledger_api import Head

HEAD_FILE: Final = "ledger-head"
ACCEPTED_FILE: Final = "rollback-accepted"
FILE_BYTES_MAX: Final = 4 * KIB

M = TypeVar("M", bound=Message)


class Remembered(Message, frozen=True):
    head: Head | None = None
    rollback: Rollback | None = None


class _Accepted(Message, frozen=True):
    noticed_ms: int = 0


class HeadFile:
    """The files of the node in `root`. Methods raise ConfigError if a file is damaged or cannot be written."""

    def __init__(self, root: Path) -> None:
        self._root = root

    def exists(self) -> bool:
        return (self._root / HEAD_FILE).exists()

    def read(self) -> Remembered:
        return self._read(HEAD_FILE, Remembered)

    def write(self, remembered: Remembered) -> None:
        write_atomic(self._root / HEAD_FILE, encode(remembered))

    def accepted_ms(self) -> int:
        return self._read(ACCEPTED_FILE, _Accepted).noticed_ms

    def accept(self, rollback: Rollback) -> None:
        write_atomic(self._root / ACCEPTED_FILE, encode(_Accepted(rollback.noticed_ms)))

    def alarm(self) -> Rollback | None:
        """The last rollback, unless it was accepted."""
        rollback = self.read().rollback
        return rollback if rollback is not None and rollback.noticed_ms > self.accepted_ms() else None

    def is_alarmed(self) -> bool:
        """A damaged file also counts as an alarm."""
        try:
            return self.alarm() is not None
        except ConfigError:
            return True

    def _read(self, name: str, kind: type[M]) -> M:
        path = self._root / name
        try:
            with path.open("rb") as file:
                return decode(file.read(FILE_BYTES_MAX + 1), kind, max_bytes=FILE_BYTES_MAX)
        except FileNotFoundError:
            return kind()
        except (OSError, FormatError) as error:
            hint = (
                "the node deletes no shares until this is fixed; remove the file unless the ledger was recently restored or "
                "replaced"
            )
            raise ConfigError(f"{path} cannot be read: {error}", hint=hint) from None
