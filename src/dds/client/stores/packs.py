"""Internal packs: the objects in which a store keeps its own data, such as the catalog or the buckets and their index.

They are ordinary content, repaired and recovered like any other, but paid for without a quote. Each store decides what goes
into a pack, what it is called and when it is no longer needed. Source: docs/spec/lifetime.md, "Dependencies".
"""

from __future__ import annotations

import asyncio
import io
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final

from dds.client.discovery.network import Network
from dds.client.objects.home_terms import HomeTerms, load_terms
from dds.client.objects.planner import Planner
from dds.client.objects.renewal import RenewalResult, Renewed, keep_until
from dds.client.objects.revival import Reviver
from dds.client.payment.books import read_books
from dds.client.payment.executor import Executor
from dds.client.read.get import Reading
from dds.client.results import PutOptions, PutResult
from dds.client.write.put_source import Blocks
from dds.client.write.storing import Storing
from dds.ledger.params import EPOCHS_PER_YEAR
from dds.ledger_client.outage import surviving_outages
from dds.ledger_client.unattended import unattended
from dds.primitives.cid import CID
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.renewal_forecast import after_renewals
from dds.protocol.terms import MONTH_MS, own_end, paid_until_ms
from dds.storage.client_state.catalog import Catalog

ENDOWED_EPOCHS_MAX: Final = 1_000 * EPOCHS_PER_YEAR  # the longest part of an endowment that is matched in advance
FIRST_STRIPE: Final = 1  # as a bit mask; all stripes of an anchor are paid alike


