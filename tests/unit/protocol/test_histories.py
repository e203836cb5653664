"""Notes of versions survive merges, older releases, wrong clocks and a thief."""

from msgspec.structs import replace

from dds.primitives.cid import cid_of
from dds.protocol.claims import KEEP_ALL
from dds.protocol.histories import Version, histories_of, merge_notes, next_note
from dds.protocol.inheriting import Later
from dds.protocol.listings import converted, listing_in, merge
from dds.wire.catalog import OBJECT_KEY, VERSION_1_KEY, Entry, encode
from dds.wire.histories import Findings, Place, Retention, Run, Settings, VersionNote

A, B = cid_of(b"a"), cid_of(b"b")


def note(put_ms, *later_runs, home=b"laptop", **fields):
    runs = tuple(Run(each) for each in (put_ms, *later_runs))
    return VersionNote(b"history", "photos", put_ms, runs, (Place(home, b"/photos"),), **fields)


def entry(*notes):
    return Entry("photos", 1, "standard", "directory", 100, references=(), promises=(), versions=notes)


def catalog_with(entry):
    return converted({VERSION_1_KEY + A: encode(entry)})


def history(*versions):
    (found,) = histories_of(Version(*each) for each in versions)
    return found


def test_a_merge_keeps_what_either_home_added_and_what_retention_removed_stays_removed():
    base = [note(1), note(2, 3, 4)]
    thinned = [replace(base[1], runs=(Run(4),))]
    continued = [note(1), note(2, 3, 4, 5), note(9)]
    for sides in ((thinned, continued), (continued, thinned)):
        assert merge_notes(base, *sides) == (replace(base[1], runs=(Run(4), Run(5))), note(9))


def test_a_put_without_retention_in_one_home_protects_the_version_in_both():
    base = note(1, is_retained=True)
    (merged,) = merge_notes([base], [note(1, 2)], [note(1, 3, is_retained=True)])
    assert not merged.is_retained


def test_an_older_releases_rewrite_of_an_entry_loses_no_note():
    def read(**changes):
        return listing_in(catalog_with(replace(entry(note(1)), **changes))[OBJECT_KEY + A])

    ours, rewritten = read(), read(keep_term="1y", versions=())
    assert merge(ours, ours, rewritten, ()) == replace(ours, keep_term="1y")
    assert merge(ours, read(is_partial=True), rewritten, ()).versions == ours.versions == (note(1),)


def test_a_version_from_a_clock_that_is_behind_is_the_newest_all_the_same():
    before = history((A, note(5_000)))
    after = history((A, note(5_000)), (B, next_note(before, B, note(10))))
    assert after.newest.content == B and after.newest.note.put_ms == 10


def inherited(trusted, later):
    said = Later()
    said.add(catalog := catalog_with(later), 0, 100)
    said.newest = catalog
    return history(*((A, each) for each in said.kept({A: trusted}, (), 0, 100)[A].versions))


def test_a_thiefs_notes_remove_nothing_spend_nothing_and_undo_no_exclusion():
    own = note(1, retention=Retention(daily=7), settings=Settings(exclude=("a",)), is_retained=True, doubt="rewritten")
    settings = Settings(exclude=("!a",), term="99y", follow_symlinks=True)
    forged = {"retention": Retention(last=1), "settings": settings, "is_retained": True, "is_accepted": True}
    found = inherited(entry(own), entry(note(1, **forged), note(10**15, **forged)))
    assert (found.retention, found.settings) == (KEEP_ALL, Settings(exclude=("!a", "a")))
    assert found.claim.changed == ("follow_symlinks", "exclude", "term")
    assert found.versions[1].note == replace(own, was_accepted=True)
    assert (found.newest.note.put_ms, found.newest.note.is_retained) == (100, False)


def test_a_later_backup_with_the_trusted_options_claims_nothing_and_keeps_its_marks_but_no_probe():
    options = {"retention": Retention(daily=7), "settings": Settings(exclude=("a",))}
    later = note(2, findings=Findings(probe=b"forged", missed=b"digest"), **options)
    found = inherited(entry(note(1, **options)), entry(note(1, **options), later))
    assert (found.claim, found.retention, found.settings) == (None, *options.values())
    assert found.newest.note.findings == Findings(missed=b"digest", is_unverified=True)
