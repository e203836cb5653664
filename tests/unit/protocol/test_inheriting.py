"""What an heir lists, from catalogs and histories that a thief may have written."""

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from dds.primitives.cid import cid_of
from dds.protocol.catalog import promised_ms, references_of
from dds.protocol.inheriting import LATER_IDS_MAX, Later, former_ids, kept_history, with_unsent
from dds.protocol.listings import converted
from dds.wire.catalog import OBJECT_KEY, REMOVED_KEY, VERSION_1_KEY, Entry, Tombstone, encode
from dds.wire.codec import decode
from dds.wire.codec import encode as encode_message
from dds.wire.histories import SMALLER, Hold, Retention, Run, Source, VersionNote
from dds.wire.site_history import KEEP_MAX, History, Version

PHOTO = cid_of(b"photo")
ENTRY = Entry("photo", 5, "standard", "file", 100, promised_ms=5000, keep_term="30d")
SINCE_MS = 200
NOW_MS = 1000


def catalog(entry=None, *tombstones):
    return converted({VERSION_1_KEY + PHOTO: encode(entry)} if entry else {}) | {each.key: encode(each) for each in tombstones}


def kept(trusted, *catalogs, erased=()):
    later = Later(catalog(trusted, *erased))
    for each in catalogs:
        later.add(each, SINCE_MS, NOW_MS)
        later.newest = each
    return later.kept({PHOTO: trusted} if trusted else {}, erased, SINCE_MS, NOW_MS).get(PHOTO)


def test_a_later_catalog_removes_no_name_or_mark_and_sets_no_date():
    forged = replace(ENTRY, name="forged", promised_ms=1 << 46, keep_term=None, put_ms=1 << 60)
    found = kept(ENTRY, catalog(forged))
    assert {each.name for each in references_of(found)} == {"photo", "forged"}
    assert (promised_ms(found), found.keep_term, found.put_ms) == (5000, "30d", NOW_MS)
    found = kept(None, catalog(replace(forged, keep_term="100y")))
    assert (promised_ms(found), found.keep_term) == (0, "1y")


def test_a_trusted_version_gains_later_holds_and_sources_but_no_later_policy():
    own, other, hold = Run(100, 0, b"d" * 16), Run(300, 0, b"l" * 16), Hold(SMALLER, 400, "it has shrunk", 9)
    note = VersionNote(b"history", "photo", 100, (own,), retention=Retention(last=9), is_retained=True)
    later = replace(note, runs=(own, other), sources=(Source(own.source), Source(other.source)), retention=Retention(last=1))
    (found,) = kept(replace(ENTRY, versions=(note,)), catalog(replace(ENTRY, versions=(later.with_holds([hold]),)))).versions
    assert (found.holds, found.retention) == ((hold,), note.retention)
    assert [each.source for each in found.runs] == [own.source, other.source]


def test_an_object_that_was_stored_and_dropped_since_keeps_its_first_name():
    assert kept(None, catalog(ENTRY), catalog(replace(ENTRY, name="forged")), {}).name == "photo"


def test_replaying_an_older_catalog_undoes_no_erasure_but_a_restore_does():
    erasure = [Tombstone(PHOTO, 150, ENTRY, is_erased=True)]
    assert kept(None, catalog(ENTRY), {}, erased=erasure) is None
    assert kept(None, catalog(ENTRY), erased=erasure) is not None


@given(st.dictionaries(st.binary(max_size=40).map(lambda key: b"or"[len(key) % 2 :][:1] + key), st.binary(max_size=60)))
def test_rows_that_make_no_sense_cost_no_trusted_object(rows):
    assert kept(ENTRY, rows) == ENTRY


def test_an_old_copy_of_a_home_adds_only_what_was_put_after_the_removal():
    removed = catalog(None, Tombstone(PHOTO, 150, ENTRY))
    assert with_unsent(removed, {}, catalog(ENTRY)) == removed
    assert OBJECT_KEY + PHOTO in with_unsent(removed, {}, catalog(replace(ENTRY, put_ms=160)))


def test_an_old_copy_of_a_home_adds_nothing_that_the_former_key_had_listed_even_without_a_tombstone():
    ids = former_ids(catalog(ENTRY), {})
    heirs = {REMOVED_KEY + each: b"" for each in ids}
    assert with_unsent(heirs, {}, catalog(ENTRY)) == heirs
    assert OBJECT_KEY + PHOTO in with_unsent(heirs, {}, catalog(replace(ENTRY, put_ms=160)))
    assert former_ids(heirs, {}) == former_ids({}, catalog(ENTRY)) == ids  # for the heir's heir, and from a later catalog


def test_a_thief_neither_fills_the_heirs_catalog_with_ids_nor_stops_it_with_a_forged_row():
    assert len(former_ids({}, {REMOVED_KEY + each.to_bytes(4): b"" for each in range(LATER_IDS_MAX + 9)})) == LATER_IDS_MAX
    ((key, raw),) = catalog(ENTRY).items()
    assert with_unsent({key: raw.replace(b"put", b"zzz")}, {}, {key: raw}) == {key: raw}


CONTENTS = [cid_of(bytes([each])) for each in range(150)]
VERSIONS = st.builds(Version, st.integers(0, 1 << 53), st.sampled_from(CONTENTS), st.just(1), st.integers(0, 1 << 47))


@given(st.lists(st.lists(VERSIONS, max_size=KEEP_MAX), max_size=3), st.booleans())
def test_a_site_shows_its_trusted_version_whatever_later_histories_say(later, is_stored):
    trusted = History().with_version(CONTENTS[0], 1, 10).with_version(CONTENTS[1], 1, 20)
    stored = set(CONTENTS) - (set() if is_stored else {CONTENTS[1]})
    history = kept_history(trusted, [History(versions=tuple(each)) for each in later], stored, NOW_MS)
    assert decode(encode_message(history), History) == history
    assert (history.versions[0].content == CONTENTS[1]) == is_stored
    assert CONTENTS[0] in {each.content for each in history.versions} <= stored
