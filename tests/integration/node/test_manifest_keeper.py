"""Manifests go with what they name, and on a paid node with who pays for it; never on a guess, and never at first sight."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, call

import pytest

from dds.ledger.facts import Key
from dds.ledger.records import ENDOWMENTS, PREDECESSORS, SEGMENTS
from dds.node.keep.manifest_keeper import ManifestKeeper
from dds.node.keep.service import NodeService
from dds.primitives.errors import LimitError, PeerUnreachable
from dds.primitives.ids import NodeID, PublisherID, SegmentID
from dds.primitives.keys import SigningKey
from dds.storage.fragments import strangers
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.manifest_index import Rank
from dds.storage.fragments.upkeep import Upkeep
from dds.wire.api import CommitRequest
from dds.wire.manifest import Body, SegmentRow, open_manifest
from tests.e2e.sample_share import CREATOR, Share, make_share
from tests.support.network.discovery_samples import NETWORK
from tests.support.storage.store_kit import SMALL, Clock, let_pass, open_store

STRANGER = SigningKey(b"\x64" * 32)
WRITER = NodeID(CREATOR.public)


class Books:
    """Who pays for segments, as the ledger would prove it: each sponsor's contract is named like its publisher."""

    def __init__(self) -> None:
        self.payers: dict[bytes, list[bytes]] = {}
        self.endowments: set[bytes] = set()  # payers that only sign for the endowment of a content
        self.away = False

    async def find_many(self, wanted: Sequence[Key], /) -> list[Any]:
        if self.away:
            raise PeerUnreachable("the ledger is away", peer="host")
        return [self._segment(each) if table is SEGMENTS else self._payer(table, each) for table, each in wanted]

    def _payer(self, table: Any, contract: bytes) -> Any:
        key = contract.removeprefix(b"contract of ")
        if table is PREDECESSORS:
            return None
        if table is ENDOWMENTS:
            return SimpleNamespace(manifest_key=key)
        return SimpleNamespace(publisher=contract if key in self.endowments else key)

    def _segment(self, segment: bytes) -> Any:
        payers = self.payers.get(segment)
        return (
            None
            if payers is None
            else SimpleNamespace(sponsors=[SimpleNamespace(contract=b"contract of " + payer) for payer in payers])
        )

    async def submit(self, _key: SigningKey, _body: Any, /) -> object:
        raise AssertionError("looking sends nothing")


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def store(tmp_path: Path, clock: Clock) -> Iterator[FragmentStore]:
    with open_store(tmp_path / "store", clock=clock) as store:
        yield store


def commit(store: FragmentStore, share: Share) -> NodeService:
    service = NodeService(store, SigningKey(b"\x05" * 32), NETWORK)
    service.commit(WRITER, CommitRequest(share.upload, 0, share.encoding, list(share.held_by(0).values()), share.manifest))
    return service


def from_stranger(named: Share, about: Share, key: SigningKey = STRANGER, rows: int = 0) -> bytes:
    """A stranger's manifest; each further segment that it names makes it 4 KiB longer."""
    manifest = replace(open_manifest(named.manifest, NETWORK), content=about.content, publisher=PublisherID(key.public))
    more = tuple(SegmentRow(SegmentID(bytes([number]) * 32), (WRITER,) * 128) for number in range(rows))
    return replace(manifest, body=Body(manifest.body.segments + more, manifest.body.runs)).sign(key, NETWORK)


OURS, OTHER = (make_share(1000, k=1, m=2, network=NETWORK, seed=seed) for seed in (1, 2))


async def test_a_manifest_goes_with_the_last_share_that_it_names(store: FragmentStore, clock: Clock) -> None:
    commit(store, OURS)
    keeper = ManifestKeeper(store, None)
    store.release(OURS.record.segment_id, 0)
    assert [await keeper.look_through(), await keeper.look_through()] == [0, 0]  # the trash may be restored
    let_pass(store, clock, SMALL.trash_window_ms)
    Upkeep(store).sweep_step()
    assert [await keeper.look_through(), await keeper.look_through()] == [0, 1]
    assert store.manifests(OURS.content) == []


async def test_a_paid_node_forgets_manifests_of_who_does_not_pay(store: FragmentStore) -> None:
    service, books = commit(store, OURS), Books()
    service.keep_manifest(from_stranger(OURS, OTHER))
    keeper = ManifestKeeper(store, books)
    assert [await keeper.look_through(), await keeper.look_through()] == [0, 0]  # the ledger does not know the segment
    books.payers[OURS.record.segment_id] = [CREATOR.public]
    books.away = True
    assert [await keeper.look_through(), await keeper.look_through()] == [0, 0]
    books.away = False
    rolled_back = ManifestKeeper(store, books, lambda: True)
    assert [await rolled_back.look_through(), await rolled_back.look_through()] == [0, 0]
    assert [await keeper.look_through(), await keeper.look_through()] == [0, 1]
    assert (store.manifests(OTHER.content), store.manifests(OURS.content)) == ([], [OURS.manifest])


