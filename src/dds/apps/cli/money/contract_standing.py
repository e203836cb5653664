"""Finds the segments that a publisher's contracts pay for, their rent, and how long the escrow lasts.

The ledger records only the number and total size of a contract's segments. The home's catalog names them, and each is then read
from the ledger with a proof. Segments stored from other homes are looked up in events, which hosts keep only for a while; the
cost of any that remain unnamed is estimated from the totals.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from dds.primitives.ids import SegmentID
from dds.primitives.money import MILLION, mul_div_ceil
from dds.primitives.units import MIB

if TYPE_CHECKING:
    from dds.apps.cli.common.ledger_session import LedgerSession
    from dds.ledger.params import Params
    from dds.ledger.records import Contract, Segment, SponsorEntry
    from dds.protocol.renewal_forecast import Outlook


@dataclass(frozen=True, slots=True)
class Paying:
    """One segment that a contract pays for."""

    segment: bytes
    stripes: int  # the stripes that this contract pays for
    fragment_bytes: int  # for these stripes, over all indices
    rent: int  # the contract's share per epoch, in base units
    price: int
    prepaid: int
    reserve: int
    end_epoch: int
    in_grace: bool = False  # its term is over, and the reserve pays until `end_epoch`
    sealed_bytes: int = 0  # the part of `fragment_bytes` that is sealed at this contract's request
    released: bool = False  # by a removal or a compaction: nothing needs it, and its rent ends at `end_epoch`
    is_cancelled: bool = False  # released by the contract's cancellation


@dataclass(frozen=True, slots=True)
class ContractStanding:
    """A contract's current state. `outlook` is the ledger's renewal forecast, or None if it does not renew. `unnamed` counts
    the segments that could not be identified, and `unnamed_rent` estimates their rent per epoch.
    """

    contract: bytes
    record: Contract
    epoch: int
    paying: tuple[Paying, ...] = ()
    outlook: Outlook | None = None
    unnamed: int = 0
    unnamed_rent: int = 0
    endowment: int = 0  # its endowment's balance
    price: int = 0  # today's price per MiB-epoch
    uses_budget: bool = False  # the publisher's renewal budget extends `outlook`

    @property
    def rent(self) -> int:
        return sum(item.rent for item in self.paying) + self.unnamed_rent

    @property
    def free(self) -> int:
        """The part of the escrow that no open reservation claims."""
        return self.record.escrow - self.record.reserved

    @property
    def prepaid(self) -> int:
        return sum(item.prepaid for item in self.paying)

    @property
    def released(self) -> int:
        """The number of its segments that are released."""
        return sum(item.released for item in self.paying)

    @property
    def first_end(self) -> int | None:
        """The epoch before which its first unreleased segment ends; None if all are released."""
        return min((item.end_epoch for item in self.paying if not item.released), default=None)

    @property
    def renewed_until(self) -> int | None:
        """Roughly when its first segment ends after all renewals; None if renewals add nothing."""
        end = None if self.outlook is None else self.outlook.first_end
        return end if end is not None and end > (self.first_end or self.epoch) else None

    def lasts(self, params: Params) -> int | None:
        """Epochs that the escrow can pay for beyond what is prepaid, fee and reserve included; None: it pays for nothing."""
        renewed = self.rent - sum(item.rent for item in self.paying if item.released)
        cost = mul_div_ceil(renewed, MILLION + params.fee_ppm + params.repair_reserve_ppm, MILLION)
        return self.free // cost if cost else None


async def standings_of(desk: LedgerSession, contracts: Sequence[tuple[bytes, Contract]]) -> list[ContractStanding]:
    """Read the contracts and their segments as of the ledger's epoch, or the clock's if the ledger has been idle since."""
    from dds.storage.disk.clock import wall_clock_ms

    epoch = (await desk.client.head()).epoch
    filled = [(identifier, record) for identifier, record in contracts if record.segments]
    if not filled:
        return [ContractStanding(identifier, record, epoch) for identifier, record in contracts]
    now = max(epoch, (await desk.params()).epoch_of(wall_clock_ms()))
    noted = await _noted_segments(desk, {record.publisher for _, record in filled})
    return [
        await _standing(desk, identifier, record, noted, epoch, now)
        if record.segments
        else ContractStanding(identifier, record, epoch)
        for identifier, record in contracts
    ]


async def _noted_segments(desk: LedgerSession, publishers: set[bytes]) -> dict[bytes, Segment]:
    """Read the ledger entries of the segments in the home's catalog. The home pays only from its own contracts."""
    import asyncio

    from dds.storage.client_state.catalog import Catalog

    if not desk.home.catalog_file.exists() or desk.home.identity().public not in publishers:
        return {}

    def names() -> list[bytes]:
        with Catalog(desk.home.catalog_file) as catalog:
            return list(catalog.segment_ids())

    return await _find_segments(desk, await asyncio.to_thread(names))


