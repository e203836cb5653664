"""A thief re-encodes its victim's segments to noise, for a short term, and consents to more of that."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Final

from dds.client.maintenance.repair.segment import open_stored
from dds.client.objects.home_terms import all_contents, needs_of_home
from dds.client.payment.put_payment import PutPayment
from dds.client.session import ClientSession
from dds.client.transfer.restripe import StoredSegment, restripe
from dds.client.write.placing import Placing, Wanted
from dds.client.write.widening import allow_widening
from dds.erasure.geometry import CUSTOM_CLASS, Geometry, contract_class, stripe_shapes
from dds.primitives.errors import DDSError
from dds.primitives.ids import SegmentID
from dds.protocol.quote import sizes_by_index

TERM: Final = "1d"


async def attack(client: ClientSession) -> int:
    """Returns how many segments were replaced. The ledger allows that once an epoch."""
    count = 0
    needs = await needs_of_home(client.network, client.catalog, all_contents(client.catalog))
    for segment in sorted({at for each in needs.values() for at in each}):
        with suppress(DDSError), TemporaryDirectory() as spool:
            await _replace(client, segment, Path(spool))
            count += 1
    return count


async def _replace(client: ClientSession, segment: SegmentID, spool: Path) -> None:
    network = client.network
    ledger = client.ledger()
    old = (await open_stored(network, ledger, segment)).record
    random = Random(old.root())  # noqa: S311 - the noise must repeat with the seed
    geometry = Geometry(old.stripes[0].k, old.stripes[0].m)  # so that readers cannot tell the records apart

    async def noise(stripe: int) -> bytes:
        return random.randbytes(old.stripes[stripe].data_bytes)

    name = contract_class(CUSTOM_CLASS, *geometry)
    payment = PutPayment(ledger, network.key, name, geometry, TERM, None, lambda offer: True)
    await payment.begin(old.data_bytes)
    sizes = sizes_by_index(stripe_shapes(geometry, old.data_bytes))
    placing = Placing(network, client.catalog, spool, payment, [], lambda sent: None)
    sender, reserved = await placing.open(random.randbytes(32), 0, Wanted(CUSTOM_CLASS, len(sizes), geometry.m, max(sizes)))
    assert reserved is not None
    try:
        record = await restripe(StoredSegment(old, noise), old.class_name, geometry, sender.add)
        outcome = await sender.finish(record, placing.encoding_of(record), None)
        await payment.reencode(reserved, record, record.encode(), outcome.receipts)
    finally:
        await sender.cancel()
        await payment.fail()
    await allow_widening(network, ledger, payment.terms.contract, StoredSegment(record, noise))