@pytest.mark.parametrize("by_endowment", [False, True])
async def test_who_pays_for_what_others_encoded_keeps_his_manifest(store: FragmentStore, by_endowment: bool) -> None:
    service, books = commit(store, OURS), Books()
    books.endowments = {STRANGER.public} if by_endowment else set()
    raw = from_stranger(OURS, OTHER)
    service.keep_manifest(raw)
    books.payers[OURS.record.segment_id] = [CREATOR.public, STRANGER.public]
    keeper = ManifestKeeper(store, books)
    assert [await keeper.look_through() for _ in range(3)] == [0, 0, 0]
    assert store.manifests(OTHER.content) == [raw]
    assert store.manifest_rank(OTHER.content, PublisherID(STRANGER.public)) == Rank.OWNED


async def test_where_nobody_pays_a_strangers_manifest_stays(store: FragmentStore) -> None:
    service = commit(store, OURS)
    raw = from_stranger(OURS, OTHER)
    service.keep_manifest(raw)
    keeper = ManifestKeeper(store, None)
    assert [await keeper.look_through() for _ in range(3)] == [0, 0, 0]
    assert store.manifests(OTHER.content) == [raw]


async def test_publishers_get_their_places_again_after_the_index_forgot_them(store: FragmentStore) -> None:
    """As a store has it that an older release wrote, or whose index was rebuilt from a compacted journal."""
    commit(store, OURS)
    store.index.db.execute("DELETE FROM manifest_ranks")
    await ManifestKeeper(store, None).look_through()
    assert store.manifest_rank(OURS.content, PublisherID(CREATOR.public)) == Rank.OWNED


def test_what_came_alone_has_little_room_and_leaves_the_rest_to_who_stores(store: FragmentStore) -> None:
    """1 GiB of capacity: 2 MiB for one stranger. He is told what to do, and whoever stores notices nothing."""
    service = commit(store, OURS)
    abouts = [make_share(10, k=1, m=1, network=NETWORK, seed=1000 + number) for number in range(9)]
    for about in abouts[:8]:
        service.keep_manifest(from_stranger(OURS, about, rows=61))
    with pytest.raises(LimitError, match="full") as refused:
        service.keep_manifest(from_stranger(OURS, abouts[8], rows=61))
    assert refused.value.hint == "store the content with a segment of its own: dds put --dedup off"
    service.keep_manifest(from_stranger(OURS, abouts[8], SigningKey(b"\x65" * 32)))
    commit(store, OTHER)
    assert store.manifests(OTHER.content) == [OTHER.manifest]


def test_an_operator_sees_who_uses_what_and_frees_it(store: FragmentStore) -> None:
    service = commit(store, OURS)
    raw = from_stranger(OURS, OTHER)
    service.keep_manifest(raw)
    store.stage(b"u" * 16, STRANGER.public, bytes(5000))
    assert strangers.usage(store) == [strangers.Usage(STRANGER.public, 5000, len(raw), 1)]
    assert strangers.release(store, STRANGER.public) == 2
    assert (strangers.usage(store), store.manifests(OTHER.content)) == ([], [])
    assert strangers.release(store, CREATOR.public) == 0
    assert store.manifests(OURS.content) == [OURS.manifest]


def test_a_blog_of_many_small_contents_is_no_strangers_matter(store: FragmentStore, monkeypatch: pytest.MonkeyPatch) -> None:
    """What was stored here counts nowhere, and may be published again by its manifest alone when all that has room is full."""
    monkeypatch.setattr("dds.storage.fragments.commit.MANIFEST_ROOM_BYTES_MIN", 0)
    monkeypatch.setattr("dds.storage.fragments.commit.OWNER_SHARE_OF_CAPACITY", 1 << 30)
    service = commit(store, OURS)
    newer = make_share(1000, k=1, m=2, network=NETWORK, seed=1, created_ms=5000).manifest
    assert service.keep_manifest(newer)[1]
    with pytest.raises(LimitError):
        service.keep_manifest(from_stranger(OURS, OTHER, CREATOR))
    commit(store, OTHER)
    assert strangers.usage(store) == []


def test_a_store_that_an_older_release_wrote_is_counted_when_it_is_opened(tmp_path: Path) -> None:
    with open_store(tmp_path / "store") as store:
        commit(store, OURS).keep_manifest(from_stranger(OURS, OTHER))
        used = strangers.usage(store)
        assert [each.key for each in used] == [STRANGER.public]
    with closing(sqlite3.connect(tmp_path / "store" / "index.db")) as index:
        index.executescript("DROP TABLE manifest_ranks; DROP TABLE manifest_room; PRAGMA user_version = 0")
    with open_store(tmp_path / "store") as store:
        assert {each.key for each in strangers.usage(store)} == {STRANGER.public, CREATOR.public}
        assert store.manifests(OURS.content) == [OURS.manifest]


async def test_arriving_manifests_do_not_each_wait_for_a_dead_ledger(store: FragmentStore, monkeypatch) -> None:
    service, books, raw = commit(store, OURS), Books(), from_stranger(OURS, OTHER)
    books.away = True
    monkeypatch.setattr(books, "find_many", asked := AsyncMock(wraps=books.find_many))
    monkeypatch.setattr("dds.node.keep.manifest_keeper.PREDECESSORS_PAUSE_S", 86_400)
    keeper = ManifestKeeper(store, books)
    for _ in range(3):
        await keeper.meet([raw])
    assert asked.await_count == 1
    service.keep_manifest(raw)
    await keeper.look_through()
    assert asked.await_args_list.count(call([(PREDECESSORS, STRANGER.public)])) == 2, "the round asks again"
