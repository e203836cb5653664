"""Every payment is inside a quote or under the home's unattended limit: real nodes and a real ledger."""

import asyncio
import os
from dataclasses import replace
from types import SimpleNamespace

import pytest

from dds.api.costs import accepting
from dds.client.catalog_check import check_catalog
from dds.client.keys.build_keys import create_build_key
from dds.client.objects.settling import keep_promises
from dds.client.results import PutOptions
from dds.client.sites.sites import publish
from dds.ledger.records import ACCOUNTS, CONTRACTS, SEGMENTS
from dds.ledger_client.spending import paying_for_reads, quoted, spendable
from dds.ledger_client.unattended import Unattended, unattended
from dds.node.origin.jobs import Job
from dds.node.origin.sending import within_quotes
from dds.primitives.errors import InputError, LedgerRefused, OverLimit
from dds.primitives.keys import SigningKey
from dds.primitives.money import TOKEN
from dds.storage.client_state.spending_records import WINDOW_MS, SpendingRecords, with_records
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.catalog_mode import CatalogMode
from dds.storage.homes.home import write_client_config
from dds.wire.ledger import Deposit, Transfer, Unsponsor, WithdrawEscrow
from tests.integration.client.test_catalog_sync import album
from tests.integration.client.test_quote_limits import Quotes, balance
from tests.integration.client.test_references import LONG, OTHER_COPY, days, is_paid, segment_of, two_homes
from tests.support.ledger.ledger_desk import CREATOR


def set_limit(home, amount):
    write_client_config(home.config_file, replace(home.client_config(), unattended_limit=amount))


def spent(client, later_ms=0):
    return with_records(client.catalog.path, wall_clock_ms() + later_ms, SpendingRecords.total)


async def pay(client, amount):
    await client.ledger().submit(CREATOR, Transfer(bytes(range(32)), amount))


@pytest.mark.parametrize("kind", ["put", "site", "post"])
async def test_the_quote_pays_for_the_catalog(tmp_path, kind):
    source = tmp_path / "byte"
    async with two_homes(tmp_path, CatalogMode.ON) as (paid, a, _):
        set_limit(a.home, 0)
        for term in [""] if kind == "post" else ["1y", "20y"]:
            source.write_text(f"x{term}")
            options = PutOptions(term=term, log=kind == "post")
            quotes = Quotes()
            before = balance(paid)
            if kind == "site":
                await publish(a, source, "blog", options, confirm=quotes)
            else:
                preview = await a.explain(source, options)
                await a.put(source, options, confirm=quotes)
                assert preview.offer.total == quotes[0].total
            synced = await a.catalog_sync.sync()
            assert not synced.notes and synced.spent <= quotes[0].for_catalog
            if (kind, term) != ("site", "20y"):  # renewing an address extends the catalog at once
                assert quotes[0].for_catalog < 3 * synced.spent
            assert before - balance(paid) <= quotes[0].total
        await a.put(album(tmp_path / "album", 1), confirm=quotes)
        assert not quotes[-1].for_catalog


async def test_renewing_an_address_is_quoted_with_a_catalog_much_larger_than_the_site(tmp_path):
    (source := tmp_path / "page").write_text("Hello")
    async with two_homes(tmp_path, CatalogMode.ON) as (paid, a, _):
        await publish(a, source, "blog", PutOptions(term="1y"))
        await a.catalog_sync.sync()
        await a.catalog_sync._packs.store(os.urandom(1_000_000))
        await a.catalog_sync._packs.keep_paid(a.catalog_sync._key.anchor)
        quotes = Quotes()
        before = balance(paid)
        await publish(a, source, "blog", PutOptions(term="380d"), confirm=quotes)
        assert quotes[0].total // 2 < before - balance(paid) <= quotes[0].total


async def test_max_cost_includes_the_catalog(tmp_path):
    async with two_homes(tmp_path, CatalogMode.ON) as (_, a, _):
        offer = (await a.explain(album(tmp_path / "album", 1), LONG)).offer
        with pytest.raises(InputError), accepting(a.home, offer.total - offer.for_catalog, "storing") as confirm:
            await a.put(tmp_path / "album", LONG, confirm=confirm)
        with accepting(a.home, offer.total, "storing") as confirm:
            await a.put(tmp_path / "album", LONG, confirm=confirm)
            with pytest.raises(OverLimit, match="max_cost"):
                await pay(a, offer.for_catalog)


