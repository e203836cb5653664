"""Chooses the objects that a listing has to load: those that match a filter, or one post for all that are alike.

Posts are alike if they need the same stripes of one segment and have the same records. They then have the same health and term,
so a listing's work in Python and on the network depends on the number of packs. Source: docs/manual/listing.md.
"""
# ruff: noqa: S608 - all statements are built from this module's own text

from __future__ import annotations

import glob
import re
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from typing import Final

from dds.primitives.cid import CID, parse_cid
from dds.primitives.errors import DDSError, InputError
from dds.primitives.ids import SegmentID
from dds.primitives.text import valid_name
from dds.primitives.units import CID_BYTES, MIB
from dds.protocol.histories import LABEL_MARK
from dds.protocol.references import Role
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.needs_index import IS_CURRENT
from dds.storage.client_state.term_records import OWN_PREFIX, Need, unpack_needs
from dds.wire.catalog import NEED

_IS_DIRECTORY: Final = "(kind = 'directory' OR cid IN (SELECT cid FROM privates WHERE kind = 'directory'))"
POSTS_SHOWN_MAX: Final = 20  # up to this many posts are never summed up
PACKED_BYTES_MAX: Final = MIB  # a larger object is not put into a pack
PATTERN_CHARS_MAX: Final = 1024
_ROWS_MAX: Final = 2**63 - 1  # SQLite's largest integer

_IS_POST: Final = f"""
length(segments) = {NEED.size} AND contents.size <= {PACKED_BYTES_MAX}
AND NOT instr(name, '/') AND contents.cid NOT IN (SELECT cid FROM wanted WHERE NOT is_plain)
AND contents.cid NOT IN (SELECT cid FROM unfindable UNION ALL SELECT cid FROM partials WHERE put_ms IS NOT NULL)
AND contents.cid NOT IN (SELECT cid FROM versions WHERE is_backup)
"""  # the parts of sites and buckets have other dependencies, and a backup has a row of its own
_ALIKE: Final = f"""
SELECT contents.cid, max(contents.put_ms), sum(coalesce(p.size, contents.size)), group_concat(hex(contents.cid), ''),
    CASE WHEN {_IS_POST} THEN segments ELSE needs.cid END AS pack
FROM needs CROSS JOIN contents ON {IS_CURRENT}
LEFT JOIN ends e ON e.cid = needs.cid LEFT JOIN aheads a ON a.cid = e.cid AND a.ends_ms = e.ends_ms
LEFT JOIN keeps k ON k.cid = needs.cid LEFT JOIN privates p ON p.cid = needs.cid
GROUP BY pack, class, name GLOB 'upload.{"[0-9a-f]" * 16}.*',
    e.ends_ms, a.kept_ms, a.state, k.term, k.problem, needs.cid IN unregistered
"""


@dataclass(frozen=True, slots=True)
class Selection:
    """Which objects to list; all conditions must hold. Raises InputError for an invalid one."""

    name: str | None = None  # every version with this name or label, or of this site; or the object with this ContentID
    pattern: str | None = None  # for the whole name, as in a shell: *, ?, [a-z] and [!a-z]
    limit: int | None = None  # only the newest

    def __post_init__(self) -> None:
        if self.limit is not None and (type(self.limit) is not int or self.limit < 1):
            raise InputError(f"the limit is {self.limit!r}", hint="give a whole number of at least 1")
        if not all(each is None or (isinstance(each, str) and "\0" not in each) for each in (self.name, self.pattern)):
            raise InputError("a name or pattern must be a string without NUL characters")
        if max(len(self.name or ""), len(self.pattern or "")) > PATTERN_CHARS_MAX:
            raise InputError("the name or pattern is too long", hint=f"use at most {PATTERN_CHARS_MAX:,} characters")

    def matches(self, name: str, kind: str = "file") -> bool:
        is_named = self.name is None or valid_name(self.name).rstrip("/") == name
        slash = "/" if kind == "directory" and (self.pattern or "").endswith("/") else ""
        return is_named and (self.pattern is None or fnmatchcase(name + slash, valid_name(self.pattern)))


EVERYTHING: Final = Selection()


@dataclass(frozen=True, slots=True)
class Alike:
    """Posts that are alike."""

    size_bytes: int
    packed: bytes  # their CIDs

    @property
    def count(self) -> int:
        return len(self.packed) // CID_BYTES

    def contents(self) -> list[CID]:
        return [CID(self.packed[at : at + CID_BYTES]) for at in range(0, len(self.packed), CID_BYTES)]


