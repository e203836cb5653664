"""Models beside a living ledger: what must be true of every transaction, block and epoch, whatever the rules say of themselves.

Kept apart from the rules on purpose: it adds up events and records, counts votes anew, and knows no rule's code.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from fractions import Fraction
from typing import Any

from dds.ledger import rent
from dds.ledger.audit_money import check_state
from dds.ledger.events import Event
from dds.ledger.inventory import total_leaves
from dds.ledger.machine import TxResult
from dds.ledger.params import Params
from dds.ledger.records import (
    ACCOUNTS,
    CHAIN,
    CONTRACTS,
    EARNINGS,
    EPOCHS,
    NODES,
    PARAMS,
    SEGMENTS,
    STANDINGS,
    TRAFFIC,
    Account,
    Assignment,
    Earning,
    Holding,
    NodeStatus,
    Segment,
    Standing,
    Table,
    V,
    number_key,
)
from dds.wire.ledger import AnyBody, Pay

Changed = Mapping[bytes, tuple[Any, Any]]  # by key: the record before and after
Place = tuple[bytes, int]  # segment id, index
NUMERATORS = 840 << 20  # in a base unit


class Watch:
    """`tables` are the ledger's entries by table, kept up to date by the caller."""

    def __init__(self, tables: Mapping[bytes, Mapping[bytes, Any]]) -> None:
        self.tables = tables
        self.collateral: Counter[Place] = Counter()  # by events: locked - freed - slashed
        self.forfeited: Counter[Place] = Counter()  # slashed there, and not given to anybody yet
        self.slashed: Counter[Place] = Counter()  # in all, since everything was given to somebody
        self.losers: dict[Place, int] = {}  # whose that was
        self.back: dict[Place, int] = {}  # the epoch in which its last holder took it up again
        self.votes: dict[int, Counter[int]] = defaultdict(Counter)  # epoch -> node -> votes
        self.backing: dict[tuple[int, int], Fraction] = defaultdict(Fraction)  # by epoch and node: the votes that passed it
        self.reports: dict[int, list[Fraction]] = defaultdict(list)  # by epoch: each witness's part of the votes
        self.abstentions: dict[int, list[Fraction]] = defaultdict(list)
        self.refusals: dict[tuple[int, int], list[Fraction]] = defaultdict(list)  # by epoch and node
        self.open: dict[int, tuple[int, bytes]] = {}  # not closed yet: seats, and the bitmap of who had something to prove
        self.lost: dict[int, set[int]] = defaultdict(set)  # by epoch: whose loss a quorum found
        self.passed: dict[int, set[int]] = defaultdict(set)
        self.last_epoch = 0
        self.happened: Counter[str] = Counter()  # events, by name
        self.bought: Counter[str] = Counter()  # purchases, by name
        self.least_scale = 10**6  # ppm: how little of the subsidies due an epoch's emission covered

    # -- one step -----------------------------------------------------------------------------------------------------------

    def transaction(self, sender: bytes, body: AnyBody, result: TxResult, changed: Changed) -> None:
        if not result.ok:
            self._nothing_but_the_nonce(sender, body, result, changed)
        elif isinstance(body, Pay):
            self._payment(body, result, changed)
        self._balances(result.events, changed)
        self._events(result.events)
        self._segments(result.events, changed)

    def boundary(self, events: Iterable[Event], changed: Changed) -> None:
        events = list(events)
        self._balances(events, changed)
        self._earned_for_passes(self._close(changed), changed)
        self._events(events)
        self._segments(events, changed)
        self._epochs_only_grow()

    def vote(self, epoch: int, passed: bytes, seats: int, audited: bytes, part: Fraction) -> None:
        """`part`: the witness's part of the earned votes."""
        for number in _numbers(passed):
            self.backing[epoch, number] += part
        self.reports[epoch].append(part)
        self.open[epoch] = seats, audited
        self.votes[epoch].update(_numbers(passed))

    def abstain(self, epoch: int, part: Fraction) -> None:
        self.abstentions[epoch].append(part)

    def refuse(self, epoch: int, nodes: Iterable[int], part: Fraction) -> None:
        for number in nodes:
            self.refusals[epoch, number].append(part)

    def _close(self, changed: Changed) -> list[set[int]]:
        """Verdicts, counted anew: a quorum of passes, no quorum on a loss, readable, and not caught before.

        Returns who passed, for each epoch that was judged.
        """
        now, passes = self.tables[CHAIN.prefix][b""].epoch, []
        for epoch in sorted(epoch for epoch in self.open if epoch <= now - 2):
            seats, audited = self.open.pop(epoch)
            reports, abstentions = self.reports[epoch], self.abstentions[epoch]
            if len(reports) >= self._quorum(seats) and 2 * sum(reports) > 1:
                needed = max(1, self._quorum(seats - len(abstentions)))
                fit = {number for number in _numbers(audited) if self.votes[epoch][number] >= needed}
                fit = {number for number in fit if 2 * self.backing[epoch, number] > 1 - sum(abstentions)}
                fit = {number for number in fit if not self._was_unread(number, epoch, seats)}
                self.passed[epoch] = {each for each in fit - self.lost[epoch] if not self._was_caught(each, epoch, changed)}
                passes.append(self.passed[epoch])
        return passes

    def _earned_for_passes(self, passes: list[set[int]], changed: Changed) -> None:
        """A node earns its rate for each epoch that a quorum saw it pass, and nothing for any other."""
        for key in self.tables[NODES.prefix]:
            standings = self._before_and_after(STANDINGS, key, Standing(), changed)
            earnings = self._before_and_after(EARNINGS, key, Earning(), changed)
            count = sum(int.from_bytes(key, "big") in passed for passed in passes)
            assert standings[1].passed - standings[0].passed == count, f"{count} passes: {standings}"
            rates = [each.rate + Fraction(each.rate_part, NUMERATORS) for each in earnings]
            before, after = (
                each.due + Fraction(each.due_part, NUMERATORS) + rate * (standing.passed - each.passed)
                for each, standing, rate in zip(earnings, standings, rates, strict=True)
            )
            if len(passes) < 2 or not count:  # between two epochs that close in one block, the rate may have changed
                assert after - before == count * rates[0], f"{count} passes: {earnings}"

    def _before_and_after(self, table: Table[V], key: bytes, absent: V, changed: Changed) -> tuple[V, V]:
        now = self.find(table, key)
        before, after = changed.get(table.key(key), (now, now))
        return before or absent, after or absent

    def _quorum(self, seats: int) -> int:
        return -(-seats * int(self.tables[PARAMS.prefix][b""].quorum_ppm) // 10**6)

    def _was_unread(self, number: int, epoch: int, seats: int) -> bool:
        named = self.refusals[epoch, number]
        return len(named) > max(1, seats // 2) and 2 * sum(named) > 1

    def _was_caught(self, number: int, epoch: int, changed: Changed) -> bool:
        key = number_key(number)
        after = self.tables[NODES.prefix][key]
        before, _ = changed.get(NODES.key(key), (after, after))
        caught_now = after.status == NodeStatus.FAULTED and after.fault_epoch <= epoch
        return bool(before.status == NodeStatus.FAULTED or caught_now)

    def block(self, params: Params) -> None:
        problems = check_state((prefix + key, each) for prefix, table in self.tables.items() for key, each in table.items())
        assert problems == [], problems
        segments: Mapping[bytes, Segment] = self.tables[SEGMENTS.prefix]
        self._collateral_is_what_events_say(segments)
        withheld = {(name, lost.index): lost.withheld for name, each in segments.items() for lost in each.lost}
        assert {k: v for k, v in withheld.items() if v} == {k: v for k, v in self.forfeited.items() if v}
        for segment in segments.values():
            _every_sponsor_can_pay(segment)
        chain = self.tables[CHAIN.prefix][b""]
        assert chain.minted * 10**6 <= chain.burned_for_subsidy * params.subsidy_ppm

    # -- what is checked ----------------------------------------------------------------------------------------------------

    def _nothing_but_the_nonce(self, sender: bytes, body: AnyBody, result: TxResult, changed: Changed) -> None:
        assert {event.name for event in result.events} <= {"traffic", "traffic-burned"}, (body, result)
        paid = sum(event.delta for event in result.events)
        for key, (before, after) in changed.items():
            if key not in (CHAIN.key(), TRAFFIC.key()):
                assert key == ACCOUNTS.key(sender), f"refused ({result.code}), yet {key!r} changed: {body}"
                assert before.balance + paid == after.balance and before.nonce + 1 == after.nonce

    def _payment(self, body: Pay, result: TxResult, changed: Changed) -> None:
        """The account pays all of it, within its limit, and every contract renews as it did."""
        self.bought[type(body.purchase).__name__] += 1
        sums: Counter[str] = Counter()
        for event in result.events:
            sums[event.name] += event.amount - event.delta
        assert sums["rent"] + sums["repair-reserve"] + sums["fee"] <= sums["paid"] <= body.cost_max, body
        for key, (before, after) in changed.items():
            if key[:1] == CONTRACTS.prefix:
                for field in ("class_name", "k", "m", "term_epochs", "price_max", "renews"):
                    assert getattr(before, field) == getattr(after, field), body
                assert "renewed" in sums or after.escrow - after.reserved >= before.escrow - before.reserved, body

    def _balances(self, events: Iterable[Event], changed: Changed) -> None:
        """The events of an account sum to its balance's change."""
        told: Counter[bytes] = Counter()
        for event in events:
            told[event.account] += event.delta
        moved: Counter[bytes] = Counter()
        for key, (before, after) in changed.items():
            if key[:1] == ACCOUNTS.prefix:
                moved[key[1:]] = (after or Account()).balance - (before or Account()).balance
        assert {k: v for k, v in told.items() if v} == {k: v for k, v in moved.items() if v}

    def _events(self, events: Iterable[Event]) -> None:
        for event in events:
            self.happened[event.name] += 1
            place = event.segment, event.index
            if event.name == "freed" and event.detail.startswith("loss found in epoch "):
                self.lost[int(event.detail.split()[4])].add(event.node)
            if event.name == "slash" and event.index >= 0:
                assert event.amount == self.collateral[place] * _taken_ppm(event.detail) // 10**6, event
            if event.index >= 0:
                self._forfeit(place, event)
            if event.name == "locked":
                self.collateral[place] += event.amount
            elif event.name == "freed" or (event.name == "slash" and event.index >= 0):
                self.collateral[place] -= event.amount

    def _forfeit(self, place: Place, event: Event) -> None:
        """What a holder lost by its fault goes to others once, and to none of its own for the repair; or back to it."""
        match event.name:
            case "slash":
                self.slashed[place] = event.amount + (self.slashed[place] if self.forfeited[place] else 0)
                self.forfeited[place] += event.amount
                self.losers[place] = event.node
            case "slash-share" | "repair-pay":
                self.forfeited[place] -= event.delta
            case "slash-returned" | "slash-burned" | "slash-to-repair":
                self.forfeited[place] -= event.amount
            case "taken-up":
                self.back[place] = self.tables[CHAIN.prefix][b""].epoch
        assert self.forfeited[place] >= 0, f"{event} gives more than was taken there"
        if event.name == "repair-pay":
            assert self._operator(event.node) != self._operator(self.losers[place]), f"{event} pays who lost it"
            assert event.delta * 10 <= self.slashed[place] * 3, f"{event} pays more than the repair's part of what was taken"
        if event.name == "slash-returned":
            assert event.node == self.losers[place], f"{event} goes to another than lost it"
            since = range(self.back[place] + 1, self.tables[CHAIN.prefix][b""].epoch)
            shown = any(self._has_passed(epoch, event.node) for epoch in since)
            assert shown or event.detail.endswith("not needed any more"), f"{event}, and it passed none of {since}"

    def _operator(self, node: int) -> bytes:
        found: bytes = self.tables[NODES.prefix][number_key(node)].operator
        return found

    def _has_passed(self, epoch: int, node: int) -> bool:
        return node in self.passed[epoch]

    def _segments(self, events: Iterable[Event], changed: Changed) -> None:
        """Each assignment is freed once, with an event."""
        events, freed = list(events), Counter[Place]()
        ended = {(event.segment, event.index) for event in events if event.name == "successor-ended"}
        for key, (before, after) in changed.items():
            if key[:1] == SEGMENTS.prefix:
                freed += self._one_segment(key[1:], before, after)
                freed += self._came_and_went(key[1:], before, after, ended)
        assert freed == Counter((event.segment, event.index) for event in events if event.name == "freed")

    def _one_segment(self, segment_id: bytes, before: Segment | None, after: Segment | None) -> Counter[Place]:
        """How often each index was let go."""
        old = before.assignments if before else ()
        new = after.assignments if after else ()
        # Re-encoding may give an index to the very node that was too late with it before: that is another assignment.
        encoded_as_before = before is None or after is None or before.reservation == after.reservation
        freed: Counter[Place] = Counter()
        for index in range(max(len(old), len(new))):
            place = segment_id, index
            was = old[index] if index < len(old) else Assignment()
            now = new[index] if index < len(new) else Assignment()
            same = encoded_as_before and (was.node, was.draw) == (now.node, now.draw)
            freed[place] += was.state != Holding.FREED and not same
            if same:
                assert was.settled_epoch <= now.settled_epoch, f"{place} is settled again"
        return freed

    @staticmethod
    def _came_and_went(segment_id: bytes, before: Segment | None, after: Segment | None, ended: set[Place]) -> Counter[Place]:
        """Successors whose holders were let go, and they too, in one step."""
        gone: Counter[Place] = Counter()
        for each in before.successors if before else ():
            place, taker = (segment_id, each.index), (each.taker.node, each.taker.draw)
            seated = after.assignments[each.index] if after and each.index < len(after.assignments) else Assignment()
            waits = after is not None and any(other.index == each.index for other in after.successors)
            gone[place] += place not in ended and not waits and (seated.node, seated.draw) != taker
        return gone

    def _collateral_is_what_events_say(self, segments: Mapping[bytes, Segment]) -> None:
        held: Counter[Place] = Counter()
        for segment_id, segment in segments.items():
            for index, each in enumerate(segment.assignments):
                held[segment_id, index] = each.collateral
        assert {k: v for k, v in held.items() if v} == {k: v for k, v in self.collateral.items() if v}

    def _inventories_are_what_segments_say(self) -> None:
        leaves: Counter[int] = Counter()
        for segment in self.tables[SEGMENTS.prefix].values():
            for each in segment.assignments:
                leaves[each.node] += each.leaf_count * (each.state == Holding.ACTIVE)
        numbers = range(self.tables[CHAIN.prefix][b""].nodes)
        assert {number: total_leaves(self, number) for number in numbers} == {number: leaves[number] for number in numbers}

    def find(self, table: Table[V], identifier: bytes = b"") -> V | None:
        """What a reader of the ledger asks."""
        found: V | None = self.tables[table.prefix].get(identifier)
        return found

    def _epochs_only_grow(self) -> None:
        chain = self.tables[CHAIN.prefix][b""]
        now, self.least_scale = chain.epoch, min(self.least_scale, chain.subsidy_scale_ppm)
        if now == self.last_epoch:
            return
        assert now > self.last_epoch
        self.last_epoch = now
        self._inventories_are_what_segments_say()
        assert number_key(now) in self.tables[EPOCHS.prefix], "every epoch that begins has a committee"
        assert all(segment.sponsors for segment in self.tables[SEGMENTS.prefix].values()), "what nobody sponsors stays"


def _numbers(bitmap: bytes) -> list[int]:
    bits = int.from_bytes(bitmap, "little")
    return [number for number in range(bits.bit_length()) if bits >> number & 1]


def _taken_ppm(reason: str) -> int:
    """Of an assignment's collateral, by the spec's table of faults."""
    shares = {
        "loss reported": 250_000,
        "loss found": 500_000,
        "the node falsely": 500_000,
        "down for": 250_000,
        "replaced while": 250_000,
        "gone for": 500_000,
        "invalid-answer": 10**6,
        "conflicting": 10**6,
    }
    return next((ppm for begins, ppm in shares.items() if reason.startswith(begins)), 0)


def _every_sponsor_can_pay(segment: Segment) -> None:
    """All that may still be earned, each sponsor alone: escrow >= claimable + remaining."""
    for entry in segment.sponsors:
        owed = Fraction(entry.part, 840)
        for index, each in enumerate(segment.assignments):
            if each.state == Holding.ACTIVE:
                size = rent.stripes_bytes(segment.stripes, index, ~entry.stripes)
                owed += size * entry.price * max(0, entry.end_epoch - max(entry.start_epoch, segment.charged))
        assert owed <= entry.prepaid << 20, f"{entry} owes {float(owed / (1 << 20))}"