async def _find_segments(desk: LedgerSession, names: Iterable[bytes]) -> dict[bytes, Segment]:
    from dds.client.payment.books import find_all
    from dds.ledger.records import SEGMENTS

    wanted = list(names)
    found = await find_all(desk.client, SEGMENTS, wanted)
    return {name: segment for name, segment in zip(wanted, found, strict=True) if segment is not None}


async def _standing(
    desk: LedgerSession, contract: bytes, record: Contract, noted: Mapping[bytes, Segment], epoch: int, now: int
) -> ContractStanding:
    from dds.client.payment.books import read_budget
    from dds.ledger import rent
    from dds.ledger.records import ENDOWMENTS
    from dds.ledger.rules.rates import told_in_epochs
    from dds.placement.roles import storage_role
    from dds.protocol.renewal_forecast import after_renewals, outlook
    from dds.protocol.terms import LedgerSnapshot

    mine = _paid_by(contract, noted)
    if len(mine) < record.segments:
        events = desk.client.all_events(contract=contract)
        others = dict.fromkeys([row.event.segment async for row in events if row.event.segment])
        mine |= _paid_by(contract, await _find_segments(desk, (name for name in others if name not in noted)))
    segments = [(name, told_in_epochs(segment, now, epoch)) for name, segment in mine.items()]
    params, chain, ahead = await desk.params(), await desk.chain(), None
    endowment = await desk.client.find(ENDOWMENTS, contract)
    pool = 0 if endowment is None else endowment.pool
    uses_budget = False
    if segments:
        ahead = outlook(params, chain, record, contract, segments, pool)
        budget = await read_budget(desk.client, record.publisher, {contract: record})
        if budget is not None and budget.limit:  # it also pays for the other contracts' segments
            known = {SegmentID(name): told_in_epochs(each, now, epoch) for name, each in {**noted, **mine}.items()}
            books = LedgerSnapshot(params, chain, now, budget.contracts, known, {contract: pool}, budget=budget)
            renewed = {bytes(name): each for name, each in after_renewals(books).segments.items() if each}
            ends = {
                name: max(each.end_epoch for each in renewed[name].sponsors if each.contract == contract) for name in ahead.ends
            }
            if uses_budget := min(ends.values(), default=0) > (ahead.first_end or 0):
                ahead = replace(ahead, ends=ends)
    unnamed = max(0, record.segments - len(mine))
    size = sum(
        rent.sponsored_bytes(segment.stripes, sponsor.stripes)
        for _, segment in segments
        for sponsor in segment.sponsors
        if sponsor.contract == contract
    )
    price = chain.lane(storage_role(record.class_name)).price
    cost = rent.rent(max(0, record.rent_bytes - size), price, 1) if unnamed else 0
    pays = sorted(paying(contract, segments, now), key=lambda item: (item.end_epoch, item.segment))
    return ContractStanding(contract, record, now, tuple(pays), ahead, unnamed, cost, pool, price, uses_budget)


def _paid_by(contract: bytes, segments: Mapping[bytes, Segment]) -> dict[bytes, Segment]:
    return {
        name: segment for name, segment in segments.items() if any(sponsor.contract == contract for sponsor in segment.sponsors)
    }


def paying(contract: bytes, segments: Sequence[tuple[bytes, Segment | None]], epoch: int) -> tuple[Paying, ...]:
    """List the segments that `contract` pays for in `epoch` or later, in the given order."""
    from dds.ledger.records import Course
    from dds.ledger.rent import sponsored_bytes

    return tuple(
        Paying(
            segment=identifier,
            stripes=sponsor.stripes.bit_count(),
            fragment_bytes=sponsored_bytes(segment.stripes, sponsor.stripes),
            rent=rent_share(segment, sponsor, max(epoch, sponsor.start_epoch)),
            price=sponsor.price,
            prepaid=sponsor.prepaid,
            reserve=sponsor.reserve,
            end_epoch=sponsor.end_epoch,
            in_grace=sponsor.course == Course.GRACE,
            sealed_bytes=sponsored_bytes(segment.stripes, sponsor.sealed),
            released=sponsor.course == Course.LEAVING,
            is_cancelled=sponsor.is_cancelled,
        )
        for identifier, segment in segments
        if segment is not None
        for sponsor in segment.sponsors
        if sponsor.contract == contract and sponsor.end_epoch > epoch
    )


def rent_share(segment: Segment, sponsor: SponsorEntry, epoch: int) -> int:
    """Return a sponsor's rent for `epoch` if every node passes, rounded up. A stripe's sponsors split its rent."""
    from dds.ledger.rent import shapes

    others = [each for each in segment.sponsors if each.start_epoch <= epoch < each.end_epoch]
    cost = 0
    for stripe, run in shapes(segment.stripes):
        if sponsor.stripes >> stripe & 1:
            sharing = sum(each.stripes >> stripe & 1 for each in others)
            cost += mul_div_ceil((run.k + run.m) * run.slot_bytes, sponsor.price, max(1, sharing))
    return -(-cost // MIB)
