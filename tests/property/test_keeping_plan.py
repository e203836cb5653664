"""Plans for generated catalogs, carried out by the client's executor under the ledger's own rules."""

import asyncio
from collections import Counter
from copy import copy
from dataclasses import dataclass, field, replace
from functools import cache
from itertools import count

from hypothesis import example, given, settings
from hypothesis import strategies as st
from msgspec import structs

from dds.client.payment.books import read_books
from dds.client.payment.executor import Executor
from dds.ledger.pins import first_pin, pins_of
from dds.ledger.records import SEGMENTS, UPGRADE, Course
from dds.ledger.segment_records import Pins as SegmentPins
from dds.ledger.state import State
from dds.ledger_client.results import TxDone
from dds.primitives.errors import LedgerRefused
from dds.primitives.hashing import sha256
from dds.protocol.keeping import SLACK_EPOCHS, Promise, wanted
from dds.protocol.keeping_plan import Listed, Pins, Plan, Records, Stays, plan
from dds.protocol.terms import LedgerSnapshot, Wish, paid_until_ms
from dds.wire.ledger import KnownPins, PinSegments, ReleaseSegments
from dds.wire.pins import PIN_BYTES, UNRECORDED
from tests.support.effort import repeats
from tests.support.ledger.ledger_committee import EPOCH_MS, small_params
from tests.support.ledger.ledger_storage import ALL, Storage

NAMES = [b"%d" % number for number in range(5)]
IDS = [sha256(name) for name in NAMES]
OBJECTS = [b"a", b"b", b"c"]
REMOVED = b"removed"  # an object that is no longer listed
STRIPES = (0b01, 0b10)
OURS = b"our home"
THEIRS = b"a laptop"
GRACE_MS = 3 * EPOCH_MS  # a notice period then has 6 epochs
SHORT = 20  # ends of terms and promises, in epochs
LONG = 40


@dataclass(frozen=True)
class Paid:
    """A segment on the ledger, and what the catalog knows of it."""

    end: int = SHORT  # of the publisher's sponsorship; 0: it has none
    stripes: int = ALL  # of that
    has_other_payer: bool = False  # who has registered it, and pays until LONG
    is_released: bool = False
    live: frozenset = frozenset([OURS])
    known: frozenset = frozenset([OURS])


@dataclass(frozen=True)
class Case:
    segments: dict  # those that it omits are not on the ledger
    objects: dict = field(default_factory=dict)
    vacated: dict = field(default_factory=dict)
    needed: frozenset = frozenset()
    held: frozenset = frozenset()
    unread: frozenset = frozenset()
    exclusive: frozenset = frozenset()
    claimed: frozenset = frozenset()

    def records(self):
        known = {at: each.known for at, each in self.segments.items() if each.known}
        pins = Pins(registered().anna.public, known, self.exclusive, self.claimed)
        return Records(self.objects, self.vacated, pins, self.needed, self.held, self.unread)

    def all_needed(self):
        return self.needed.union(*(each.needs or () for each in self.objects.values()))


def listed(needs, end, is_exclusive=False):
    return Listed(needs, end * EPOCH_MS, not is_exclusive)


PAID_BY_OTHERS = Case(
    {IDS[0]: Paid(LONG), IDS[1]: Paid(0, has_other_payer=True)}, {b"a": listed({IDS[1]: ALL}, LONG)}, {IDS[0]: {b"a"}}
)
PIN_SETS = st.sampled_from(
    [
        (frozenset(live), frozenset(known))
        for live, known in [
            *[([OURS], [OURS])] * 3,
            *[([OURS, THEIRS], [OURS])] * 2,
            ([OURS, THEIRS], [OURS, THEIRS]),
            ([THEIRS], [OURS]),
            ([THEIRS], []),
            ([UNRECORDED], []),
            ([UNRECORDED], [OURS]),
            ([UNRECORDED, OURS], [OURS]),
            ([UNRECORDED, THEIRS], []),
            ([], []),
        ]
    ]
)
PAYMENTS = st.sampled_from(
    [
        *[Paid(SHORT), Paid(LONG)] * 4,
        Paid(SHORT, is_released=True),
        Paid(LONG, is_released=True),
        Paid(0, has_other_payer=True),
        Paid(SHORT, STRIPES[0], has_other_payer=True),
        None,
    ]
)
SEGMENT = st.sampled_from(IDS)
LAYOUT = st.dictionaries(SEGMENT, st.sampled_from([ALL, *STRIPES]), min_size=1, max_size=2)
SOME = st.sampled_from([*[frozenset()] * len(IDS), *(frozenset([at]) for at in IDS)])


