"""Retention, holds and the rhythm of a backup, over many nights of a folder in memory."""

import functools
import itertools
from random import Random

import pytest
from msgspec.structs import replace

from dds.primitives.cid import RAW, cid_of
from dds.primitives.errors import InputError
from dds.protocol.held_versions import accept_versions, open_suspicions
from dds.protocol.histories import Version, histories_of, merge_notes, next_note
from dds.protocol.probes import BLOCK_BYTES, PROBE_FILES, rank, row_of
from dds.protocol.retention import kept, parse_policy, policy_text, thinned
from dds.protocol.rhythm import DAY_MS, has_stopped, with_beat
from dds.protocol.suspicion import PARTIAL_HOLDS_MAX, Gaps, judge_version, record_gaps
from dds.wire.histories import Hold, Place, Retention, Run, VersionNote

HOUR_MS = DAY_MS // 24


@functools.lru_cache(2 * PROBE_FILES)
def row(file_rank, data):
    return row_of(file_rank, len(data), lambda at: data[at : at + BLOCK_BYTES])


class Folder:
    """A version's date in days is its number."""

    def __init__(self, files=100, seed=1, **policy):
        self.random, self.policy = Random(seed), Retention(**policy or {"last": 1})
        self.files, self.versions, self.day, self._numbers = {}, {}, 0, itertools.count(1)
        self.add(files)

    @property
    def history(self):
        return next(iter(histories_of(self.versions.values())), None)

    @property
    def days(self):
        return sorted(put_ms // DAY_MS for put_ms in self.versions)

    def add(self, count=1):
        self.files |= {b"IMG_%d.jpg" % number: self.random.randbytes(8) for number in itertools.islice(self._numbers, count)}

    def pick(self, count):
        return self.random.sample([each for each in self.files if each.endswith(b".jpg")], count)

    def edit(self, count):
        self.files |= {name: self.random.randbytes(8) for name in self.pick(count)}

    def delete(self, count):
        return [self.files.pop(name) for name in self.pick(count)]

    def encrypt(self, count):
        for name in self.pick(count):
            del self.files[name]
            self.files[name + b".locked"] = self.random.randbytes(8)

    def write(self, versions):
        self.versions |= {each.note.put_ms: each for each in versions}

    def night(self, missed=(), home=b"a", is_backup=True, torn=()):
        """Return the doubt."""
        self.day += 1
        now_ms, count = self.day * DAY_MS, len(self.files)
        content = cid_of(repr(self.files).encode(), RAW)
        note = VersionNote(b"history", "photos", now_ms, (Run(now_ms, 0, home),), (Place(home, b"/"),), count, 1000 * count)
        note = replace(note, retention=self.policy, is_retained=True) if is_backup else note
        self.write([Version(content, next_note(self.history, content, note))])
        if is_backup:
            if self.history.newest.note.findings is None:
                chosen = sorted((rank(name), data) for name, data in self.files.items())[:PROBE_FILES]
                self.write(judge_version(self.history, [row(*each) for each in chosen], Gaps(missed, torn)))
            else:
                self.write([record_gaps(self.history, Gaps(missed, torn))])
            changed, going = thinned(self.history, self.policy, now_ms)
            self.write(changed)
            for each in going:
                del self.versions[each.note.put_ms]
        return self.history.newest.note.doubt

    def accept(self, *days):
        """By default all."""
        puts_ms = [day * DAY_MS for day in days] or [each.put_ms for each in open_suspicions(self.history)]
        self.write(accept_versions(self.history, puts_ms))

    def usual_nights(self, count):
        for _ in range(count):
            self.add(self.random.randrange(1, 30))
            self.edit(self.random.randrange(3))
            self.delete(self.random.randrange(3))
            assert not self.night()


@pytest.mark.parametrize("files", [100, 5_000])
@pytest.mark.parametrize("good_nights", [1, 20])
@pytest.mark.parametrize("percent", [5, 100])
def test_the_last_good_version_outlasts_ransomware_until_the_owner_accepts(files, good_nights, percent):
    folder = Folder(files)
    folder.usual_nights(good_nights)
    left, each_night = len(folder.files), len(folder.files) * percent // 100
    for _ in range(60):
        folder.encrypt(min(left, each_night))
        left -= min(left, each_night)
        folder.files[b"log"] = b"%d" % folder.day
        folder.night()
    assert folder.days[0] == good_nights and len(folder.days) <= 10
    folder.accept()
    folder.add()
    assert not folder.night() and folder.days == [folder.day]


def test_growth_moves_and_a_usual_rate_of_rewriting_are_not_suspicious():
    folder = Folder(50)
    folder.night()
    folder.files = {b"renamed-" + name: head for name, head in folder.files.items()}
    assert not folder.night()
    folder.add(5_000)
    assert not folder.night()
    doubts = []
    for _ in range(20):
        folder.edit(500)
        doubts.append(folder.night())
    assert doubts[0] and not any(doubts[4:])
    folder.edit(3_000)
    assert "rewritten" in folder.night()


@pytest.mark.parametrize(("each_night", "nights"), [(40, 1), (5, 5)])
def test_a_folder_that_shrinks_at_once_or_slowly_keeps_its_largest_version(each_night, nights):
    folder = Folder(daily=7)
    folder.night()
    for _ in range(nights):
        folder.delete(each_night)
        doubt = folder.night()
    assert "shrunk from 100 files" in doubt
    for _ in range(10):
        folder.files[b"log"] = b"%d" % folder.day
        assert not folder.night()
    assert folder.days[0] == 1 and len(folder.days) == 8


def test_another_unreadable_file_every_night_holds_few_versions_and_hides_nothing():
    folder = Folder()
    folder.night()
    for night in range(2, 200):
        folder.add()
        folder.encrypt(50 * (night == 100))
        folder.delete(10 * (night == 50))
        assert folder.night([f"{night}.tmp"])
    assert {1, 49, 99} <= {*folder.days} and len(folder.days) == PARTIAL_HOLDS_MAX + 3


def test_the_same_unreadable_file_is_suspicious_once():
    folder = Folder()
    folder.night()
    for night in range(3):
        folder.add()
        assert bool(folder.night(["secret"])) == (night == 0)
    assert folder.days == [1, 4]


def test_a_put_stays_and_does_not_hide_a_rewrite():
    folder = Folder()
    folder.night()
    folder.encrypt(100)
    folder.night(is_backup=False)
    for _ in range(2):
        folder.add()
        folder.night()
    assert folder.days == [1, 2, 4]


def test_unchanged_runs_count_for_their_version_and_are_thinned():
    folder = Folder(last=3)
    folder.night()
    folder.add()
    for _ in range(2):
        folder.night()
    assert folder.days == [1, 2]
    for _ in range(5):
        folder.night()
    assert folder.days == [2] and len(folder.history.newest.note.runs) == 3


def test_homes_that_take_turns_are_thinned_and_judged_separately():
    folder = Folder(last=2)
    own = {b"a": folder.files, b"b": {**folder.files, **Folder(200, seed=2).files}}
    for home in (b"a", b"b", b"a", b"b"):
        folder.files = own[home]
        folder.add()
        folder.night(home=home)
    folder.accept()
    for _ in range(5):
        folder.files = own[b"a"]
        folder.add()
        assert not folder.night()
    assert folder.days == [2, 4, 8, 9]


def test_a_run_in_the_future_stays_and_displaces_none():
    runs = [Run(day * DAY_MS) for day in (9_000, 3, 2, 1)]
    assert kept(runs, Retention(last=2), 3 * DAY_MS) == kept(runs, Retention(within="2d"), 3 * DAY_MS) == runs[:3]
    assert kept(runs, Retention(last=1), 0) == kept(runs, Retention(within="999999y"), 3 * DAY_MS) == runs


def test_a_merge_keeps_a_new_hold_and_an_acceptance():
    base = VersionNote(b"history", "photos", 1, (Run(1),), is_retained=True)
    held = replace(base, hold=Hold("smaller", 2, "why", 1))
    for ours, theirs in ((held, replace(base, is_forgotten=True)), (replace(base, runs=(Run(1), Run(5))), held)):
        (merged,) = merge_notes([base], [ours], [theirs])
        assert merged.hold == held.hold and not merged.is_dropped
    run_again = replace(held, runs=(Run(1), Run(5)))
    assert merge_notes([held], [base], [run_again])[0].hold is merge_notes([held], [run_again], [base])[0].hold is None


def test_a_policy_is_read_as_restic_spells_it():
    policy = parse_policy({"daily": "unlimited", "last": 2, "yearly": "-1", "within": "3h0d1y"})
    assert policy_text(policy) == "--keep-last 2 --keep-daily unlimited --keep-yearly unlimited --keep-within 1y3h"
    assert len(kept([Run(day * DAY_MS // 2) for day in range(2_000)], Retention(daily=-1), 1_000 * DAY_MS)) == 1_001


@pytest.mark.parametrize(
    "rules",
    [{"last": "-2"}, {"last": ""}, {"last": 0}, {"last": True}, {"within": "2w"}, {"within": 7}, {"within": "1d1d"}, {"x": 1}],
)
def test_a_policy_that_is_unclear_or_keeps_nothing_is_refused(rules):
    with pytest.raises(InputError):
        parse_policy(rules)


@pytest.mark.parametrize(
    ("hours", "quiet_days", "stopped_days"),
    [
        (range(0, 240, 24), 2, 3),
        (range(100), 2, 3),
        ([24 * day for day in range(19) if day % 7 < 5], 4, 5),
        (range(0, 1_000, 168), 13, 15),
        ([0, 24, 48, 72, 2_000, 2_024], 2, 3),
        (range(5), 1_000, None),
    ],
    ids=["nightly", "hourly", "weekdays", "weekly", "after an outage", "an afternoon"],
)
def test_a_backup_has_stopped_when_it_breaks_its_own_rhythm(hours, quiet_days, stopped_days):
    beats_ms = ()
    for hour in hours:
        beats_ms = with_beat(beats_ms, last_ms := hour * HOUR_MS)
    assert not has_stopped(beats_ms, last_ms, last_ms + quiet_days * DAY_MS)
    assert stopped_days is None or has_stopped(beats_ms, last_ms, last_ms + stopped_days * DAY_MS)
