"""What older ledgers and their homes have left behind: sponsorships without pins, claims, and unfinished upgrades."""

from dataclasses import replace
from random import Random

import pytest
from msgspec import structs

from dds.client.discovery.annotations import annotate
from dds.client.objects import planner
from dds.client.payment import put_payment
from dds.client.payment.books import active_holders, read_books
from dds.client.session import open_client
from dds.ledger.rules import segments
from dds.primitives.cid import parse_cid
from dds.primitives.ids import id_text
from dds.primitives.money import TOKEN
from dds.protocol.keeping import may_be_claimed, running
from dds.storage.client_state.upgrade_journal import Handover, UpgradeJournal
from dds.wire.annotations import Annotation, Purpose
from dds.wire.pins import UNRECORDED
from harness.sim.virtual.system import patch
from tests.sim.test_small_networks import village
from tests.support.virtual_time import play

PHOTO = Random(0).randbytes(1_500_000)


def register_without_pins():
    """New segments are recorded like those from before the ledger had pins."""
    patch(segments, with_pins=lambda segment, *_: structs.replace(segment, pins=()))
    patch(put_payment, first_pin=lambda _: UNRECORDED)
    patch(planner, may_be_claimed=lambda books, at: may_be_claimed(replace(books, rules_epoch=books.epoch + 1), at))


async def put(it, home, data, *words):
    return (await it.dds(home, "put", it.users.write({"": data}, "photo"), "--term", "1y", "--yes", *words))["content"]


async def script(world, home, work):
    async def run():
        async with open_client(home.home) as client:
            return await work(client)

    return await world.embed(home, "script").call(run())


async def segment_of(world, home, content):
    async def work(client):
        (needs,) = client.catalog.terms.needs([parse_cid(content)]).values()
        (segment,) = needs
        return segment

    return await script(world, home, work)


async def books_of(world, home, *wanted):
    return await script(world, home, lambda client: read_books(client.ledger(), client.network.key.public, wanted))


async def two_homes(world):
    register_without_pins()
    it = await village(world, 4, with_content=False)
    other = await it.users.restore(it.owner)
    for home in it.home, other:
        await it.dds(home, "catalog off")
    content = await put(it, it.home, PHOTO)
    return it, other, content, await segment_of(world, it.home, content)


async def removal_of_shared_data(world, remover):
    it, other, content, segment = await two_homes(world)
    assert await put(it, other, PHOTO) == content and await segment_of(world, other, content) == segment
    await it.dds((it.home, other)[remover], "rm", content, "--yes")
    assert running(await books_of(world, it.home, segment), segment)


@pytest.mark.parametrize("remover", [0, 1], ids=["first", "second"])
def test_neither_home_releases_a_segment_without_pins_that_the_other_needs(tmp_path, remover):
    play(removal_of_shared_data, tmp_path, remover)


async def removal_of_claimed_data(world, is_claimed):
    async def claim(client):
        books = await read_books(client.ledger(), client.network.key.public, [segment])
        holders = await active_holders(client.ledger(), books.segments[segment])
        assert await annotate(client.network, Annotation(Purpose.CLAIM, segment), holders) == len(holders)

    it, other, content, segment = await two_homes(world)
    if is_claimed:
        await script(world, other, claim)
    await it.dds(it.home, "rm", content, "--yes")
    assert bool(running(await books_of(world, it.home, segment), segment)) == is_claimed


@pytest.mark.parametrize("is_claimed", [True, False])
def test_a_claim_alone_keeps_a_segment_paid(tmp_path, is_claimed):
    play(removal_of_claimed_data, tmp_path, is_claimed)


async def unfinished_upgrade(world):
    it = await village(world, 4, with_content=False)
    stayed = await segment_of(world, it.home, await put(it, it.home, PHOTO[::-1]))
    moved = await segment_of(world, it.home, await put(it, it.home, PHOTO, "--class", "custom", "-k", 1, "-m", 2))
    books = await books_of(world, it.home, stayed, moved)
    (source,), (target,) = running(books, stayed), running(books, moved)
    await it.dds(it.home, "contract topup", id_text(source.contract), 1, "--yes")
    journal, share = UpgradeJournal(it.home.home.root), TOKEN // 4
    journal.write(
        Handover(moved, source.contract, target.contract, target.end_epoch + 48, TOKEN - share, share, TOKEN, 99, True)
    )

    await it.dds(it.home, "tier upgrade", "--yes")
    books = await books_of(world, it.home, stayed, moved)
    assert running(books, moved)[0].end_epoch == target.end_epoch + 48
    assert [books.contracts[each.contract].withdrawable for each in (source, target)] == [TOKEN - share, share]
    assert books.contracts[target.contract].term_epochs == 99 and journal.read() is None


def test_an_upgrade_into_another_contract_is_finished_with_its_term_and_escrow(tmp_path):
    play(unfinished_upgrade, tmp_path)
