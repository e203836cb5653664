"""An edit pays for its site's address only what its quote has included."""

from unittest.mock import patch

from dds.client.sites import sites
from dds.client.sites.site_head import anchors_of
from harness.sim.tester.world import DAY_S
from tests.sim.test_carrying_over import begin
from tests.sim.test_edits import PAID, program
from tests.support.virtual_time import play


async def an_earlier_date_arrives_after_the_quote(world):
    """As from another home, which has not seen the renewal."""
    it, _ = await begin(world)
    real, first = sites.keep_anchors, {}

    async def with_first_dates(client, head, *rest):
        client.catalog.terms.note_ends(first, client.network.now_ms())
        await real(client, head, *rest)

    async def noting_dates(client, head, *rest):
        first.update({cid: end.ends_ms for cid, end in client.catalog.terms.ends(anchors_of(head)).items()})
        await real(client, head, *rest)

    def post(name):
        return program(it, lambda client: client.edit("feed", put={name: name}, private=False, **PAID))

    await post("a")
    await world.leap(DAY_S)
    with patch.object(sites, "keep_anchors", noting_dates):
        renewing = await post("b")
    with patch.object(sites, "keep_anchors", with_first_dates):
        assert (await post("c")).cost < renewing.cost / 2


def test_an_address_that_the_quote_has_left_out_is_not_renewed(tmp_path):
    play(an_earlier_date_arrives_after_the_quote, tmp_path)
