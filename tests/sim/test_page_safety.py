"""The gateway's page states the safety that an upload gets, and warns before it removes the last good version."""

import asyncio
from random import Random

from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.gateway.page import histories
from dds.gateway.page.changes import Consent, _Unconfirmed
from dds.gateway.page.uploads import Upload
from tests.sim.test_status import Member
from tests.support.virtual_time import play

DATA = Random(0).randbytes(1_200_000)


async def an_upload_meets_an_outage(world):
    it = await Member().begin(world, nodes=7)
    (spool := world.root / "spool").mkdir()

    async def pieces():
        yield DATA

    async def store(upload):
        upload.store(upload.told["quote"])
        while upload.is_busy:
            await asyncio.sleep(0.1)
        return upload.told

    async def page():
        async with open_client(it.home.home) as client:
            upload = Upload(client, spool)
            await upload.receive((b"photo",), len(DATA), pieces())
            await upload.quote(PutOptions(private=True))
            assert "any 4 nodes" in str(upload.told["notes"])
            for node in world.nodes[-2:]:
                node.machine.is_connected = False
            told = await store(upload)
            assert told["state"] == "quoted" and "any 3 nodes" in str(told["notes"]) and "any 4" not in str(told), told
            assert not client.catalog.contents(limit=1)
            told = await store(upload)
            assert (told["state"], told["losses_survived"]) == ("stored", 3), told

    await world.embed(it.home, "gateway").call(page())


def test_an_upload_is_quoted_again_before_it_gets_less_parity(tmp_path):
    play(an_upload_meets_an_outage, tmp_path)


async def the_last_good_version_is_removed(world):
    it = await Member().begin(world)
    folder = it.users.write({f"{number}.txt": b"letter %d" % number * 100 for number in range(40)}, "letters")
    await it.dds("backup", folder, "--yes")
    for path in sorted(folder.iterdir())[1:]:
        path.unlink()
    await world.leap(3600)
    await world.dds(it.home, "backup", folder, "--yes")

    async def page():
        async with open_client(it.home.home) as client:
            (history,) = (await client.contents()).histories
            warned = []
            for version in history.versions:
                try:
                    await histories.remove(client, history.id.hex(), version.put_ms, Consent(None, lambda progress: None))
                except _Unconfirmed as asked:
                    warned.append("held as the last good one" in str(asked.proposal.effects))
            assert warned == [False, True]

    await world.embed(it.home, "gateway").call(page())


def test_the_dialog_warns_of_a_held_version(tmp_path):
    play(the_last_good_version_is_removed, tmp_path)
