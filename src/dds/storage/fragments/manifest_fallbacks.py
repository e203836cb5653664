"""Keeps a publisher's superseded manifests as *fallbacks*, because their segments may be paid for longer than the newest's.

A fallback is an ordinary row of the store under a derived name in place of its ContentID. So it is journaled, scrubbed,
counted, reconciled and handed on like any manifest. commit.py decides which manifest is preferred.
Source: docs/spec/manifest.md, "Fallbacks".
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple, TypeVar

from dds.primitives.cid import CID
from dds.primitives.hashing import sha256
from dds.storage.disk.checksum import crc32
from dds.storage.fragments import journal
from dds.storage.fragments.index import Blob, Index
from dds.storage.fragments.manifest_index import Rank, raise_rank, rank_of
from dds.storage.fragments.manifest_order import named_segments, parse_stored
from dds.storage.fragments.writer import Draft
from dds.wire.api import MANIFESTS_PER_REPLY_MAX
from dds.wire.manifest import Manifest

T = TypeVar("T")
ReadBack = Callable[[Blob], bytes | None]

FALLBACKS_MAX: Final = MANIFESTS_PER_REPLY_MAX - 1  # per object and publisher
_MARK: Final = b"\xffold"  # no CID starts like this, so these names are never announced
_CONTENT_BYTES: Final = 24  # with the mark and the segments' hash, a name is as long as a ContentID
_SEGMENTS_BYTES: Final = 8


class _Fallback(NamedTuple):
    manifest: Manifest
    raw: bytes


def is_fallback(name: bytes) -> bool:
    return name.startswith(_MARK)


def name_range(content: bytes) -> tuple[bytes, bytes]:
    """Return the bounds of the names of an object's fallbacks."""
    prefix = _MARK + sha256(content)[:_CONTENT_BYTES]
    return prefix, prefix + b"\xff" * _SEGMENTS_BYTES


def fallback_rows(index: Index, content: bytes, publisher: bytes) -> dict[CID, Blob]:
    query = "SELECT cid, pack, at, length, crc FROM manifests WHERE cid BETWEEN ? AND ? AND publisher = ?"
    return {CID(row[0]): Blob(*row[1:]) for row in index.db.execute(query, (*name_range(content), publisher)).fetchall()}


def set_aside(index: Index, draft: Draft[T], preferred: bytes | None, raw: bytes | None, rank: Rank, read: ReadBack) -> None:
    """Draft keeping the manifest `raw`, which lost to `preferred`, and deleting the fallbacks that are of no use any more.
    None stands for a damaged manifest.
    """
    best, loser = parse_stored(preferred), parse_stored(raw)
    if raw is None or loser is None or (best is not None and _segments(best) == _segments(loser)):
        return
    held = _readable(index, loser.content, loser.publisher, read)
    name = CID(name_range(loser.content)[0] + sha256(b"".join(sorted(_segments(loser))))[:_SEGMENTS_BYTES])
    is_new = name not in held or _order(loser) > _order(held[name].manifest)
    candidates = {each: fallback.manifest for each, fallback in held.items()} | ({name: loser} if is_new else {})
    kept = _worth_keeping(index, best, candidates)
    draft.operations += [journal.DropManifest(each, loser.publisher) for each in held if each not in kept]
    if is_new and name in kept:
        _write(index, draft, name, _Fallback(loser, raw), rank)


def promote(index: Index, draft: Draft[T], content: CID, publisher: bytes, read: ReadBack) -> bool:
    """Draft replacing the publisher's preferred manifest by its best fallback. Returns whether it has one."""
    if held := _readable(index, content, publisher, read):
        name = max(held, key=lambda each: _order(held[each].manifest))
        _write(index, draft, content, held[name], rank_of(index.db, name, publisher))
        draft.operations.append(journal.DropManifest(name, publisher))
    return bool(held)


def _worth_keeping(index: Index, best: Manifest | None, candidates: dict[CID, Manifest]) -> list[CID]:
    """Those with a share here that may outlive `best`. Beyond the limit, those in the trash go first, then the newest: a copy
    that has outlasted many others is the likeliest to be prepaid.
    """
    useful = []
    for name, manifest in candidates.items():
        is_covered = best is not None and best.dag_bytes >= manifest.dag_bytes and _segments(best) <= _segments(manifest)
        released = [at_ms is not None for segment in _segments(manifest) for _, _, at_ms in index.holds_of(segment)]
        if released and not is_covered:
            useful.append((all(released), -manifest.dag_bytes, manifest.created_ms, name))
    return [each[-1] for each in sorted(useful)[:FALLBACKS_MAX]]


def _readable(index: Index, content: CID, publisher: bytes, read: ReadBack) -> dict[CID, _Fallback]:
    raws = {name: read(blob) for name, blob in fallback_rows(index, content, publisher).items()}
    return {name: _Fallback(manifest, raw) for name, raw in raws.items() if raw and (manifest := parse_stored(raw))}


def _write(index: Index, draft: Draft[T], name: CID, fallback: _Fallback, rank: Rank) -> None:
    manifest, raw = fallback
    draft.noted |= raise_rank(index.db, name, manifest.publisher, rank)
    at = draft.add_blob(raw)
    draft.operations.append(journal.Manifest(name, manifest.publisher, manifest.created_ms, at, len(raw), crc32(raw)))


def _segments(manifest: Manifest) -> set[bytes]:
    return set(named_segments(manifest))


def _order(manifest: Manifest) -> tuple[int, int]:
    return manifest.dag_bytes, manifest.created_ms
