"""An outage destroys nothing: a good share goes only when what replaces it is proven, or when its content's grace is over."""

from __future__ import annotations

import asyncio
import dataclasses
import sqlite3
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from dds.apps.cli.nodes.node_status import _kept
from dds.ledger.notice import expired_epochs
from dds.ledger.params import Params, devnet_params
from dds.ledger.records import Holding, number_key
from dds.primitives.errors import DiskFullError
from dds.protocol.garbage_collection import GRACE_MS, TRIAL_GRACE_MS, grace_epochs
from dds.storage.fragments.fragment_store import _HEADROOM_BYTES
from dds.storage.fragments.image import build_image
from dds.storage.fragments.upkeep import Upkeep
from dds.storage.node_state.spare_shares import Kind, Spare
from dds.wire.segment import EncodingRecord
from tests.support.network.let_go_kit import NUMBER, OTHER, WINDOW_MS, Node, paid_node
from tests.support.storage.store_kit import OWNER, UPLOAD, content_of, raw_of, segment_of

DAY_MS = 24 * 3_600_000
LONG = 6  # looks; several times `release_epochs`
NOBODY = -1


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with paid_node(tmp_path) as made:
        made.books.assign(made.what, NUMBER)
        await made.pass_epochs(1)
        yield made


def free(node: Node) -> None:
    """The ledger lets the node go; nobody takes the index."""
    node.books.assign(node.what, NOBODY, state=Holding.FREED)


async def upload(node: Node, lacking_bytes: int, *, is_paid: bool = True) -> bool:
    """Try a write for which the device lacks so many bytes."""
    store, data = node.store, content_of("new", 200_000)
    full_bytes = sum(size for _, size in store.files.listing()) + build_image(data).length + _HEADROOM_BYTES - lacking_bytes
    store.device_free_bytes = lambda: full_bytes - sum(size for _, size in store.files.listing())
    with suppress(DiskFullError):
        await node.job.room_maker.write(
            lambda: asyncio.to_thread(store.stage, UPLOAD, OWNER, data), lambda: asyncio.sleep(0, is_paid)
        )
    return bool(store.staged(UPLOAD, OWNER))


async def ended_shares(node: Node, count: int, size: int = 200_000) -> list[EncodingRecord]:
    """They end one after the other."""
    made = []
    for data in (content_of(number, size) for number in range(count)):
        made.append(what := segment_of([data]))
        node.store.stage(UPLOAD, OWNER, data)
        node.store.commit(UPLOAD, OWNER, what, raw_of(what), 0)
        node.books.assign(what, NUMBER, ends=node.books.epoch + 1)
        await node.pass_epochs(1)
        del node.books.segments[what.segment_id]
    assert await node.pass_epochs(LONG) == 0
    return made


def still_here(node: Node, shares: list[EncodingRecord]) -> list[bool]:
    return [bool(node.store.known([each.segment_id])) for each in shares]


# -- freed while it was away --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("away_epochs", [24, 7 * 24, 30 * 24], ids=["a day", "a week", "a month"])
async def test_a_node_freed_while_it_was_away_keeps_what_nobody_took_over(node: Node, away_epochs: int) -> None:
    node.job.close()
    node.books.epoch += away_epochs
    free(node)
    node.open()
    assert await node.pass_epochs(LONG) == 0
    assert node.is_held()


async def test_it_goes_only_when_the_node_that_took_over_has_passed_an_audit_since(node: Node) -> None:
    node.books.passes(OTHER, epoch=node.books.epoch, count=1)  # before it had this share
    node.books.assign(node.what, OTHER, state=Holding.PENDING)
    assert await node.pass_epochs(LONG) == 0
    node.books.assign(node.what, OTHER)
    assert await node.pass_epochs(LONG) == 0
    assert node.is_held()
    node.books.passes(OTHER, epoch=node.books.epoch)
    assert await node.pass_epochs(1) == 1


