"""Finds reservations left by earlier puts under a contract, so that interrupted puts resume and expired ones are released.

Nothing else releases the escrow funds and node space that a killed put reserved. Resuming needs the original reservation,
because a new one selects other nodes. The reservations are identified from the ledger and the catalog's upload records;
put_payment.py uses or cancels them.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from dds.ledger.records import NODES, RESERVATIONS, Contract, Reservation, number_key, reservation_id
from dds.ledger_client.client import LedgerClient
from dds.primitives.ids import NodeID

LOOKED_AT_MAX: Final = 256  # only this many of a contract's latest reservations are checked
EPOCHS_LEFT_MIN: Final = 2  # a reservation that expires sooner is not resumed: registration would be too late

Holders = tuple[NodeID, ...]  # by fragment index


@dataclass(frozen=True, slots=True)
class UnusedReservations:
    expired: tuple[bytes, ...] = ()
    begun: Mapping[Holders, tuple[bytes, Reservation]] = field(default_factory=dict)  # used by this put's interrupted uploads
    expired_earmarks: int = 0  # base units that return to the account when the expired ones are cancelled

    @property
    def earmarked(self) -> int:
        """The escrow held by the reservations that will be resumed."""
        return sum(made.earmarked for _, made in self.begun.values())


async def left_reservations(
    ledger: LedgerClient, contract_id: bytes, contract: Contract, epoch: int, uploads: Sequence[Holders]
) -> UnusedReservations:
    """`uploads`: the holders of each segment that an interrupted run of the same put had started to send."""
    if not contract.reserved:
        return UnusedReservations()
    first = max(contract.swept, contract.reservations - LOOKED_AT_MAX)
    ids = [reservation_id(contract_id, counter) for counter in range(first, contract.reservations)]
    found = await ledger.find_many([(RESERVATIONS, each) for each in ids])
    there = [(each, made) for each, made in zip(ids, found, strict=True) if made is not None]
    expired = tuple(each for each, made in there if made.expires_epoch <= epoch)
    held = sum(made.earmarked for _, made in there if made.role and made.expires_epoch <= epoch)
    widths = {len(holders) for holders in uploads}
    usable = [
        (each, made) for each, made in there if made.expires_epoch >= epoch + EPOCHS_LEFT_MIN and len(made.chosen) in widths
    ]
    if not usable:
        return UnusedReservations(expired, {}, held)
    numbers = sorted({number for _, made in usable for number in made.chosen})
    nodes = await ledger.find_many([(NODES, number_key(number)) for number in numbers])
    names = {number: NodeID(node.node_id) for number, node in zip(numbers, nodes, strict=True) if node is not None}
    by_holders = {tuple(names[number] for number in made.chosen): (each, made) for each, made in usable}
    return UnusedReservations(expired, {holders: by_holders[holders] for holders in uploads if holders in by_holders}, held)
