"""What a second put of the same files says, pays and sends, on a paid network whose time the test moves."""

from __future__ import annotations

import random
from pathlib import Path

from dds.client.read.get import Reading
from dds.client.results import PutOptions
from dds.ledger.records import Holding, contract_id
from dds.storage.client_state.catalog import Catalog
from dds.wire.ledger import SetRenewing
from tests.support.ledger.ledger_desk import BEGAN_MS, CREATOR, EPOCH_MS
from tests.support.network.paid_network import paid_network


def options(term: int) -> PutOptions:
    return PutOptions(class_name="custom", k=2, m=2, term=str(term))


async def test_a_put_of_what_is_paid_for_longer_says_until_when_that_is(tmp_path: Path) -> None:
    (tmp_path / "site").write_bytes(random.Random(1).randbytes(100_000))
    async with paid_network(tmp_path, 4) as paid:
        first = await paid.put(tmp_path / "site", options(5000))
        again = await paid.put(tmp_path / "site", options(12))
    assert first.payment is not None and again.payment is not None
    assert (again.payment.total, again.sent_bytes) == (0, 0)
    assert again.payment.until_ms is not None and first.payment.until_ms is not None
    assert again.payment.until_ms >= first.payment.until_ms == BEGAN_MS + 5001 * EPOCH_MS  # from the next epoch on


async def test_a_new_put_and_its_repetition_name_the_same_end(tmp_path: Path) -> None:
    (tmp_path / "post").write_bytes(b"Hello")
    async with paid_network(tmp_path, 4) as paid:
        first, again = [(await paid.put(tmp_path / "post", options(12))).payment for _ in range(2)]
    assert first is not None and again is not None and first.until_ms == again.until_ms


async def test_what_has_ended_is_paid_for_again_without_a_byte_and_what_has_changed_is_sent(tmp_path: Path) -> None:
    """Small enough to ride in the commits; of two stripes; and of two stripes, the second of which is another one then."""
    sizes = {"small": 5_000, "large": 5_000_000, "changed": 5_000_000}
    for name, size in sizes.items():
        (tmp_path / name).write_bytes(random.Random(name).randbytes(size))
    async with paid_network(tmp_path, 4) as paid:
        before = {name: await paid.put(tmp_path / name, options(2)) for name in sizes}
        await paid.ledger.submit(CREATOR, SetRenewing(contract_id(CREATOR.public, "custom-2-2"), renews=False))
        await paid.pass_epochs(6)
        with (tmp_path / "changed").open("ab") as file:
            file.write(b"more")
        for name in sizes:
            again = await paid.put(tmp_path / name, options(20))
            assert again.payment is not None and again.payment.segments == 1
            assert (again.sent_bytes == 0) is (name != "changed")
            assert (again.content == before[name].content) is (name != "changed")
            out = tmp_path / f"{name} again"
            await Reading(paid.network, again.content).to_path(out, "", None, overwrite=False)
            assert out.read_bytes() == (tmp_path / name).read_bytes()
            with Catalog(tmp_path / "creator" / "catalog.sqlite") as catalog:
                (segment_id,) = catalog.terms.needs()[again.content]
            assert all(each.state == Holding.ACTIVE for each in paid.segment(segment_id).assignments)
