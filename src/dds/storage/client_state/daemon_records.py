"""The records that a home's daemon works from: the last health checks, renewal settings, and job schedules.

    health      per segment: its reachable fragments at the last health check
    keeps       per automatically renewed object: the renewal term and the last error
    deposits    per deposit for automatic renewal; they count against the monthly limit
    rounds      per daemon job: when it is due, so that a restart keeps the schedule
    manifests   per object: the manifest that this home signed, in case all nodes lose it
    privates    per private object: its kind and size, and the salt that derives its key from the home's identity
    guarded     per name of a private put, finished or not: it is published only if its owner confirms
    partials    per partly stored object; the next put invalidates the row
    unfindable  per object whose manifest no node had at the last check; the next put invalidates the row
    lacks       per degraded segment: when that was first seen, so that a restart does not postpone its repair

These tables are part of the catalog (storage/client_state/catalog.py). node/home schedules checks
and payments, and client/objects/health.py interprets the records.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.primitives.text import valid_name
from dds.storage.client_state.term_records import Need, Run, TermRecords
from dds.storage.disk.database import Database
from dds.storage.disk.sqlite_file import in_transaction

TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS health(segment BLOB PRIMARY KEY, looked_ms INT, live INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS keeps(cid BLOB PRIMARY KEY, term TEXT, paying_ms INT, problem TEXT, hint TEXT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS deposits(at_ms INT, amount INT)",
    "CREATE TABLE IF NOT EXISTS rounds(name TEXT PRIMARY KEY, due_ms INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS manifests(cid BLOB PRIMARY KEY, raw BLOB)",
    "CREATE TABLE IF NOT EXISTS privates(cid BLOB PRIMARY KEY, salt BLOB, kind TEXT, size INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS guarded(name BLOB PRIMARY KEY) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS hooked(segment BLOB PRIMARY KEY) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS indexed_rows(segment BLOB PRIMARY KEY, bits BLOB) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS partials(cid BLOB PRIMARY KEY, put_ms INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS unfindable(cid BLOB PRIMARY KEY, put_ms INT) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS lacks(segment BLOB PRIMARY KEY, since_ms INT) WITHOUT ROWID",
)


@dataclass(frozen=True, slots=True)
class HealthRecord:
    """A health check of an object's worst segment: `live` of its `n` fragments were found, and any `k` rebuild it."""

    looked_ms: int
    live: int
    k: int
    n: int


@dataclass(frozen=True, slots=True)
class RenewalSetting:
    """The setting to renew an object whenever its term nears its end."""

    term: str  # as for 'dds renew --term'
    paying_ms: int = 0  # start of a payment whose outcome is not recorded yet
    problem: str = ""  # why it could not be renewed
    hint: str = ""


@dataclass(frozen=True, slots=True)
class Private:
    """`kind` and `size_bytes` describe the plaintext."""

    salt: bytes
    kind: str
    size_bytes: int


def look_of(needs: Mapping[SegmentID, Need] | None, live: Mapping[SegmentID, int], now_ms: int) -> HealthRecord | None:
    """Return the health of the object's worst segment. None if its segments are unknown, or if a segment that may be the worst
    has no known holder.
    """
    known = [(live[segment], need) for segment, need in (needs or {}).items() if segment in live]
    if not known:
        return None
    held, need = min(known, key=lambda each: each[0] - each[1].k)
    if len(known) < len(needs or {}) and held >= need.k:
        return None
    return HealthRecord(now_ms, min(need.n, held), need.k, need.n)