@st.composite
def cases(draw):
    segments = {}
    for at in IDS:
        live, known = draw(PIN_SETS)
        if paid := draw(PAYMENTS):
            segments[at] = replace(paid, live=live, known=known)
    objects = {}
    for cid in OBJECTS[: draw(st.integers(1, len(OBJECTS)))]:
        needs = draw(LAYOUT) if draw(st.integers(0, 7)) < 7 else None
        end = draw(st.sampled_from([LONG, SHORT, SHORT + SLACK_EPOCHS, 30, 0]))
        objects[cid] = listed(needs, end, is_exclusive=draw(st.integers(0, 5)) == 5)
    leavers = st.sampled_from([{OBJECTS[0]}, {REMOVED}, set(), {OBJECTS[0], REMOVED}, {*OBJECTS[1:]}, None, None])
    vacated = {at: each for at in IDS if (each := draw(leavers)) is not None}
    return Case(segments, objects, vacated, draw(SOME), draw(SOME), draw(SOME), draw(SOME), draw(SOME))


@cache
def registered():
    ledger = Storage(params=small_params(grace_ms=GRACE_MS))
    ledger.open()
    ledger.open(ledger.bert)
    ledger.pass_until(2)
    return ledger


class Client:
    """Stands in for the connection to a ledger of its own."""

    def __init__(self, ledger):
        self.ledger = copy(ledger)
        self.ledger.base = dict(ledger.base)
        self.ledger.state = State(self.ledger.base)
        self.ledger.events = []
        self.ledger.assert_money = lambda: None  # slow, and the ledger's own tests do it
        self.key = ledger.anna
        self.new_pins = (number.to_bytes(PIN_BYTES) for number in count(1000))

    async def signed_networks(self):
        self.upgrade = self.ledger.state.find(UPGRADE)

    async def find_many(self, entries):
        return [self.ledger.state.find(table, name) for table, name in entries]

    async def submit(self, key, body):
        self.ledger.ok(key, body)

    async def submit_many(self, key, bodies, escrow_max=None):
        results = [self.ledger.send(key, body) for body in bodies]
        return [TxDone(b"", 0, each.events) if each.ok else LedgerRefused(each.code, each.message) for each in results]

    async def books(self, key=None):
        """With the key's contract, which a renewal adds where it pays for nothing yet."""
        books = await read_books(self, (key or self.key).public, IDS, lambda: 0)
        return replace(books, contracts={self.ledger.contract_id(key): self.ledger.contract(key)})

    async def pay(self, wishes, key=None):
        executor = Executor(self, key or self.key)
        books = await self.books(key)
        await executor.pay(books, wishes, executor.plan(books, wishes))
        assert not executor.problems

    def pin(self, pin, known):
        if known:
            self.ledger.ok(self.key, PinSegments(pin, [KnownPins(at, sorted(known[at])) for at in sorted(known)]))

    async def prepare(self, name, paid):
        ledger = self.ledger
        at = sha256(name)
        ledger.store(name, ledger.bert if paid.has_other_payer else self.key)
        if paid.has_other_payer:
            await self.pay({at: Wish(ALL, LONG, ledger.contract_id(ledger.bert))}, ledger.bert)
        if not paid.end:
            return
        await self.pay({at: Wish(paid.stripes, paid.end, ledger.contract_id())})
        if paid.is_released:
            ledger.ok(self.key, ReleaseSegments([KnownPins(at, [first_pin(ledger.segment(name).reservation)])]))
        segment = ledger.segment(name)  # no transaction leaves a segment older than pins, or paid without one
        pins = () if paid.live == {UNRECORDED} else (SegmentPins(self.key.public, tuple(sorted(paid.live))),)
        others = [each for each in segment.pins if each.publisher != self.key.public]
        ledger.state.put(SEGMENTS, at, structs.replace(segment, pins=(*others, *pins)))
        ledger.state.keep()
        ledger.commit()

    async def carry_out(self, records):
        """In the order of client/objects/settling.py."""
        books = await self.books()
        found = plan(records, books)
        contract = self.ledger.contract_id()
        ends = {cid: books.params.epoch_of(until_ms) for cid, until_ms in found.payments.items()}
        goal = wanted(books, [Promise(cid, records.objects[cid].needs, contract, end) for cid, end in ends.items()])
        await self.pay(goal.segments)
        paid = await self.books()
        renewed = {at for cid in goal.ends if records.objects[cid].is_pinned for at in records.objects[cid].needs}
        unpinned = found.pins | {at for at in renewed if not records.pins.own(paid, at)}  # a renewal pins what it pays for
        pin = next(self.new_pins)
        self.pin(pin, dict.fromkeys(unpinned, ()))
        await Executor(self, self.key).release_pins(found.releases)
        known = {**records.pins.known, **{at: [pin] for at in unpinned}}
        after = replace(records, pins=replace(records.pins, known=known))
        return Round(found, set(goal.refused), books, await self.books(), after)


@dataclass(frozen=True)
class Round:
    plan: Plan
    refused: set  # objects that no payment can extend, because a segment of theirs has ended
    before: LedgerSnapshot
    after: LedgerSnapshot
    records: Records  # afterwards. All vacated rows stay, as if the home were killed before it had recorded the releases

    def ended(self):
        return {at for at in IDS if is_paying(self.before, at) and not is_paying(self.after, at)}


def own_entries(books, at):
    segment = books.segments[at]
    return [each for each in (segment.sponsors if segment else ()) if each.contract in books.contracts]


def is_paying(books, at):
    return any(each.course != Course.LEAVING for each in own_entries(books, at))


