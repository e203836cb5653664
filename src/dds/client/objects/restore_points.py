"""Writes and reads an identity's restore points on the ledger. What a note means is its store's matter.

Source: docs/spec/undo.md, "Restore points".
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from dds.client.discovery.network import Network
from dds.client.payment.books import find_all, read_books
from dds.ledger.notice import NOTICE_MS
from dds.ledger.params import Params
from dds.ledger.point_records import Pauses, RestorePoint, point_id, series_id
from dds.ledger.records import PARAMS, PAUSES, POINT_SERIES, RESTORE_POINTS
from dds.primitives.errors import LimitError
from dds.primitives.hashing import tagged_hash
from dds.primitives.keys import SigningKey
from dds.protocol.restoring import UndoPeriod, notice_period
from dds.protocol.terms import epoch_begins_ms
from dds.storage.homes.addresses import no_ledger
from dds.wire.ledger import MarkRestorePoint

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

NOTE_BYTES_MAX: Final = 2048
SALT_BYTES: Final = 16
TIME_BYTES: Final = 8
_NONCE: Final = bytes(12)  # every note has its own key


@dataclass(frozen=True, slots=True)
class Point:
    time_ms: int  # the writer's, within the epoch that the ledger recorded
    note: bytes
    latest_ms: int = 0  # by the ledger, so no writer can make it earlier


async def undo_period(network: Network) -> UndoPeriod:
    """The account's notice period. Raises as `RestorePoints`."""
    if (ledger := network.configured_ledger()) is None:
        return UndoPeriod(NOTICE_MS)
    books = await read_books(ledger, network.key.public, [], network.now_ms)
    return notice_period(books, await ledger.find(PAUSES) or Pauses())


class RestorePoints:
    """One series. All methods raise RemoteError or UnavailableError if the ledger is unreachable."""

    def __init__(self, network: Network, scope: str, key: SigningKey | None = None) -> None:
        self._network = network
        self._key = key or network.key
        self._secret = tagged_hash(b"dds/restore-secret/v1", self._key.seed, scope.encode())
        self._scope = tagged_hash(b"dds/restore-scope/v1", self._secret)
        self._series = series_id(self._key.public, self._scope)

    async def mark(self, note: bytes) -> None:
        """Blocks are kept for ever, so a note holds pointers and no names. Also raises LedgerRefused."""
        if (ledger := self._network.configured_ledger()) is None:
            raise no_ledger()
        if len(note) > NOTE_BYTES_MAX:
            raise LimitError(f"a restore point has at most {NOTE_BYTES_MAX:,} bytes, not {len(note):,}")
        salt = os.urandom(SALT_BYTES)
        plain = self._network.now_ms().to_bytes(TIME_BYTES, "big") + note
        sealed = salt + self._cipher(salt).encrypt(_NONCE, plain, None)
        await ledger.submit(self._key, MarkRestorePoint(self._scope, sealed))

    async def count(self) -> int:
        ledger = self._network.configured_ledger()
        series = None if ledger is None else await ledger.find(POINT_SERIES, self._series)
        return 0 if series is None else series.end - series.first

    async def newest(self) -> Point | None:
        return next(iter(await self._read(slice(-1, None))), None)

    async def read(self) -> list[Point]:
        """Return the points, oldest first. One that does not decrypt is left out."""
        return await self._read(slice(None))

    async def _read(self, which: slice) -> list[Point]:
        ledger = self._network.configured_ledger()
        if ledger is None:
            return []
        series, params = await ledger.find_many([(POINT_SERIES, self._series), (PARAMS, b"")])
        numbers: Sequence[int] = () if series is None else range(series.first, series.end)[which]
        records = await find_all(ledger, RESTORE_POINTS, [point_id(self._series, each) for each in numbers])
        if records and records[0] is not None and series.first and which.start is None:
            records[0] = replace(records[0], time_ms=1)  # older than a notice period, it stands for those that were deleted
        return [point for each in records if each is not None and (point := self._open(each, params))]

    def _open(self, record: RestorePoint, params: Params) -> Point | None:
        from cryptography.exceptions import InvalidTag

        try:
            plain = self._cipher(record.note[:SALT_BYTES]).decrypt(_NONCE, record.note[SALT_BYTES:], None)
        except InvalidTag:
            return None
        stated_ms = int.from_bytes(plain[:TIME_BYTES], "big")
        begins_ms = epoch_begins_ms(params, record.epoch)
        last_ms = begins_ms + params.epoch_ms - 1
        return Point(min(max(stated_ms, begins_ms), last_ms), plain[TIME_BYTES:], record.time_ms)

    def _cipher(self, salt: bytes) -> ChaCha20Poly1305:
        from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305  # slow to load

        return ChaCha20Poly1305(tagged_hash(b"dds/restore-note/v1", self._secret, salt))
