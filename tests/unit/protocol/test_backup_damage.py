"""Which damage a backup notices, which work it lets pass, and what an acceptance releases."""

import pytest

from dds.client.alerts.backups import findings_of
from dds.protocol.held_versions import is_one_incident, open_suspicions, partial_text, warnings_of
from dds.protocol.histories import merge_notes
from dds.protocol.rhythm import DAY_MS
from dds.wire.histories import Findings, Hold, Run, VersionNote
from tests.unit.protocol.test_backup_rules import Folder

KINDS = {
    "text": lambda random, size: random.randbytes(size // 2).hex().encode(),
    "photos": lambda random, size: b"\xff\xd8\xff\xe0" + random.randbytes(size - 4),
    "noise": lambda random, size: random.randbytes(size),
    "one header": lambda random, size: b"header\n" * 600 + random.randbytes(size - 4200),
}
DAMAGE = {
    "zeros": lambda random, data: bytes(len(data)),
    "ones": lambda random, data: b"\xff" * len(data),
    "encrypted": lambda random, data: random.randbytes(len(data)),
    "zeros after the start": lambda random, data: data[:4096].ljust(len(data), b"\0"),
    "zeros at the end": lambda random, data: data[:-2000].ljust(len(data), b"\0"),
    "encrypted after the start": lambda random, data: data[:4096] + random.randbytes(len(data) - 4000),
}


def folder_of(kind, files=100, size=300, **policy):
    folder = Folder(files, **policy)
    folder.files = {name: KINDS[kind](folder.random, size) for name in folder.files}
    assert not folder.night()
    return folder


def alerts(folder):
    return [each.found for each in findings_of(folder.history, folder.day * DAY_MS)]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("damage", DAMAGE)
def test_damage_is_noticed_although_an_intact_file_looks_the_same(kind, damage):
    folder = folder_of(kind, 40, 11_000)
    folder.files[b"disk.iso"] = DAMAGE[damage](folder.random, folder.files[b"IMG_1.jpg"])
    assert not folder.night()
    folder.files |= {name: DAMAGE[damage](folder.random, folder.files[name]) for name in folder.pick(10)}
    assert "about 24 % of its files were rewritten" in folder.night() and folder.days == [2, 3]


@pytest.mark.parametrize("kind", KINDS)
def test_appending_to_every_file_is_no_rewrite(kind):
    folder = folder_of(kind, 20, 7_000)
    for _ in range(5):
        folder.files = {name: data + folder.random.randbytes(2_500) for name, data in folder.files.items()}
        assert not folder.night()


@pytest.mark.parametrize("files", [100, 1_200])
@pytest.mark.parametrize(
    ("kind", "suffix", "nights_max"), [("text", b"", 6), ("photos", b"", 6), ("noise", b"", 25), ("photos", b".locked", 28)]
)
def test_encrypting_a_hundredth_each_night_holds_the_last_intact_version(files, kind, suffix, nights_max):
    folder = folder_of(kind, files, within="60d")
    for _ in range(3):
        folder.add()
        folder.night()
    intact = folder.pick(files)
    while not alerts(folder):
        assert folder.day - 4 < nights_max
        for name in (intact.pop() for _ in range(files // 100)):
            del folder.files[name]
            folder.files[name + suffix] = folder.random.randbytes(300)
        folder.night()
    (found,) = open_suspicions(folder.history)
    assert "rewritten" in found.why and found.good.note.put_ms == 4 * DAY_MS
    folder.add()
    assert not folder.night()


@pytest.mark.parametrize("kind", ["text", "photos", "noise"])
def test_months_of_editing_and_growth_raise_no_alert(kind):
    folder = folder_of(kind, 120, within="60d")
    favourites = folder.pick(15)
    for night in range(70):
        edited = folder.pick(2) if kind != "noise" else [favourites[(3 * night + at) % 15] for at in range(3)]
        folder.files |= {name: KINDS[kind](folder.random, 300) for name in (*edited, b"new-%d" % night)}
        assert not folder.night()


def test_a_steady_replacement_of_encrypted_files_is_accepted_once():
    folder = folder_of("noise", 50, within="60d")
    for night in range(45):
        del folder.files[next(iter(folder.files))]
        folder.files[b"dump-%d" % night] = folder.random.randbytes(300)
        assert bool(folder.night()) == (night == 9)
        folder.accept()


def test_a_busy_folder_hides_no_encryption():
    folder = folder_of("text")
    for _ in range(6):
        folder.files |= {name: KINDS["text"](folder.random, 300) for name in folder.pick(20)}
        doubt = folder.night()
    folder.files |= {name: folder.random.randbytes(300) for name in folder.pick(10)}
    assert not doubt and "look encrypted" in folder.night()


def test_a_version_that_two_suspicious_ones_hold_stays_until_both_are_accepted():
    folder = Folder(last=2)
    folder.night()
    folder.delete(15)
    folder.edit(10)
    assert "rewritten" in folder.night()
    folder.delete(15)
    assert "shrunk from 100" in folder.night()
    for day, kept in ((2, [1, 3, 4]), (3, [4, 5])):
        assert len(alerts(folder)) == 4 - day
        folder.accept(day)
        folder.add()
        folder.night()
        assert folder.days == kept


def test_only_undoing_a_change_belongs_to_its_incident():
    folder = Folder()
    folder.night()
    good = dict(folder.files)
    folder.edit(100)
    folder.night()
    folder.files = good
    assert "undone" in folder.night() and is_one_incident(open_suspicions(folder.history))
    folder.edit(100)
    folder.night()
    assert not is_one_incident(open_suspicions(folder.history))


def damaged(folder, damage):
    return {name: DAMAGE[damage](folder.random, data) for name, data in folder.files.items()}


def test_repeating_the_damage_after_a_restore_undoes_nothing():
    folder = folder_of("text", 40)
    good, wiped = folder.files, damaged(folder, "zeros")
    doubts = []
    for folder.files in (wiped, good, wiped):
        doubts.append(folder.night())
    assert ["undone" in each for each in doubts] == [False, True, False] and "blank" not in doubts[1]
    assert not is_one_incident(open_suspicions(folder.history))
    (warning,) = (each for each in warnings_of(folder.history, folder.history.newest, str) if "--at" in each)
    assert warning.startswith("is suspicious") and warning.endswith(f"--at '{3 * DAY_MS}'")


def test_bad_nights_never_make_an_encryption_usual():
    folder = folder_of("text", 40, within="60d")
    good = folder.files
    for damage in ("encrypted", "zeros", "", "encrypted"):
        folder.files = damaged(folder, damage) if damage else dict([*folder.files.items()][:20])
        folder.night()
    folder.files = good
    folder.night()
    folder.accept()
    folder.files = damaged(folder, "encrypted")
    assert "look encrypted" in folder.night()
    assert [each.good.note.put_ms for each in open_suspicions(folder.history)] == [6 * DAY_MS]


def test_a_month_of_bad_nights_hides_neither_another_kind_nor_the_worst():
    folder = folder_of("text", 400)
    intact = folder.pick(400)
    for night in range(24):
        folder.files |= {intact.pop(): bytes(300) for _ in range(100 if night == 9 else 12)}
        folder.night()
        if night == 12:
            folder.add()
            folder.night(["secret"])
    told = alerts(folder)
    assert len(told) == 10 and "16 other backups" in told[-1]
    assert any("about 25 %" in each for each in told[:-1]) and any("secret" in each for each in told[:-1])


def test_a_version_is_partial_for_as_long_as_it_lacks_entries():
    folder = Folder()
    for _ in range(3):
        folder.night([f"deep/{'x' * 500}{at}" for at in range(900)] + ["top"])
        folder.accept()

        (told,) = alerts(folder)
        assert "is partial: 901 entries could not be stored: top, deep/x" in told and len(told) < 700
        folder.add()
    folder.night(["top"])
    assert not open_suspicions(folder.history) and partial_text(folder.history.newest.note).endswith(": top")
    assert not folder.night() and not alerts(folder)  # it is excluded, so the content is the same
    assert partial_text(VersionNote(b"history", "of release 0.4", 1, findings=Findings(missed=b"digest")))


def test_files_that_change_during_every_run_keep_the_last_consistent_version_without_an_alert():
    folder = Folder()
    folder.night()
    for night in range(5):
        folder.add()
        assert not folder.night(torn=[f"{night}.db"]) and not alerts(folder)
    assert folder.days == [1, 6] and "4.db" in warnings_of(folder.history, folder.history.newest, str)[0]
    folder.add()
    assert not folder.night() and folder.days == [7]


def test_an_acceptance_in_one_home_leaves_the_hold_that_another_has_added():
    first, second = Hold("smaller", 2, "why", 1), Hold("rewritten", 3, "why", 1)
    free = VersionNote(b"history", "photos", 1, (Run(1),), is_retained=True)
    base, both = free.with_holds([first]), free.with_holds([first, second])
    assert merge_notes([base], [free], [both])[0].holds == merge_notes([base], [both], [free])[0].holds == (second,)
    assert merge_notes([free], [base], [free.with_holds([second])])[0].holds == (first, second)
