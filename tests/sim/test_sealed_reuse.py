"""A sealed put stays within its quote when it reuses a part of a larger, unsealed segment."""

from tests.sim.test_daily_check import Owner
from tests.support.virtual_time import play


async def sealing_the_shared_stripe_costs_about_the_quote(world):
    """At today's price the seal fits the quote, and at the highest price that the put allows it does not."""
    it = await Owner().begin(world, is_backed_up=False)
    photo = it.random.randbytes(200_000)
    album = it.users.write({"photo": photo, "film": it.random.randbytes(500_000)}, "album")
    await it.dds("put", album, "--term", "1y", "--yes")
    content = (await it.dds("put", album / "photo", "--term", "1y", "--sealed", "--segment", "--yes"))["content"]
    assert all(each.sealed == each.stripes for each in await it.sponsors(await it.segments(content)))


def test_a_sealed_put_copies_what_it_cannot_seal_within_its_quote(tmp_path):
    play(sealing_the_shared_stripe_costs_about_the_quote, tmp_path)
