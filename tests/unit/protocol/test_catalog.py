"""The catalog's format and merge."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from dds.client.replicated.heads.heads import NOTE_BYTES_MAX
from dds.primitives.errors import IntegrityError, UnsupportedVersion
from dds.protocol.catalog import WRITERS_MAX, descends, is_changed, merge, next_root, packs_kept, references_of, unread_packs
from dds.protocol.references import Reference, Role, encode_references
from dds.wire.catalog import NEED, Entry, Pack, Root, decode_entry, encode, open_pack, open_root, seal
from dds.wire.heads import ANCHOR_BYTES

DAY_MS = 86_400_000
BASE = Entry("album", 10, "standard", "directory", 1000, needs=b"old", ends_ms=30 * DAY_MS, references=())
AGAIN, REPACKED = replace(BASE, put_ms=2000, needs=b"again"), replace(BASE, needs=b"repacked")
RENAMED, RENEWED = replace(BASE, name="site/blog"), replace(BASE, ends_ms=90 * DAY_MS, keep_term="30d")
NARROW = replace(BASE, needs=NEED.pack(b"a" * 32, 1, 1, 3))
UPGRADED = replace(BASE, needs=NEED.pack(b"a" * 32, 1, 2, 6), move=("small", 3000))
BOTH = (("put", "", "album"), ("version", "blog", "site/blog"))
SHARED, OLD = replace(BASE, references=BOTH), replace(BASE, references=None)
SECRET, SALT = b"s" * 32, b"t" * 16


@pytest.mark.parametrize(
    ("base", "one", "other", "merged"),
    [
        (None, BASE, None, BASE),
        (BASE, BASE, None, None),
        (BASE, RENEWED, None, None),
        (BASE, AGAIN, None, AGAIN),
        (BASE, REPACKED, None, None),
        (NARROW, UPGRADED, None, None),
        (NARROW, replace(UPGRADED, put_ms=2000), None, replace(UPGRADED, put_ms=2000)),
        (BASE, RENAMED, RENEWED, replace(RENEWED, name="site/blog")),
        (BASE, RENAMED, REPACKED, replace(REPACKED, name="site/blog")),
        (BASE, AGAIN, REPACKED, AGAIN),
        (BASE, replace(BASE, needs=b"other"), REPACKED, replace(BASE, needs=None, ends_ms=None, promised_ms=BASE.ends_ms)),
        (None, RENAMED, AGAIN, replace(AGAIN, references=BOTH)),
        (None, RENAMED, BASE, SHARED),  # what was put by hand is not left to a site's retention
        (SHARED, BASE, RENAMED, RENAMED),  # each has removed one reference
        (BASE, RENEWED, AGAIN, replace(AGAIN, keep_term="30d", promised_ms=RENEWED.ends_ms)),
    ],
)
def test_a_merge_is_the_same_in_both_homes(base: Entry | None, one: Entry, other: Entry | None, merged: Entry | None) -> None:
    assert merge(base, one, other) == merge(base, other, one) == merged


def test_an_older_release_neither_drops_a_reference_nor_shortens_a_promise() -> None:
    shorter = replace(OLD, put_ms=2000, needs=b"again", ends_ms=DAY_MS)
    merged = merge(SHARED, SHARED, shorter)
    assert merged == replace(shorter, references=BOTH, promised_ms=BASE.ends_ms) and is_changed(shorter, merged)
    assert not is_changed(OLD, BASE)


def named(*names: tuple[str, int, int], size_bytes: int = 10) -> Entry:
    """Each name has the time of its put, and its promise in days."""
    references = sorted(Reference(Role.PUT, "", name, put_ms, days * DAY_MS) for name, put_ms, days in names)
    put_ms = max(each.put_ms for each in references)
    name, several, promises = encode_references(references, size_bytes, put_ms)
    entry = replace(BASE, name=name, size_bytes=size_bytes, put_ms=put_ms, references=several, promises=promises)
    return replace(entry, ends_ms=max(each.until_ms for each in references))


def names_of(entry: Entry | None) -> set[tuple[str, int, int]]:
    assert entry is not None and entry == decode_entry(encode(entry))
    return {(each.name, each.put_ms, each.until_ms // DAY_MS) for each in references_of(entry) if each.role == Role.PUT}


WEDDING, COPY, THIRD, COPY_AGAIN = ("wedding", 1, 3650), ("copy", 2, 7), ("third", 3, 30), ("copy", 4, 9)


@pytest.mark.parametrize(
    ("base", "one", "other", "names"),
    [
        (None, named(WEDDING), named(COPY), {WEDDING, COPY}),
        (named(WEDDING), named(WEDDING, COPY), named(WEDDING, THIRD), {WEDDING, COPY, THIRD}),
        (named(WEDDING, COPY), named(WEDDING), named(WEDDING, COPY, THIRD), {WEDDING, THIRD}),
        (named(WEDDING, COPY), named(WEDDING), named(WEDDING, COPY_AGAIN), {WEDDING, COPY_AGAIN}),
        (named(COPY), None, named(COPY, THIRD), {THIRD}),
    ],
)
def test_each_name_merges_with_its_own_promise(base: Entry | None, one: Entry | None, other: Entry, names: set[object]) -> None:
    assert names_of(merge(base, one, other)) == names_of(merge(base, other, one)) == names


def test_if_each_home_removes_one_of_two_names_the_longer_promise_stays() -> None:
    base = named(WEDDING, COPY)
    one, other = (replace(base, name=name, references=(("put", "", name),)) for name in ("wedding", "copy"))
    assert names_of(merge(base, one, other)) == names_of(merge(base, other, one)) == {WEDDING}


def test_an_older_releases_put_under_another_name_adds_that_name() -> None:
    base = named(WEDDING)
    renamed = replace(base, name="copy", put_ms=2, promises=None)
    assert names_of(merge(base, base, renamed)) == {WEDDING, ("copy", 2, 3650)}


@pytest.mark.parametrize("name", ["a.head", "blog.site.head", "access.log", "upload.0123456789abcdef.txt"])
def test_a_file_stays_a_put_whatever_its_name_also_if_an_older_release_rewrites_it(name: str) -> None:
    base = named((name, 1, 30), size_bytes=ANCHOR_BYTES)
    assert names_of(base) == names_of(merge(base, base, replace(base, references=(), promises=None))) == {(name, 1, 30)}


def test_hints_and_small_corrections_are_not_uploaded() -> None:
    assert not is_changed(BASE, replace(BASE, holders=b"h" * 32, ends_ms=31 * DAY_MS))
    assert is_changed(BASE, replace(BASE, ends_ms=60 * DAY_MS))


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
        open_root(SECRET, b"\x02" + sealed[1:])


def test_format_1_stays_readable() -> None:
    sealed = bytes.fromhex(
        "01747474747474747474747474747474748bf48bcb90b1198c72b6a37b5053363f59b77a3b148cb7c9706a120a8822b730c83e9fbf2f91"
        "e72e9150ce8026e5a9e340fb3c197401738ec62aa5fbaff5ec893866ec5dc79e730b3e43c3b4040309bb6475e1c60433c6dbf827a2c060f4db9b5bea0f02d5cbc760853cb116a7a9cb"
    )
    root = open_root(SECRET, sealed)
    assert root == Root(b"g", [(b"a", 1)], [Pack(b"p", 1, OLD)], {b"cx": root.tail[b"cx"], b"cy": None})
    assert decode_entry(root.tail[b"cx"]) == OLD
