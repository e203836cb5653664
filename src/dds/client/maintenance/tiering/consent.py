"""A publisher's side of automatic tiering: its budget, and its consent for each segment, given and withdrawn.

Decides which segments get a consent and with which wait. The holders do the moving (node/tiering.py).
Source: docs/spec/tiering.md, "Automatic tiering".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.upkeep import upkeep
from dds.client.maintenance.repair.segment import open_stored
from dds.client.objects.home_terms import HomeNeeds, all_contents, needs_of_home
from dds.client.payment.books import read_books
from dds.client.replicated.heads.anchors import is_anchor
from dds.client.results import Progress
from dds.client.revoked import require_current
from dds.client.transfer.restripe import restripe
from dds.client.write.widening import named_encoding
from dds.erasure.geometry import ARCHIVE_CLASS, Geometry, stripe_shapes
from dds.ledger import tiering
from dds.ledger.records import MOVE_BUDGETS, MoveBudget, Segment, Tiering
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.lanes import read_lanes
from dds.placement.roles import ASN, SSN
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, InputError, UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.money import MILLION
from dds.protocol.archive import Lanes, class_in, geometry_of
from dds.protocol.popularity import DAY_MS
from dds.protocol.terms import LedgerSnapshot
from dds.protocol.tiering import ARCHIVED_BYTES_MIN, patience
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.wire.ledger import BATCH_MAX, AllowMoves, ForbidMoves, SetMoveBudget
from dds.wire.segment import EncodingRecord

ARCHIVE_RENT_PPM: Final = MILLION  # unless the publisher says otherwise, archiving never raises the rent
NO_WAIT: Final = "no policy rule or archive_after_days archives it; pass --after"
AUTOMATIC: Final = "it moves to the archive and back automatically"
SHARED: Final = "it shares a segment with another object that is not to be archived"
NOT_YET: Final = "the archive cannot take it yet"
FEWER_NINES: Final = "it would have fewer nines on the {} nodes"


@dataclass(slots=True)
class Consents:
    """The outcome of enabling automatic tiering."""

    allowed: list[CID] = field(default_factory=list)  # objects whose segments all have a consent
    left: dict[CID, str] = field(default_factory=dict)  # the others, with the reason
    failed: dict[CID, DDSError] = field(default_factory=dict)  # may succeed later
    read_bytes: int = 0
    waits_for: str = ""  # why the archive cannot take some segment with a new consent yet


@dataclass(frozen=True, slots=True)
class AutoTiering:
    """A home's automatic tiering. `archive`: that class's geometry, if config.toml fixes one. `home_days`: its
    `archive_after_days`.
    """

    network: Network
    catalog: Catalog
    ledger: LedgerClient
    archive: Geometry | None
    home_days: int
    progress: Callable[[Progress], None] = lambda progress: None

    async def budget(self) -> MoveBudget | None:
        """Return the move budget, or None if it was never set."""
        return await self.ledger.find(MOVE_BUDGETS, self.network.key.public)

    async def set_budget(self, amount: int | None, archive_rent_ppm: int | None = None) -> None:
        """Set the move budget. An argument of None keeps its current value."""
        await require_current(self.ledger, self.network.key.public)
        before = await self.budget() or MoveBudget(archive_rent_ppm=ARCHIVE_RENT_PPM)
        limit = before.archive_rent_ppm if archive_rent_ppm is None else archive_rent_ppm
        await self.ledger.submit(self.network.key, SetMoveBudget(before.pool if amount is None else amount, limit))

    @upkeep
    async def allow(self, contents: Collection[CID] = (), after_epochs: int | None = None) -> Consents:
        """Consent to moves of these objects, or of all. A segment is read only when it gets its first consent.

        `after_epochs` overrides their policy rules, config.toml and earlier consents.
        """
        chosen, needs = await self._needs(contents)
        segments = {segment: None for content in chosen for segment in needs.get(content, ())}
        books = await read_books(self.ledger, self.network.key.public, segments)
        consented = {each for each in segments if (own := own_consent(books.segments[each], books)) and own.after_epochs}
        if contents:
            needs = {**needs, **await self._neighbours(segments.keys() - (consented if after_epochs is None else set()))}
        users = _users(needs)
        days = await asyncio.to_thread(self._days, [*needs])
        waits = {content: -(-each * DAY_MS // books.params.epoch_ms) for content, each in days.items()}
        waits |= {} if after_epochs is None else dict.fromkeys(chosen, after_epochs)
        done, outcomes = Consents(), dict[SegmentID, str | DDSError]()
        lanes = await read_lanes(self.ledger) if consented or any(waits.values()) else Lanes([], [])
        for segment_id in segments:
            wanted = [waits[user] for user in users[segment_id]]
            try:
                if segment_id in consented and (after_epochs is None or not all(wanted)):
                    outcomes[segment_id] = await self._refresh(segment_id, books, lanes, done)
                elif not all(wanted):
                    outcomes[segment_id] = SHARED
                else:
                    outcomes[segment_id] = await self._allow(segment_id, books, lanes, max(wanted), done)
            except DDSError as error:
                outcomes[segment_id] = error
        for content in chosen:
            _note(done, content, None if content not in needs else [outcomes[each] for each in needs[content]], waits)
        return done

    async def allow_new(self, content: CID) -> list[str]:
        """Consent for a newly stored object, if there is a budget. Returns notes for its put, which succeeds anyway."""
        try:
            budget = await self.ledger.find(MOVE_BUDGETS, self.network.key.public)
            if budget is None or not budget.pool:
                return []
            if await asyncio.to_thread(lambda: not self.catalog.content(content) and self.catalog.posts.get(content)):
                raise InputError("it is in the log of small objects; 'dds tier auto' packs and includes it")
            done = await self.allow([content])
            why = done.failed[content].message if done.failed else done.left.get(content, "")
            if not why and done.waits_for:
                return [AUTOMATIC, f"{NOT_YET}: {done.waits_for}"]
        except DDSError as error:
            why = error.message
        return [] if why == NO_WAIT else [f"not under automatic tiering: {why}" if why else AUTOMATIC]

    @upkeep
    async def allow_again(self, segment_id: SegmentID, after_epochs: int) -> str:
        """Restore the consent of a segment that this home has re-encoded. Returns the reason if that is impossible."""
        books = await read_books(self.ledger, self.network.key.public, [segment_id])
        return await self._allow(segment_id, books, await read_lanes(self.ledger), after_epochs, Consents())

    async def forbid(self, contents: Collection[CID] = ()) -> int:
        """Withdraw the consent for these objects, or for all. Returns the number of segments that had one."""
        await require_current(self.ledger, self.network.key.public)
        chosen, needs = await self._needs(contents)
        if unknown := [content for content in contents if content not in needs]:
            raise UnavailableError(f"the manifest of {cid_text(unknown[0])} is unavailable", hint="try again later")
        segments = {segment for content in chosen for segment in needs.get(content, ())}
        books = await read_books(self.ledger, self.network.key.public, segments)
        allowed: list[bytes] = sorted(segment_id for segment_id, entry in books.segments.items() if own_consent(entry, books))
        for at in range(0, len(allowed), BATCH_MAX):
            await self.ledger.submit(self.network.key, ForbidMoves(allowed[at : at + BATCH_MAX]))
        return len(allowed)

    async def _needs(self, contents: Collection[CID]) -> tuple[list[CID], HomeNeeds]:
        """Return the chosen objects and their segments."""
        notes = await asyncio.to_thread(lambda: self._notes(contents) if contents else all_contents(self.catalog))
        listed = [note.cid for note in notes if not _stays(note)]
        if foreign := set(contents).difference(note.cid for note in notes):
            raise InputError(f"{cid_text(min(foreign))} was not put from this home", hint="see: dds tier status")
        if staying := set(contents).difference(listed):
            raise InputError(
                f"{cid_text(min(staying))} keeps a site's address, a log or the catalog", hint="leave it in its class"
            )
        return list(contents) or listed, await needs_of_home(self.network, self.catalog, notes, wanted=contents)

    async def _neighbours(self, segments: Collection[SegmentID]) -> HomeNeeds:
        """Return the needs of all objects that may be in these segments, since an immovable object pins those it shares."""
        users, unknown = await asyncio.to_thread(self.catalog.terms.users, segments)
        notes = await asyncio.to_thread(self._notes, set(unknown).union(*users.values()))
        return await needs_of_home(self.network, self.catalog, notes)

    def _notes(self, contents: Collection[CID]) -> list[ContentNote]:
        return [note for content in sorted(contents) if (note := self.catalog.content(content))]

    def _days(self, contents: list[CID]) -> dict[CID, int]:
        """Return each object's idle days before archiving; 0 means never."""
        notes = {content: self.catalog.content(content) for content in contents}
        return {
            content: 0
            if note is None or _stays(note)
            else patience(self.catalog.tier(content).archive_after_days, self.home_days).days
            for content, note in notes.items()
        }

    async def _refresh(self, segment_id: SegmentID, books: LedgerSnapshot, lanes: Lanes, done: Consents) -> str:
        """Keep a segment's consent and its wait, with another archive encoding if the one that it names is of no use."""
        entry = books.segments[segment_id]
        if entry is None or entry.tiering is None or not self._is_outdated(entry, entry.tiering, lanes):
            return ""
        return await self._allow(segment_id, books, lanes, entry.tiering.after_epochs, done)

    def _is_outdated(self, entry: Segment, consent: Tiering, lanes: Lanes) -> bool:
        """Whether the archive cannot take the encoding that the consent names, but could take another."""
        if entry.role == ASN or consent.boost_until:
            return False
        present = geometry_of(entry.stripes)
        if not lanes.obstacle(present, geometry_of(consent.other.stripes)):
            return False
        other = self.archive or lanes.target(present, tiering.data_bytes(entry.stripes))
        return other is not None and not lanes.obstacle(present, other)

    def _other(self, entry: Segment, lanes: Lanes) -> tuple[str, Geometry] | str:
        """Choose the class and geometry in the other lane, or explain why there is none."""
        present, data_bytes = geometry_of(entry.stripes), tiering.data_bytes(entry.stripes)
        if entry.role == ASN:
            back = lanes.target(present, data_bytes, SSN)
            return FEWER_NINES.format("storage") if back is None else (class_in(SSN, back), back)
        other = self.archive or lanes.target(present, data_bytes) or lanes.later_target(present, data_bytes)
        return FEWER_NINES.format("archive") if other is None else (ARCHIVE_CLASS, other)

    async def _allow(
        self, segment_id: SegmentID, books: LedgerSnapshot, lanes: Lanes, after_epochs: int, done: Consents
    ) -> str:
        """Give consent for one segment. Returns the reason if that is impossible, otherwise an empty string."""
        entry = books.segments[segment_id]
        own = [each.contract for each in entry.sponsors if each.contract in books.contracts] if entry is not None else []
        if entry is None or not own:
            return "this identity does not pay for it"
        if (obstacle := tiering.sponsorship_obstacle(entry, own[0])) is not None:
            return obstacle.message
        if entry.tiering is not None and entry.tiering.boost_until:
            return "" if entry.tiering.after_epochs == after_epochs else "it is boosted; run this again when that has ended"
        before = own_consent(entry, books)
        if before is not None and before.contract == own[0] and not self._is_outdated(entry, before, lanes):
            if before.after_epochs == after_epochs:
                return ""
            present, other = before.present, before.other
        else:
            if isinstance(chosen := self._other(entry, lanes), str):
                return chosen
            class_name, geometry = chosen
            stored = await open_stored(self.network, self.ledger, segment_id)
            if why := _unfit(stored.record, geometry):
                return why
            moved = await restripe(stored, class_name, geometry)
            present, other = named_encoding(self.network, stored.record), named_encoding(self.network, moved)
            done.read_bytes += stored.record.data_bytes
            self.progress(Progress("reading", done.read_bytes, None))
        await self.ledger.submit(self.network.key, AllowMoves(own[0], segment_id, present, other, after_epochs))
        if entry.role == SSN:
            done.waits_for = done.waits_for or lanes.obstacle(geometry_of(present.stripes), geometry_of(other.stripes))
        return ""


