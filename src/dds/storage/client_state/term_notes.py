"""A home's records of its content's terms: when each object's term ends, and which stripes it needs.

    ends     one row a content: until when it was paid for when the ledger was asked last, and when that was new
    needs    one row a content: the stripes that it lies in, as its manifest said; void when it was put or moved since
    aheads   one row a content that its ledger renews by itself: what was to become of it when `ends` was as it says
    begun    one row a content that is being renewed: for how long, until which epoch, since when
    unregistered   one row a content that the ledger did not know when last asked, though it was paid for

These tables are part of the catalog (storage/client_state/catalog.py); older releases ignore them. They are not authoritative:
another home or an endowment may have extended a term since. `ends_soon` is for warnings only: it never waits, and returns
nothing instead of failing.
"""

from __future__ import annotations

import sqlite3
import struct
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from enum import IntEnum
from functools import partial
from pathlib import Path
from typing import Final, Protocol, TypeVar

from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.storage.disk.database import Database
from dds.storage.disk.sqlite_file import connect_read_only

T = TypeVar("T")
DAY_MS: Final = 86_400_000
SOON_MS: Final = 7 * DAY_MS  # before its end a content is warned of, or for the last SOON_PART-th of a shorter term
SOON_PART: Final = 5
NEW_TERM_PART: Final = 10  # an end that moves by more than this part of the term is that of a new one
REPEAT_MS_MAX: Final = 20 * 3_600_000  # after that an equal renewal is a new one, and not one that was cut off
ENDED_TOLD_MS: Final = 7 * DAY_MS  # and for so long after it
WARNING_PATIENCE_S: Final = 0.1  # for another process that holds the file
OWN_PREFIX: Final = "catalog/"  # names the objects that hold the catalog on the network; no file that is put has such a name
TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS ends(cid BLOB PRIMARY KEY, since_ms INT, ends_ms INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS needs(cid BLOB PRIMARY KEY, put_ms INT, moved_ms INT, segments BLOB) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS aheads(cid BLOB PRIMARY KEY, ends_ms INT, kept_ms INT, state INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS unregistered(cid BLOB PRIMARY KEY) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS begun(cid BLOB PRIMARY KEY, epochs INT, end_epoch INT, began_ms INT) WITHOUT ROWID",
)
_MOVED: Final = "coalesce((SELECT moved_ms FROM moves WHERE moves.cid = contents.cid), 0)"
_NEED: Final = struct.Struct("<32sQBB")


class Run(Protocol):
    """How the catalog runs something on its database, named for errors; `action` may be repeated whole."""

    def __call__(self, doing: str, action: Callable[[], T]) -> T: ...


@dataclass(frozen=True, slots=True)
class End:
    """Until when a content is paid for."""

    ends_ms: int
    since_ms: int  # when that was noted first: about when its term began


class Ahead(IntEnum):
    """How a content stood when its ledger, which renews by itself, was asked last."""

    PAID = 0
    GRACE = 1  # its term was over, and its repair reserve pays
    ENDED = 2


@dataclass(frozen=True, slots=True)
class Kept:
    """About until when a content goes on without anybody's doing, and how it stood then."""

    kept_ms: int
    state: Ahead = Ahead.PAID


@dataclass(frozen=True, slots=True)
class Need:
    """What a content needs of one segment: `stripes` (bit s: stripe s), each of which any k of n fragments rebuild."""

    stripes: int
    k: int
    n: int


@dataclass(frozen=True, slots=True)
class Soon:
    """What of a home ends soon, or has just ended."""

    ending: int = 0
    first_ms: int = 0  # of those that end
    ended: int = 0
    ended_ms: int = 0  # the last of those that have
    not_renewed: int = 0  # of those that the home's daemon is to keep
    grace: int = 0  # whose term is over, and whose repair reserve pays
    grace_ms: int = 0  # until when the first of them is kept
    unsure: int = 0  # that the ledger may have renewed since this home asked it
    unsure_ms: int = 0  # when the money of the first of them was to end


class TermNotes:
    """The catalog's; `run` is its own way to its database."""

    def __init__(self, db: Database, run: Run) -> None:
        self._db, self._run = db, run

    def note_end(self, cid: CID, ends_ms: int, now_ms: int) -> None:
        """The content is paid for until then."""
        self.note_ends({cid: ends_ms}, now_ms)

    def note_ends(self, ends: Mapping[CID, int], now_ms: int) -> None:
        """The same for several. A term that was not noted yet began with the put; one that is clearly later begins anew, and a
        small correction changes no beginning."""
        statement = (
            "INSERT INTO ends VALUES (:cid, min(:now, coalesce((SELECT put_ms FROM contents WHERE cid = :cid), :now)), :ends) "
            "ON CONFLICT(cid) DO UPDATE SET ends_ms = :ends, "
            "since_ms = CASE WHEN :ends - ends_ms > (ends_ms - since_ms) / :part THEN :now ELSE since_ms END"
        )
        rows = [{"cid": cid, "now": now_ms, "ends": ends_ms, "part": NEW_TERM_PART} for cid, ends_ms in ends.items()]
        self._run("recording terms", lambda: self._db.executemany(statement, rows))

    def end(self, cid: CID) -> End | None:
        """None where none was noted."""
        return self.ends([cid]).get(cid)

    def ends(self, only: Iterable[CID] | None = None) -> dict[CID, End]:
        """Of all contents, or only of these."""
        query = "SELECT cid, ends_ms, since_ms FROM ends"

        def look() -> dict[CID, End]:
            if only is None:
                rows = self._db.execute(query).fetchall()
            else:
                rows = [row for cid in only for row in self._db.execute(query + " WHERE cid = ?", (cid,))]
            return {CID(cid): End(ends_ms, since_ms) for cid, ends_ms, since_ms in rows}

        return self._run("looking up terms", look)

    def note_kept(self, kept: Mapping[CID, Kept]) -> None:
        """What is to become of contents whose ends are noted; it holds as long as those stay what they are."""
        statement = "INSERT OR REPLACE INTO aheads SELECT cid, ends_ms, ?, ? FROM ends WHERE cid = ?"
        rows = [(each.kept_ms, int(each.state), cid) for cid, each in kept.items()]
        self._run("recording renewal forecasts", lambda: self._db.executemany(statement, rows))

    def kept(self) -> dict[CID, Kept]:
        """Of those that their ledger renews by itself."""
        query = "SELECT cid, kept_ms, state FROM aheads JOIN ends USING(cid) WHERE aheads.ends_ms = ends.ends_ms"
        rows = self._run("looking up renewal forecasts", lambda: self._db.execute(query).fetchall())
        return {CID(cid): Kept(kept_ms, Ahead(state)) for cid, kept_ms, state in rows}

    def unregistered(self) -> set[CID]:
        rows = self._run("looking up terms", lambda: self._db.execute("SELECT cid FROM unregistered").fetchall())
        return {CID(cid) for (cid,) in rows}

    def note_unregistered(self, asked: Iterable[CID], unknown: set[CID]) -> None:
        """The ledger was asked about these contents, and has lost `unknown`."""
        before = self.unregistered()
        changes = {
            "INSERT OR IGNORE INTO unregistered VALUES (?)": unknown - before,
            "DELETE FROM unregistered WHERE cid = ?": before.intersection(asked) - unknown,
        }
        for statement, cids in changes.items():
            if cids:
                self._run("recording terms", partial(self._db.executemany, statement, [(cid,) for cid in cids]))

    def begin(self, ends: Mapping[CID, int], epochs: int, now_ms: int) -> None:
        """They are about to be paid for until these epochs, `epochs` longer. Who is cut off in it finds that here."""
        rows = [(cid, epochs, end_epoch, now_ms) for cid, end_epoch in ends.items()]
        statement = "INSERT OR REPLACE INTO begun VALUES (?, ?, ?, ?)"
        self._run("recording a renewal", lambda: self._db.executemany(statement, rows))

    def finish(self, cids: Iterable[CID]) -> None:
        rows = [(cid,) for cid in cids]
        self._run("recording a renewal", lambda: self._db.executemany("DELETE FROM begun WHERE cid = ?", rows))

    def begun(self, epochs: int, now_ms: int) -> dict[CID, int]:
        """Until which epoch renewals by `epochs` were to pay that began and never ended."""
        query = "SELECT cid, end_epoch FROM begun WHERE epochs = ? AND abs(? - began_ms) < ?"
        values = (epochs, now_ms, REPEAT_MS_MAX)
        return {
            CID(cid): end for cid, end in self._run("looking up renewals", lambda: self._db.execute(query, values).fetchall())
        }

    def set_needs(self, cid: CID, needs: Mapping[SegmentID, Need]) -> None:
        """What the content needs, until it is put or moved again. Of no effect where it is not this home's."""
        statement = f"INSERT OR REPLACE INTO needs SELECT cid, put_ms, {_MOVED}, ? FROM contents WHERE cid = ?"  # noqa: S608 - our own text
        self._run("recording an object's segments", lambda: self._db.execute(statement, (pack_needs(needs), cid)))

    def needs(self) -> dict[CID, dict[SegmentID, Need]]:
        """Of every content for which it is known."""
        query = (
            "SELECT contents.cid, segments FROM contents JOIN needs ON needs.cid = contents.cid "  # noqa: S608 - no foreign text
            f"AND needs.put_ms = contents.put_ms AND needs.moved_ms = {_MOVED}"
        )
        rows = self._run("looking up the segments of objects", lambda: self._db.execute(query).fetchall())
        return {CID(cid): unpack_needs(packed) for cid, packed in rows}

    def segments_beside(self, segment: SegmentID) -> list[SegmentID]:
        """What the newest content that needs this segment needs, from it on, and then the rest. Only a hint."""
        query = "SELECT segments FROM needs WHERE instr(segments, ?) ORDER BY put_ms DESC LIMIT 1"
        row = self._run("looking up the segments of an object", lambda: self._db.execute(query, (segment,)).fetchone())
        segments = [] if row is None else list(unpack_needs(row[0]))
        at = segments.index(segment) if segment in segments else 0
        return segments[at:] + segments[:at]

    def forget(self, cid: CID) -> None:
        """Inside a transaction of the catalog's."""
        for table in ("ends", "needs", "aheads", "begun", "unregistered"):
            self._db.execute(f"DELETE FROM {table} WHERE cid = ?", (cid,))  # noqa: S608 - our own names


def pack_needs(needs: Mapping[SegmentID, Need]) -> bytes:
    """As the column `needs.segments` has them."""
    return b"".join(_NEED.pack(segment, need.stripes, need.k, need.n) for segment, need in needs.items())


def unpack_needs(packed: bytes) -> dict[SegmentID, Need]:
    return {SegmentID(segment): Need(stripes, k, n) for segment, stripes, k, n in _NEED.iter_unpack(packed)}


def ends_soon(catalog_file: Path, now_ms: int) -> Soon:
    """What a home should be warned of. Nothing where there is no catalog, or another process holds it."""
    if not catalog_file.exists():
        return Soon()
    try:
        db = connect_read_only(catalog_file, patience_s=WARNING_PATIENCE_S)
        try:
            tables = {name for (name,) in db.execute("SELECT name FROM sqlite_master")}
            kept = "kept_ms, state" if "aheads" in tables else "NULL, NULL"
            join = "LEFT JOIN aheads USING(cid, ends_ms)" if "aheads" in tables else ""
            query = f"SELECT ends_ms, since_ms, {kept} FROM ends JOIN contents USING(cid) {join}"  # noqa: S608 - our own names
            query += f" WHERE name NOT GLOB '{OWN_PREFIX}*'"
            rows = db.execute(query + " AND ends_ms <= ?", (now_ms + SOON_MS,)).fetchall()
            if "aheads" in tables:  # a grace is told of however long it is
                rows += db.execute(query + " AND state = ? AND +ends_ms > ?", (Ahead.GRACE, now_ms + SOON_MS)).fetchall()
            failed = db.execute("SELECT count(*) FROM keeps WHERE problem > ''").fetchone()[0] if "keeps" in tables else 0
        finally:
            db.close()
    except sqlite3.Error:
        return Soon()
    return _soon(rows, failed, now_ms)


def _soon(rows: Iterable[tuple[int, int, int | None, int | None]], failed: int, now_ms: int) -> Soon:
    """What was to renew itself is told of before its money ends, and when that time has come without a word of the ledger's it
    has not ended for sure."""
    ending: list[int] = []
    ended: list[int] = []
    grace: list[int] = []
    unsure: list[int] = []
    for ends_ms, since_ms, kept_ms, state in rows:
        is_renewing = state in (Ahead.PAID, Ahead.GRACE)
        last_ms = max(ends_ms, kept_ms or 0) if is_renewing else ends_ms
        if last_ms <= now_ms:
            if is_renewing:
                unsure.append(last_ms)
            elif now_ms - last_ms <= ENDED_TOLD_MS:
                ended.append(last_ms)
        elif state == Ahead.GRACE and last_ms == ends_ms:
            grace.append(ends_ms)
        elif last_ms - now_ms <= soon_ms(ends_ms - since_ms):
            ending.append(last_ms)
    return Soon(
        len(ending),
        min(ending, default=0),
        len(ended),
        max(ended, default=0),
        failed,
        len(grace),
        min(grace, default=0),
        len(unsure),
        min(unsure, default=0),
    )


def soon_ms(term_ms: int) -> int:
    """How long before its end a content of such a term is warned of."""
    return min(SOON_MS, term_ms // SOON_PART)
