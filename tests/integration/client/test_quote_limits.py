"""A quote is the most that an operation takes: real nodes and a real ledger, with data that is shared or changes."""

from __future__ import annotations

import io
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

from dds.client.discovery.network import Network
from dds.client.payment.offers import Offer
from dds.client.results import Progress, PutOptions
from dds.client.session import ClientSession
from dds.client.sites.sites import publish, rollback
from dds.ledger.records import ACCOUNTS, CONTRACTS, Contract, contract_id
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.sender import AccountSender
from dds.ledger_client.spending import counting
from dds.node.origin.jobs import Job
from dds.node.origin.sending import Sending
from dds.primitives.amounts import YEAR_MS
from dds.primitives.errors import OverLimit
from dds.primitives.money import TOKEN
from dds.primitives.units import MIB
from dds.storage.client_state.catalog import Catalog
from dds.storage.node_state.block_file import BlockFileWriter
from dds.storage.node_state.origin_jobs import SavedJob
from dds.storage.trees.source import build_dag
from dds.storage.trees.source_types import SourceOptions
from dds.wire.ledger import OpenContract, Pay, SetContract
from dds.wire.origin import OriginPut
from tests.support.ledger.ledger_desk import BEGAN_MS, CREATOR
from tests.support.network.bucket_kit import noise, session
from tests.support.network.paid_network import PaidNetwork, paid_network

CLASS = "custom-2-2"


def options(term: int) -> PutOptions:
    return PutOptions(class_name="custom", k=2, m=2, term=str(term))


def contract(paid: PaidNetwork) -> Contract:
    return paid.desk.replica.find(CONTRACTS, contract_id(CREATOR.public, CLASS))


def balance(paid: PaidNetwork) -> int:
    return paid.desk.replica.find(ACCOUNTS, CREATOR.public).balance


def tree(root: Path, **files: bytes) -> Path:
    root.mkdir()
    for name, data in files.items():
        (root / name).write_bytes(data)
    return root


class Quotes(list[Offer]):
    def __call__(self, offer: Offer) -> bool:
        self.append(offer)
        return True


