"""Lookups and listings in a bucket index. No I/O: the rows are passed in."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, Protocol, TypeVar

from dds.protocol.buckets.errors import NoSuchBucket, NoSuchKey, NoSuchUpload
from dds.protocol.buckets.listing import AFTER_ALL, Page, list_page, rows_under
from dds.wire import buckets as wire
from dds.wire.buckets import Bucket, Object, Pack, Part, Piece, Totals, Upload, decode, text_bytes

T = TypeVar("T")
PAGE_ITEMS_MAX: Final = 1000
PARTS_MAX: Final = 10_000


class Rows(Protocol):
    def get(self, key: bytes) -> bytes | None: ...

    def scan(self, start: bytes, stop: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """The first rows with start <= key < stop."""


class View:
    """Lookups raise NoSuchBucket, NoSuchKey or NoSuchUpload."""

    def __init__(self, rows: Rows) -> None:
        self._rows = rows

    def setting(self, name: str) -> bytes | None:
        return self._rows.get(wire.SETTING + text_bytes(name))

    def settings(self, prefix: str = "") -> dict[str, bytes]:
        return {key[1:].decode(): value for key, value in self._under(wire.SETTING + text_bytes(prefix))}

    def settings_under(self, prefix: str, after: str = "") -> Iterator[tuple[str, bytes]]:
        """Yield the rest of each name, in order and beyond `after`, with its value. The index may be changed meanwhile."""
        base = wire.SETTING + text_bytes(prefix)
        rows = rows_under(self._rows.scan, base, base + text_bytes(after) + b"\0")
        return ((key[len(base) :].decode(), value) for key, value in rows)

    def buckets(self) -> dict[str, Bucket]:
        return {key[1:].decode(): decode(Bucket, value) for key, value in self._under(wire.BUCKET)}

    def bucket(self, name: str) -> Bucket:
        found = self._find(Bucket, wire.bucket_key(name))
        if found is None:
            raise NoSuchBucket(f"there is no bucket {name[:100]!r}")
        return found

    def head(self, bucket: str, key: str) -> Object:
        found = self._find(Object, wire.object_key(bucket, key))
        if found is None:
            self.bucket(bucket)
            raise NoSuchKey(f"bucket {bucket!r} has no object {key[:100]!r}")
        return found

    def upload(self, bucket: str, key: str, upload_id: str) -> Upload:
        found = self._find(Upload, wire.upload_key(bucket, f"{key}\0{upload_id}"))
        if found is None:
            self.bucket(bucket)
            raise NoSuchUpload(f"there is no upload {upload_id[:100]!r} for this key: it may have been completed or aborted")
        return found

    def totals(self) -> Totals:
        return self._find(Totals, wire.TOTALS) or Totals()

    def piece(self, piece: bytes) -> Piece | None:
        return self._find(Piece, wire.PIECE + piece)

    def pack(self, content: bytes) -> Pack | None:
        return self._find(Pack, wire.PACK + content)

    def packs(self) -> dict[bytes, Pack]:
        return {key[1:]: decode(Pack, value) for key, value in self._under(wire.PACK)}

    def pieces(self) -> Iterator[tuple[bytes, Piece]]:
        """The index may be changed during the iteration."""
        return ((key[1:], decode(Piece, value)) for key, value in self._under(wire.PIECE))

    def parts(self, bucket: str, key: str, upload_id: str, after: int = 0, limit: int = PAGE_ITEMS_MAX) -> Page[Part]:
        self.upload(bucket, key, upload_id)
        start, limit = wire.part_key(upload_id, min(max(after, 0), PARTS_MAX) + 1), min(max(limit, 0), PARTS_MAX)
        rows = self._rows.scan(start, wire.part_key(upload_id) + AFTER_ALL, limit + 1)
        parts = [decode(Part, value) for _, value in rows[:limit]]
        return Page(parts, [], len(rows) > limit, str(parts[-1].number) if parts else "")

    def uploads(
        self,
        bucket: str,
        prefix: str = "",
        delimiter: str = "",
        after: str = "",
        after_id: str = "",
        limit: int = PAGE_ITEMS_MAX,
    ) -> Page[Upload]:
        """Sorted by key, then by age. Without `after_id`, all uploads of the key `after` are skipped."""
        self.bucket(bucket)
        marker = text_bytes(after) + (b"\0" + (text_bytes(after_id) or AFTER_ALL) if after else b"")
        page = list_page(self._rows.scan, wire.upload_key(bucket, ""), prefix, delimiter, marker, min(limit, PAGE_ITEMS_MAX))
        return Page([decode(Upload, value) for _, value in page.items], page.prefixes, page.is_truncated, page.last)

    def list(
        self, bucket: str, prefix: str = "", delimiter: str = "", after: str = "", limit: int = PAGE_ITEMS_MAX
    ) -> Page[tuple[str, Object]]:
        """In the order of UTF-8 bytes. Common prefixes count toward `limit`, and `after` may be one."""
        self.bucket(bucket)
        base = wire.object_key(bucket, "")
        page = list_page(self._rows.scan, base, prefix, delimiter, text_bytes(after), min(limit, PAGE_ITEMS_MAX))
        return Page([(key, decode(Object, value)) for key, value in page.items], page.prefixes, page.is_truncated, page.last)

    def _find(self, kind: type[T], key: bytes) -> T | None:
        raw = self._rows.get(key)
        return None if raw is None else decode(kind, raw)

    def _under(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        return rows_under(self._rows.scan, prefix)