def own_consent(entry: Segment | None, books: LedgerSnapshot) -> Tiering | None:
    """Return this identity's consent to archiving or boosting the segment."""
    consent = None if entry is None else entry.tiering
    return consent if consent is not None and not consent.widens and consent.contract in books.contracts else None


def _stays(note: ContentNote) -> bool:
    """Anchors and the catalog never move: writers rely on an anchor's holders, and every restore reads the catalog."""
    return note.holds_catalog or is_anchor(note)


def _users(needs: HomeNeeds) -> dict[SegmentID, list[CID]]:
    users: dict[SegmentID, list[CID]] = {}
    for content, segments in needs.items():
        for segment_id in segments:
            users.setdefault(segment_id, []).append(content)
    return users


def _unfit(record: EncodingRecord, other: Geometry) -> str:
    """Explain why the segment cannot move to this geometry and back; empty if it can."""
    if record.data_bytes < ARCHIVED_BYTES_MIN:
        return "too small: the archive class would store full copies of it"
    if record.data_bytes > other.segment_bytes:
        return f"a segment is too large for {other}"
    return irreversible(record)


def irreversible(record: EncodingRecord) -> str:
    """Explain why a mover could not produce this encoding again; empty if it could."""
    shapes = stripe_shapes(Geometry(record.stripes[0].k, record.stripes[0].m), record.data_bytes)
    return "" if list(record.stripes) == shapes else "its stripes could not be restored after a move"


def _note(done: Consents, content: CID, outcomes: list[str | DDSError] | None, waits: Mapping[CID, int]) -> None:
    """Record one object's result from the `outcomes` of its segments, which are None if unknown."""
    if outcomes is None:
        done.left[content] = "it has ended, or its manifest is unavailable"
    elif errors := [each for each in outcomes if isinstance(each, DDSError)]:
        done.failed[content] = errors[0]
    elif reasons := [str(each) for each in outcomes if each]:
        part = f"{len(reasons)} of {len(outcomes)} segments: " if len(reasons) < len(outcomes) else ""
        done.left[content] = part + (reasons[0] if waits[content] else NO_WAIT)
    else:
        done.allowed.append(content)
