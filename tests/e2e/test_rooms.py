"""Logs and heads on a devnet of four nodes: what they add to the disks, and what becomes of a holder that drops them."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from dds.client.session import open_client
from dds.ledger.records import SEGMENTS, Holding
from dds.primitives.cid import cid_text
from dds.primitives.units import MIB
from dds.storage.homes.home import Home
from tests.e2e.devnet_cli import Program, running_devnet, wait_until
from tests.e2e.test_s3_backups import no_aws_settings, serving
from tests.support.patience import HANG_S

__all__ = ["no_aws_settings"]
pytestmark = pytest.mark.e2e

POLL_S = 0.2
DROPPING = {  # what makes a node's database forget all that it is given
    "log": "DELETE FROM batches; CREATE TRIGGER forget AFTER INSERT ON batches BEGIN DELETE FROM batches; END",
    "head": "DELETE FROM heads; CREATE TRIGGER forget AFTER INSERT ON heads BEGIN DELETE FROM heads; END",
}


@pytest.fixture
def dds(tmp_path: Path, epoch_s: int) -> Iterator[Program]:
    options = "--nodes", "4", "--regions", "4", "--operators", "4", "--ledger", "embedded", "--epoch", str(epoch_s)
    with running_devnet(tmp_path / "home", *options) as program:
        yield program


def sizes(home: Path) -> dict[Path, int]:
    """Of the client, the nodes and the ledger, with all databases and their write-ahead logs."""
    return {path.relative_to(home): path.stat().st_size for path in home.rglob("*") if path.is_file()}


@pytest.mark.parametrize("epoch_s", [3600])
def test_a_new_bucket_and_a_first_post_add_under_a_mebibyte_to_all_disks(dds: Program, tmp_path: Path) -> None:
    (post := tmp_path / "post.txt").write_text("hello")
    wait_until(lambda: len([*dds.home.glob("devnet/nodes/*/ledger-copy/state.sqlite-shm")]) == 4)  # part of a node's start
    before = sizes(dds.home)
    with serving(dds) as server:
        server.boto().create_bucket(Bucket="photos")
        dds.run("put", "--append-log", "--yes", post)
        after = sizes(dds.home)
    grown = {str(path): size - before.get(path, 0) for path, size in after.items() if size != before.get(path, 0)}
    assert sum(grown.values()) < MIB, "\n".join(f"{size:>9} {path}" for path, size in sorted(grown.items()))
    rows = {row["name"]: row for row in dds.json("list")["contents"]}
    assert rows["post.txt"]["class_name"] == rows["posts.log"]["room"] == "log" and rows["post.txt"]["room"] is None
    assert sum(row["size_bytes"] for row in rows.values()) < 100_000


@pytest.mark.parametrize("epoch_s", [2])
@pytest.mark.parametrize("kind", ["log", "head"])
async def test_a_holder_that_drops_a_log_or_head_fails_its_audit_and_is_replaced(dds: Program, kind: str) -> None:
    async with open_client(Home.open(dds.home)) as client:
        if kind == "log":
            log_key = client.logs.key("events", MIB)
            await client.logs.keep(log_key)
            await (await client.logs.open(log_key)).append(b"kept")
            anchor = log_key.anchor.segment
        else:
            head_key = client.heads.key("latest")
            await client.heads.keep(head_key)
            await client.heads.update(head_key, None, f"/ipfs/{cid_text(head_key.anchor.content)}")
            anchor = head_key.anchor.segment
        ledger = client.network.configured_ledger()
        assert ledger is not None
        first = (await ledger.find(SEGMENTS, anchor)).assignments
        node = dds.home / "devnet" / "nodes" / dds.nodes()[first[0].node]["name"]
        with closing(sqlite3.connect(node / f"{kind}s.sqlite", timeout=HANG_S)) as db:
            db.executescript(DROPPING[kind])

        async with asyncio.timeout(HANG_S):
            while (now := (await ledger.find(SEGMENTS, anchor)).assignments)[0].state != Holding.ACTIVE or not now[0].draw:
                await asyncio.sleep(POLL_S)
        slashes = [each.event for each in await ledger.events(segment=anchor) if each.event.name == "slash"]
        assert {(each.node, each.detail[:10]) for each in slashes} == {(first[0].node, "loss found")}
        assert [(each.node, each.draw) for each in now[1:]] == [(each.node, 0) for each in first[1:]]
