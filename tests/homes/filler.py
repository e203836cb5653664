"""Leaves the fragments of logs' anchors out of a stored home, and puts them back: they do not compress, but follow from a key.

Each file is identified by the SHA-256 of what the old program wrote, so it comes back byte for byte or not at all.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator, Sequence
from pathlib import Path

from dds.content.anchors import anchor_blocks
from dds.erasure.geometry import Geometry, stripe_shapes
from dds.erasure.stripes import encode_stripe
from dds.storage.fragments.image import build_image
from dds.wire.segment import CODEC_PLAIN, IndexEntry, encode_index

LIST_NAME = "filler.json"

Anchor = tuple[str, int, int, int]  # the log's public key in hex, its room, k and m


def _images(anchors: Sequence[Anchor]) -> Iterator[tuple[str, bytes]]:
    for public, room_bytes, k, m in anchors:
        data, entries = bytearray(), []
        for block in anchor_blocks(bytes.fromhex(public), room_bytes):
            entries.append(IndexEntry(block.cid, len(data), len(block.data), len(block.data), CODEC_PLAIN))
            data += block.data
        data += encode_index(entries)
        at = 0
        for shape in stripe_shapes(Geometry(k, m), len(data)):
            for fragment in encode_stripe(shape, bytes(data[at : at + shape.data_bytes])).fragments:
                image = build_image(fragment)
                raw = image.tables + bytes(image.data)
                yield hashlib.sha256(raw).hexdigest(), raw
            at += shape.data_bytes


def remove(home: Path, anchors: Sequence[Anchor]) -> None:
    known, files = {digest for digest, _ in _images(anchors)}, dict[str, list[str]]()
    for path in sorted(home.rglob("*.frag")):
        if (digest := hashlib.sha256(path.read_bytes()).hexdigest()) in known:
            files.setdefault(digest, []).append(str(path.relative_to(home)))
            path.unlink()
    (home / LIST_NAME).write_text(json.dumps({"anchors": anchors, "files": files}))


def restore(home: Path) -> list[Path]:
    """Returns the files."""
    listed = json.loads((home / LIST_NAME).read_text())
    left, written = listed["files"], []
    for digest, raw in _images(listed["anchors"]):
        for name in left.pop(digest, ()):
            (home / name).write_bytes(raw)
            written.append(home / name)
    assert not left, "the filler or the format of fragments has changed"
    return written
