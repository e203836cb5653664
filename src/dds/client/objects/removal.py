"""Removes content: stops its rent and deletes the home's records of it. Data that other content needs stays paid for.

A sponsorship covers a whole segment, so a segment ends only when no remaining content needs any of its stripes. If the needs of
some remaining content are unknown, nothing is ended. Local files are never touched, and others may keep paying for their
copies. The ledger is updated before the catalog, so the home never pays for content that it has no record of.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from dds.client.objects.home_terms import HomeTerms
from dds.ledger.records import SponsorEntry
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import InputError, LedgerRefused, UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.keys import SigningKey
from dds.protocol.compaction import CompactionResult
from dds.protocol.terms import LedgerSnapshot, epoch_begins_ms, last_epoch_end, refund
from dds.runtime.dates import iso_text
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.wire.ledger import BATCH_MAX, Unsponsor

NAMED_MAX: Final = 3  # objects named in one message


@dataclass(frozen=True, slots=True)
class RemovalPlan:
    """The expected effect of a removal. Amounts are in base units."""

    contents: list[ContentNote]
    segments: int  # segments whose rent ends
    shared: int  # segments that stay paid because this home's other objects need them
    others_pay: int  # how many of `segments` other publishers also pay for, so that nodes keep them
    refund: int  # the estimated refund to the contracts' escrow
    refund_ms: int | None  # when the refund is due
    contracts: list[str]  # the classes of the refunded contracts
    unread: list[str]  # objects whose manifest is unavailable; their payments run to the end of the term
    compaction: CompactionResult | None = None  # set afterwards: compaction of the shared segments
    in_log: int = 0  # set afterwards: objects that the log's holders still serve until it is packed

    @property
    def refund_from(self) -> str | None:
        return None if self.refund_ms is None else iso_text(self.refund_ms)


@dataclass(slots=True)
class Removal:
    """One removal. Call `run` once. `found`: the state of `chosen` and of the objects that may share with them."""

    ledger: LedgerClient | None
    key: SigningKey
    catalog: Catalog
    found: HomeTerms
    chosen: Sequence[ContentNote]
    confirm: Callable[[RemovalPlan], bool] = lambda plan: True

    async def run(self, now_ms: int) -> RemovalPlan:
        """
        Raises:
            InputError: the plan was declined, and nothing has changed.
            UnavailableError: another object's segments are unknown. RemoteError: the ledger is unreachable.
        """
        books = self.found.books
        own = {segment for note in self.chosen for segment in self.found.needs.get(note.cid, ())}
        going = {note.cid for note in self.chosen}
        staying = [note for note in self.found.notes if note.cid not in going]
        # On an unpaid network, nodes keep everything.
        needed = own if books is None else needed_segments(self.found, staying, now_ms, "nothing was removed")
        elsewhere = going & await asyncio.to_thread(self.catalog.posts.packed_elsewhere)  # in a pack with another home's posts
        needed = needed.union(*(self.found.needs.get(content, ()) for content in elsewhere))
        paid = [] if books is None else sponsorships(books, own - needed)
        plan = self._plan(books, paid, 0 if books is None else len(own & needed))
        if not self.confirm(plan):
            raise InputError("nothing was removed", hint="pass --yes to confirm")
        if self.ledger is not None:
            await asyncio.to_thread(self.catalog.compaction.note_releasing, own - needed)
            await end_rent(self.ledger, self.key, paid)
        await asyncio.to_thread(self._forget, own - needed)
        return plan

    def _plan(self, books: LedgerSnapshot | None, paid: Sequence[tuple[SegmentID, SponsorEntry]], shared: int) -> RemovalPlan:
        if books is None:
            return RemovalPlan(list(self.chosen), 0, shared, 0, 0, None, [], [])
        back = others = 0
        for segment_id, entry in paid:
            segment = books.segments[segment_id]
            assert segment is not None
            back += refund(books, segment, entry)
            others += any(each.contract not in books.contracts for each in segment.sponsors)
        ends = [last_epoch_end(books, entry) for _, entry in paid]
        when = epoch_begins_ms(books.params, max(ends) + 1) if ends else None  # a node settles it then, or soon after
        names = sorted({books.contracts[entry.contract].class_name for _, entry in paid})
        unread = [note.name for note in self.chosen if note.cid not in self.found.needs]
        segments = len({segment for segment, _ in paid})
        return RemovalPlan(list(self.chosen), segments, shared, others, back, when, names, unread)

    def _forget(self, segments: set[SegmentID]) -> None:
        """Drop the records, so that a later put does not reuse unpaid segments."""
        for segment in segments:
            self.catalog.forget_segment(segment)
        for note in self.chosen:
            self.catalog.forget_content(note.cid)


def needed_segments(found: HomeTerms, staying: Sequence[ContentNote], now_ms: int, outcome: str) -> set[SegmentID]:
    """Return the segments that must not be released. An object whose term has finally ended needs none.

    Raises:
        UnavailableError: an object's segments are unknown. `outcome` is appended to the message.
    """
    unknown = [note.name for note in staying if note.cid not in found.needs and not found.terms[note.cid].has_ended(now_ms)]
    if unknown:
        more = f" and {len(unknown) - NAMED_MAX} more" if len(unknown) > NAMED_MAX else ""
        raise UnavailableError(
            f"cannot determine which data is shared with {', '.join(unknown[:NAMED_MAX])}{more}; {outcome}",
            hint="their manifests are currently unavailable: try again later, or remove them too",
        )
    return {segment for note in staying for segment in found.needs.get(note.cid, ())}


def sponsorships(books: LedgerSnapshot, segments: Iterable[SegmentID]) -> list[tuple[SegmentID, SponsorEntry]]:
    """Return this publisher's sponsorships of these segments that last beyond the current epoch."""
    return [
        (segment_id, entry)
        for segment_id in segments
        if (segment := books.segments.get(segment_id)) is not None
        for entry in segment.sponsors
        if entry.contract in books.contracts and entry.end_epoch > books.epoch
    ]


async def end_rent(ledger: LedgerClient, key: SigningKey, paid: Sequence[tuple[SegmentID, SponsorEntry]]) -> None:
    """End these sponsorships, ignoring those that have ended meanwhile. Other publishers' sponsorships continue."""
    for contract in dict.fromkeys(entry.contract for _, entry in paid):
        segments: list[bytes] = sorted(segment for segment, entry in paid if entry.contract == contract)
        for at in range(0, len(segments), BATCH_MAX):
            part = segments[at : at + BATCH_MAX]
            try:
                await ledger.submit(key, Unsponsor(contract, part))
            except LedgerRefused:
                await ledger.submit_many(key, [Unsponsor(contract, [segment]) for segment in part])