async def test_a_catalog_without_a_quote_waits_for_the_limit(tmp_path):
    async with two_homes(tmp_path, CatalogMode.ON) as (_, a, b):
        set_limit(a.home, 0)
        content = (await a.put(album(tmp_path / "album", 1), LONG)).content
        with pytest.raises(OverLimit, match=r"keeping the catalog needs .* unattended_limit"):
            await a.catalog_sync.sync()
        set_limit(a.home, TOKEN)
        assert 0 < (await a.catalog_sync.sync()).spent <= spent(a)
        assert await days(b) == {content: 400}


async def test_a_merge_at_the_limit_keeps_both_copies_until_its_quote_is_accepted(tmp_path, caplog):
    async with two_homes(tmp_path, CatalogMode.ON) as (paid, a, b):
        content = (await a.put(album(tmp_path / "album", 1), LONG)).content
        paid.desk.pass_epochs(1)
        await b.put(tmp_path / "album", OTHER_COPY)  # it would find the first copy if that were synchronized
        await a.catalog_sync.sync()
        copies = [segment_of(each, content) for each in (a, b)]
        before = balance(paid)
        for each in (b, a, b, a):
            set_limit(each.home, 0)
            await each.catalog_sync.sync()
            await each.compact()
        assert balance(paid) == before and all(is_paid(paid, each) for each in copies)
        assert "dds catalog check --repair" in caplog.text
        assert (await check_catalog(b, repair=True)).is_consistent
        assert await days(a) == await days(b) == {content: 400}
        assert sum(is_paid(paid, each) for each in copies) == 1


@pytest.mark.parametrize("lacking", ["limit", "balance"])
async def test_a_release_is_taken_back_without_new_money(tmp_path, lacking):
    async with two_homes(tmp_path) as (paid, a, _):
        content = (await a.put(album(tmp_path / "album", 1), LONG)).content
        segment = segment_of(a, content)
        contract = (await a.ledger().find(SEGMENTS, segment)).sponsors[0].contract
        await a.ledger().submit(CREATOR, Unsponsor(contract, [segment]))
        if spare := (await a.ledger().find(CONTRACTS, contract)).withdrawable:
            await a.ledger().submit(CREATOR, WithdrawEscrow(contract, spare))
        if lacking == "limit":
            set_limit(a.home, 0)
        else:
            await pay(a, balance(paid))
        before = balance(paid)
        await keep_promises(a.network, a.catalog, a.ledger(), [content])
        assert is_paid(paid, segment) and (balance(paid), spent(a)) == (before, 0)
        assert await days(a) == {content: 400}


async def test_a_release_is_taken_back_even_at_the_limit(tmp_path):
    async with two_homes(tmp_path, CatalogMode.ON) as (paid, a, b):
        first = (await a.put(album(tmp_path / "first", 1), LONG)).content
        await a.catalog_sync.sync()
        second = (await a.put(album(tmp_path / "second", 1, 2), LONG)).content
        segment = segment_of(a, first)
        await b.remove([first])
        await b.ledger().submit(CREATOR, Unsponsor(paid.segment(segment).sponsors[0].contract, [segment]))  # ignores pins
        set_limit(a.home, 0)
        assert "was renewed" in (await a.catalog_sync.sync()).notes[0]
        assert await days(a) == {second: 400}