def select(catalog: Catalog, selection: Selection) -> list[CID] | None:
    """Return the matching objects, newest first, including posts that are still in the log. None stands for all."""
    if selection == EVERYTHING:
        return None
    others = _by_other_names(catalog, selection) | _by_label(catalog, selection)
    where = f"name NOT GLOB '{OWN_PREFIX}*'"
    values = dict[str, object](limit=min(selection.limit + len(others), _ROWS_MAX) if selection.limit else -1)
    if selection.name is not None:
        values["name"] = name = valid_name(selection.name).rstrip("/")
        versions = [f"x'{note.cid.hex()}'" for note in catalog.referred(Role.VERSION, glob.escape(name))]
        with suppress(DDSError):
            versions.append(f"x'{parse_cid(name).hex()}'")
        where += f" AND (name = :name OR cid IN ({', '.join(versions)}))" if versions else " AND name = :name"
    if selection.pattern is not None:
        where += (
            f" AND {_IS_DIRECTORY} AND name || '/' GLOB :pattern"
            if selection.pattern.endswith("/")
            else " AND name GLOB :pattern"
        )
        values["pattern"] = re.sub(r"\[!(.[^]]*\])", r"[^\1", valid_name(selection.pattern))
    query = f"""
    SELECT cid, put_ms FROM contents WHERE {where}
    UNION ALL SELECT cid, put_ms FROM posts WHERE {where} AND cid NOT IN (SELECT cid FROM contents)
    ORDER BY put_ms DESC, cid LIMIT :limit
    """
    found = dict(catalog.database.run("listing content", lambda: catalog.database.execute(query, values).fetchall())) | others
    return sorted(found, key=lambda cid: (-found[cid], cid))[: selection.limit]


def _by_other_names(catalog: Catalog, selection: Selection) -> dict[CID, int]:
    """Return the matches among `Catalog.other_names`, each with the time of its latest put under a matching name."""
    if selection.name is None and selection.pattern is None:
        return {}
    notes = sorted(catalog.other_names(valid_name(selection.name or "").rstrip("/")), key=lambda note: note.put_ms)
    privates = catalog.care.privates([note.cid for note in notes])
    return {note.cid: note.put_ms for note in notes if selection.matches(note.name, (privates.get(note.cid) or note).kind)}


def _by_label(catalog: Catalog, selection: Selection) -> dict[CID, int]:
    label = valid_name(selection.name or "").rstrip("/")
    histories = catalog.histories.named(label) if LABEL_MARK in label else []
    versions = [each for history in histories for each in reversed(history.versions)]
    named = replace(selection, name=None)
    return {cid: note.put_ms for cid, note in versions if named.matches(note.name, "directory" if note.is_folder else "file")}


def sum_up(catalog: Catalog) -> tuple[list[CID], dict[CID, Alike]]:
    """Return all objects, but of posts that are alike only the newest; and for each of those, the posts it stands for."""
    db = catalog.database

    def look() -> tuple[list[CID], dict[CID, Alike]]:
        with db.snapshot(), db.scanning():
            found = [(cid, pack, Alike(size, bytes.fromhex(cids))) for cid, _, size, cids, pack in db.execute(_ALIKE)]
            contents = [row[0] for row in (*found, *db.execute("SELECT cid FROM unknown_needs"))]
        packs = {pack for _, pack, each in found if each.count > 1}
        return contents, {cid: each for cid, pack, each in found if pack in packs}

    contents, alike = db.run("listing content", look)
    if sum(each.count for each in alike.values()) > POSTS_SHOWN_MAX:
        return contents, alike
    return list({*contents, *(cid for each in alike.values() for cid in each.contents())}), {}


def ambiguous_names(catalog: Catalog) -> set[str]:
    """Return the names that several objects have."""
    db = catalog.database
    owners: dict[str, set[CID]] = {}
    for note in catalog.other_names():
        owners.setdefault(note.name, set()).add(note.cid)

    def look() -> set[str]:
        for name, cid in db.rows_of("SELECT name, cid FROM contents", "name", owners):
            owners[name].add(cid)
        return {name for (name,) in db.execute("SELECT name FROM contents GROUP BY name HAVING count(*) > 1")}

    return db.run("listing content", look) | {name for name, contents in owners.items() if len(contents) > 1}


def sharers(catalog: Catalog, segments: Iterable[SegmentID], but: Collection[CID]) -> list[tuple[dict[SegmentID, Need], int]]:
    """Return the needs of the other objects in these segments, with the total size of those that have the same needs."""
    db, wanted = catalog.database, set(segments)
    query = f"SELECT segments, size FROM contents JOIN needs ON {IS_CURRENT} AND name NOT GLOB '{OWN_PREFIX}*'"
    others = {cid for users in catalog.terms.users(wanted)[0].values() for cid in users}.difference(but)
    sizes: dict[bytes, int] = {}
    for packed, size in db.run("listing content", lambda: db.rows_of(query, "contents.cid", sorted(others))):
        sizes[packed] = sizes.get(packed, 0) + size
    return [(unpack_needs(packed), size) for packed, size in sizes.items()]
