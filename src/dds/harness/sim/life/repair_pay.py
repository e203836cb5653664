"""Who pays for repairs in a simulated life: an account for each index, kept from the ledger's events alone.

What its holders forfeit comes in; what repairers, reporters, the reserve, the fire and a holder that is back get goes out. No
account is ever overdrawn, and at the end each has just what the ledger withholds.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final

from dds.harness.sim.life.promises import Broken
from dds.harness.sim.life.world import World
from dds.ledger.events import Event
from dds.ledger.records import SEGMENTS

SPENT: Final = {  # by event, what a life's summary calls it
    "repair-pay": "forfeits to repairers",
    "slash-to-repair": "forfeits to the reserve",
    "slash-share": "forfeits to reporters",
    "slash-burned": "forfeits burned",
    "slash-returned": "forfeits given back",
}


class RepairPay:
    """`done` counts the sums, in base units."""

    def __init__(self, world: World, done: Counter[str]) -> None:
        self.world, self.done = world, done
        self._left: Counter[tuple[bytes, int]] = Counter()  # by segment and index
        self._loser: dict[tuple[bytes, int], int] = {}

    def events(self, events: Iterable[Event]) -> None:
        for event in (each for each in events if each.segment):
            if event.name == "slash":
                self._left[event.segment, event.index] += event.amount
                self._loser[event.segment, event.index] = event.node
                self.done["forfeits"] += event.amount
            elif event.name in SPENT:
                self._spend(event)

    def _spend(self, event: Event) -> None:
        place, sites, name = (event.segment, event.index), self.world.sites, self.world.contents[event.segment].name
        amount = event.amount or event.delta  # the latter where an account gets it
        if amount > self._left[place]:
            raise Broken(f"{event.name} of {amount} is more than was forfeited and is left, {self._left[place]}", name)
        if event.name == "repair-pay" and sites[event.node].operator == sites[self._loser[place]].operator:
            raise Broken(f"node {event.node} is paid for what its own operator lost", name)
        self._left[place] -= amount
        self.done[SPENT[event.name]] += amount

    def back_up(self) -> Callable[[], None]:
        left, loser = self._left.copy(), dict(self._loser)

        def restore() -> None:
            self._left, self._loser = left, loser

        return restore

    def check_balance(self) -> None:
        entries = self.world.books.all(SEGMENTS)
        withheld = Counter({(key, lost.index): lost.withheld for key, segment in entries for lost in segment.lost})
        if withheld != self._left:
            raise Broken(f"{self._left.total()} of the forfeits are not spent, and the ledger withholds {withheld.total()}")