class InternalPacks:
    """On a network without a ledger, the methods about payment do nothing. Otherwise they raise RemoteError or
    UnavailableError if the ledger does not answer, and InputError if the account has too little."""

    def __init__(self, network: Network, catalog: Catalog, storing: Storing) -> None:
        self._network, self._catalog, self._storing = network, catalog, storing
        self.spent = 0  # base units of rent, fees and repair reserves

    async def store(self, name: str, blocks: Blocks, size: int, options: PutOptions, leaves_max: int = 0) -> PutResult:
        """See `Storing.put_blocks`."""
        result = await self._storing.put_blocks(name, blocks, size, options, leaves_max=leaves_max)
        self.count(result)
        return result

    async def finish(self, packs: Collection[CID]) -> None:
        """Give the full notice period to those that were stored as parts. Raises as `Executor.finish_drafts`."""
        network = self._network
        if not packs or (ledger := network.configured_ledger()) is None:
            return
        with surviving_outages():
            books = (await self._terms(packs, wanted=packs)).books
            segments = {} if books is None else books.segments
            if drafts := [at for at, each in segments.items() if each is not None and each.draft_of == network.key.public]:
                await Executor(ledger, network.key).finish_drafts(drafts, None)

    async def read(self, pack: CID, holders: Sequence[NodeID], size_max: int) -> bytes:
        """Read a whole pack, which this home need not list. Raises as `Reader.get`."""
        out = io.BytesIO()
        await Reading(self._network, pack, holders, size_max=size_max).to_stream(out, "", None)
        return out.getvalue()

    async def release(self, packs: Collection[CID], segments: Collection[SegmentID]) -> None:
        """Stop paying for packs that have `segments` to themselves, and only then forget them."""
        network = self._network
        if (ledger := network.configured_ledger()) is not None:
            await Planner(ledger, network.key, self._catalog, exclusive=segments).release(segments, packs)
            return
        for segment in segments:
            await asyncio.to_thread(self._catalog.forget_segment, segment)
        for cid in packs:
            await asyncio.to_thread(self._catalog.forget_content, cid)

    async def revive(self, packs: Sequence[CID], term: str = "", *, is_cancelled: bool = False) -> list[Renewed]:
        """Pay again for the packs whose term has ended, and return the failures. Sends nothing if all are known to be paid,
        unless `is_cancelled`: their contract may have ended them early.
        """
        ledger, ends = self._network.configured_ledger(), await asyncio.to_thread(self._catalog.terms.ends, packs)
        due = [cid for cid in packs if is_cancelled or cid not in ends or ends[cid].ends_ms <= self._network.now_ms()]
        if ledger is None or not due:
            return []
        reviver = Reviver(self._network, self._catalog, ledger)
        self.count(
            result := await reviver.pay_again(await reviver.ended(due, is_unasked=not is_cancelled), term, lambda offer: True)
        )
        return [row for row in result.contents if row.problem is not None]

    async def prepay(self, packs: Collection[CID], until_ms: int, failure: str) -> None:
        """Extend the packs to `until_ms`. If one cannot be renewed, raises UnavailableError with the text `failure`."""
        if (ledger := self._network.configured_ledger()) is None:
            return
        self.count(result := await keep_until(self._network, self._catalog, ledger, dict.fromkeys(packs, until_ms)))
        for row in result.contents:
            if row.problem is not None:
                raise UnavailableError(f"{failure}: {row.problem}", hint=row.hint)

    async def match_endowment(self, anchor: SegmentID, layers: Collection[CID]) -> None:
        """Prepay the layers of an index for as long as the anchor of its log is endowed. Raises as `prepay`."""
        _, until_ms = await anchor_ends_ms(self._network, anchor)
        ends = await asyncio.to_thread(self._catalog.terms.ends, layers)
        if until_ms and (due := [cid for cid in layers if cid not in ends or ends[cid].ends_ms < until_ms]):
            with unattended(self._catalog.path, "keeping a bucket index as long as its endowment"):
                await self.prepay(due, until_ms + MONTH_MS, "the index is not paid for as long as the log")

    async def end_ms(self, packs: Collection[CID]) -> int:
        """The latest prepaid end among the packs, or 0. Asks the ledger, because another home may have renewed them."""
        return max((term.ends_ms or 0 for term in (await self._terms(packs)).terms.values() if not term.is_over), default=0)

    async def endowed(self, packs: Collection[CID]) -> set[CID]:
        """The packs that have an endowment. It is bound to their segments, so a copy would not have it."""
        found = await self._terms(packs)
        if (books := found.books) is None:
            return set()
        segments = {
            at
            for at, segment in books.segments.items()
            if segment and any(each.contract in books.endowed and each.end_epoch > books.epoch for each in segment.sponsors)
        }
        return {cid for cid, needs in found.needs.items() if segments.intersection(needs)}

    def count(self, result: PutResult | RenewalResult) -> None:
        """Add the cost of a put or a renewal to `spent`."""
        if (paid := result.payment if isinstance(result, PutResult) else result) is not None:
            self.spent += paid.rent + paid.fee + paid.reserve

    async def _terms(self, packs: Collection[CID], wanted: Collection[CID] = ()) -> HomeTerms:
        notes = await asyncio.to_thread(lambda: [note for cid in packs if (note := self._catalog.content(cid))])
        if (ledger := self._network.configured_ledger()) is None or not notes:
            return HomeTerms([], {}, None)
        return await load_terms(self._network, self._catalog, ledger, notes, wanted=wanted)


async def anchor_ends_ms(network: Network, anchor: SegmentID) -> tuple[int, int]:
    """Until when this identity has prepaid an anchor, and until when its endowment lasts. Each is 0 if there is none."""
    if (ledger := network.configured_ledger()) is None:
        return 0, 0
    books, needs = await read_books(ledger, network.key.public, [anchor], network.now_ms), {anchor: FIRST_STRIPE}
    prepaid, endowed = own_end(books, needs), own_end(after_renewals(replace(books, contracts={}, budget=None)), needs)
    return (
        paid_until_ms(books.params, prepaid) if prepaid else 0,
        paid_until_ms(books.params, min(endowed, books.epoch + ENDOWED_EPOCHS_MAX)) if endowed else 0,
    )