async def test_a_replacement_that_fails_now_does_not_count(node: Node) -> None:
    node.replace()
    key = number_key(OTHER)
    node.books.standings[key] = replace(node.books.standings[key], missed_in_row=Params().missed_in_row_free + 1)
    assert await node.pass_epochs(LONG) == 0
    node.books.standings[key] = replace(node.books.standings[key], missed_in_row=Params().missed_in_row_free)
    assert await node.pass_epochs(1) == 1


async def test_what_lies_in_the_trash_is_held_again_when_its_replacement_is_gone(node: Node) -> None:
    node.replace()
    assert await node.pass_epochs(LONG) == 1
    node.books.faulted.add(number_key(OTHER))
    await node.pass_epochs(1)
    assert node.is_held()


async def test_what_lies_in_the_trash_waits_there_while_a_new_replacement_has_yet_to_prove_itself(node: Node) -> None:
    node.replace()
    await node.pass_epochs(LONG)
    node.books.assign(node.what, OTHER + 1)
    for _ in range(3):
        await node.pass_epochs(1)
        node.clock.now_ms += WINDOW_MS
        assert await node.sweep() == 0
        assert await node.sweep() == 0
    assert node.store.stats().trash_bytes == 5000
    node.books.passes(OTHER + 1, epoch=node.books.epoch)
    await node.pass_epochs(1)
    node.clock.now_ms += WINDOW_MS
    assert await node.sweep() == 1


async def test_what_is_about_to_be_unlinked_is_not_taken_for_a_share_without_evidence(node: Node) -> None:
    node.replace()
    await node.pass_epochs(LONG)
    node.clock.now_ms += WINDOW_MS
    keeper = Upkeep(node.store)
    approved = await node.job.recheck(keeper.due())
    await node.pass_epochs(1)
    assert keeper.sweep_step(approved=approved).purged == 1


# -- encoded anew -------------------------------------------------------------------------------------------------------------


def encode_anew(node: Node, *nodes: int) -> None:
    """Three copies, on `nodes`."""
    node.books.assign(node.what, *nodes)
    old = node.books.segments[node.what.segment_id]
    node.books.segments[node.what.segment_id] = replace(old, segment_root=b"new" + bytes(29))


async def test_an_old_encoding_goes_when_everybody_has_proven_the_new_one_even_where_the_node_holds_some_of_it(
    node: Node,
) -> None:
    encode_anew(node, NUMBER, 5, 6)
    assert await node.pass_epochs(LONG) == 0
    node.books.passes(NUMBER, 5, epoch=node.books.epoch)
    assert await node.pass_epochs(LONG) == 0
    node.books.passes(6, epoch=node.books.epoch)
    assert await node.pass_epochs(1) == 1


async def test_an_old_encoding_stays_while_too_few_hold_the_new_one(node: Node) -> None:
    encode_anew(node, 5, 6, 7)
    node.books.passes(5, 6, 7)
    node.books.faulted |= {number_key(6), number_key(7)}
    assert await node.pass_epochs(LONG) == 0  # one copy of three
    node.books.faulted.discard(number_key(6))
    assert await node.pass_epochs(1) == 1


# -- the content's end --------------------------------------------------------------------------------------------------------


def test_the_grace_is_a_week_and_never_seconds() -> None:
    assert (grace_epochs(Params()) - 1) * Params().epoch_ms == GRACE_MS == 7 * DAY_MS
    assert (grace_epochs(devnet_params(0)) - 1) * 5_000 == TRIAL_GRACE_MS == 3_600_000


