"""References merge by union: no order of changes, synchronizations, upgrades and restored disks revives or loses one."""

import shutil
import sqlite3
from contextlib import closing, contextmanager
from copy import deepcopy
from dataclasses import dataclass, field
from functools import cache
from itertools import count
from pathlib import Path
from tempfile import gettempdir

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from dds.primitives.cid import cid_of
from dds.protocol.catalog import next_root, overlay, with_references
from dds.protocol.inheriting import former_ids
from dds.protocol.listings import converted, converted_references, union
from dds.protocol.references import Reference, Role, stated, version_of
from dds.protocol.restoring import lost_names
from dds.protocol.tiering import Tier
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.sync_state import SyncState
from dds.storage.client_state.term_records import DAY_MS, Need
from dds.wire.catalog import VERSION_1_KEY, Entry, ReferenceRecord, Root, encode
from tests.support.memory_disk import fast_directory
from tests.support.storage.version_1 import rewrite_as_version_1

PHOTO, ALBUM = CONTENTS = cid_of(b"photo"), cid_of(b"album")
REFERENCES = {each.name: each for each in (stated(Role.PUT, "one"), stated(Role.PUT, "two"), version_of("blog"))}
DAYS = st.sampled_from([10, 20, 30, 40, 400])

# -- the union ----------------------------------------------------------------------------------------------------------------

IDS, SMALL = st.sampled_from([b"a", b"b", b"c"]), st.integers(0, 2)
RECORDS = st.lists(st.builds(ReferenceRecord, IDS, st.just("put"), st.just(""), st.sampled_from("xy"), SMALL, SMALL, SMALL))
SIDES = st.tuples(RECORDS, st.frozensets(IDS, max_size=1))


def joined(one, other):
    removed = one[1] | other[1]
    return union([*one[0], *other[0]], removed), removed


@given(SIDES, SIDES, SIDES)
def test_the_union_is_commutative_associative_and_idempotent(a, b, c):
    both = joined(a, b)
    assert both == joined(b, a)
    assert joined(both, c) == joined(a, joined(b, c))
    assert both == joined(both, both) == joined(both, b)


@given(SIDES, SIDES)
def test_the_union_has_what_was_not_removed_and_only_a_revision_shortens_it(a, b):
    records, removed = joined(a, b)
    found, stated = {each.id: each for each in records}, [each for each in a[0] + b[0] if each.id not in removed]
    assert found.keys() == {each.id for each in stated}
    assert all((found[each.id].revision, found[each.id].until_ms) >= (each.revision, each.until_ms) for each in stated)


# -- homes --------------------------------------------------------------------------------------------------------------------


@dataclass
class Knowledge:
    """What a home or the network has heard of. A put is its object, its name and its time."""

    days: dict = field(default_factory=dict)
    removed: set = field(default_factory=set)

    def learn(self, other):
        self.days |= {put: max(days, self.days.get(put, 0)) for put, days in other.days.items()}
        self.removed |= other.removed

    def live(self, *prefix):
        return {put: days for put, days in self.days.items() if put not in self.removed and put[: len(prefix)] == prefix}

    def listed(self):
        return {put[:2]: max(self.live(*put[:2]).values()) for put in self.live()}


class Network:
    def __init__(self):
        self.root, self.updates, self.knows = Root(b"generation"), [], Knowledge()
        self.clock = count(1)

    def add(self, writer, changes):
        self.updates.append(changes)
        self.root = next_root(self.root, writer, {})

    def since(self, known):
        layers = self.updates[known.writers[-1][1] if known and known.writers else 0 :]
        return overlay(map(converted, layers), is_complete=known is None)


@cache
def empty_file():
    with fast_directory(Path(gettempdir())) as folder:
        Catalog(path := Path(folder, "catalog")).close()
        return path.read_bytes()


