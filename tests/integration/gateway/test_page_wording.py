"""What the gateway's page says about money and dates."""

from functools import partial
from pathlib import Path

from dds.client.objects.stored_until import explained_text
from dds.gateway.page import actions
from dds.gateway.page.changes import Action, Change
from tests.sim.test_everyday_output import JARGON
from tests.support.network.bucket_kit import noise, session
from tests.support.network.paid_network import paid_network


async def dialog(action: Action) -> tuple[str, str]:
    """The proposal, and the result once it is confirmed."""
    change = Change("title", action)
    await change.attempt()
    proposal = str(change.status)
    await change.attempt()
    assert not JARGON.search(f"{proposal} {change.status}")
    return proposal, str(change.status)


async def test_renewing_and_removing_show_the_listed_date_and_no_contracts(tmp_path: Path) -> None:
    (photo := tmp_path / "photo").write_bytes(noise(1, 100_000))
    async with paid_network(tmp_path, 4) as paid, session(paid, "owner") as client:
        content = (await client.put(photo)).content
        proposal, result = await dialog(partial(actions.renew, client, [content], "1y"))
        (row,) = (await client.contents()).contents
        assert "from your account" in proposal
        assert f"photo is stored until {explained_text(row, client.network.now_ms())}." in result
        proposal, result = await dialog(partial(actions.remove, client, content))
        for text in proposal, result:
            assert "Refund: about" in text
        assert "It goes offline at once" in proposal and "It is offline now" in result
