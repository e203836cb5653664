"""Undoes a thief's re-encodings, with receipts from the former holders. Source: docs/spec/keys.md, "Replaced encodings"."""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol

from dds.client.objects.receipts import HeldReceipts, last_holders
from dds.client.payment.books import find_all
from dds.client.payment.executor import Executor
from dds.client.session import ClientSession
from dds.ledger.records import CHAIN, PARAMS, REPLACED, Segment
from dds.primitives.errors import LedgerRefused
from dds.primitives.ids import SegmentID, short_id
from dds.primitives.keys import SigningKey
from dds.storage.client_state.term_records import Need
from dds.wire.ledger import BATCH_MAX


class Succession(Protocol):
    """What this step needs of succession.py, which calls it."""

    root: SigningKey
    old: ClientSession
    new: ClientSession
    since_ms: int | None
    notes: list[str]
    problems: list[str]


async def restore_encodings(succession: Succession, segments: Collection[SegmentID]) -> None:
    """Give the segments the encodings that they had at `since_ms`. They are then the old key's, and must be moved."""
    if (since_ms := succession.since_ms) is None:
        return
    wanted = []
    for segment, found in zip(segments, await find_all(succession.new.ledger(), REPLACED, list(segments)), strict=True):
        if found is not None and (at := found.first_since(succession.old.network.key.public, since_ms)) is not None:
            wanted.append((segment, found.encodings[at].segment))
    for at in range(0, len(wanted), BATCH_MAX):  # receipts expire
        await _restore(succession, dict(wanted[at : at + BATCH_MAX]), since_ms)


async def _restore(succession: Succession, wanted: dict[SegmentID, Segment], since_ms: int) -> None:
    new = succession.new
    ledger = new.ledger()
    account = succession.old.network.key.public
    chain, params = await ledger.find_many([(CHAIN, b""), (PARAMS, b"")])
    roots = {at: each.segment_root for at, each in wanted.items()}
    holders = await last_holders(ledger, wanted)
    receipts = HeldReceipts(new.network, new.catalog, chain.network, account, chain.epoch, holders, roots)
    entries = await receipts.collect({at: Need(0, each.stripes[0].k, len(each.assignments)) for at, each in wanted.items()})
    sent = await Executor(ledger, succession.root).restore_encodings(account, since_ms, chain.epoch, entries.values())
    refusals = {at: each.message for at, each in zip(entries, sent, strict=True) if isinstance(each, LedgerRefused)}
    # The ledger decides what is left: another object in the same segment may have been faster.
    for (at, old), found in zip(wanted.items(), await find_all(ledger, REPLACED, list(wanted)), strict=True):
        if found is not None and found.first_since(account, since_ms) is not None:
            why = refusals.get(at, "too few of its former holders answer")
            is_trusted = old.registered_epoch <= params.epoch_of(since_ms)  # a thief's own segment must not block the end
            report = succession.problems if is_trusted else succession.notes
            report.append(f"segment {short_id(at)} does not have its former encoding back: {why}")
