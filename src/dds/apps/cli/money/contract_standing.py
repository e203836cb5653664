"""Finds the segments that a publisher's contracts pay for, their rent, and how long the escrow lasts.

The ledger records only the number and total size of a contract's segments. The home's catalog names them, and each is then read
from the ledger with a proof. Segments stored from other homes are looked up in events, which hosts keep only for a while; the
cost of any that remain unnamed is estimated from the totals.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from dds.primitives.money import MILLION, mul_div_ceil
from dds.primitives.units import MIB

if TYPE_CHECKING:
    from dds.apps.cli.common.ledger_session import Desk
    from dds.ledger.params import Params
    from dds.ledger.records import Contract, Segment, SponsorEntry
    from dds.protocol.outlook import Outlook


@dataclass(frozen=True, slots=True)
class Paying:
    """One segment that a contract pays for."""

    segment: bytes
    stripes: int  # of this contract
    fragment_bytes: int  # of these stripes, all indices
    rent: int  # an epoch, base units: the contract's share
    price: int
    prepaid: int
    reserve: int
    end_epoch: int
    in_grace: bool = False  # its term is over, and the reserve pays until `end_epoch`
    sealed_bytes: int = 0  # of `fragment_bytes`: sealed because this contract asks
    released: bool = False  # by a removal or a compaction: nothing needs it, and its rent ends at `end_epoch`


@dataclass(frozen=True, slots=True)
class ContractStanding:
    """A contract as of now. `outlook`: what the ledger will renew of it by itself; None where it does not do that. `unnamed`:
    how many segments it pays for that could not be found by name, and `unnamed_rent` what they cost an epoch, about."""

    contract: bytes
    record: Contract
    epoch: int
    paying: tuple[Paying, ...] = ()
    outlook: Outlook | None = None
    unnamed: int = 0
    unnamed_rent: int = 0
    endowment: int = 0  # the money in it
    price: int = 0  # per MiB-epoch, of today

    @property
    def rent(self) -> int:
        return sum(item.rent for item in self.paying) + self.unnamed_rent

    @property
    def free(self) -> int:
        """Of the escrow: what no open reservation has a claim on."""
        return self.record.escrow - self.record.reserved

    @property
    def prepaid(self) -> int:
        return sum(item.prepaid for item in self.paying)

    @property
    def released(self) -> int:
        """How many of its segments are."""
        return sum(item.released for item in self.paying)

    @property
    def first_end(self) -> int | None:
        """The epoch before which the first of its segments ends, leaving out the released ones; None: it has no others."""
        return min((item.end_epoch for item in self.paying if not item.released), default=None)

    @property
    def renewed_until(self) -> int | None:
        """About the epoch in which the first of its segments ends for good; None: that is when its paid time is over."""
        end = None if self.outlook is None else self.outlook.first_end
        return end if end is not None and end > (self.first_end or self.epoch) else None

    def lasts(self, params: Params) -> int | None:
        """Epochs that the escrow can pay for beyond what is prepaid, fee and reserve included; None: it pays for nothing."""
        cost = mul_div_ceil(self.rent, MILLION + params.fee_ppm + params.repair_reserve_ppm, MILLION)
        return self.free // cost if cost else None


async def standings_of(desk: Desk, contracts: Sequence[tuple[bytes, Contract]]) -> list[ContractStanding]:
    """The contracts with all that they pay for in the ledger's epoch, or now, where the ledger had nothing to do since."""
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


async def _noted_segments(desk: Desk, publishers: set[bytes]) -> dict[bytes, Segment]:
    """What the home's catalog names, as the ledger has it; the home pays from its own contracts only."""
    import asyncio

    from dds.storage.client_state.catalog import Catalog

    if not desk.home.catalog_file.exists() or desk.home.identity().public not in publishers:
        return {}

    def names() -> list[bytes]:
        with Catalog(desk.home.catalog_file) as catalog:
            return list(catalog.segment_ids())

    return await _find_segments(desk, await asyncio.to_thread(names))


async def _find_segments(desk: Desk, names: Iterable[bytes]) -> dict[bytes, Segment]:
    from dds.client.payment.books import find_all
    from dds.ledger.records import SEGMENTS

    wanted = list(names)
    found = await find_all(desk.client, SEGMENTS, wanted)
    return {name: segment for name, segment in zip(wanted, found, strict=True) if segment is not None}


async def _standing(
    desk: Desk, contract: bytes, record: Contract, noted: Mapping[bytes, Segment], epoch: int, now: int
) -> ContractStanding:
    from dds.ledger import rent
    from dds.ledger.records import ENDOWMENTS
    from dds.ledger.rules.rates import is_rated, told_in_epochs
    from dds.placement.roles import storage_role
    from dds.protocol.outlook import outlook

    mine = _paid_by(contract, noted)
    if len(mine) < record.segments:
        events = desk.client.all_events(contract=contract)
        others = dict.fromkeys([row.event.segment async for row in events if row.event.segment])
        mine |= _paid_by(contract, await _find_segments(desk, (name for name in others if name not in noted)))
    segments = [(name, told_in_epochs(segment, now, epoch)) for name, segment in mine.items()]
    params, chain, ahead = await desk.params(), await desk.chain(), None
    endowment = await desk.client.find(ENDOWMENTS, contract)
    pool = 0 if endowment is None else endowment.pool
    if any(is_rated(segment) for _, segment in segments):
        ahead = outlook(params, chain, record, contract, segments, pool)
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
    return ContractStanding(contract, record, now, tuple(pays), ahead, unnamed, cost, pool, price)


def _paid_by(contract: bytes, segments: Mapping[bytes, Segment]) -> dict[bytes, Segment]:
    return {
        name: segment for name, segment in segments.items() if any(sponsor.contract == contract for sponsor in segment.sponsors)
    }


def paying(contract: bytes, segments: Sequence[tuple[bytes, Segment | None]], epoch: int) -> tuple[Paying, ...]:
    """Those that `contract` pays for in `epoch` or later, in the order given."""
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
        )
        for identifier, segment in segments
        if segment is not None
        for sponsor in segment.sponsors
        if sponsor.contract == contract and sponsor.end_epoch > epoch
    )


def rent_share(segment: Segment, sponsor: SponsorEntry, epoch: int) -> int:
    """What a sponsor pays for `epoch` when every node passes, ceiled: those who sponsor a stripe then split its rent."""
    from dds.ledger.rent import shapes

    others = [each for each in segment.sponsors if each.start_epoch <= epoch < each.end_epoch]
    cost = 0
    for stripe, run in shapes(segment.stripes):
        if sponsor.stripes >> stripe & 1:
            sharing = sum(each.stripes >> stripe & 1 for each in others)
            cost += mul_div_ceil((run.k + run.m) * run.slot_bytes, sponsor.price, max(1, sharing))
    return -(-cost // MIB)