async def test_a_put_copies_what_would_cost_more_to_share_and_shares_the_rest(tmp_path: Path) -> None:
    """The large object has three stripes of 2 MiB, and the small file lies in the last one."""
    video, robots = noise("video", 4 * MIB), noise("robots", 300)
    large = tree(tmp_path / "large", a=video, b=noise("more", MIB), c=robots)
    tiny = tree(tmp_path / "tiny", a=noise("index", 200), b=robots, c=noise("style", 200))
    other = tree(tmp_path / "other", a=video, b=noise("other", MIB // 2), c=robots)
    async with paid_network(tmp_path, 4) as paid, session(paid, "own") as client:
        await client.put(large, options(24))
        quotes, before = Quotes(), balance(paid)
        stored = await client.put(tiny, options(8000), confirm=quotes)
        assert stored.payment.total <= quotes[0].total >= before - balance(paid)
        assert (stored.reused_bytes, stored.segments, stored.payment.sponsored) == (0, 1, 0)
        await client.get(stored.content, tmp_path / "tiny again")
        assert (tmp_path / "tiny again" / "b").read_bytes() == robots

        piped = await client.put(io.BytesIO(video[:MIB]), options(8000), confirm=quotes)
        assert piped.payment.total * 1024 <= 1.1 * quotes[1].per_gib and not piped.reused_bytes

        shared = await client.put(other, options(4000), confirm=quotes)
        assert shared.payment.total <= quotes[2].total
        await client.get(shared.content, tmp_path / "other again")
        assert [(tmp_path / "other again" / name).read_bytes() for name in "ac"] == [video, robots]
        assert (await client.put(large, options(8000), confirm=quotes)).sent_bytes == 0


async def test_only_the_stripes_that_are_hardly_used_are_copied(tmp_path: Path) -> None:
    """Under another contract, which joins stripe by stripe. Of the second stripe of 2 MiB it needs only one small file."""
    files = {"a": noise("a", MIB), "b": noise("b", MIB - 1000), "d": noise("d", 300), "f": noise("f", MIB)}
    large = tree(tmp_path / "large", **files, c=noise("c", MIB), e=noise("e", MIB + 1000))
    part, quotes = tree(tmp_path / "part", **files), Quotes()
    async with paid_network(tmp_path, 4) as paid, session(paid, "own") as client:
        await client.put(large, options(720))
        stored = await client.put(part, PutOptions(class_name="custom", k=1, m=1, term="720"), confirm=quotes)
        assert stored.payment.total <= quotes[0].total
        assert stored.reused_bytes == 3 * MIB - 1000 and any("stored again" in note for note in stored.notes)
        await client.get(stored.content, tmp_path / "copy")
        assert {name: (tmp_path / "copy" / name).read_bytes() for name in files} == files


async def test_a_new_version_does_not_keep_an_old_one_alive_for_one_small_file(tmp_path: Path) -> None:
    site = tree(tmp_path / "site", index=b"Hello", app=noise("first", 300_000))
    async with paid_network(tmp_path, 4) as paid, session(paid, "own") as client:
        first = await client.put(site, options(720))
        (site / "app").write_bytes(noise("second", 300_000))
        second = await client.put(site, replace(options(720), previous=first.content))
        assert second.reused_bytes == 0
        (site / "index").write_bytes(b"Hello again")
        third = await client.put(site, replace(options(720), previous=second.content))
        assert third.reused_bytes == 300_000
        await client.get(second.content, tmp_path / "copy")
        assert (tmp_path / "copy" / "index").read_bytes() == b"Hello"


async def test_a_source_that_grows_after_its_quote_is_refused_also_when_the_escrow_is_full(tmp_path: Path) -> None:
    source = tmp_path / "file"
    source.write_bytes(noise("before", 1000))

    def grow(offer: Offer) -> bool:
        source.write_bytes(noise("after", 3 * MIB))
        return True

    async with paid_network(tmp_path, 4) as paid, session(paid, "own") as client:
        await paid.ledger.submit(CREATOR, OpenContract(CLASS, 2, 2, 720, 10**9, TOKEN))
        before = balance(paid)
        with pytest.raises(OverLimit) as raised:
            await client.put(source, options(720), confirm=grow)
        assert "new quote" in raised.value.hint
        assert (balance(paid), contract(paid).escrow, contract(paid).reserved) == (before, TOKEN, 0)
        assert (await client.put(source, options(720), confirm=Quotes())).content_bytes == 3 * MIB


@pytest.mark.parametrize("found_term", [720, 24], ids=["usual", "left by another home's short put"])
async def test_a_short_put_pays_its_own_term_although_another_restores_the_usual_one(tmp_path: Path, found_term: int) -> None:
    source, quotes = tmp_path / "file", Quotes()
    source.write_bytes(noise("file", 100_000))
    async with paid_network(tmp_path, 4) as paid, session(paid, "own") as client:
        await paid.ledger.submit(CREATOR, OpenContract(CLASS, 2, 2, found_term, 10**9, TOKEN))

        def interfere(progress: Progress) -> None:
            if progress.phase == "committing":  # it has reserved, and not registered yet
                with ThreadPoolExecutor(1) as other:
                    other.submit(paid.desk.send, CREATOR, SetContract(contract_id(CREATOR.public, CLASS), 720, 10**9)).result()

        stored = await client.put(source, options(24), interfere, confirm=quotes)
    assert 0 < stored.payment.total <= quotes[0].total


async def test_a_publication_is_quoted_and_reported_with_its_address(tmp_path: Path) -> None:
    site, quotes = tree(tmp_path / "site", index=b"Hello"), Quotes()
    async with paid_network(tmp_path, 4) as paid, session(paid, "own") as client:
        before = balance(paid)
        done = await publish(client, site, "blog", options(720), confirm=quotes)
        left = before - balance(paid)
        assert done.stored.payment.total == left - contract(paid).escrow and left <= quotes[0].total


async def test_the_quote_of_a_rollback_includes_the_address(tmp_path: Path) -> None:
    quotes = []
    async with paid_network(tmp_path, 4) as paid, session(paid, "own") as client, session(paid, "new") as new:
        for version in "one", "two":
            await publish(client, tree(tmp_path / version, index=version.encode()), "blog", options(720))
        with counting() as spent:
            await rollback(new, "blog", confirm=lambda offer: quotes.append(offer) or True)
        assert len(quotes) == 1 and 0 < spent.total() <= quotes[0].total
        assert {note.name for note in new.catalog.contents()} == {"site/blog", "blog.site.head"}


class Borrowed:
    """A daemon's session over a client's connections."""

    def __init__(self, client: ClientSession) -> None:
        self.home, self.identity, self._client = client.home, CREATOR, client

    async def catalog(self) -> Catalog:
        return self._client.catalog

    async def network(self) -> Network:
        return self._client.network

    def ledger(self, network: Network) -> LedgerClient | None:
        return network.configured_ledger()


async def test_a_move_keeps_a_long_term_and_extends_the_address_within_its_quote(tmp_path: Path) -> None:
    site = tree(tmp_path / "site", index=noise("index", 100_000))
    async with paid_network(tmp_path, 6) as paid, session(paid, "own") as client:
        content = (await publish(client, site, "blog", PutOptions("custom", k=1, m=1, term="2y"))).stored.content

        async def move(k: int, m: int, term: str = "") -> set[int]:
            """Return the years for which the version and its address are paid."""
            await paid.pass_epochs(2)
            quotes, before = Quotes(), balance(paid)
            moved = await client.move(content, "custom", k=k, m=m, term=term, confirm=quotes)
            assert not moved.notes and moved.payment.total <= quotes[0].total >= before - balance(paid)
            rows = (await client.contents(health=False)).contents
            assert len(rows) == 2
            return {round((row.paid_until_ms - BEGAN_MS) / YEAR_MS) for row in rows}

        assert await move(1, 2) == {2}
        assert await move(2, 1, "5y") == {5}
        assert await move(1, 1, "1y") == {1, 5}


async def test_the_daemon_pays_no_more_than_the_quote_that_was_handed_over(tmp_path: Path) -> None:
    source = tree(tmp_path / "source", file=noise("file", 100_000))
    (tmp_path / "copy").mkdir()
    writer = BlockFileWriter(tmp_path / "copy", 4 * MIB)
    blocks = writer.seal(build_dag(source, SourceOptions(), writer.add))
    async with paid_network(tmp_path, 4) as paid, session(paid, "own") as client:
        quote, before = (await client.explain(source, options(720))).offer.total, balance(paid)
        daemon = Borrowed(client)

        async def send(cost_max: int) -> int:
            put = OriginPut(bytes(source), "custom", 2, 2, "fixed", False, False, term="720", cost_max=cost_max)
            return (await Sending(daemon).put(Job("job", SavedJob(put, 0), blocks), lambda *_: None)).payment.total

        try:
            with pytest.raises(OverLimit):
                await send(quote // 2)
            assert balance(paid) == before
            paid_now = await send(quote * 97 // 100)  # as if the price had risen by 3 %
            assert 0 < paid_now <= before - balance(paid) <= quote * 97 // 100
        finally:
            writer.close()
            blocks.close()


async def test_a_short_term_is_paid_as_quoted_while_another_program_resets_the_contract(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, quotes, request = tree(tmp_path / "tree", file=noise("short", 50_000)), Quotes(), AccountSender._request
    resets, due = [], []

    async def overtaking(sender, batch, raws, nonce):
        if due and isinstance(batch[0].body, Pay):
            await second.network.configured_ledger().submit(CREATOR, due.pop())
        return await request(sender, batch, raws, nonce)

    def uploading(progress: Progress) -> None:
        if not resets and (found := contract(paid)) is not None and found.reserved:
            resets.append(SetContract(contract_id(CREATOR.public, CLASS), 720, found.price_max))
            due.extend(resets)

    monkeypatch.setattr(AccountSender, "_request", overtaking)
    async with paid_network(tmp_path, 4) as paid, session(paid, "own") as client, session(paid, "other") as second:
        result = await client.put(source, options(24), uploading, confirm=quotes)
        assert resets and not due and 0 < result.payment.total <= quotes[0].total


@pytest.mark.parametrize("is_post", [False, True])
async def test_retention_keeps_a_version_that_was_also_put_while_it_was_published(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_post: bool
) -> None:
    site, later = tree(tmp_path / "site", index=b"one"), tree(tmp_path / "later", index=b"two")
    async with paid_network(tmp_path, 4) as paid, session(paid, "own") as client:

        async def both(*args, **named):
            monkeypatch.undo()
            await client.put(site, PutOptions(log=is_post))
            return await client.put(*args, **named)

        monkeypatch.setattr(client, "put", both)
        first = await publish(client, site, "blog", keep=1)
        assert (await publish(client, later, "blog")).removed == []
        assert first.stored.content in {row.content for row in (await client.contents()).contents}


async def test_a_renewal_says_what_part_of_its_quote_is_for_the_address(tmp_path: Path) -> None:
    async with paid_network(tmp_path, 4) as paid, session(paid, "own") as client:
        site, quotes = await publish(client, tree(tmp_path / "site", index=b"Hello"), "blog", options(24)), Quotes()
        await client.renew([site.stored.content], "720", confirm=quotes)
        assert quotes[0].total // 2 < quotes[0].for_dependencies < quotes[0].total
