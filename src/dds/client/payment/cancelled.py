"""Undoes a contract's cancellation. Source: docs/spec/ledger.md, "Contracts"."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from dds.client.payment.books import read_books
from dds.client.payment.executor import Executor
from dds.ledger.records import Contract
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import SegmentID
from dds.primitives.text import counted
from dds.protocol.keeping import own_sponsors
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import unpack_needs
from dds.storage.disk.clock import wall_clock_ms


def removed_segments(catalog: Catalog) -> set[SegmentID]:
    """Those that only removed objects need. The ledger cannot tell: a removal after a cancellation releases nothing."""
    segments = {at for each in catalog.deleted.since() for at in unpack_needs(each.entry.needs or b"")}
    return segments - catalog.terms.needed(segments)


def note_earlier_ends(catalog: Catalog, ends_ms: Mapping[bytes, int]) -> None:
    """Shorten the recorded terms of the objects that need these segments, without asking the ledger."""
    needs = catalog.terms.needs()
    ends = {
        cid: min([end.ends_ms, *(ends_ms[at] for at in needs.get(cid, ()) if at in ends_ms)])
        for cid, end in catalog.terms.ends().items()
    }
    catalog.terms.note_ends(ends, wall_clock_ms())


async def restore_contract(executor: Executor, identifier: bytes, contract: Contract, segments: Collection[SegmentID]) -> int:
    """Open it with its former terms, and take back the notice of these segments, unless they were released or erased.

    Returns how many were restored. Raises UnavailableError if one was not.
    """
    if contract.cancelled_epoch >= 0:
        await executor.reopen(identifier, contract)
    books = await read_books(executor.ledger, executor.key.public, segments, executor.clock_ms)
    own = ((at, each) for at in books.segments for each in own_sponsors(books, at) if each.contract == identifier)
    cancelled = [(at, each) for at, each in own if each.is_cancelled and not each.erased_by]
    await executor.take_back(books, cancelled)
    if problems := [each.message for each in executor.problems.values()]:
        message = f"{counted(len(problems), 'segment')} could not be restored: {problems[0]}"
        raise UnavailableError(message, hint="try again, or run: dds renew --all")
    return len(cancelled)
