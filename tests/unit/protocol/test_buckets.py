"""The bucket index: listing against a plain model, counting uses, and what is refused."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from dds.primitives.errors import IntegrityError, UnsupportedVersion
from dds.primitives.units import MIB
from dds.protocol.buckets import errors
from dds.protocol.buckets.changes import Data, Overlay, Transaction, cut
from dds.protocol.buckets.compaction import SMALL_PACKS_MAX, packs_to_compact
from dds.protocol.buckets.continuity import InDoubt, Stretch, Verdict, compare
from dds.protocol.buckets.view import View
from dds.storage.client_state.bucket_index import BucketIndex
from dds.wire import buckets as wire
from dds.wire.buckets import Commit, Extent, Pack, Part, Piece, Root, Totals
from dds.wire.catalog import Entry

ENTRY = Entry("bucket/default/00-1", 1, "standard", "file", 0)
ETAG = "00" * 16


@pytest.fixture
def index(tmp_path: Path) -> Iterator[BucketIndex]:
    with closing(BucketIndex(tmp_path)) as made:
        commit(made, lambda change: [change.create_bucket(name, {}) for name in ("a", "ab")])
        yield made


def commit(index: BucketIndex, work: Callable[[Transaction], Any], now_ms: int = 1) -> Any:
    change = Transaction(index, now_ms)
    result = work(change)
    index.apply(change.changes, change.bodies)
    return result


def data(name: bytes, size: int = 5 * MIB) -> Data:
    return Data([Extent(name, 0, size)], {name: Piece(size, 0, name)}, {name: Pack(size, size, ENTRY)})


def test_pages_give_what_a_plain_model_lists(index: BucketIndex) -> None:
    rng = random.Random(1)

    def text(longest: int) -> str:
        return "".join(rng.choices(["a", "b", "/", ".", "\uffff", "\U0001f600"], k=rng.randint(0, longest)))

    keys = sorted({text(5) for _ in range(300)} - {""}, key=str.encode)
    commit(index, lambda change: [change.put(name, key, Data(), ETAG, {}, None) for key in keys for name in ("a", "ab")])
    commit(index, lambda change: change.delete("a", keys[::3], None))
    del keys[::3]
    for _ in range(150):
        prefix, delimiter, start, limit = text(2), text(2), text(3), rng.randint(1, 30)
        names = {
            prefix + head + found for key in keys if key.startswith(prefix)
            for head, found, _ in [key[len(prefix) :].partition(delimiter or "\0")]
        }  # fmt: skip
        listed, after = [], start
        while True:
            page = View(index).list("a", prefix, delimiter, after, limit)
            listed += sorted([*(key for key, _ in page.items), *page.prefixes], key=str.encode)
            assert all(each.endswith(delimiter) for each in page.prefixes)
            if not page.is_truncated:
                break
            assert len(page.items) + len(page.prefixes) == limit
            after = page.last
        assert listed == sorted((name for name in names if name.encode() > start.encode()), key=str.encode)


def test_a_page_reads_no_rows_that_it_does_not_show(index: BucketIndex) -> None:
    commit(index, lambda change: [change.put("a", f"{n % 3}/{n}", Data(), ETAG, {}, None) for n in range(1500)])
    read = []

    class Counting(Overlay):
        def scan(self, start: bytes, stop: bytes, limit: int) -> list[tuple[bytes, bytes]]:
            read.extend(rows := super().scan(start, stop, limit))
            return rows

    assert View(Counting(index)).list("a", delimiter="/").prefixes == ["0/", "1/", "2/"]
    assert len(View(Counting(index)).list("a", after="1/7", limit=10).items) == 10
    assert len(read) < 40


def test_uploads_are_listed_by_key_and_age(index: BucketIndex) -> None:
    made = [
        commit(index, lambda change, key=key: change.create_upload("a", key, {}, b"x"), now_ms)
        for now_ms, key in enumerate(["k", "k!", "d/1", "k", "d/2"])
    ]
    view = View(index)
    page = view.uploads("a", delimiter="/", limit=2)
    assert (page.prefixes, page.items, page.is_truncated) == (["d/"], [made[0]], True)
    assert view.uploads("a", after="k", after_id=made[0].id).items == [made[3], made[1]]
    assert view.uploads("a", after="k").items == [made[1]]
    assert view.uploads("a", delimiter="/", after="d/").prefixes == []


def test_a_piece_lives_exactly_as_long_as_something_names_it(index: BucketIndex) -> None:
    rng, view = random.Random(2), View(index)

    def step(change: Transaction) -> object:
        key, other, number = rng.choice("xyz"), rng.choice("xyz"), rng.randint(1, 3)
        upload = next(iter(view.uploads("a", key).items), None) or change.create_upload("a", key, {}, rng.randbytes(4))
        named = [(part.number, ETAG) for part in change.parts("a", key, upload.id).items if rng.random() < 0.8]
        return rng.choice(
            [
                lambda: change.put("a", key, data(rng.randbytes(8)), ETAG, {}, None),
                lambda: change.copy(view.head("a", other), "a", key, {}, None),
                lambda: change.delete("a", [key, key], None),
                lambda: change.put_part("a", key, upload.id, number, data(rng.randbytes(8)), ETAG, {}),
                lambda: change.put_part(
                    "a", key, upload.id, number, Data(cut(view.head("a", other).extents, 1, 7 * MIB)), ETAG, {}
                ),
                lambda: change.complete_upload("a", key, upload.id, named, {}, None),
                lambda: rng.random() < 0.3 and change.abort_upload("a", key, upload.id),
            ]
        )()

    for _ in range(400):
        with suppress(errors.BucketError):
            commit(index, step)
        objects = [found for _, found in view.list("a").items]
        parts = [wire.decode(Part, raw) for _, raw in index.scan(wire.PART, wire.PART + b"\xff", 100)]
        uses = Counter(extent.piece for each in [*objects, *parts] for extent in each.extents)
        assert {piece_id: piece.uses for piece_id, piece in view.pieces()} == uses
        assert {content for content, pack in view.packs().items() if pack.live} == set(uses)
        assert view.totals() == Totals(len(objects), sum(each.size for each in objects))
    commit(index, lambda change: (change.delete("a", ["x", "y", "z"], None), change.delete_bucket("a")))
    assert not list(view.pieces()) and list(view.buckets()) == ["ab"]


def test_completing_checks_the_parts_and_may_be_repeated(index: BucketIndex) -> None:
    upload = commit(index, lambda change: change.create_upload("a", "k", {"type": "film"}, b"x"))
    for number, size in ((1, 5 * MIB), (2, 7), (10_000, 9)):
        commit(
            index, lambda change, n=number, size=size: change.put_part("a", "k", upload.id, n, data(b"%d" % n, size), ETAG, {})
        )

    def complete(*numbers: int, etag: str = f'"{ETAG}"') -> Any:
        return commit(index, lambda change: change.complete_upload("a", "k", upload.id, [(n, etag) for n in numbers], {}, None))

    for numbers, error in (
        ((2, 1), errors.InvalidPartOrder),
        ((1, 3), errors.InvalidPart),
        ((2, 10_000), errors.EntityTooSmall),
    ):
        with pytest.raises(error):
            complete(*numbers)
    with pytest.raises(errors.InvalidPart):
        complete(1, etag="11" * 16)
    done = complete(1, 10_000)
    assert (done.etag, done.part_sizes) == ("70bc8f4b72a86921468bf8e8441dce51-2", (5 * MIB, 9))  # MD5 of 32 zero bytes
    assert complete(1, 10_000) == done and done.meta == {"type": "film"} and View(index).piece(b"2") is None


@pytest.mark.parametrize(
    ("work", "error"),
    [
        (lambda change: change.create_bucket("a", {}), errors.BucketExists),
        (lambda change: change.create_bucket("a\0b", {}), errors.InvalidArgument),
        (lambda change: change.set_setting("key", bytes(MIB)), errors.InvalidArgument),
        (lambda change: change.put("c", "k", Data(), ETAG, {}, None), errors.NoSuchBucket),
        (lambda change: change.put("a", "é" * 513, Data(), ETAG, {}, None), errors.KeyTooLongError),
        (lambda change: change.put("a", "\udc80", Data(), ETAG, {}, None), errors.InvalidArgument),
        (lambda change: change.put("a", "k", Data(), ETAG, {"a": "\udc80"}, None), errors.InvalidArgument),
        (lambda change: change.put("a", "k", Data(), ETAG, {"a": "b" * MIB}, None), errors.MetadataTooLarge),
        (lambda change: change.put("a", "k", Data([Extent(b"gone", 0, 1)]), ETAG, {}, None), errors.NoSuchKey),
        (lambda change: change.delete("a", ["k"] * 1001, None), errors.InvalidArgument),
        (lambda change: change.abort_upload("a", "k", "\udc80"), errors.NoSuchUpload),
        (lambda change: (change.put("a", "k", Data(), ETAG, {}, None), change.delete_bucket("a")), errors.BucketNotEmpty),
    ],
)
def test_bad_requests_are_refused(index: BucketIndex, work: Callable[[Transaction], object], error: type[Exception]) -> None:
    with pytest.raises(error):
        commit(index, work)


def test_packs_are_compacted_when_two_fifths_are_dead_or_many_are_small() -> None:
    packs = {bytes([live]): Pack(8 * MIB, live * MIB, ENTRY) for live in (0, 5, 6, 8)}
    small = {b"small %d" % number: Pack(100, 90, ENTRY) for number in range(SMALL_PACKS_MAX)}
    assert packs_to_compact(packs | small, 10) == set()
    assert packs_to_compact(packs | {b"half": Pack(8 * MIB, 4 * MIB, ENTRY)}, 10) == {b"half"}
    assert len(packs_to_compact(small | {b"one more": Pack(100, 90, ENTRY, pieces=4)}, 10)) == SMALL_PACKS_MAX + 1
    assert not packs_to_compact(small | {b"half full": Pack(100, 90, ENTRY, pieces=5)}, 10)


def test_a_commit_that_was_cut_off_in_the_log_is_left_out() -> None:
    one, two = wire.to_records(b"0123456789", 5), wire.to_records(b"abcdefgh", 5)
    assert list(wire.from_records([*one, *one[:2], *two, one[0]])) == [b"0123456789", b"abcdefgh"]


def test_what_is_sealed_opens_only_with_its_key_and_as_its_kind() -> None:
    sealed = wire.seal(b"secret", bytes(16), Commit({b"key": b"value"}))
    assert wire.unseal(b"secret", Commit, sealed).changes == {b"key": b"value"}
    for secret, kind in ((b"other", Commit), (b"secret", Root)):
        with pytest.raises(IntegrityError):
            wire.unseal(secret, kind, sealed)
    with pytest.raises(UnsupportedVersion):
        wire.unseal(b"secret", Commit, b"\x02" + sealed[1:])


OWN = Root(b"store", 2)
CHECKPOINTED = Root(b"store", 2, is_narrow=True)


@pytest.mark.parametrize(
    ("found", "later", "verdict"),
    [
        (Stretch(OWN, 5, 10), [], Verdict.CONTINUES),
        (Stretch(OWN, 5, 11), [b"sent"], Verdict.CONTINUES),
        (Stretch(CHECKPOINTED, 9, 10), [], Verdict.CONTINUES),
        (Stretch(OWN, 5, 9), [], Verdict.WENT_BACK),
        (Stretch(Root(b"store", 1), 5, 10), [], Verdict.WENT_BACK),
        (Stretch(Root(), 900, 900), [], Verdict.WENT_BACK),
        (Stretch(OWN, 5, 11), [b"other"], Verdict.MOVED_ON),
        (Stretch(OWN, 12, 12), [], Verdict.MOVED_ON),
        (Stretch(Root(b"store", 1), 9, 10), [], Verdict.MOVED_ON),
        (Stretch(Root(b"store", 3), 5, 9), [], Verdict.TAKEN_OVER),
        (Stretch(Root(b"another", 1), 900, 900), [], Verdict.TAKEN_OVER),
    ],
)
def test_a_writer_goes_on_only_if_the_log_has_what_it_remembers_or_sent(
    found: Stretch, later: list[bytes], verdict: Verdict
) -> None:
    assert compare(Stretch(OWN, 5, 10), InDoubt([b"sent"], CHECKPOINTED), found, later) is verdict
