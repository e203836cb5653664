"""Listings that sum up posts or select objects agree with the complete one, and their work does not grow with the posts."""

import json
import sys
from collections import Counter
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace

import pytest

from benchmarks.large_home import add_copies
from dds.api.client import Client
from dds.apps.cli.admin.doctor import check_contents
from dds.apps.cli.content import listing
from dds.client import streamed_list
from dds.client.results import PutOptions
from dds.primitives.cid import RAW, cid_of
from dds.primitives.errors import InputError
from dds.protocol.references import reference_of
from dds.runtime.dates import date_text
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.selection import Selection
from tests.integration.client.test_home_terms import content, segment, store
from tests.support.ledger.ledger_desk import BEGAN_MS, ledger_desk
from tests.support.network.bucket_kit import noise, session
from tests.support.network.paid_network import paid_network

OPTIONS = PutOptions(class_name="custom", k=2, m=2)
COPIES = 30


async def put(client, name, seed=""):
    path = client.home.root.parent / name
    path.write_bytes(noise(name + seed, 20_000))
    return (await client.put(path, OPTIONS)).content


@asynccontextmanager
async def home_with_pack(tmp_path):
    async with paid_network(tmp_path, 4) as paid, session(paid, "poster") as client:
        post = await put(client, "post")
        add_copies(client.catalog, post, COPIES)
        for version in "12":
            paid.desk.now_ms[0] += 60_000
            await put(client, "notes[1].txt", version)
        yield paid, client, post


@contextmanager
def counting(client):
    """Count the rows that reach Python, and the rows written."""
    db, work = client.catalog.database.execute("SELECT 1").connection, Counter()
    db.row_factory, written = lambda _, row: work.update(["rows"]) or row, db.total_changes
    yield work
    db.row_factory, work["written"] = None, db.total_changes - written


async def test_ten_times_the_posts_in_a_pack_add_no_work_in_python_to_a_summary_or_to_another_object(tmp_path):
    async with home_with_pack(tmp_path) as (_, client, post):
        other, found = client.catalog.newest_named("notes[1].txt").cid, []
        for copies in (COPIES, 10 * COPIES):
            add_copies(client.catalog, post, copies)
            await client.contents(summed=True)
            with counting(client) as work:
                assert sum(row.count for row in (await client.contents(summed=True)).contents) == copies + 3
                await client.stat(other, as_listed=True)
                await client.contents(Selection("notes[1].txt"))
                await client.contents(Selection(limit=1))
            found.append((work["rows"], work["written"]))
        assert found[0] == found[1]


async def test_a_summary_and_a_selection_agree_with_the_complete_listing(tmp_path):
    async with home_with_pack(tmp_path) as (_, client, post):
        await client.contents(summed=True)
        await client.renew([post], "100d")
        summary = await client.contents(summed=True, health=False)
        recorded = client.catalog.terms.ends(), client.catalog.terms.kept()
        complete = await client.contents(health=False)
        assert recorded == (client.catalog.terms.ends(), client.catalog.terms.kept())
        assert summary.size_bytes == complete.size_bytes
        assert 0 <= complete.rent_month - summary.rent_month <= COPIES  # each row rounds its fee up
        dates = [row.stored_until_ms for row in summary.contents for _ in range(row.count)]
        assert dates == [row.stored_until_ms for row in complete.contents]
        (row,) = (each for each in complete.contents if each.content == post)
        (selected,) = (await client.contents(Selection("post"))).contents
        assert abs(selected.rent_month - row.rent_month) <= 2
        assert selected.stored_until_ms == row.stored_until_ms == (await client.stat(post, as_listed=True)).stored_until_ms


async def streamed(client, *, health=False):
    found = await streamed_list.streamed_list(client, health=health)
    rows = [row async for row in found.expand(found.summary.contents)]
    return replace(await found.totals(), contents=rows)


async def test_a_streamed_listing_agrees_with_the_complete_one_and_checks_every_manifest(tmp_path, monkeypatch):
    def without_rent(found):
        return replace(found, rent_month=0, contents=[replace(row, rent_month=0) for row in found.contents])

    monkeypatch.setattr(streamed_list, "OBJECTS_MIN", 1)
    async with home_with_pack(tmp_path) as (_, client, _):
        for note in client.catalog.named("notes*"):  # their copies share names
            add_copies(client.catalog, note.cid, COPIES)
        complete = await client.contents(health=False)
        found = await streamed(client)
        assert without_rent(found) == without_rent(complete) and found.paid_bytes
        assert all(
            abs(one.rent_month - other.rent_month) <= 2 for one, other in zip(found.contents, complete.contents, strict=True)
        )
        assert found.rent_month == sum(row.rent_month for row in found.contents)
        for health in True, False:
            rows = (await streamed(client, health=health)).contents
            assert Counter(row.health for row in rows) == {"no-manifest": 3 * COPIES, "healthy": 3}


async def test_the_first_streamed_rows_read_nothing_of_later_packs(tmp_path, monkeypatch):
    monkeypatch.setattr(streamed_list, "OBJECTS_MIN", 1)
    async with home_with_pack(tmp_path) as (_, client, post):
        await client.renew([post], "100d")
        add_copies(client.catalog, client.catalog.newest_named("notes[1].txt").cid, COPIES)
        rows_read = []
        for copies in COPIES, 10 * COPIES:
            add_copies(client.catalog, post, copies)
            await client.contents(summed=True)
            with counting(client) as work:
                found = await streamed_list.streamed_list(client, health=False)
                rows = found.expand(found.summary.contents)
                assert len({(await anext(rows)).content for _ in range(10)}) == 10
            rows_read.append(work["rows"])
            assert len([row async for row in rows]) == copies + COPIES + 3 - 10
        assert rows_read[0] == rows_read[1]


