"""Heads on real nodes: conditional updates, silent, lying and replaced holders, and what a node refuses to keep."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from dds.client.maintenance.repair.segment import repair_segment
from dds.client.replicated.heads.holders import Poll, ledger_group
from dds.client.replicated.heads.keys import HeadKey, derive_key
from dds.client.results import PutOptions
from dds.client.session import ClientSession, open_client
from dds.ledger_client.client import LedgerClient
from dds.node.anchored import SYNC_EVERY_MS
from dds.node.keep.service import own_encoding
from dds.primitives.errors import HeadConflict, NotEnoughNodes, NotFoundError, UnavailableError
from dds.protocol.heads import Replica
from dds.storage.node_state.head_store import Stored
from dds.transport.routes import Request, Response, message_response
from dds.wire.heads import HEADS_PATH, FullHeadReply, Numbered
from dds.wire.ipns import sign_record
from dds.wire.ledger import PauseIntake, Settle
from dds.wire.standing import Standing
from tests.support.ledger.ledger_desk import CREATOR, NETWORK, STRANGER
from tests.support.network.node_sites import Site, home_of, sites
from tests.support.network.paid_network import paid_network

THREE = PutOptions(class_name="custom", k=2, m=1)  # two holders are a quorum
ROUTE = ("POST", HEADS_PATH)


def holders(nodes: Sequence[Site], key: HeadKey) -> list[Site]:
    return [node for node in nodes if node.store.holding([key.anchor.segment])[0]]


async def append(client: ClientSession, key: HeadKey, letter: bytes) -> None:
    while True:
        current = await client.heads.resolve(key.name)
        note = b"" if current is None else current.note
        try:
            await client.heads.update(key, current, "/ipfs/x", note=note if letter in note else note + letter)
        except HeadConflict:
            continue
        return


async def sync(site: Site, nodes: Sequence[Site], key: HeadKey, ledger: LedgerClient | None) -> None:
    """What the node does once its share has arrived."""
    for ahead_ms in (0, SYNC_EVERY_MS // 2):
        keeper = site.head_keeper(nodes, ledger, ahead_ms)
        if not ahead_ms:
            keeper.arrived(own_encoding(site.store.segment(key.anchor.segment)[0][0]))
        await keeper.sync_due()
        await keeper.stop()


async def lacks_the_route(_request: Request) -> Response:
    return Response(404)


async def test_two_writers_lose_nothing_and_the_head_outlives_all_its_first_holders(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 6, down_epochs=1, reservation_epochs=1) as paid:
        address, nodes = paid.desk.home.client_config().ledger, paid.nodes
        one, other = (home_of(tmp_path / name, nodes, CREATOR, address) for name in ("one", "other"))
        async with open_client(one) as a, open_client(other) as b:
            key = a.heads.key("notes")
            assert await a.heads.resolve(key.name) is None
            with pytest.raises(NotFoundError, match="anchor"):
                await a.heads.update(key, None, "/ipfs/x")
            await a.heads.keep(key, THREE)
            assert await b.heads.resolve(b.heads.key("notes").name) is None
            await asyncio.gather(append(a, key, b"a"), append(b, key, b"b"), append(a, key, b"c"))
            stale = await b.heads.resolve(key.name)
            assert stale is not None and sorted(stale.note) == sorted(b"abc")
            await append(a, key, b"d")
            with pytest.raises(HeadConflict):
                await b.heads.update(key, stale, "/ipfs/y")

            gone: list[Site] = []
            for site in holders(nodes, key):
                await site.stop()
                gone.append(site)
                before = holders(nodes, key)
                while holders(nodes, key) == before:
                    await paid.pass_epochs(3, without=gone)
                    await repair_segment(paid.network, paid.ledger, key.anchor.segment)
                (new,) = set(holders(nodes, key)) - set(before)
                if len(gone) == 1:  # it has the share, and no vote yet
                    second = next(each for each in before if each not in gone)
                    second.lies[ROUTE] = lacks_the_route
                    with pytest.raises(NotEnoughNodes, match="1 of the 3 holders"):
                        await a.heads.update(key, await a.heads.resolve(key.name, allow_stale=True), "/ipfs/y")
                    second.lies.clear()
                await sync(new, nodes, key, paid.ledger)
            group = await ledger_group(paid.ledger, key.anchor.segment)
            assert group is not None and not {site.node_id for site in gone} & set(group.nodes)
            await append(b, key, b"e")
        async with open_client(home_of(tmp_path / "stranger", nodes, None)) as stranger:
            found = await stranger.heads.resolve(key.name)
            assert found is not None and found.note == stale.note + b"de"


async def test_a_head_follows_its_anchor_to_another_class_and_can_be_created_again_after_it_has_expired(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 7) as paid:
        nodes = paid.nodes
        async with open_client(home_of(tmp_path / "one", nodes, CREATOR, paid.desk.home.client_config().ledger)) as client:
            key = client.heads.key("notes")
            await client.heads.keep(key, replace(THREE, term="4"))
            first, before = await client.heads.update(key, None, "/ipfs/x"), holders(nodes, key)
            await paid.pass_epochs(2)
            for site in before:  # so that all holders change
                await paid.ledger.submit(site.key, PauseIntake(site.number, True))
            await client.move(key.anchor.content, "custom", k=2, m=2, term="2")
            for site in before:
                site.lies[ROUTE] = lacks_the_route
            with pytest.raises(NotEnoughNodes, match="0 of the 4 holders"):
                await client.heads.update(key, None, "/ipfs/y")
            for site in before:
                site.lies.clear()
            for site in set(holders(nodes, key)) - set(before):
                await sync(site, nodes, key, paid.ledger)
            for site in before:
                site.lies[ROUTE] = lacks_the_route
            assert await client.heads.resolve(key.name) == first
            second = await client.heads.update(key, first, "/ipfs/y")

            for site in before:
                site.lies.clear()
            await client.remove([key.anchor.content])
            await paid.pass_epochs(6)
            await paid.ledger.submit(CREATOR, Settle([key.anchor.segment]))
            assert await ledger_group(paid.ledger, key.anchor.segment) is None
            await client.heads.keep(key, THREE)
            assert (await client.heads.update(key, second, "/ipfs/z")).sequence > second.sequence


async def test_silence_and_lies_give_neither_an_older_record_nor_an_absence(tmp_path: Path) -> None:
    async with sites(tmp_path, 3) as nodes, open_client(home_of(tmp_path / "home", nodes)) as client:
        key = client.heads.key("notes")
        await client.heads.keep(key, THREE)
        old = await client.heads.update(key, None, "/ipfs/old")
        nodes[0].lies[ROUTE] = lacks_the_route
        new = await client.heads.update(key, old, "/ipfs/new")
        nodes[0].lies.clear()

        def says(site: Site, record: bytes, *, is_valid: bool = True) -> None:
            async def lie(_request: Request) -> Response:
                shares, standing = bytes(site.store.holding([key.anchor.segment])[0]), Standing(True) if is_valid else None
                return message_response(FullHeadReply(3, shares, record=record, standing=standing))

            site.lies[ROUTE] = lie

        reader = home_of(tmp_path / "reader", nodes, None)
        says(nodes[1], sign_record(STRANGER, "/ipfs/forged", 1 << 62, ends_ms=1 << 42, ttl_s=1))
        async with open_client(reader) as stranger:
            assert await stranger.heads.resolve(key.name) == new
        assert nodes[0].heads.get(key.anchor.segment).replica.record.raw == new.raw  # written back

        for node in nodes:
            says(node, old.raw)
        async with open_client(reader) as stranger:
            assert await stranger.heads.resolve(key.name) == new
            for node in nodes:
                node.lies[ROUTE] = lacks_the_route
            assert await stranger.heads.resolve(key.name, allow_stale=True) == new
            with pytest.raises(UnavailableError, match="too few"):
                await stranger.heads.resolve(key.name)
            with pytest.raises(UnavailableError, match="too few"):
                await stranger.heads.resolve(client.heads.key("unknown").name, allow_stale=True)
        for node in nodes:
            says(node, b"", is_valid=False)
        async with open_client(home_of(tmp_path / "another", nodes, None)) as stranger:
            with pytest.raises(UnavailableError, match="too few"):
                await stranger.heads.resolve(key.name)


async def test_a_node_keeps_only_what_the_key_of_a_held_anchor_has_signed_and_only_while_it_holds_it(tmp_path: Path) -> None:
    async with sites(tmp_path, 3) as nodes, open_client(home_of(tmp_path / "home", nodes)) as client:
        key, other = client.heads.key("notes"), derive_key(STRANGER, NETWORK, "notes")
        await client.heads.keep(key, THREE)
        foreign = Replica(record=Numbered(1, sign_record(other.signer, "/ipfs/x", 1, ends_ms=1 << 42, ttl_s=1)))
        for anchor, public in [(other, other), (key, other), (key, key)]:
            poll = Poll(client.network, anchor.anchor.segment, public.signer.public, foreign)
            await poll.ask([node.node_id for node in nodes], lambda: False)
            assert not poll.answers and not nodes[0].heads.first_due(1)

        record = await client.heads.update(key, None, "/ipfs/x")
        nodes[0].heads.delete(key.anchor.segment)  # its disk was replaced
        await sync(nodes[0], nodes, key, None)
        assert nodes[0].heads.get(key.anchor.segment).replica.record.raw == record.raw

        nodes[0].heads.merge(other.anchor.segment, other.signer.public, foreign, 0)  # of an anchor that is gone
        await nodes[0].head_keeper(nodes).sync_due()
        assert nodes[0].heads.get(other.anchor.segment) == Stored()
