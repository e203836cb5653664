"""A pack's release ignores pins. That must still hold if it has to wait for a running operation."""

from dds.client.payment.holds import holding
from dds.primitives.cid import CID
from dds.primitives.ids import id_text
from tests.sim.test_bucket_undo import LATE, write
from tests.sim.test_carrying_over import begin
from tests.sim.test_inherited_manifests import with_client
from tests.sim.test_inherited_stores import start
from tests.support.virtual_time import play


async def a_pack_is_removed_during_a_renewal(world):
    it, _ = await begin(world, 3)
    store, call = await start(it)
    await call(store.create_bucket("media"))
    await call(write(store, LATE))
    pack = CID(store.piece(store.head("media", "large").extents[0].piece).pack)
    await it.buckets.stop()

    async def remove(client):
        (segment,) = client.catalog.terms.needs([pack])[pack]
        async with holding(client.catalog) as hold:
            await hold.add([segment])
            await client.remove([pack])
        return id_text(segment)

    async def surplus():
        (report,) = (await world.dds(it.home, "catalog check")).results
        return report["unused"] + report["unknown"]

    segment = await with_client(world, it.home, remove)
    await it.dds(it.home, "catalog sync")
    assert segment not in await surplus()


def test_a_pack_whose_release_has_waited_for_a_hold_is_released_later(tmp_path):
    play(a_pack_is_removed_during_a_renewal, tmp_path)
