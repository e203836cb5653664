"""One date, "stored until", in every command, on the gateway's page and in the Python API."""

from __future__ import annotations

import json
import random
import re
from contextlib import AsyncExitStack
from datetime import MAXYEAR, UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from dds import SyncClient
from dds.apps.cli.admin.doctor import check_contents
from dds.client.buckets.store import open_store
from dds.client.objects.home_terms import HomeTerms, Term
from dds.client.objects.listing import list_rows
from dds.client.objects.stored_until import until_text
from dds.client.session import open_client
from dds.gateway.hosting import Settings, hosting
from dds.gateway.page.token import make_token
from dds.ledger.records import ACCOUNTS
from dds.primitives.cid import cid_of
from dds.primitives.ids import account_text
from dds.primitives.money import TOKEN, format_tokens
from dds.primitives.units import MIB
from dds.protocol.references import reference_of
from dds.runtime.dates import about_date, date_text
from dds.storage.client_state.catalog import ContentNote
from dds.storage.client_state.daemon_records import HealthRecord
from dds.storage.disk.clock import wall_clock_ms
from dds.storage.homes.home import Home
from tests.integration.apps.test_cli_publish import World, fetch, world_of
from tests.support.ledger.ledger_desk import CREATOR, OPERATOR
from tests.support.network.s3_kit import connect, machine

YEAR_MS = 365 * 86_400_000


def fill(world: World) -> Home:
    """A bucket, a file and a site."""
    server = AsyncExitStack()
    try:
        hosted = world.thread.run(server.enter_async_context(machine(world.paid, "owner", term="30d")))
        s3 = connect(hosted.port, hosted.default_key)
        s3.create_bucket(Bucket="photos")
        s3.put_object(Bucket="photos", Key="a", Body=random.Random(1).randbytes(600_000))
    finally:
        world.thread.run(server.aclose())
    home, file = Home.open(world.paid.directory / "owner"), world.paid.directory / "diary"
    file.write_bytes(random.Random(2).randbytes(600_000))
    world.dds(home, "put", str(file), "--term", "1y", "--yes")
    world.publish(home, "hello")
    return home


def same_everywhere(world: World, home: Home, port: int, token: str) -> list[dict[str, Any]]:
    """Returns the rows of `list`."""
    rows = world.dds(home, "list")["contents"]
    dates = {row["content"]: row["stored_until_ms"] for row in rows}
    words = {
        row["content"]: about_date(end, wall_clock_ms()) if end > row["paid_until_ms"] else date_text(end)
        for row in rows
        if (end := row["stored_until_ms"])
    }
    file, site = (next(row["content"] for row in rows if row["name"] == name) for name in ("diary", "site/blog"))
    table = world.said(home, "list")
    assert len(set(re.findall(r"\w*ECHO", table.partition(" per month")[0]))) == 1, table

    page = json.loads(fetch(port, "/page/home/contents", Authorization=f"Bearer {token}")[1])["contents"]
    assert {row["content"]: row["stored_text"] for row in page} == words
    with SyncClient(home.root) as python:
        moments = {content: datetime.fromtimestamp(end / 1000, UTC) for content, end in dates.items()}
        assert {each.content: each.stored_until for each in python.list()} == moments
        assert python.stat(file).stored_until == moments[file]
    for content in (file, site):
        assert re.search(rf"  {words[content]}  .*{content}", table), table
        assert world.dds(home, "stat", content)["stored_until_ms"] == dates[content]
        assert f"stored until {words[content]}" in world.said(home, "stat", content)
        assert json.loads(fetch(port, f"/page/contents/{content}")[1])["stored_text"] == words[content]
    assert world.dds(home, "site", "list")["sites"][0]["stored_until_ms"] == dates[site]
    for command in (("list",), ("history", "blog")):
        assert f"stored until {words[site]}" in world.said(home, "site", *command)

    bucket = next(row["content"] for row in rows if reference_of(row["name"]).role.is_of_buckets)
    assert re.search(rf"S3 buckets .*  {words[bucket]}  ", table), table
    assert world.dds(home, "s3", "list")["stored_until_ms"] == dates[bucket]
    assert f"the buckets are stored until {words[bucket]}" in world.said(home, "s3", "list")

    renewal = next(check for check in check_contents(home) if check.name == "renewal")
    assert renewal.found.startswith(f"stored until {words[rows[0]['content']]}")
    assert isinstance(renewal.detail, dict) and renewal.detail["stored_until_ms"] == min(dates.values())
    return list(rows)