class Home:
    """A catalog file, and what it must list."""

    def __init__(self, path, network):
        self.path, self.network, self.knows, self.images = path, network, Knowledge(), []
        path.write_bytes(empty_file())
        self.open()

    def open(self):
        self.catalog = Catalog(self.path)
        self.state = SyncState(self.catalog.database)

    def listed(self):
        return {(cid, each.name): each.until_ms // DAY_MS for cid in CONTENTS for each in self.catalog.references(cid)}

    def put(self, cid, name, days):
        note = ContentNote(cid, name, 1, "standard", "file", next(self.network.clock))
        self.catalog.add_content(note, references=[REFERENCES[name]._replace(until_ms=days * DAY_MS)])
        self.repack(cid)
        self.knows.days[cid, name, note.put_ms] = days

    def renew(self, cid, days):
        self.catalog.wanted.promise({cid: days * DAY_MS})
        if days > max((live := self.knows.live(cid)).values(), default=0):
            self.knows.days |= dict.fromkeys(live, days)

    def remove(self, cid, name):
        self.catalog.remove_references(cid, lambda each: each.name == name)
        self.knows.removed |= self.knows.live(cid, name).keys()

    def repack(self, cid):
        self.catalog.replace_copy(cid, {next(self.network.clock).to_bytes(32): Need(1, 2, 3)})

    def read(self, is_complete=False):
        known = None if is_complete else self.state.root()
        self.state.apply(self.network.root, self.network.since(known), {}, is_complete=known is None)
        self.knows.learn(self.network.knows)

    def sync(self, is_acknowledged=True):
        self.read()
        if changes := self.state.bury_lost_names(self.state.pending(with_pins=True), next(self.network.clock)):
            self.state.begin(changes)
            self.network.add(self.state.writer(), changes)
            self.network.knows.learn(self.knows)
            if is_acknowledged:
                self.state.commit(self.network.root, changes)

    def copy(self):
        image = self.path.with_suffix(f".{len(self.images)}")
        with closing(sqlite3.connect(self.path)) as source, closing(sqlite3.connect(image)) as target:
            source.backup(target)
        self.images.append((image, deepcopy(self.knows)))

    def restore(self, number):
        if self.images:
            image, knows = self.images[number % len(self.images)]
            self.catalog.close()
            shutil.copyfile(image, self.path)
            self.knows = deepcopy(knows)
            self.open()


@contextmanager
def homes_on(network, number):
    with fast_directory(Path(gettempdir())) as folder:
        homes = [Home(Path(folder, str(each)), network) for each in range(number)]
        try:
            yield homes
        finally:
            for each in homes:
                each.catalog.close()


def assert_converge(homes, expected):
    for each in 2 * homes:
        each.sync()
    assert [each.listed() for each in homes] == [expected.listed()] * len(homes)
    assert not any(each.state.pending() for each in homes)
    first, *others = ([(each.catalog.wanted.of(cid), each.catalog.terms.needs([cid])) for cid in CONTENTS] for each in homes)
    assert all(each == first for each in others)


def play(steps):
    """All homes begin with one name of the photo."""
    with homes_on(Network(), 3) as homes:
        homes[0].put(PHOTO, "one", 10)
        for each in homes:
            each.sync()
            each.copy()
        for number, action, *arguments in steps:
            getattr(homes[number], action)(*arguments)
            assert homes[number].listed() == homes[number].knows.listed()
        everything = deepcopy(homes[0].network.knows)
        for each in homes:
            everything.learn(each.knows)
        assert_converge(homes, everything)


def step(action, *arguments):
    return st.tuples(st.integers(0, 2), st.just(action), *arguments)


OBJECTS, NAMES = st.sampled_from([PHOTO, PHOTO, PHOTO, ALBUM]), st.sampled_from(["one", *REFERENCES])
STEPS = st.one_of(
    step("put", OBJECTS, NAMES, DAYS),
    step("renew", OBJECTS, DAYS),
    step("remove", OBJECTS, NAMES),
    step("repack", OBJECTS),
    step("read", st.booleans()),
    step("sync"),
    step("sync", st.booleans()),
    step("copy"),
    step("restore", st.integers(0, 3)),
)


@settings(max_examples=40)
@given(st.lists(STEPS, min_size=12, max_size=30))
def test_in_any_order_homes_list_exactly_the_puts_that_no_removal_knew_of_with_their_latest_dates(steps):
    play(steps)


PUT_AGAIN, REMOVE = ("put", PHOTO, "one", 10), ("remove", PHOTO, "one")
STORIES = {
    "an old disk undoes no removal": [(0, *PUT_AGAIN), (0, "copy"), (0, "sync"), (0, *REMOVE), (0, "sync"), (0, "restore", 1)],
    "a put outlasts a removal": [(0, *REMOVE), (1, *PUT_AGAIN)],
    "a repack or a renewal does not": [(0, *REMOVE), (1, "repack", PHOTO), (2, "renew", PHOTO, 400)],
    "a put outlasts a removal that came first": [(0, *REMOVE), (0, "sync"), (1, *PUT_AGAIN), (1, "sync")],
    "the later date stays": [(0, "renew", PHOTO, 400), (1, "renew", PHOTO, 20), (2, *PUT_AGAIN)],
    "each home adds a reference": [(0, "put", PHOTO, "two", 20), (1, "put", PHOTO, "site/blog", 30)],
}


@pytest.mark.parametrize("story", STORIES)
def test_races(story):
    play(STORIES[story])


def test_a_put_does_not_undo_the_renewal_of_a_home_that_knows_only_the_second_of_three_puts():
    second_is_sent_first = [(0, *PUT_AGAIN), (1, *PUT_AGAIN), (1, "sync"), (0, "sync")]
    play([(0, *REMOVE), (0, "sync"), (1, "sync"), *second_is_sent_first, (1, "renew", PHOTO, 400), (0, *PUT_AGAIN)])


@pytest.mark.parametrize("table", ["contents", "wanted"])
def test_a_lost_row_is_no_removal_and_is_restored(table):
    with homes_on(Network(), 2) as (home, other):
        home.put(PHOTO, "one", 10)
        home.sync()
        home.catalog.database.execute(f"DELETE FROM {table}")
        assert not home.state.pending(with_pins=True)
        assert_converge([home, other], home.knows)


# -- version 1 ----------------------------------------------------------------------------------------------------------------

OLD_CHANGES = st.lists(st.tuples(st.sampled_from(CONTENTS), st.sampled_from(["one", "two"]), st.none() | DAYS), max_size=3)


def changed(knows, changes, clock):
    """Each change puts a name for some days, or removes it. In version 1 a put replaces the earlier one of its name."""
    knows = deepcopy(knows)
    for cid, name, days in changes:
        knows.removed |= (earlier := knows.live(cid, name)).keys()
        if days:
            knows.days[cid, name, next(clock)] = max([days, *earlier.values()])
    return knows


def entries_of(knows):
    found = {}
    for cid in filter(knows.live, CONTENTS):
        names = sorted(Reference(Role.PUT, "", name, at, days * DAY_MS) for (_, name, at), days in knows.live(cid).items())
        put_ms, until_ms = max(put[2] for put in knows.days if put[0] == cid), max(each.until_ms for each in names)
        found[cid] = with_references(Entry("", 1, "standard", "file", put_ms, needs=b"", ends_ms=until_ms), names)
    return found


def send_in_version_1(network, knows):
    before, after, now_ms = entries_of(network.knows), entries_of(knows), next(network.clock)
    changes = {VERSION_1_KEY + cid: encode(after[cid]) if cid in after else None for cid in before | after}
    changes |= {each.key: encode(each) for cid in before for each in lost_names(cid, before[cid], after.get(cid), now_ms)}
    network.add(b"0.4", changes)
    network.knows = deepcopy(knows)


def upgrade(home, knows):
    """From a file of version 1 that lists what `knows` says, and is unchanged in what it has last read."""
    for cid in CONTENTS:
        home.catalog.forget_content(cid)
    home.state.adopt(entries_of(knows))
    home.catalog.close()
    rewrite_as_version_1(home.path)
    home.knows = knows
    home.copy()
    home.open()
    assert home.listed() == knows.listed()


@settings(max_examples=20)
@given(OLD_CHANGES, OLD_CHANGES, OLD_CHANGES, st.booleans(), st.permutations(range(3)))
@example([], [(PHOTO, "one", None)], [(PHOTO, "two", 20)], False, [0, 1, 2])
@example([], [(PHOTO, "one", None)], [(PHOTO, "two", 20)], True, [1, 0, 2])
@example([(PHOTO, "two", 20)], [(PHOTO, "one", None)], [], False, [2, 1, 0])
@example([], [(PHOTO, "one", 20)], [(PHOTO, "one", None)], True, [1, 0, 2])
def test_what_homes_had_not_sent_in_version_1_counts_in_any_order_of_upgrades(common, first, second, is_first_sent, order):
    network = Network()
    send_in_version_1(network, changed(Knowledge(), [(PHOTO, "one", 10), *common], network.clock))
    with homes_on(network, 3) as homes:
        for each in homes:
            each.read()
        wishes = [changed(network.knows, each, network.clock) for each in (first, second, [])]
        if is_first_sent:
            send_in_version_1(network, wishes[0])
            homes[0].read()
        everything = Knowledge()
        for number in order:
            upgrade(homes[number], wishes[number])
            homes[number].sync()
            everything.learn(wishes[number])
        assert_converge(homes, everything)
        homes[order[0]].restore(0)
        assert_converge(homes, everything)


@pytest.mark.parametrize("is_put_sent", [False, True])
@pytest.mark.parametrize("name", ["one", "two"])
def test_an_unsent_renewal_of_version_1_outlasts_another_homes_put(name, is_put_sent):
    network = Network()
    send_in_version_1(network, base := changed(Knowledge(), [(PHOTO, "one", 10)], network.clock))
    with homes_on(network, 2) as (renewing, putting):
        renewing.read()
        put = changed(base, [(PHOTO, name, 10)], network.clock)
        if is_put_sent:
            send_in_version_1(network, put)
        putting.read()
        upgrade(renewing, Knowledge(dict.fromkeys(base.days, 400)))
        upgrade(putting, put)
        for each in (putting, renewing, putting):
            each.sync()
        assert renewing.listed()[PHOTO, "one"] == putting.listed()[PHOTO, "one"] == 400


@pytest.mark.parametrize("version", [1, 2])
def test_a_disk_of_version_1_does_not_send_a_put_again_that_was_removed_since(version):
    network = Network()
    with homes_on(network, 2) as (home, other):
        home.read()
        upgrade(home, knows := changed(Knowledge(), [(PHOTO, "one", 10)], network.clock))
        send_in_version_1(network, knows)
        if version == 1:
            send_in_version_1(network, changed(knows, [(PHOTO, "one", None)], network.clock))
        else:
            other.sync()
            other.remove(PHOTO, "one")
            other.sync()
        assert_converge([home, other], Knowledge())


@settings(max_examples=10)
@given(OLD_CHANGES)
def test_an_upgraded_home_and_a_new_one_derive_the_same_ids_and_have_nothing_to_send(changes):
    network = Network()
    send_in_version_1(network, knows := changed(Knowledge(), [(PHOTO, "one", 10), *changes], network.clock))
    with homes_on(network, 2) as (old, new):
        old.read()
        upgrade(old, knows)
        new.read()
        assert [old.catalog.wanted.of(cid) for cid in CONTENTS] == [new.catalog.wanted.of(cid) for cid in CONTENTS]
        assert not old.state.pending() and not new.state.pending()


def test_a_derived_id_depends_on_the_object_the_name_and_the_put_but_not_on_the_date_or_the_layout():
    def id_of(cid=PHOTO, **changes):
        return converted_references(cid, replace(Entry("one", 1, "standard", "file", 1), **changes))[0].id

    assert id_of() == id_of(needs=b"", ends_ms=5, promised_ms=9, holders=bytes(32))
    assert len({id_of(), id_of(ALBUM), id_of(name="two"), id_of(put_ms=2)}) == 4


@contextmanager
def two_homes_with_the_photo(days):
    with homes_on(Network(), 2) as homes:
        homes[0].put(PHOTO, "one", days)
        for each in homes:
            each.sync()
        yield homes


@pytest.mark.parametrize("first", [0, 1])
@pytest.mark.parametrize(("renewed", "days"), [(0, 30), (1800, 1800)])
def test_a_shortening_holds_unless_another_home_has_renewed_meanwhile(first, renewed, days):
    with two_homes_with_the_photo(365) as homes:
        homes[0].catalog.wanted.shorten(PHOTO, 30 * DAY_MS)
        homes[1].renew(PHOTO, renewed)
        for each in (homes[first], *homes, *homes):
            each.sync()
        assert [each.listed() for each in homes] == [{(PHOTO, "one"): days}] * 2


def test_a_shortening_in_version_1_holds():
    network = Network()
    send_in_version_1(network, base := changed(Knowledge(), [(PHOTO, "one", 1800)], network.clock))
    with homes_on(network, 1) as (home,):
        home.read()
        send_in_version_1(network, Knowledge(dict.fromkeys(base.days, 30)))
        home.read()
        assert home.listed() == {(PHOTO, "one"): 30} and not home.state.pending()


def test_recording_a_listed_object_again_does_not_undo_its_removal():
    """As a renewal does when others pay for the object."""
    with two_homes_with_the_photo(10) as (removing, stale):
        removing.remove(PHOTO, "one")
        stale.catalog.add_content(stale.catalog.content(PHOTO))
        for each in (removing, stale, removing):
            each.sync()
        assert removing.listed() == stale.listed() == {}


def test_a_former_keys_ids_remove_nothing_that_the_heir_lists():
    with two_homes_with_the_photo(10) as (heir, other):
        heir.state.supersede(former_ids(heir.state.synchronized(), {}) | {bytes(10)})
        heir.put(PHOTO, "two", 10)
        for each in (heir, other):
            each.sync()
        assert other.listed().keys() == {(PHOTO, "one"), (PHOTO, "two")}
        assert other.catalog.wanted.removed([bytes(10)])


def test_an_object_with_a_new_reference_and_a_removed_one_is_synchronized():
    with two_homes_with_the_photo(10) as (home, _):
        removed = [each.id for each in home.catalog.wanted.of(PHOTO)]
        home.put(PHOTO, "two", 20)
        home.catalog.database.write("removing an id", lambda: home.catalog.wanted.note_removed(removed))
        home.sync()
        assert home.listed() == {(PHOTO, "two"): 20} and not home.state.pending()


def test_an_object_goes_offline_when_each_home_has_removed_one_of_its_names():
    with two_homes_with_the_photo(10) as homes:
        homes[0].put(PHOTO, "two", 10)
        for each in homes:
            each.sync()
        for each, name in zip(homes, ("one", "two"), strict=True):
            each.remove(PHOTO, name)
        for each in (*homes, *homes):
            each.sync()
        assert [each.listed() for each in homes] == [{}, {}]
        assert PHOTO in homes[1].catalog.removed.to_withdraw() and homes[1].catalog.keeping.vacated()


@contextmanager
def home_of_version_1(days):
    """It has read one name from a catalog of version 1."""
    network = Network()
    send_in_version_1(network, changed(Knowledge(), [(PHOTO, "one", days)], network.clock))
    with homes_on(network, 1) as (home,):
        home.read()
        yield home


def reopen_as_version_1(home, script=""):
    home.catalog.close()
    rewrite_as_version_1(home.path)
    with closing(sqlite3.connect(home.path)) as db:
        db.executescript(script)
    home.open()


def test_an_unsent_move_of_version_1_keeps_its_shorter_term():
    with home_of_version_1(1800) as home:
        home.catalog.note_move(PHOTO, Tier("hot"), next(home.network.clock), ())
        home.catalog.wanted.shorten(PHOTO, 30 * DAY_MS)
        reopen_as_version_1(home, "DELETE FROM ends")
        home.sync()
        assert home.listed() == {(PHOTO, "one"): 30} and not home.state.pending()


def test_a_removal_in_version_1_holds_if_the_expired_catalog_returns():
    with home_of_version_1(10) as home:
        home.state.reset()
        (entry,) = home.state.entries([PHOTO]).values()
        home.catalog.deleted.add(lost_names(PHOTO, entry, None, next(home.network.clock)))
        home.remove(PHOTO, "one")
        reopen_as_version_1(home, "REPLACE INTO sync_state VALUES ('vanished', x'01')")
        home.sync()
        assert home.listed() == {}
