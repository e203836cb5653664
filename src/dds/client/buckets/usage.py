"""Reports the size of each bucket, and its unfinished multipart uploads."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from dds.protocol.buckets.view import PARTS_MAX, View
from dds.wire.buckets import Upload


@dataclass(frozen=True, slots=True)
class OpenUpload:
    key: str
    id: str
    size_bytes: int
    active_ms: int  # when it was created, or got its last part


@dataclass(frozen=True, slots=True)
class Usage:
    name: str
    objects: int
    size_bytes: int  # each copy counts, although copies share their data
    uploads: list[OpenUpload]


def usage_of(view: View, bucket: str) -> Usage:
    """Reads every row of the bucket."""
    objects, size, after = 0, 0, ""
    while (page := view.list(bucket, after=after)).items:
        objects, size, after = objects + len(page.items), size + sum(found.size for _, found in page.items), page.last
    return Usage(bucket, objects, size, [describe(view, bucket, each) for each in uploads_of(view, bucket)])


def uploads_of(view: View, bucket: str) -> Iterator[Upload]:
    after = after_id = ""
    while uploads := view.uploads(bucket, after=after, after_id=after_id).items:
        yield from uploads
        after, after_id = uploads[-1].key, uploads[-1].id


def describe(view: View, bucket: str, upload: Upload) -> OpenUpload:
    parts = view.parts(bucket, upload.key, upload.id, limit=PARTS_MAX).items
    active_ms = max((upload.created_ms, *(part.modified_ms for part in parts)))
    return OpenUpload(upload.key, upload.id, sum(part.size for part in parts), active_ms)
