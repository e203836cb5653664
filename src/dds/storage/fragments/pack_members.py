"""Finds the manifests that a store holds as members of packs (wire/pack_manifest.py), and orders them among the others.

The tables are derived, and manifest_anchors.py keeps them current. Source: docs/spec/manifest.md, "Packs".
"""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from dds.primitives.cid import CID
from dds.primitives.errors import CorruptError, FormatError
from dds.primitives.hashing import sha256
from dds.storage.fragments.index import Index
from dds.storage.fragments.manifest_fallbacks import name_range
from dds.storage.fragments.manifest_index import Rank
from dds.storage.fragments.manifest_order import parse_stored
from dds.storage.fragments.reader import MANIFESTS_READ_MAX, FragmentReader
from dds.wire.manifest import Manifest
from dds.wire.pack_manifest import expand_member, member_contents


class Ranked(NamedTuple):
    manifest: Manifest
    raw: bytes
    rank: Rank


def file_members(index: Index, name: tuple[bytes, bytes], manifest: Manifest | None) -> None:
    """Update a changed manifest's members (None: deleted), under the writer's lock. `name` is its content and publisher."""
    db = index.db
    for (pack,) in db.execute("DELETE FROM pack_manifests WHERE cid = ? AND publisher = ? RETURNING id", name).fetchall():
        db.execute("DELETE FROM pack_members WHERE manifest = ?", (pack,))
    with suppress(FormatError):  # one that came with a segment is not checked on arrival
        if manifest is not None and (contents := member_contents(manifest)):
            pack = db.execute("INSERT INTO pack_manifests(cid, publisher) VALUES (?, ?)", name).lastrowid
            rows = sorted((content, pack, number) for number, content in enumerate(contents))
            db.executemany("INSERT OR IGNORE INTO pack_members VALUES (?, ?, ?)", rows)


def is_member(index: Index, content: CID, publisher: bytes) -> bool:
    query = "SELECT 1 FROM pack_members JOIN pack_manifests ON id = manifest WHERE content = ? AND publisher = ?"
    return index.db.execute(query, (content, publisher)).fetchone() is not None


def members(store: FragmentReader, content: CID, limit: int, seed: bytes = b"", publisher: bytes | None = None) -> list[Ranked]:
    """Return the object's manifest from each publisher's newest pack that has it, with the pack's rank. A damaged pack is
    skipped. `limit` and `seed` are as in `FragmentReader.manifests`.

    Raises:
        StorageError
    """
    query = (
        "SELECT ifnull(rank, 0), publisher, cid, number, max(created_ms) FROM pack_members "
        "JOIN pack_manifests ON id = manifest JOIN manifests USING(cid, publisher) "
        "LEFT JOIN manifest_ranks USING(cid, publisher) "
        "WHERE content = ? AND publisher = ifnull(?, publisher) GROUP BY publisher ORDER BY 1 DESC LIMIT ?"
    )
    rows = store.query(query, (content, publisher, MANIFESTS_READ_MAX))
    return _read(store, content, [row[:4] for row in rows], limit, seed)


def _superseded(store: FragmentReader, content: CID, limit: int, seed: bytes) -> list[Ranked]:
    """Return the object's fallbacks, and its members of packs where a publisher has several. Beyond `limit`, those with
    a live share are preferred, then the oldest.
    """
    query = (
        "WITH packed AS (SELECT cid, publisher, number FROM pack_members JOIN pack_manifests ON id = manifest "
        "WHERE content = ?) SELECT ifnull(rank, 0), publisher, cid, number FROM (SELECT * FROM packed "
        "WHERE publisher IN (SELECT publisher FROM packed GROUP BY 1 HAVING count(*) > 1) "
        "UNION ALL SELECT cid, publisher, NULL FROM manifests WHERE cid BETWEEN ? AND ?) "
        "CROSS JOIN manifests m USING(cid, publisher) LEFT JOIN manifest_ranks USING(cid, publisher) "
        "ORDER BY 1 DESC, NOT EXISTS(SELECT 1 FROM manifest_anchors a CROSS JOIN holds USING(segment) "
        "WHERE a.cid = m.cid AND a.publisher = m.publisher AND released_ms IS NULL), created_ms LIMIT ?"
    )
    return _read(store, content, store.query(query, (content, *name_range(content), MANIFESTS_READ_MAX)), limit, seed)


def _read(
    store: FragmentReader, content: CID, rows: list[tuple[int, bytes, CID, int | None]], limit: int, seed: bytes
) -> list[Ranked]:
    """Each row is a rank, a publisher, a name in the store and, for a pack, the member's number."""
    found = []
    for rank, signer, name, number in sorted(rows, key=lambda row: (-row[0], sha256(seed + row[1])))[:limit]:
        with suppress(FormatError):  # the pack was replaced, and is not indexed again yet
            if (raw := store.manifest_of(name, signer)) and (manifest := parse_stored(raw)):
                signed = (manifest, raw) if number is None else expand_member(manifest, number)
                found.append(Ranked(*signed, Rank(rank)))
    return [each for each in found if each.manifest.content == content]


def highest_between(store: FragmentReader, low: CID, high: CID) -> list[tuple[bytes, CID]]:
    """Return each publisher with its highest ContentID in this range, in packs or not; the best ranked publishers first."""
    query = (
        "SELECT publisher, max(content) FROM (SELECT content, cid, publisher FROM pack_members JOIN pack_manifests "
        "ON id = manifest WHERE content BETWEEN ?1 AND ?2 UNION ALL SELECT cid, cid, publisher FROM manifests "
        "WHERE cid BETWEEN ?1 AND ?2) LEFT JOIN manifest_ranks USING(cid, publisher) "
        "GROUP BY publisher ORDER BY avg(ifnull(rank, 0)) DESC LIMIT ?3"
    )
    return [(publisher, CID(content)) for publisher, content in store.query(query, (low, high, MANIFESTS_READ_MAX))]


def all_manifests(store: FragmentReader, content: CID, limit: int, seed: bytes = b"") -> list[bytes]:
    """As `FragmentReader.manifests`, including members of packs. Superseded manifests fill the remaining places."""
    preferred = []
    try:
        preferred = _preferred(store, content, limit, seed)
    except CorruptError:
        if not _superseded(store, content, limit, seed):
            raise
    others = [each for each in _superseded(store, content, limit, seed) if each.raw not in preferred][: limit - len(preferred)]
    others.sort(key=lambda each: (-each.manifest.dag_bytes, -each.manifest.created_ms))
    return [*preferred, *(each.raw for each in others)]


def _preferred(store: FragmentReader, content: CID, limit: int, seed: bytes) -> list[bytes]:
    """A publisher may have one in a pack, and one outside."""
    if not (found := members(store, content, limit, seed)):
        return store.manifests(content, limit, seed)
    with suppress(CorruptError):
        for raw in store.manifests(content, limit, seed):
            if (manifest := parse_stored(raw)) is not None:
                found.append(Ranked(manifest, raw, store.manifest_rank(content, manifest.publisher)))
    ranks = {each.manifest.publisher: each.rank for each in sorted(found, key=lambda each: each.rank)}  # the highest
    if len(found) > limit:
        found.sort(key=lambda each: (-ranks[each.manifest.publisher], sha256(seed + each.manifest.publisher)))
    ordered = sorted(
        found[:limit], key=lambda each: (-ranks[each.manifest.publisher], -each.manifest.dag_bytes, -each.manifest.created_ms)
    )
    return list(dict.fromkeys(each.raw for each in ordered))