@pytest.mark.parametrize("is_removed", [True, False], ids=["its entry is gone", "nobody has had it settled"])
async def test_ended_content_stays_for_its_grace_in_which_the_node_ran_and_the_ledger_went_on(
    node: Node, *, is_removed: bool
) -> None:
    node.books.epoch_ms = DAY_MS
    free(node)
    if is_removed:
        node.books.segments.clear()
    else:
        segment = node.books.segments[node.what.segment_id]
        ended = replace(segment.sponsors[0], end_epoch=node.books.epoch)
        node.books.segments[node.what.segment_id] = replace(segment, sponsors=(ended,))
    assert await node.pass_epochs(5) == 0
    node.job.close()
    node.books.epoch += 365  # the node is off, or the ledger, or all are
    node.open()
    for _ in range(20):
        assert await node.job.look_through() == 0  # the ledger stands still
    params = Params(epoch_ms=DAY_MS)
    kept_epochs = grace_epochs(params) if is_removed else expired_epochs(params) + 1  # an entry shows that it has expired
    assert await node.pass_epochs(kept_epochs - 5 - 1) == 0
    assert node.is_held()
    assert await node.pass_epochs(1) == 1


async def test_ended_content_can_be_paid_for_again_without_sending_a_byte(node: Node) -> None:
    node.books.epoch_ms = DAY_MS
    node.books.segments.clear()
    assert await node.pass_epochs(7) == 0
    node.store.commit(UPLOAD, OWNER, node.what, raw_of(node.what), 0)  # nothing is staged
    node.books.assign(node.what, NUMBER)
    assert await node.pass_epochs(LONG) == 0


async def test_a_devnet_that_was_off_over_night_comes_back_with_everything(node: Node) -> None:
    node.books.epoch_ms = 5_000
    node.books.epoch += 12 * 720
    node.books.segments.clear()
    assert await node.pass_epochs(LONG) == 0
    assert node.is_held()


# -- space --------------------------------------------------------------------------------------------------------------------


async def test_a_full_node_keeps_grace_and_trash_while_no_upload_waits(node: Node) -> None:
    node.store.device_free_bytes = lambda: 0
    node.books.epoch_ms = DAY_MS
    node.books.segments.clear()
    assert await node.pass_epochs(8) == 0
    assert await node.pass_epochs(1) == 1 and await node.sweep() == 0


async def test_an_upload_takes_only_the_oldest_shares_that_it_needs_and_that_nobody_wants(node: Node) -> None:
    revived, alone, promised, *_ = shares = await ended_shares(node, 6)
    node.books.assign(revived, NUMBER)
    node.books.assign(alone, NOBODY, state=Holding.FREED)
    node.job.promise(node.store.holds([promised.segment_id]), node.books.epoch + 1)
    assert await upload(node, 300_000)
    assert still_here(node, shares) == [True, True, True, False, False, True]


@pytest.mark.parametrize("case", ["unpaid", "too large", "no ledger"])
async def test_no_share_goes_in_vain_or_on_a_guess(node: Node, case: str) -> None:
    shares = await ended_shares(node, 1)
    node.books.away = case == "no ledger"
    assert not await upload(node, 250_000 if case == "too large" else 1, is_paid=case != "unpaid")
    assert still_here(node, shares) == [True]


async def test_a_share_that_is_swept_during_a_scan_does_not_block_later_uploads(node: Node) -> None:
    shares = await ended_shares(node, 1)
    node.job.notes.forget(node.share)  # by the sweep, just before the scan notes it
    node.job.notes.spare.note([], {node.share: Spare(Kind.TRASH, 0, 5000)})
    node.replace()
    assert await upload(node, 1)
    assert still_here(node, [node.what, *shares]) == [True, False]


async def test_no_room_is_made_under_an_unverified_head(node: Node) -> None:
    shares = await ended_shares(node, 1)
    node.job.fates.is_ledger_verified = lambda: asyncio.sleep(0, False)
    assert not await upload(node, 1) and still_here(node, shares) == [True]
    node.job.fates.is_ledger_verified = lambda: asyncio.sleep(0, True)
    assert await upload(node, 1)