class DaemonRecords:
    """Owned by the catalog, which passes in `run` for database access."""

    def __init__(self, db: Database, run: Run) -> None:
        self._db, self._run = db, run

    # Health checks

    def note_health(self, live: Mapping[SegmentID, int], now_ms: int) -> None:
        """Record the reachable fragments of these segments, which gives the health of every object in them."""

        def note() -> None:
            self._db.executemany("REPLACE INTO health VALUES (?, ?, ?)", [(each, now_ms, live[each]) for each in live])
            self._db.execute("DELETE FROM health WHERE NOT EXISTS (SELECT 1 FROM segment_users WHERE segment = health.segment)")

        if live:
            self._db.write("recording content health", note)

    def looks(self, only: Iterable[CID] | None = None) -> dict[CID, HealthRecord]:
        """Return each object's last known health, dated by the oldest check among its segments."""
        only = None if only is None else list(only)
        needs = TermRecords(self._db, self._run).needs(only)
        segments = {segment for each in needs.values() for segment in each}
        rows = self._run("looking up content health", lambda: self._db.rows_of("SELECT * FROM health", "segment", segments))
        when, live = {row[0]: row[1] for row in rows}, {row[0]: row[2] for row in rows}
        return {
            cid: look
            for cid, each in needs.items()
            if (look := look_of(each, live, min((when[at] for at in each if at in when), default=0)))
        }

    # Automatic renewal

    def keep(self, cids: Iterable[CID], term: str) -> None:
        """Renew these objects from now on, `term` at a time. Clears earlier errors, but not a payment in progress."""
        rows = [(cid, term) for cid in cids]
        statement = (
            "INSERT INTO keeps VALUES (?, ?, 0, '', '') "
            "ON CONFLICT(cid) DO UPDATE SET term = excluded.term, problem = '', hint = ''"
        )
        self._run("recording renewal settings", lambda: self._db.executemany(statement, rows))

    def keep_no_more(self, cids: Iterable[CID]) -> None:
        rows = [(cid,) for cid in cids]
        self._run("recording renewal settings", lambda: self._db.executemany("DELETE FROM keeps WHERE cid = ?", rows))

    def kept(self, only: Iterable[CID] | None = None) -> dict[CID, RenewalSetting]:
        rows = self._run("looking up renewal settings", lambda: self._db.rows_of("SELECT * FROM keeps", "cid", only))
        return {CID(cid): RenewalSetting(*row) for cid, *row in rows}

    def note_paying(self, cids: Iterable[CID], now_ms: int) -> None:
        """Record the start of a payment; if the record is still there later, the outcome is unknown. A power loss may undo it,
        which is safe because a reboot takes longer than the ledger needs to settle.
        """
        rows = [(now_ms, cid) for cid in cids]
        self._run("recording a payment", lambda: self._db.executemany("UPDATE keeps SET paying_ms = ? WHERE cid = ?", rows))

    def note_paid(self, problems: Mapping[CID, tuple[str, str]]) -> None:
        """Record each payment's outcome as (problem, hint); both are empty on success."""
        rows = [(problem, hint, cid) for cid, (problem, hint) in problems.items()]
        statement = "UPDATE keeps SET paying_ms = 0, problem = ?, hint = ? WHERE cid = ?"
        self._run("recording a payment", lambda: self._db.executemany(statement, rows))

    def count_deposit(self, amount: int, limit: int, now_ms: int, window_ms: int) -> int:
        """Record and return the part of `amount` that `limit` allows within `window_ms`. Negative amounts are refunds."""

        def count() -> int:
            self._db.execute("DELETE FROM deposits WHERE abs(? - at_ms) >= ?", (now_ms, window_ms))
            spent: int = self._db.execute("SELECT coalesce(sum(amount), 0) FROM deposits").fetchone()[0]
            if granted := min(amount, max(0, limit - spent)):
                self._db.execute("INSERT INTO deposits VALUES (?, ?)", (now_ms, granted))
            return granted

        return self._run("noting a deposit", lambda: in_transaction(self._db, count))

    # Job schedules

    def due_ms(self, name: str) -> int:
        """Return 0 if the job was never scheduled."""
        query = "SELECT due_ms FROM rounds WHERE name = ?"
        row = self._run("looking up a round", lambda: self._db.execute(query, (name,)).fetchone())
        return 0 if row is None else int(row[0])

    def set_due(self, name: str, due_ms: int) -> None:
        self._run("recording a round", lambda: self._db.execute("INSERT OR REPLACE INTO rounds VALUES (?, ?)", (name, due_ms)))

    # Manifests

    def note_manifest(self, cid: CID, raw: bytes) -> None:
        statement = "INSERT OR REPLACE INTO manifests VALUES (?, ?)"
        self._run("recording a manifest", lambda: self._db.execute(statement, (cid, raw)))

    def manifest(self, cid: CID) -> bytes | None:
        """Return the signed manifest, or None if an older release put the object and it has not been fetched since."""
        query = "SELECT raw FROM manifests WHERE cid = ?"
        row = self._run("looking up a manifest", lambda: self._db.execute(query, (cid,)).fetchone())
        return None if row is None else bytes(row[0])

    def note_partial(self, cid: CID, put_ms: int | None) -> None:
        """Record that the put at this time stored only part of the content; None marks it complete."""
        self._run("recording partial content", lambda: self._db.execute("REPLACE INTO partials VALUES (?, ?)", (cid, put_ms)))

    def partials(self) -> set[CID]:
        query = "SELECT cid FROM partials CROSS JOIN contents USING(cid, put_ms)"
        return {CID(cid) for (cid,) in self._run("looking up partial content", lambda: self._db.execute(query).fetchall())}

    def note_unfindable(self, cids: Iterable[CID], among: Iterable[CID] | None = None) -> None:
        """Replace the set of objects whose manifest no node has. `among`: the objects that were checked, if not all."""
        rows = [(cid,) for cid in {*cids, *(() if among is None else self.unfindable().difference(among))}]

        def note() -> None:
            self._db.execute("DELETE FROM unfindable")
            self._db.executemany("REPLACE INTO unfindable SELECT cid, put_ms FROM contents WHERE cid = ?", rows)

        self._db.write("recording missing manifests", note)

    def unfindable(self) -> set[CID]:
        query = "SELECT cid FROM unfindable CROSS JOIN contents USING(cid, put_ms)"
        return {CID(cid) for (cid,) in self._run("looking up missing manifests", lambda: self._db.execute(query).fetchall())}

    # Private objects

    def note_private(self, cid: CID, note: Private) -> None:
        row = cid, note.salt, note.kind, note.size_bytes
        self._run("recording private content", lambda: self._db.execute("REPLACE INTO privates VALUES (?, ?, ?, ?)", row))

    def private(self, cid: CID) -> Private | None:
        return self.privates([cid]).get(cid)

    def privates(self, only: Iterable[CID] | None = None) -> dict[CID, Private]:
        rows = self._run("looking up private content", lambda: self._db.rows_of("SELECT * FROM privates", "cid", only))
        return {CID(cid): Private(*row) for cid, *row in rows}

    def guard(self, name: str) -> None:
        self._run("recording a private name", lambda: self._db.execute("REPLACE INTO guarded VALUES (?)", (os.fsencode(name),)))

    def is_guarded(self, name: str) -> bool:
        last = "SELECT cid FROM versions WHERE name = ? ORDER BY rowid DESC LIMIT 1"  # earlier releases guarded no --name
        query = f"SELECT 1 FROM guarded WHERE name IN (?, ?) UNION ALL SELECT 1 FROM privates WHERE cid = ({last})"  # noqa: S608 - our own text
        names = os.fsencode(name), os.fsencode(valid_name(name)), valid_name(name)  # the log of posts has only the second
        return bool(self._run("looking up a private name", lambda: self._db.execute(query, names).fetchone()))

    # Segments whose deduplication fingerprints a put has announced; a repair may announce only these

    def note_hooked(self, segments: Iterable[SegmentID]) -> None:
        rows = [(segment,) for segment in segments]
        self._run("recording deduplication fingerprints", lambda: self._db.executemany("REPLACE INTO hooked VALUES (?)", rows))

    def is_hooked(self, segment: SegmentID) -> bool:
        query = "SELECT 1 FROM hooked WHERE segment = ?"
        return bool(self._run("looking up deduplication fingerprints", lambda: self._db.execute(query, (segment,)).fetchone()))

    # Rows of segments whose blocks this home has made findable by their CIDs: bit r for row r

    def note_indexed(self, segment: SegmentID, bits: int) -> None:
        bits |= self.indexed(segment)
        row = segment, bits.to_bytes(-(-bits.bit_length() // 8), "little")
        self._run("recording indexed blocks", lambda: self._db.execute("REPLACE INTO indexed_rows VALUES (?, ?)", row))

    def indexed(self, segment: SegmentID) -> int:
        query = "SELECT bits FROM indexed_rows WHERE segment = ?"
        row = self._run("looking up indexed blocks", lambda: self._db.execute(query, (segment,)).fetchone())
        return 0 if row is None else int.from_bytes(row[0], "little")

    # Degraded segments

    def note_lacking(self, segments: Iterable[SegmentID], now_ms: int) -> dict[SegmentID, int]:
        """Replace the set of degraded segments, and return when each was first seen degraded."""
        rows = [(segment, now_ms) for segment in segments]

        def note() -> dict[SegmentID, int]:
            before = dict(self._db.execute("SELECT segment, since_ms FROM lacks").fetchall())
            found = {segment: min(before.get(segment, now_ms), now_ms) for segment, _ in rows}
            self._db.executemany("DELETE FROM lacks WHERE segment = ?", [(each,) for each in before if each not in found])
            self._db.executemany("INSERT OR IGNORE INTO lacks VALUES (?, ?)", rows)
            return found

        return self._run("recording degraded segments", note)

    def has_lacking(self) -> bool:
        query = "SELECT 1 FROM lacks LIMIT 1"
        return self._run("looking up degraded segments", lambda: self._db.execute(query).fetchone()) is not None

    def forget(self, cid: CID) -> None:
        """Call inside a catalog transaction."""
        for table in ("keeps", "manifests", "privates", "partials", "unfindable"):
            self._db.execute(f"DELETE FROM {table} WHERE cid = ?", (cid,))  # noqa: S608 - our own names
