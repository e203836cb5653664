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
from dds.protocol.terms import Books, epoch_begins_ms, last_epoch_end, refund
from dds.runtime.dates import iso_text
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.wire.ledger import BATCH_MAX, Unsponsor

NAMED_MAX: Final = 3  # contents in one message


@dataclass(frozen=True, slots=True)
class RemovalPlan:
    """What removing does, before it is done. Money in base units."""

    contents: list[ContentNote]
    segments: int  # whose rent ends
    shared: int  # that other contents of this home need: they stay paid
    others_pay: int  # of `segments`: other publishers pay for them too, so nodes keep them
    refund: int  # about what comes back into the contracts' escrow
    refund_ms: int | None  # from when on
    contracts: list[str]  # classes of the contracts that it comes back to
    unread: list[str]  # of `contents`: whose manifest cannot be had now; what is paid for them goes on to its end
    compaction: CompactionResult | None = None  # of the shared segments, afterwards
    in_log: int = 0  # of `contents`, afterwards: the log's holders serve them until it is packed

    @property
    def refund_from(self) -> str | None:
        return None if self.refund_ms is None else iso_text(self.refund_ms)


@dataclass(slots=True)
class Removal:
    """Use `run`, once. `found`: every content of this home, as it is now; `chosen`: those of them that go."""

    ledger: LedgerClient | None
    key: SigningKey
    catalog: Catalog
    found: HomeTerms
    chosen: Sequence[ContentNote]
    confirm: Callable[[RemovalPlan], bool] = lambda plan: True

    async def run(self, now_ms: int) -> RemovalPlan:
        """
        Raises:
            InputError: it was declined: nothing has changed.
            UnavailableError: it is not known now what another content needs. RemoteError: the ledger does not answer.
        """
        books = self.found.books
        own = {segment for note in self.chosen for segment in self.found.needs.get(note.cid, ())}
        going = {note.cid for note in self.chosen}
        staying = [note for note in self.found.notes if note.cid not in going]
        # Where nobody pays, nodes keep all of it.
        needed = own if books is None else needed_segments(self.found, staying, now_ms, "nothing was removed")
        elsewhere = going & await asyncio.to_thread(self.catalog.posts.packed_elsewhere)  # beside that home's own posts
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

    def _plan(self, books: Books | None, paid: Sequence[tuple[SegmentID, SponsorEntry]], shared: int) -> RemovalPlan:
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
        """A later put must not count on what nobody is paid to keep."""
        for segment in segments:
            self.catalog.forget_segment(segment)
        for note in self.chosen:
            self.catalog.forget_content(note.cid)


def needed_segments(found: HomeTerms, staying: Sequence[ContentNote], now_ms: int, outcome: str) -> set[SegmentID]:
    """What must not be released. A content whose term is over for good needs nothing.

    Raises:
        UnavailableError: it is not known for one of them; `outcome` ends the message.
    """
    unknown = [note.name for note in staying if note.cid not in found.needs and not found.terms[note.cid].has_ended(now_ms)]
    if unknown:
        more = f" and {len(unknown) - NAMED_MAX} more" if len(unknown) > NAMED_MAX else ""
        raise UnavailableError(
            f"cannot determine which data is shared with {', '.join(unknown[:NAMED_MAX])}{more}; {outcome}",
            hint="their manifests are currently unavailable: try again later, or remove them too",
        )
    return {segment for note in staying for segment in found.needs.get(note.cid, ())}


def sponsorships(books: Books, segments: Iterable[SegmentID]) -> list[tuple[SegmentID, SponsorEntry]]:
    """This publisher's sponsorships of them that go on beyond the present epoch."""
    return [
        (segment_id, entry)
        for segment_id in segments
        if (segment := books.segments.get(segment_id)) is not None
        for entry in segment.sponsors
        if entry.contract in books.contracts and entry.end_epoch > books.epoch
    ]


async def end_rent(ledger: LedgerClient, key: SigningKey, paid: Sequence[tuple[SegmentID, SponsorEntry]]) -> None:
    """Other publishers' sponsorships go on. What the ledger has ended meanwhile needs no end."""
    for contract in dict.fromkeys(entry.contract for _, entry in paid):
        segments: list[bytes] = sorted(segment for segment, entry in paid if entry.contract == contract)
        for at in range(0, len(segments), BATCH_MAX):
            part = segments[at : at + BATCH_MAX]
            try:
                await ledger.submit(key, Unsponsor(contract, part))
            except LedgerRefused:
                await ledger.submit_many(key, [Unsponsor(contract, [segment]) for segment in part])