async def test_operations_share_the_limit_for_30_days(tmp_path):
    async with two_homes(tmp_path) as (_, a, _):
        set_limit(a.home, 100)

        async def work():
            with unattended(a.catalog.path, "outer"), unattended(a.catalog.path, "inner"):
                await pay(a, 30)

        outcomes = await asyncio.gather(*(work() for _ in range(5)), return_exceptions=True)
        assert sum(isinstance(each, OverLimit) for each in outcomes) == 2
        assert (spent(a, WINDOW_MS * 29 // 30), spent(a, WINDOW_MS)) == (90, 0)
        await work()
        with unattended(a.catalog.path, "more", work="job", quoted=5):
            assert await spendable() == 75


async def test_a_restarted_daemon_remembers_what_a_job_has_spent(tmp_path):
    async with two_homes(tmp_path) as (_, a, _):
        set_limit(a.home, 50)

        async def attempt():
            with within_quotes([Job("job", SimpleNamespace(put=SimpleNamespace(cost_max=100)))], a.catalog.path):
                await pay(a, 70)
            return spent(a)

        assert [await attempt(), await attempt()] == [0, 40]
        with pytest.raises(OverLimit, match="repeating a put"):
            await attempt()


@pytest.mark.parametrize(("rise_percent", "is_paid"), [(3, True), (20, False)])
async def test_a_daemon_spends_a_quote_again_only_at_a_price_that_it_covers(tmp_path, rise_percent, is_paid):
    source = tmp_path / "source"
    source.write_bytes(bytes(100_000))
    async with two_homes(tmp_path) as (_, a, _):
        offer = (await a.explain(source, PutOptions())).offer
        quoted = offer.total * 100 // (100 + rise_percent)  # before that rise
        job = Job("job", SimpleNamespace(put=SimpleNamespace(cost_max=quoted)), spent=quoted)
        set_limit(a.home, TOKEN)
        with within_quotes([job], a.catalog.path) as confirm:
            assert confirm(offer)
            assert await spendable() == quoted * is_paid


async def test_reads_outside_a_quote_and_the_address_of_a_build_key_are_limited(tmp_path):
    async with two_homes(tmp_path) as (_, a, _):
        set_limit(a.home, 0)
        with paying_for_reads(Unattended(a.catalog.path, "reading")):  # as a get does
            await a.ledger().submit(CREATOR, Deposit(10))
        moving = quoted(Quotes(), may_pay_for_reads=True)
        with pytest.raises(OverLimit, match="reading"), moving, paying_for_reads(Unattended(a.catalog.path, "reading")):
            await a.ledger().submit(CREATOR, Deposit(10))
        await publish(a, album(tmp_path / "site", 1), "blog")
        with pytest.raises(OverLimit, match="build key"):
            await create_build_key(a, "blog", TOKEN, a.home.client_config())


@pytest.mark.parametrize("limit", [0, TOKEN])
async def test_an_epoch_that_fills_after_the_lookup_costs_no_more_than_the_limit(tmp_path, limit, monkeypatch):
    stranger = SigningKey(bytes([7]) * 32)
    payee = bytes(32)
    async with two_homes(tmp_path, traffic_free_bytes=8000) as (paid, a, b):
        set_limit(a.home, limit)
        ledger = a.ledger()
        await ledger.submit(CREATOR, Transfer(stranger.public, TOKEN))
        await b.ledger().submit_many(stranger, [Transfer(CREATOR.public, 1)] * 80)
        before = balance(paid)
        signed = []

        async def overheard(raws, *, again=False):
            signed.extend(raws)
            return await ledger._send(raws, again=again)

        monkeypatch.setattr(ledger._sender_of(CREATOR), "_submit", overheard)
        outcomes = await ledger.submit_many(CREATOR, [Transfer(payee, 1)] * 50)
        refused = [each for each in outcomes if isinstance(each, LedgerRefused)]
        if limit:
            assert not refused and 0 < spent(a) == before - balance(paid) - 50
        else:
            assert len(refused) == 50 and all("unattended_limit" in each.message for each in refused)
            assert balance(paid) == before
        paid.desk.pass_epochs(1)
        await b.ledger().submit(stranger, Transfer(payee, 100))
        await ledger.submit(CREATOR, Transfer(payee, 1000))
        if limit:
            await ledger._send(signed[:50], again=True)  # as a slow host would, now that the fee is 0 again
        assert (await ledger.find(ACCOUNTS, payee)).balance == 1150 - len(refused)


async def test_the_fees_of_a_crowded_epoch_are_limited(tmp_path):
    async with two_homes(tmp_path, traffic_free_bytes=8000) as (paid, a, b):
        before = balance(paid)
        for _ in range(80):
            await pay(a, 1)
        assert 0 < spent(a) == before - balance(paid) - 80
        set_limit(b.home, 0)
        before = balance(paid)
        with pytest.raises(OverLimit, match="congested"):
            await pay(b, 1)
        with pytest.raises(OverLimit, match="congested"):
            await b.put(album(tmp_path / "album", 1), LONG)
        assert balance(paid) == before
        paid.desk.pass_epochs(1)
        await pay(a, 1)  # the first block of the next epoch
        await pay(b, 1)


async def test_a_preview_names_the_term_that_a_put_inherits(tmp_path):
    async with two_homes(tmp_path) as (_, a, _):
        await a.put(album(tmp_path / "album", 1), LONG)
        assert "already stored until" in " ".join((await a.explain(tmp_path / "album", OTHER_COPY)).notes)
        assert "already stored" not in " ".join((await a.explain(album(tmp_path / "same size", 2), OTHER_COPY)).notes)