async def test_a_share_that_is_committed_again_during_two_lookups_stays(node: Node) -> None:
    def commit(_page: object) -> None:
        node.commit(node.what, b"n" * 32)
        node.job.notes.seen([], [node.share], [], node.books.epoch)  # the other lookup, which began before the commit

    node.replace()
    assert await node.pass_epochs(Params().release_epochs) == 0
    node.job.subscribe(commit)
    assert await node.pass_epochs(1) == 0 and node.is_held()


async def test_small_shares_make_room_too(node: Node) -> None:
    shares, store = await ended_shares(node, 8, 100_000), node.store
    store.home.index_bytes = lambda: 0  # the log of a young index grows with every write
    store.config = dataclasses.replace(store.config, capacity_bytes=store.stats().used_bytes)
    await node.job.room_maker.write(lambda: asyncio.to_thread(store.stage, UPLOAD, OWNER, content_of("new", 100_000)))
    assert still_here(node, shares) == [False] * 2 + [True] * 6


async def test_the_node_says_what_it_keeps_and_why(node: Node) -> None:
    assert node.job.health() == {}
    free(node)
    await node.pass_epochs(1)
    assert node.job.health() == {"kept": {"unreplaced_bytes": 5000}}
    assert 'dds_unassigned_bytes{why="alone"} 5000' in node.metrics.render()
    node.books.segments.clear()
    await node.pass_epochs(1)
    assert node.job.health() == {"kept": {"ended_bytes": 5000, "ended_until": "1970-01-08"}}
    (line,) = _kept(node.job.health())
    assert line == "4.9 KiB unpaid: the term has ended; deletion starts after 1970-01-08"
    assert 'dds_unassigned_bytes{why="ended"} 5000' in node.metrics.render()


# -- what earlier releases left ------------------------------------------------------------------------------------------------

SCHEMA_1 = """
CREATE TABLE commits(at INTEGER PRIMARY KEY, segment BLOB, root BLOB, place INT, reservation BLOB,
  UNIQUE(segment, root, place, reservation));
CREATE TABLE unassigned(segment BLOB, root BLOB, place INT, since INT, PRIMARY KEY(segment, root, place)) WITHOUT ROWID;
CREATE TABLE ours(segment BLOB, root BLOB, place INT, PRIMARY KEY(segment, root, place)) WITHOUT ROWID;
CREATE TABLE ledger(one INTEGER PRIMARY KEY CHECK (one = 1), identity BLOB, epoch INT);
CREATE TABLE cursor(one INTEGER PRIMARY KEY CHECK (one = 1), segment BLOB);
PRAGMA user_version = 1;
"""


async def test_what_an_earlier_release_threw_away_too_early_is_held_again_at_the_first_look(node: Node) -> None:
    free(node)
    await node.pass_epochs(1)
    node.job.close()
    path = node.directory / "unassigned.sqlite"
    with sqlite3.connect(path) as db:
        tables = ("ours", "unassigned", "ledger")
        rows = {table: db.execute(f"SELECT * FROM {table}").fetchall() for table in tables}
    path.unlink()
    with sqlite3.connect(path) as db:
        db.executescript(SCHEMA_1)
        for table, found in rows.items():
            assert found
            db.executemany(f"INSERT INTO {table} VALUES ({', '.join('?' * len(found[0]))})", found)
    db.close()
    node.store.release(*node.share[::2], node.share.root)
    node.open()
    await node.pass_epochs(1)
    assert node.is_held()
    node.replace()
    assert await node.pass_epochs(2) == 1  # since when it is unassigned was not forgotten


async def test_nothing_is_deleted_while_the_witnesses_reach_no_verdict(node: Node) -> None:
    node.replace()
    node.books.passes(OTHER, count=1)
    node.books.epoch += LONG
    assert await node.pass_epochs(LONG) == 0
    node.books.passes(OTHER, epoch=node.books.epoch)
    assert await node.pass_epochs(1) == 1