def stripe_end(books, at, stripe):
    return max((each.end_epoch for each in own_entries(books, at) if each.stripes & stripe), default=0)


async def three_rounds(case):
    client = Client(registered())
    for name, at in zip(NAMES, IDS, strict=True):
        if at in case.segments:
            await client.prepare(name, case.segments[at])
    first = await client.carry_out(case.records())
    second = await client.carry_out(first.records)
    return first, second, await client.carry_out(second.records)


def assert_comes_to_rest(first, second, third):
    assert second.plan.payments.keys() <= first.refused
    assert not second.plan.pins
    assert second.plan.releases.keys() <= first.plan.kept(Stays.ONLY_COPY)
    assert third.plan.payments.keys() <= first.refused
    assert not third.plan.pins
    assert not third.plan.releases


def assert_releases_only_what_is_unused(case, done):
    touched = done.plan.releases.keys() | done.ended()
    assert touched <= case.vacated.keys()
    assert not touched & (case.all_needed() | case.held | case.unread | case.claimed)


def assert_foreign_pins_hold(case, done):
    for at, paid in case.segments.items():
        foreign = paid.live - (paid.known or {UNRECORDED})
        if foreign and paid.end and at not in case.exclusive:
            assert at not in done.ended()
            assert foreign <= set(pins_of(done.after.segments[at], registered().anna.public))


def assert_no_needed_end_gets_earlier(case, done):
    for at in case.all_needed():
        for stripe in STRIPES:
            assert stripe_end(done.after, at, stripe) >= stripe_end(done.before, at, stripe)


def assert_earlier_copies_wait(case, done):
    """Until the ledger shows that this publisher pays for the new copy as was promised."""
    for at in done.plan.releases:
        for each in filter(None, map(case.objects.get, case.vacated[at])):
            assert each.needs is not None
            for segment, stripes in each.needs.items():
                ends = [stripe_end(done.before, segment, stripe) for stripe in STRIPES if stripes & stripe]
                assert not each.until_ms or paid_until_ms(done.before.params, min(ends) + SLACK_EPOCHS) >= each.until_ms


def assert_nothing_is_left_paid(case, last):
    for at, paid in case.segments.items():
        is_unused = at not in case.all_needed() | case.held | case.unread | case.claimed
        is_ours = at in case.exclusive or paid.live <= (paid.known or {UNRECORDED})
        if at in case.vacated and is_unused and is_ours and last.plan.unsafe.isdisjoint(case.vacated[at]):
            assert not is_paying(last.after, at)


def releases_of(records, books):
    """The segments that lose a pin, and those whose rent ends."""
    found = plan(records, books)
    return found.releases.keys(), found.releases.keys() - found.staying.keys()


def assert_releases_no_more(damaged, case, books):
    for after, before in zip(releases_of(damaged.records(), books), releases_of(case.records(), books), strict=True):
        assert after <= before


def without_vacated(case, lost):
    return replace(case, vacated={at: each for at, each in case.vacated.items() if at not in lost})


def without_pins(case, lost):
    return replace(
        case, segments={at: replace(each, known=frozenset()) if at in lost else each for at, each in case.segments.items()}
    )


def test_generated_plans():
    reached = Counter()

    @settings(max_examples=repeats(450))
    @example(PAID_BY_OTHERS, frozenset(), frozenset())
    @given(cases(), st.frozensets(SEGMENT), st.frozensets(SEGMENT))
    def check(case, lost_vacated, lost_pins):
        first, second, third = rounds = asyncio.run(three_rounds(case))
        for done in rounds:
            assert_no_needed_end_gets_earlier(case, done)
            assert_releases_only_what_is_unused(case, done)
            assert_foreign_pins_hold(case, done)
            assert_earlier_copies_wait(case, done)
        assert_comes_to_rest(*rounds)
        assert_nothing_is_left_paid(case, third)
        lost_pins -= {at for at, each in case.segments.items() if UNRECORDED in each.live}  # these rely on claims
        assert_releases_no_more(without_pins(without_vacated(case, lost_vacated), lost_pins), case, first.before)
        seen = {
            "payment": first.plan.payments.keys() - first.refused,
            "refusal": first.refused,
            "release taken back": any(is_paying(first.after, at) for at, each in case.segments.items() if each.is_released),
            "pin": first.plan.pins,
            "end of rent": first.ended(),
            "release beside a foreign pin": first.plan.releases.keys() - first.ended(),
            "release after a payment": second.ended(),
        }
        reached.update({what: bool(each) for what, each in seen.items()})
        reached.update({why.name: bool(first.plan.kept(why)) for why in Stays})

    check()
    assert all(reached.values()), reached


def test_joining_a_segment_for_one_object_leaves_no_other_short():
    gift, released = IDS[:2]
    objects = {b"a": listed({gift: ALL}, LONG), b"b": listed({gift: ALL, released: ALL}, SHORT)}
    case = Case({gift: Paid(0, has_other_payer=True), released: Paid(is_released=True)}, objects)
    assert_comes_to_rest(*asyncio.run(three_rounds(case)))