def renewal_warning(home: Home) -> str:
    return "".join(check.found for check in check_contents(home) if (check.name, check.grade) == ("renewal", "warn"))


def test_an_object_ends_with_its_catalog_and_is_not_healthy_after_its_term() -> None:
    file, catalog = (ContentNote(cid_of(name.encode()), name, 1, "small", "file", 0) for name in ("diary", "catalog/1"))
    terms = {file.cid: Term(2 * YEAR_MS), catalog.cid: Term(YEAR_MS)}
    found = HomeTerms([file, catalog], {}, None, terms, {file.cid: HealthRecord(0, 3, 1, 3)})
    (before,), (after,) = (list_rows(found, None, now_ms, is_paid=True).contents for now_ms in (0, 3 * YEAR_MS))
    assert (before.health, until_text(before, 0)) == ("healthy", date_text(YEAR_MS))
    assert (after.health, until_text(after, 3 * YEAR_MS)) == ("expired", f"ENDED {date_text(2 * YEAR_MS)}")


def test_a_file_a_site_and_a_bucket_have_one_date_everywhere(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with world_of(tmp_path, 4, capsys) as world:
        monkeypatch.setattr("dds.client.buckets.store.open_store", partial(open_store, room_bytes=MIB))  # as `machine` has it
        home = fill(world)
        client = world.thread.run(world.stack.enter_async_context(open_client(home)))
        port, token = world.thread.run(world.stack.enter_async_context(hosting(client, home, Settings()))), make_token(home)

        world.dds(home, "renew", "--auto", "off")
        assert "automatic renewal is off" in renewal_warning(home)
        renewed = world.dds(home, "renew", "S3 buckets", "--term", "1h", "--yes")["contents"]
        assert renewed and all(reference_of(row["name"]).role.is_of_buckets for row in renewed)

        world.dds(home, "renew", "--auto", "1")
        with SyncClient(home.root) as python:
            assert {each.stored_until and each.stored_until.year for each in python.list()} == {MAXYEAR}
        assert not renewal_warning(home)

        needed = re.search(r"may take ([\d.]+ \w*ECHO)", world.dds(home, "renew", "--auto", "0.000000000001")["problem"])
        assert needed and needed[0] in renewal_warning(home) and needed[0] in str(world.dds(home, "list")["notes"])
        world.dds(home, "renew", "--auto", "1")

        def keep_only(amount: int) -> None:
            balance = world.paid.desk.replica.find(ACCOUNTS, CREATOR.public).balance
            world.dds(home, "wallet", "send", account_text(OPERATOR.public), format_tokens(balance - amount), "--yes")

        keep_only(TOKEN // 400)
        rows = same_everywhere(world, home, port, token)
        assert rows[0]["paid_until_ms"] < rows[0]["stored_until_ms"] < wall_clock_ms() + 100 * YEAR_MS

        for contract in world.dds(home, "contract", "list")["contracts"]:  # what puts left there renews small objects
            if contract["escrow"]:
                world.dds(home, "contract", "withdraw", contract["contract"], "all")
        keep_only(TOKEN // 10**9)
        rows = same_everywhere(world, home, port, token)
        assert all(row["stored_until_ms"] <= row["paid_until_ms"] for row in rows), rows
        assert "the account has too little" in renewal_warning(home)
