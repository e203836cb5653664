"""Two homes of a key that share no catalog store one file. The copy with the long term outlives the later, short one."""

from functools import partial
from random import Random

from msgspec import structs

from dds.devnet import ledger
from dds.primitives.ids import id_text
from harness.sim.tester import world as worlds
from harness.sim.tester.changes import Changes
from harness.sim.tester.users import Users, require
from tests.support.virtual_time import play

PHOTO = Random(1).randbytes(300_000)
GRACE_MS, TRASH_S = 840_000, 3600  # so expired content stays for two hours, and one in the trash


async def story(world):
    async def dds(home, *words):
        return require(await world.dds(home, *words)).results[0]

    async def newest_copy(home):
        (segment,) = (await dds(home, "stat", content))["segments"]
        return {each["node"] for each in segment["holders"]}

    usual = ledger.ledger_params
    ledger.ledger_params = lambda *args, **kwargs: structs.replace(usual(*args, **kwargs), grace_ms=GRACE_MS)
    worlds.NodeConfig = partial(worlds.NodeConfig, trash_window_s=TRASH_S)
    await world.found(4)
    users, (first, second) = Users(world), map(world.new_host, ("first", "second"))
    for home in first, second:
        world.connect(home)
    require(await world.pay(id_text(first.home.identity().public)))
    second.home.identity_file.touch(0o600)
    second.home.identity_file.write_bytes(first.home.identity_file.read_bytes())
    for home in first, second:
        await dds(home, "catalog off")
    await dds(first, "renew --auto off")
    photo = users.write({"": PHOTO}, "photo")
    content = (await dds(first, "put", photo, "--term", "10y", "--yes"))["content"]
    holders = await newest_copy(first)
    for _ in range(3):
        await Changes(users, None)._join()
    await world.pass_epochs(2)
    await dds(second, "put", photo, "--term", 3, "--dedup", "off", "--yes")
    assert holders < await newest_copy(second)
    for contract in (await dds(second, "contract list"))["contracts"]:
        await world.dds(second, "contract withdraw", contract["contract"], "all")

    for turn in range(4):  # in the short copy's grace period, after its deletion, and after that of its manifest
        await world.pass_epochs(5)
        world.connect(reader := world.new_host(f"reader-{turn}"))
        await dds(reader, "get", content, "-o", out := world.root / f"read-{turn}")
        assert out.read_bytes() == PHOTO
    assert holders == await newest_copy(reader)
    await dds(first, "renew", content, "--yes")


def test_prepaid_content_stays_readable_after_a_later_copy_has_ended(tmp_path):
    play(story, tmp_path)
