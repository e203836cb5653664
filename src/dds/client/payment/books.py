"""Reads the ledger entries that pay for segments: contracts, endowments and the renewal budget."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from dds.erasure.geometry import built_in_contracts
from dds.ledger import rules_11
from dds.ledger.notice import notice_epochs
from dds.ledger.records import (
    ACCOUNTS,
    CHAIN,
    CONTRACTS,
    ENDOWMENTS,
    NOTICES,
    PARAMS,
    RENEWAL_BUDGETS,
    RENT,
    SEGMENTS,
    UPGRADE,
    Contract,
    Holding,
    Segment,
    Table,
    Upgrade,
    contract_id,
)
from dds.ledger.rules.rates import told_in_epochs
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import UnavailableError
from dds.primitives.ids import NodeID, SegmentID
from dds.protocol.terms import Budget, LedgerSnapshot
from dds.runtime.tasks import gather_all
from dds.storage.disk.clock import wall_clock_ms
from dds.wire.ledger import ContentPart
from dds.wire.ledger_api import ENTRIES_PER_QUERY_MAX

QUERIES_AT_ONCE: Final = 4
ENTRIES_AT_ONCE: Final = ENTRIES_PER_QUERY_MAX - 2  # a query for segments also fetches the entries that date their epochs


async def find_all(ledger: LedgerClient, table: Table[Any], identifiers: Sequence[bytes]) -> list[Any]:
    """Fetch entries of one table in the order given, with a few requests in parallel."""
    room = asyncio.Semaphore(QUERIES_AT_ONCE)

    async def find(part: Sequence[bytes]) -> list[Any]:
        async with room:
            return await ledger.find_many([(table, identifier) for identifier in part])

    starts = range(0, len(identifiers), ENTRIES_AT_ONCE)
    answers = await gather_all([find(identifiers[at : at + ENTRIES_AT_ONCE]) for at in starts])
    return [entry for answer in answers for entry in answer]


async def read_books(
    ledger: LedgerClient, publisher: bytes, segments: Iterable[SegmentID], clock_ms: Callable[[], int] = wall_clock_ms
) -> LedgerSnapshot:
    """Read these segments from the ledger, and every contract of `publisher` that pays for any of them.

    Raises:
        RemoteError, UnavailableError: the ledger is unreachable.
    """
    wanted = list(dict.fromkeys(segments))
    found = await find_all(ledger, SEGMENTS, wanted)
    payers = dict.fromkeys(entry.contract for segment in found if segment is not None for entry in segment.sponsors)
    contracts = await find_all(ledger, CONTRACTS, list(payers))
    params, chain, upgrade, rent, chosen = await ledger.find_many(
        [(PARAMS, b""), (CHAIN, b""), (UPGRADE, b""), (RENT, b""), (NOTICES, publisher)]
    )
    if params is None or chain is None:
        raise UnavailableError("the ledger has no parameters yet", hint="check that it is initialized: dds ledger status")
    own = {
        identifier: contract
        for identifier, contract in zip(payers, contracts, strict=True)
        if contract is not None and contract.publisher == publisher
    }
    endowed = {name: each for name, each in zip(payers, contracts, strict=True) if each is not None and each.publisher == name}
    renewing = [*own, *endowed]
    pools = zip(renewing, await find_all(ledger, ENDOWMENTS, renewing), strict=True)
    endowments = {identifier: each.pool for identifier, each in pools if each is not None and each.pool}
    epoch = max(chain.epoch, params.epoch_of(clock_ms()))
    # Epochs without a block are not charged, so they postpone the end dates.
    later = [None if each is None else told_in_epochs(each, epoch, chain.epoch) for each in found]
    budget = await read_budget(ledger, publisher, own)
    entries, since_epoch = dict(zip(wanted, later, strict=True)), (upgrade or Upgrade()).since_epoch
    clock = 0 if rent is None else rent.clock
    notice = notice_epochs(params, chosen, epoch)
    return LedgerSnapshot(params, chain, epoch, own, entries, endowments, endowed, budget, since_epoch, clock, notice)


async def read_budget(ledger: LedgerClient, publisher: bytes, known: Mapping[bytes, Contract]) -> Budget | None:
    """The ledger cannot list an account's contracts, so this looks up those of built-in classes; `known` has the others."""
    found, account = await ledger.find_many([(RENEWAL_BUDGETS, publisher), (ACCOUNTS, publisher)])
    if found is None:
        return None
    names = [contract_id(publisher, name) for name in built_in_contracts()] if found.limit else []
    contracts = {name: each for name, each in zip(names, await find_all(ledger, CONTRACTS, names), strict=True) if each}
    return Budget(found.limit, 0 if account is None else account.balance, {**known, **contracts})


async def active_holders(ledger: LedgerClient, entry: Segment | None) -> list[NodeID]:
    return await ledger.node_ids([each.node for each in (entry.assignments if entry else ()) if each.state == Holding.ACTIVE])


async def content_parts(
    ledger: LedgerClient, stripes: Mapping[SegmentID, int], seen: Mapping[SegmentID, Segment | None]
) -> list[ContentPart]:
    """What to pay for. The ledger refuses it if a segment no longer has the encoding in `seen`, which numbers its stripes."""
    if roots := {at: segment.segment_root for at, segment in seen.items() if segment is not None}:
        await ledger.signed_networks()  # reads the version of the rules
        roots = {} if rules_11.govern(ledger.upgrade) else roots
    return [ContentPart(at, stripes[at].to_bytes(8, "little"), roots.get(at)) for at in sorted(stripes)]
