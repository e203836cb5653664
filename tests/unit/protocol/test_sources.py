"""Retention thins each machine's and path's runs apart, also those that release 0.4 has recorded."""

import pytest
from msgspec.structs import replace

from dds.primitives.cid import cid_of
from dds.protocol.histories import DEFAULT_RETENTION, Machine, Version, histories_of, merge_notes, next_note, unverified_note
from dds.protocol.retention import thinned
from dds.protocol.rhythm import DAY_MS
from dds.wire.histories import Hold, Place, Retention, Run, VersionNote

DESKTOP, LAPTOP = Machine(b"desktop ", "desktop", b"home one"), Machine(b"laptop  ", "laptop", b"home two")
CLONE = Machine(b"clone   ", "clone", DESKTOP.home)
LAST, FORMER_DEFAULT = Retention(last=1), Retention(last=3, daily=7, weekly=5, monthly=12)


class Backups:
    """A version's date in days is its number."""

    def __init__(self):
        self.versions, self.now_ms = {}, 0

    @property
    def history(self):
        return next(iter(histories_of(self.versions.values())), None)

    @property
    def days(self):
        return sorted(put_ms // DAY_MS for put_ms in self.versions)

    @property
    def last_days(self):
        return [each.note.put_ms // DAY_MS for each in self.history.last_versions]

    @property
    def days_by_machine(self):
        own = self.history.by_source
        return {source.machine: sorted(note.put_ms // DAY_MS for _, note in own[source].versions) for source in own}

    def change(self, day, **fields):
        content, note = self.versions[day * DAY_MS]
        self.versions[note.put_ms] = Version(content, replace(note, **fields))

    def run(self, machine, policy=LAST, path=b"/a/photos", *, content=None, is_former=False, after_ms=DAY_MS):
        """`path` is resolved, and was typed with the last part "photos"."""
        self.now_ms += after_ms
        content = cid_of(content or b"%d" % self.now_ms)
        source = machine.source(path.rpartition(b"/")[0] + b"/photos", path, "photos")
        run = Run(self.now_ms, 0, machine.home if is_former else source.id)
        note = VersionNote(b"history", "photos", self.now_ms, (run,), (Place(machine.home, path),), retention=policy)
        note = next_note(self.history, content, replace(note, is_retained=True, sources=() if is_former else (source,)))
        self.versions[note.put_ms] = Version(content, note)
        if not is_former:
            self.versions |= {each.note.put_ms: each for each in self.history.newly_assigned()}
        if policy and not is_former:
            changed, going = thinned(self.history, policy, self.now_ms)
            self.versions |= {each.note.put_ms: each for each in changed}
            for each in going:
                del self.versions[each.note.put_ms]


@pytest.mark.parametrize(("machine", "path"), [(LAPTOP, b"/a/photos"), (CLONE, b"/a/photos"), (DESKTOP, b"/b/photos")])
@pytest.mark.parametrize("is_former", [False, True])
def test_the_last_version_of_an_earlier_source_stays(machine, path, is_former):
    it = Backups()
    for _ in range(2):
        it.run(DESKTOP, is_former=is_former)
    for _ in range(3):
        it.run(machine, path=path)
    assert it.days == [2, 5]


def test_a_home_that_joins_with_release_0_4_is_told_to_thin_its_own_runs_apart():
    it = Backups()
    for _ in range(2):
        it.run(DESKTOP)
        assert it.history.newest.note.is_shared
    assert unverified_note(it.history.newest.note, DAY_MS).is_shared


def test_a_version_that_two_machines_have_found_stays_for_the_one_that_stops():
    it = Backups()
    for machine in (DESKTOP, LAPTOP):
        it.run(machine, content=b"the same")
    assert it.days == [1]
    for _ in range(2):
        it.run(LAPTOP)
    assert it.last_days == [4, 1] and [each.machine for each in it.history.by_source] == ["laptop", "desktop"]
    assert it.history.earlier(it.history.newest) == []


@pytest.mark.parametrize("content", [None, b"the same"])
def test_one_machines_policy_does_not_thin_anothers_versions(content):
    it = Backups()
    it.run(DESKTOP, DEFAULT_RETENTION)
    it.run(DESKTOP, DEFAULT_RETENTION, content=content)
    for _ in range(2):
        it.run(LAPTOP, content=content)
    assert it.days[:2] == [1, 2] and len(it.days) == 3
    assert [each.retention for each in it.history.by_source.values()] == [LAST, DEFAULT_RETENTION]


def test_the_default_keeps_every_version_for_60_days_and_the_oldest():
    it = Backups()
    for _ in range(100):
        it.run(DESKTOP, DEFAULT_RETENTION)
    assert it.days == [1, 30, *range(41, 101)]


def test_frequent_runs_without_a_change_leave_a_small_note():
    it = Backups()
    for _ in range(240):
        it.run(DESKTOP, DEFAULT_RETENTION, content=b"the same", after_ms=60_000)
    assert len(it.history.newest.note.runs) < 10


def test_only_the_default_that_release_0_4_has_stored_becomes_the_new_one():
    it = Backups()
    it.run(DESKTOP, FORMER_DEFAULT, is_former=True)
    assert it.history.retention == DEFAULT_RETENTION
    it.run(DESKTOP, FORMER_DEFAULT)
    assert it.history.retention == FORMER_DEFAULT


def test_the_runs_of_release_0_4_age_with_their_successors_also_behind_a_link():
    it = Backups()
    for night in range(8):
        it.run(DESKTOP, Retention(last=3), b"/dumps/%d" % night, is_former=night < 4)
    assert it.days == [4, 6, 7, 8] and it.last_days == [8]


def test_a_copied_home_that_still_runs_release_0_4_is_a_source_of_its_own():
    it = Backups()
    for machine in (DESKTOP, CLONE, DESKTOP, CLONE):
        it.run(machine, Retention(last=9), is_former=machine == DESKTOP)
    assert it.last_days == [4, 3]


@pytest.mark.parametrize("is_adopted", [False, True])
def test_a_version_without_a_recorded_source_keeps_the_one_that_followed_it(is_adopted):
    it = Backups()
    it.run(DESKTOP, is_former=True)
    if is_adopted:
        it.change(1, runs=(Run(DAY_MS),), places=(), retention=None)
    for machine in (DESKTOP, CLONE, DESKTOP):
        it.run(machine)
    assert it.days_by_machine == {"desktop": [1, 4], "clone": [3]}
    del it.versions[4 * DAY_MS]
    assert it.days_by_machine == {"desktop": [1], "clone": [3]}
    it.versions = {at: each._replace(note=unverified_note(each.note, at)) for at, each in it.versions.items()}
    assert it.days_by_machine == {"desktop": [1], "clone": [3]}


def test_a_copied_home_on_release_0_4_stays_apart_after_retention_has_removed_the_evidence():
    it = Backups()
    for machine in (DESKTOP, CLONE, DESKTOP, CLONE, CLONE):
        it.run(machine, is_former=machine == DESKTOP)
    assert it.days_by_machine == {"": [3], "clone": [5]}


@pytest.mark.parametrize("why", [{"is_retained": False}, {"hold": Hold("smaller", 0, "", 1)}])
def test_a_version_that_outlasts_its_runs_keeps_each_of_its_sources(why):
    it = Backups()
    for machine in (DESKTOP, LAPTOP):
        it.run(machine, content=b"the same")
    it.change(1, **why)
    it.run(DESKTOP)
    assert it.days_by_machine == {"desktop": [1, 3], "laptop": [1]}


def test_an_heir_keeps_a_run_of_release_0_4_beside_another_machines():
    it = Backups()
    it.run(DESKTOP, content=b"the same", is_former=True)
    it.run(LAPTOP, content=b"the same")
    content, note = it.history.newest
    (history,) = histories_of([Version(content, unverified_note(note, DAY_MS))])
    assert [*history.by_source] == [*it.history.by_source] and len(history.by_source) == 2


def test_sources_outlast_a_merge_a_revocation_and_a_rewrite_by_release_0_4():
    ours, theirs = Backups(), Backups()
    for it, machine in ((ours, LAPTOP), (theirs, CLONE)):
        it.run(DESKTOP, content=b"the same")
        base = it.history.newest.note
        it.run(machine, content=b"the same")
    (merged,) = merge_notes([base], [ours.history.newest.note], [theirs.history.newest.note])
    assert {each.machine for each in merged.sources} == {"desktop", "laptop", "clone"}
    for note in (unverified_note(merged, DAY_MS), replace(merged, sources=())):
        (history,) = histories_of([Version(cid_of(b""), note)])
        assert {each.id for each in history.by_source} == {each.id for each in merged.sources}


@pytest.mark.parametrize("is_put_first", [False, True])
def test_a_put_of_the_same_content_does_not_give_its_source_anothers_policy(is_put_first):
    it = Backups()
    for _ in range(3):
        it.run(DESKTOP, DEFAULT_RETENTION)
    runs = [(DESKTOP, None), (LAPTOP, LAST)]
    for machine, policy in runs if is_put_first else reversed(runs):
        it.run(machine, policy, content=b"the same")
    it.run(LAPTOP)
    assert it.days[:3] == [1, 2, 3]