async def test_checking_one_post_gives_the_health_of_its_pack_and_the_latest_check_counts(tmp_path):
    async with home_with_pack(tmp_path) as (paid, client, _):
        care = client.catalog.care
        await client.contents(summed=True)
        assert Counter(each.live for each in care.looks().values()) == {4: COPIES + 3}
        for node in paid.nodes[2:]:
            await node.stop()
        await client.contents(Selection("post"))
        assert Counter(each.live for each in care.looks().values()) == {2: COPIES + 1, 4: 2}


async def test_a_summary_checks_every_manifest_if_one_is_missing_and_a_selection_keeps_that_result(tmp_path):
    async with home_with_pack(tmp_path) as (_, client, post):
        note, lacking = client.catalog.content(post), cid_of(b"never published", RAW)
        client.catalog.add_content(replace(note, cid=lacking, name="lacking", put_ms=note.put_ms + 1))
        client.catalog.terms.set_needs(lacking, client.catalog.terms.needs()[post])
        await client.contents(health=False)
        for health in (True, False):
            rows = (await client.contents(summed=True, health=health)).contents
            assert Counter(row.health for row in rows) == {"no-manifest": COPIES + 1, "healthy": 3}
            await client.contents(Selection("post"))


async def test_python_selects_by_name_pattern_and_limit(tmp_path):
    async with home_with_pack(tmp_path) as (_, client, post), Client(home=client.home.root) as python:
        versions = [round(each.stored_at.timestamp() * 1000) for each in await python.list("notes[1].txt")]
        assert versions == [note.put_ms for note in client.catalog.named("notes*")]
        assert [each.name for each in await python.list(pattern="p*", limit=1)] == ["post"]
        assert len(await python.list()) == COPIES + 3
        client.catalog.add_reference(post, reference_of("site/blog"))
        assert [each.name for each in await python.list("blog")] == ["post"]
        assert not await python.list("*")


def test_only_a_terminal_sums_up_and_a_selection_has_the_dates_of_the_whole_list(tmp_path, capsys, monkeypatch):
    def listed(*argv):
        capsys.readouterr()
        assert desk.run("list", "--no-health", *argv) == 0
        return capsys.readouterr().out

    with ledger_desk(tmp_path) as desk:
        desk.run("contract", "open", "custom", "-k", "2", "-m", "1", "--deposit", "0.01", "--term", "100", "-y")
        store(desk, "pack", "other")
        posts = [content(desk, f"post-{number}", pack=1) for number in range(COPIES)]
        content(desk, "notes[1].txt", other=1)
        assert listed().count("\npost-") == COPIES
        with monkeypatch.context() as patch:
            text = listed()
            data = json.loads(listed("--json"))
            patch.setattr(streamed_list, "OBJECTS_MIN", 1)
            patch.setattr(listing, "PAGE_ROWS", 7)
            assert [each.split()[:4] for each in listed().splitlines()] == [each.split()[:4] for each in text.splitlines()]
            again = json.loads(listed("--json"))
            for each in data, again, *data["contents"], *again["contents"]:
                del each["rent_month"]  # rounded for each pack
            assert again == data
        with Catalog(desk.home.catalog_file) as catalog:
            catalog.terms.note_end(posts[0], BEGAN_MS + 1, BEGAN_MS)  # its records now differ from the others'
        monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
        summary = listed()
        assert "\npost-" not in summary and f"  {COPIES} objects, see" in summary and f"\n{COPIES + 1} objects, " in summary
        assert date_text(BEGAN_MS) in summary
        assert listed("nothing") == "no object matches\n"
        desk.run("contract", "topup", "custom", "0.01", "-y")
        with Catalog(desk.home.catalog_file) as catalog:
            (before,) = set(catalog.terms.kept(posts).values())
            listed()
            (after,) = set(catalog.terms.kept(posts).values())
        assert after.kept_ms > before.kept_ms
        dates = {row["name"]: row["stored_until"] for row in json.loads(listed("--json"))["contents"] if row["renews"]}
        assert len(dates) == COPIES + 1
        for argv, count in {
            "notes[1].txt": 1,
            "post-?": 10,
            "--pattern post-[!0-7]": 2,
            "--limit 3": 3,
            "post-1 --pattern n*": 0,
        }.items():
            rows = json.loads(listed("--json", *argv.split()))["contents"]
            assert [row["stored_until"] == dates[row["name"]] for row in rows] == [True] * count
        with Catalog(desk.home.catalog_file) as catalog:
            catalog.care.note_health({segment("pack"): 2}, BEGAN_MS)
        *_, check = check_contents(desk.home)
        assert check.found.endswith(f"little redundancy is left; {COPIES - 1} more in 'dds list'")


@pytest.mark.parametrize("bad", [{"limit": 0}, {"limit": "3"}, {"name": b"a"}, {"pattern": "a\0"}, {"pattern": "*" * 2000}])
def test_an_invalid_selection_is_refused(bad):
    with pytest.raises(InputError):
        Selection(**bad)
