"""The catalog's format and merge."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from dds.client.replicated.heads.heads import NOTE_BYTES_MAX
from dds.primitives.errors import IntegrityError, UnsupportedVersion
from dds.protocol.catalog import WRITERS_MAX, descends, next_root, packs_kept, references_of, unread_packs
from dds.protocol.listings import (
    converted,
    entry_in,
    entry_of,
    ids_of,
    is_changed,
    listing_in,
    listing_of,
    merge,
    promised,
    references_in,
    shortened,
)
from dds.protocol.references import Reference, Role, encode_references
from dds.wire.catalog import (
    NEED,
    OBJECT_KEY,
    VERSION,
    VERSION_1_KEY,
    Entry,
    Layout,
    Listing,
    Pack,
    ReferenceRecord,
    Root,
    decode_entry,
    encode,
    open_pack,
    open_root,
    seal,
)
from dds.wire.heads import ANCHOR_BYTES

DAY_MS = 86_400_000
BASE = Entry("album", 10, "standard", "directory", 1000, needs=b"old", ends_ms=30 * DAY_MS, references=())
BOTH = (("put", "", "album"), ("version", "blog", "site/blog"))
SHARED, OLD = replace(BASE, references=BOTH), replace(BASE, references=None)
SECRET, SALT = b"s" * 32, b"t" * 16


def record(name: str, put_ms: int, days: int) -> ReferenceRecord:
    role, owner = ("version", "blog") if name == "site/blog" else ("put", "")
    return ReferenceRecord(put_ms.to_bytes(10), role, owner, name, put_ms, days * DAY_MS)


def listing(*records: ReferenceRecord, keep_term: str | None = None, **layout: object) -> Listing:
    return Listing(records, replace(Layout(10, "standard", "directory", 1000, needs=b"old"), **layout), keep_term)


def merged_in_both_homes(base: Listing | None, one: Listing | None, other: Listing | None) -> Listing | None:
    """Each home has removed what it lacks of `base`."""
    removed = {id_ for side in (one, other) for id_ in ids_of([base]) - ids_of([side])}
    merged = merge(base, one, other, removed)
    assert merged == merge(base, other, one, removed)
    return merged


ALBUM, BLOG, ALBUM_AGAIN = record("album", 1000, 30), record("site/blog", 1001, 30), record("album", 2000, 30)
LISTED, RENAMED, RENEWED = listing(ALBUM), listing(BLOG), listing(record("album", 1000, 90), keep_term="30d")
AGAIN, REPACKED = listing(ALBUM, ALBUM_AGAIN, put_ms=2000, needs=b"again"), listing(ALBUM, needs=b"repacked")
NARROW = listing(ALBUM, needs=NEED.pack(b"a" * 32, 1, 1, 3))
WIDE = {"needs": NEED.pack(b"a" * 32, 1, 2, 6), "move": ("small", 3000)}


@pytest.mark.parametrize(
    ("base", "one", "other", "merged"),
    [
        (None, LISTED, None, LISTED),
        (LISTED, LISTED, None, None),
        (LISTED, RENEWED, None, None),
        (LISTED, AGAIN, None, replace(AGAIN, references=(ALBUM_AGAIN,))),
        (LISTED, REPACKED, None, None),
        (NARROW, listing(ALBUM, **WIDE), None, None),
        (NARROW, listing(ALBUM, ALBUM_AGAIN, put_ms=2000, **WIDE), None, listing(ALBUM_AGAIN, put_ms=2000, **WIDE)),
        (LISTED, RENAMED, RENEWED, replace(RENAMED, keep_term="30d")),  # a promise is for the references that it knew
        (LISTED, RENAMED, REPACKED, replace(REPACKED, references=(BLOG,))),
        (LISTED, AGAIN, REPACKED, AGAIN),
        (LISTED, listing(ALBUM, needs=b"other"), REPACKED, listing(ALBUM, needs=None)),
        (None, RENAMED, AGAIN, replace(AGAIN, references=(ALBUM, BLOG, ALBUM_AGAIN))),
        (None, RENAMED, LISTED, listing(ALBUM, BLOG)),  # what was put by hand is not left to a site's retention
        (listing(ALBUM, BLOG), LISTED, RENAMED, None),  # each has removed one reference
        (LISTED, RENEWED, AGAIN, replace(AGAIN, references=(*RENEWED.references, ALBUM_AGAIN), keep_term="30d")),
    ],
)
def test_a_merge_is_the_same_in_both_homes(
    base: Listing | None, one: Listing, other: Listing | None, merged: Listing | None
) -> None:
    assert merged_in_both_homes(base, one, other) == merged


def test_what_one_side_merely_lacks_is_not_removed() -> None:
    both = listing(ALBUM, BLOG)
    for lacking in (LISTED, None):
        assert merge(both, both, lacking, ()) == merge(both, lacking, both, ()) == both


def test_a_shortened_term_beats_the_date_that_it_knew_but_no_later_put() -> None:
    shorter = replace(LISTED, references=shortened(LISTED.references, DAY_MS))
    assert names_in(merged_in_both_homes(LISTED, shorter, LISTED)) == {("album", 1000, 1)}
    assert names_in(merged_in_both_homes(LISTED, shorter, AGAIN)) == {("album", 2000, 30)}


def read(entry: Entry) -> Listing:
    """A row of version 1."""
    found = listing_in(converted({VERSION_1_KEY + b"x": encode(entry)})[OBJECT_KEY + b"x"])
    assert found is not None
    return found


def test_an_older_release_neither_drops_a_reference_nor_shortens_a_promise() -> None:
    base, shorter = read(replace(SHARED, promises=())), read(replace(OLD, put_ms=2000, needs=b"again", ends_ms=DAY_MS))
    merged = merge(base, base, shorter, ())
    assert merged is not None and merged.layout == shorter.layout and is_changed(shorter, merged)
    assert {(each.name, each.until_ms) for each in references_in(merged.references)} == {
        ("album", BASE.ends_ms),
        ("site/blog", BASE.ends_ms),
    }
    assert not is_changed(read(OLD), read(BASE))


def named(*names: tuple[str, int, int], size_bytes: int = 10) -> Entry:
    """Each name has the time of its put, and its promise in days."""
    references = sorted(Reference(Role.PUT, "", name, put_ms, days * DAY_MS) for name, put_ms, days in names)
    put_ms = max(each.put_ms for each in references)
    name, several, promises = encode_references(references, size_bytes, put_ms)
    entry = replace(BASE, name=name, size_bytes=size_bytes, put_ms=put_ms, references=several, promises=promises)
    return replace(entry, ends_ms=max(each.until_ms for each in references))


def names_in(found: Listing | None) -> set[tuple[str, int, int]]:
    assert found is not None and found == listing_in(encode(found))
    entry = entry_of(found)
    assert entry == decode_entry(encode(entry))
    return {(each.name, each.put_ms, each.until_ms // DAY_MS) for each in references_of(entry) if each.role == Role.PUT}


WEDDING, COPY, THIRD, COPY_AGAIN = ("wedding", 1, 3650), ("copy", 2, 7), ("third", 3, 30), ("copy", 4, 9)
NAMES = [
    ([], [WEDDING], [COPY], {WEDDING, COPY}),
    ([WEDDING], [WEDDING, COPY], [WEDDING, THIRD], {WEDDING, COPY, THIRD}),
    ([WEDDING, COPY], [WEDDING], [WEDDING, COPY, THIRD], {WEDDING, THIRD}),
    ([WEDDING, COPY], [WEDDING], [WEDDING, COPY_AGAIN], {WEDDING, COPY_AGAIN}),
    ([COPY], [], [COPY, THIRD], {THIRD}),
]


@pytest.mark.parametrize(("base", "one", "other", "names"), NAMES)
def test_each_name_merges_with_its_own_promise(base, one, other, names) -> None:
    sides = (listing(*(record(*name) for name in each)) if each else None for each in (base, one, other))
    assert names_in(merged_in_both_homes(*sides)) == names


@pytest.mark.parametrize(("base", "one", "other", "names"), NAMES)
def test_in_version_1_a_name_that_the_network_has_lost_is_removed(base, one, other, names) -> None:
    base, theirs, ours = (read(named(*each)) if each else None for each in (base, one, other))
    assert names_in(merge(base, ours, theirs, ())) == names


def test_if_each_home_removes_one_of_two_names_the_object_is_removed() -> None:
    wedding, copy = record(*WEDDING), record(*COPY)
    assert merged_in_both_homes(listing(wedding, copy), listing(wedding), listing(copy)) is None


def test_an_older_releases_put_under_another_name_adds_that_name() -> None:
    base = named(WEDDING)
    renamed = replace(base, name="copy", put_ms=2, promises=None)
    assert names_in(merge(read(base), read(base), read(renamed), ())) == {WEDDING, ("copy", 2, 3650)}


AMBIGUOUS = ["a.head", "blog.site.head", "upload.0123456789abcdef.txt"]


@pytest.mark.parametrize("name", [*AMBIGUOUS, "access.log"])
def test_a_file_stays_a_put_whatever_its_name(name: str) -> None:
    assert names_in(read(named((name, 1, 30), size_bytes=ANCHOR_BYTES))) == {(name, 1, 30)}


@pytest.mark.parametrize("name", [*AMBIGUOUS, "access.log"])
def test_a_file_stays_a_put_whatever_its_name_also_if_an_older_release_rewrites_it(name: str) -> None:
    entry = named((name, 1, 30), size_bytes=ANCHOR_BYTES)
    base, rewritten = read(entry), read(replace(entry, references=(), promises=None))
    assert names_in(base) == names_in(merge(base, base, rewritten, ())) == {(name, 1, 30)}


def test_a_promise_is_uploaded_but_no_hint_and_no_observed_end() -> None:
    observed = replace(entry_of(LISTED), holders=b"h" * 32, ends_ms=60 * DAY_MS)
    assert not is_changed(LISTED, listing_of(observed, LISTED.references))
    assert is_changed(LISTED, replace(LISTED, references=promised(LISTED.references, 31 * DAY_MS)))


def test_an_update_that_was_read_but_never_took_effect_is_noticed() -> None:
    packs = [Pack(b"1", 100, BASE), Pack(b"2", 10, BASE)]
    common = next_root(Root(b"g", packs=packs), b"a", {})
    lost, chosen = next_root(common, b"a", {b"x": b""}), next_root(next_root(common, b"b", {}), b"b", {})
    assert descends(chosen, common) and not descends(chosen, lost)
    assert not descends(replace(chosen, generation=b"h"), common)
    assert unread_packs(chosen, common) == [] and unread_packs(chosen, lost) == packs
    assert unread_packs(replace(chosen, packs=[packs[0], Pack(b"3", 30, BASE)]), common) == [Pack(b"3", 30, BASE)]


def test_a_million_changes_are_rewritten_a_few_times_and_their_packs_fit_in_a_head() -> None:
    packs, written, most = list[Pack](), 0, 0
    for _ in range(25_000):
        kept = packs_kept(packs, 40)
        packs[kept:] = [Pack(b"c" * 36, 40 + sum(each.changes for each in packs[kept:]), BASE)]
        written, most = written + packs[-1].changes, max(most, len(packs))
    assert written < 15 * 1_000_000
    entry = Entry("catalog/pack", 1 << 30, "standard", "file", 1 << 41, bytes(96), bytes(4 * 42), 1 << 41)
    root = Root(bytes(8), [(bytes(8), 1 << 30)] * WRITERS_MAX, [Pack(bytes(36), 1 << 20, entry)] * most, {}, entry)
    assert len(encode(root)) < NOTE_BYTES_MAX * 3 // 4


def test_only_the_key_opens_it_and_only_as_what_it_is() -> None:
    root = Root(b"g", tail={b"cx": encode(BASE), b"cy": None})
    sealed = seal(SECRET, SALT, root)
    assert open_root(SECRET, sealed) == root and b"album" not in sealed
    for secret, damaged in [(b"x" * 32, sealed), (SECRET, sealed[:-1]), (SECRET, b"")]:
        with pytest.raises(IntegrityError):
            open_root(secret, damaged)
    with pytest.raises(IntegrityError):
        open_pack(SECRET, sealed)
    with pytest.raises(UnsupportedVersion):
        open_root(SECRET, bytes([VERSION + 1]) + sealed[1:])


def test_format_1_stays_readable() -> None:
    sealed = bytes.fromhex(
        "01747474747474747474747474747474748bf48bcb90b1198c72b6a37b5053363f59b77a3b148cb7c9706a120a8822b730c83e9fbf2f91"
        "e72e9150ce8026e5a9e340fb3c197401738ec62aa5fbaff5ec893866ec5dc79e730b3e43c3b4040309bb6475e1c60433c6dbf827a2c060f4db9b5bea0f02d5cbc760853cb116a7a9cb"
    )
    root = open_root(SECRET, sealed)
    assert root == Root(b"g", [(b"a", 1)], [Pack(b"p", 1, OLD)], {b"cx": root.tail[b"cx"], b"cy": None})
    assert decode_entry(root.tail[b"cx"]) == OLD
    tail = converted(root.tail)
    assert tail.keys() == {b"ox", b"oy"} and tail[b"oy"] is None
    assert entry_in(tail[b"ox"]) == replace(BASE, promised_ms=BASE.ends_ms, promises=())
