"""A consent to widening that a put could not give is given later, without a daemon. The real programs, in virtual time."""

import asyncio
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from dds import Client
from dds.client.payment import late_consents
from dds.client.payment.put_payment import PutPayment
from dds.primitives.errors import UnavailableError
from harness.sim.tester.world import HOUR_S
from tests.sim.test_small_networks import PHOTO, village
from tests.support.virtual_time import play


async def the_ledger_refuses_a_consent(world, later):
    def spoiled(payment, consent):
        add_consent(payment, replace(consent, contract=bytes(32)))

    def segment():
        return max((each for each in it.ledger.segments() if not each.room), key=lambda each: each.stripes[0].slot_bytes)

    async def script():
        async with Client(it.home.home.root):
            pass

    it, add_consent = await village(world, 5, with_content=False), PutPayment.add_consent
    world.nodes[-1].machine.is_connected = False
    repeated = patch.object(late_consents, "_settle", side_effect=UnavailableError("the ledger does not answer"))
    with patch.object(PutPayment, "add_consent", spoiled), repeated:
        await it.dds(it.home, "put", it.users.write({"": PHOTO}, "photo"), "--yes")
    world.network.reconnect(world.nodes[-1].machine)
    assert segment().loss_tolerance == 2 and segment().tiering is None
    await world.leap(7 * HOUR_S)
    if later == "command":
        await it.dds(it.home, "list")
    elif later == "python":
        await world.embed(it.home, "script").call(script())
    else:
        await it.buckets.start(it.home)
        await asyncio.sleep(700)
    assert segment().tiering is not None
    assert not any((it.home.home.root / "consents").iterdir())


@pytest.mark.parametrize("later", ["command", "python", "server"])
def test_whatever_runs_next_repeats_a_failed_consent(tmp_path, later):
    play(the_ledger_refuses_a_consent, tmp_path, later)
