"""While there is a move budget, new objects come under automatic tiering whichever way they are stored."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from random import Random

from dds import Client
from dds.client.buckets.store import open_store
from dds.client.maintenance.tiering.consent import AUTOMATIC, SHARED
from dds.client.results import PutOptions
from dds.client.session import open_client
from dds.primitives.money import TOKEN
from dds.storage.homes.home import Home, write_client_config
from tests.support.ledger.ledger_desk import CREATOR
from tests.support.network.node_sites import home_of
from tests.support.network.paid_network import PaidNetwork, paid_network

SIZE = 300_000


def archiving_home(paid: PaidNetwork, days: int) -> Home:
    home = home_of(paid.directory / "laptop", paid.nodes, CREATOR, paid.desk.home.client_config().ledger)
    write_client_config(home.config_file, replace(home.client_config(), archive_after_days=days, accept_quotes=True))
    return home


async def chunks(seed: int) -> AsyncIterator[bytes]:
    yield Random(seed).randbytes(4 * SIZE)


async def test_python_streams_and_buckets_consent_once_there_is_a_budget(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4) as paid, open_client(home := archiving_home(paid, 30)) as session:

        def consents() -> int:
            found = (paid.segment(each).tiering for each in session.catalog.segment_ids())
            return sum(bool(each and each.after_epochs) for each in found)

        async with Client(home.root) as client:
            await client.put(chunks(1))
            assert consents() == 0
            await session.auto_tiering().set_budget(TOKEN)
            await client.put(chunks(2))
            assert consents() == 1
        (tmp_path / "upload").write_bytes(Random(3).randbytes(SIZE))
        with (tmp_path / "upload").open("rb") as stream:
            assert AUTOMATIC in (await session.put(stream)).notes
        assert consents() == 2
        async with open_store(session, "store") as store:
            await store.create_bucket("media")
            await store.put("media", "photo", await store.receive(chunks(4)))
        assert consents() == 3


async def test_an_object_that_is_not_to_be_archived_pins_the_segment_that_it_shares(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4) as paid, open_client(archiving_home(paid, 0)) as session:
        (album := tmp_path / "album").mkdir()
        (album / "photo").write_bytes(Random(1).randbytes(SIZE))
        await session.put(album, PutOptions(log=False))
        photo = (await session.put(album / "photo", PutOptions(log=False))).content
        assert (await session.auto_tiering().allow([photo], 2)).left == {photo: SHARED}
