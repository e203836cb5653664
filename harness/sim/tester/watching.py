"""A round without faults or overlaps, in which the user lists everything before and after each command.

Only then does a change of a date have one cause. Escrows are filled, so that dates rely on renewals; nodes join, and ask more
as they fill. `dates.py` judges the listings.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final

from dds.ledger.params import Params
from dds.primitives.money import TOKEN
from dds.primitives.units import MIB
from dds.protocol.ask_price import FULL_MULTIPLE, default_range
from harness.sim.tester.changes import Changes
from harness.sim.tester.dates import DAY_MS, harms, harms_of_prices, is_announced, listing_of, site_name
from harness.sim.tester.history import Violation
from harness.sim.tester.invariants import Invariants
from harness.sim.tester.objects import Objects
from harness.sim.tester.oracle import Dated, Site
from harness.sim.tester.reading import Reading
from harness.sim.tester.sites import Sites
from harness.sim.tester.users import LARGE_BYTES, Users, require
from harness.sim.tester.world import AWAKE_S, CAPACITY_BYTES, HOUR_S, Answer, Host

Step = Callable[[], Awaitable[None]]
OWN_STEPS: Final = 4  # drawn from this module's operations
OTHER_STEPS: Final = 2  # drawn from all that need no server
EVENT_CHANCE: Final = 0.5  # each: a node joins; the nodes fill; the owner stays away
FUNDED_MONTHS: Final = (24, 60, 240)
TERMS: Final = ((), ("--term", "10d"), ("--term", "2y"), ("--term", "10y"))
LOW_PRICE: Final = ("--max-price", "1.1")  # a tenth above the first price
FILLER_BYTES: Final = 3 * MIB  # on each node
FREE_BYTES: Final = 12 * MIB  # before that
AWAY_DAYS: Final = 75  # a default term, its grace period, and the time until nodes delete


class Watching(Objects):
    def __init__(self, users: Users, changes: Changes, invariants: Invariants, reading: Reading) -> None:
        super().__init__(users)
        self._changes = changes
        self._ledger = invariants
        self._reading = reading
        self._owner = users.all[0]
        self._home = self._owner.homes[0]
        self._filled: list[Host] = []
        self._limited: set[str] = set()  # the names that were stored with a low price limit
        self._latest: dict[tuple[Host, float], Any] = {}  # the last listing, by its home and time
        self._harms: list[str] = []

    async def play(self, others: Sequence[Step]) -> None:
        """Reports all harms of the round together, since a frequent one would hide the rare ones."""
        random = self._random
        first = random.choice((self._store, self._publish))
        own = (first, first, first, self._store, self._scratch, self._scratch, self.put_copy, self._fund)
        steps: list[Step] = [*random.choices(own, k=OWN_STEPS), *random.choices(others, k=OTHER_STEPS)]
        random.shuffle(steps)
        half = len(steps) // 2
        for event, earliest in ((self._fill, half), (self._join, 0)):
            if random.random() < EVENT_CHANCE:
                steps.insert(earliest + random.randint(0, half), event)
        is_off = await self._stop_default_renewal()
        self._world.history.note("dates are watched")
        self._users.watch = self._watch
        try:
            for step in (first, self._fund, *steps):
                with self._world.stepping():
                    await step()
            if random.random() < EVENT_CHANCE:
                await self._stay_away()
        except Violation as violation:
            self._harms.append(str(violation))
        if self._harms:
            raise Violation(" | ".join(self._harms))
        self._users.watch = None
        if is_off and not (await self._list(self._home))["renew_limit"]:
            require(await self._world.dds(self._home, "renew", "--auto", "on"))
        for host in self._filled:
            require(await self._world.dds(host, "node set", "--capacity", CAPACITY_BYTES))
        if self._filled:
            await self._world.next_epoch()  # from which the selection of nodes sees their space
        self._world.history.note("dates are no longer watched")

    async def _stop_default_renewal(self) -> bool:
        """An unlimited budget puts every date beyond the horizon, which would hide what a command does to an escrow's."""
        if not self._owner.renews or (await self._list(self._home))["contents"]:  # their promises may count on it
            return False
        turn_off = partial(self._world.dds, self._home, "renew", "--auto", "off")
        if self._home in self._owner.outdated_homes():  # it is refused, and its user follows the hint to the current key
            await turn_off()
        require(await turn_off())
        return True

    # -- watching -----------------------------------------------------------------------------------------------------------

    async def _watch(self, home: Host, command: str, words: Sequence[object], run: Callable[[], Awaitable[Answer]]) -> Answer:
        user = next((each for each in self._users.all if home in each.homes), None)
        if user is None or not (calm := self._users.calm()):
            return await run()
        epoch = self._world.scheduler.now_s // HOUR_S
        first = await self._list(home)
        answer = await run()
        second = await self._list(home)
        if self._users.stayed(calm) and epoch == self._world.scheduler.now_s // HOUR_S:  # prices move between epochs
            before, after = (listing_of(each, user.promises, self._world.now_ms()) for each in (first, second))
            self._note(command, harms(before, after, words, announced=is_announced(answer.results)))
            self._world.history.counts["dates compared"] += len(before.names)
        return answer

    async def _list(self, home: Host) -> Any:
        if (home, self._world.scheduler.now_s) not in self._latest:
            (result,) = require(await self._world.dds(home, "list", "--no-health")).results
            self._latest = {(home, self._world.scheduler.now_s): result}
            for row in result["contents"]:
                paid, stored = (
                    max(0, (row[each] or 0) - self._world.now_ms()) // DAY_MS for each in ("paid_until_ms", "stored_until_ms")
                )
                self._world.history.note(
                    f"    {row['name']} ({row['class_name']}): {stored} days, {paid} prepaid, {row['rent_month']} a month"
                )
        return self._latest[home, self._world.scheduler.now_s]

    def _note(self, cause: str, found: Iterable[str]) -> None:
        if harm := next(iter(found), ""):
            self._harms.append(f"{cause} {harm}")
            self._world.history.note(f"  WRONG: {cause} {harm}")

    # -- the owner's operations ---------------------------------------------------------------------------------------------

    async def _store(self) -> None:
        files = {"": self._random.randbytes(self._random.choice(LARGE_BYTES))}
        await self._put(self._owner, self._home, files, *self._random.choice(TERMS))

    async def _scratch(self) -> None:
        files = {"": self._random.randbytes(LARGE_BYTES[0])}
        stored = await self._put(self._owner, self._home, files, *(() if self._filled else LOW_PRICE))
        self._limited.add(stored.name)
        if stored.content and self._random.random() < 1 / 2:
            await self._remove(self._owner, self._home, stored)

    async def _publish(self) -> None:
        site = self._owner.promises.sites.setdefault("journal", Site(name="journal"))
        files = {"index.html": self._random.randbytes(LARGE_BYTES[1])}
        await Sites(self._users).publish_files(site, self._home, files, "30d", keep=self._random.choice((0, 1)))

    async def _fund(self) -> None:
        amount = (await self._list(self._home))["rent_month"] * self._random.choice(FUNDED_MONTHS)
        for contract in await self._changes.contracts(self._home) if amount else ():
            await self._users.dds(self._home, "contract topup", contract, f"{amount // TOKEN}.{amount % TOKEN:012}", "--yes")

    # -- events -------------------------------------------------------------------------------------------------------------

    async def _join(self) -> None:
        """On a small network, one more node changes the default geometry."""
        await self._changes.grow(1)
        await self._world.next_epoch()

    async def _fill(self) -> None:
        """The nodes get the price range of `network join` and little space, and somebody else uses a quarter of it."""
        world = self._world
        first = await self._list(self._home)
        lowest, highest = default_range(Params().price_start, 0, 1)
        for host, node in self._ledger.open_hosts().items():
            capacity = 2 * node.promised_bytes + FREE_BYTES
            require(await world.dds(host, "node set", "--capacity", capacity, "--price-min", lowest, "--price-max", highest))
            self._filled.append(host)
        filler = self._users.write({"": self._random.randbytes(FILLER_BYTES)}, "filler")
        copies = "--class", "custom", "-k", 1, "-m", len(self._filled) - 1
        require(await world.dds(world.founder, "put", filler, *copies, "--term", "1y", "--yes"))
        for _ in range(2):  # the asks follow the space, and the price follows the asks
            await world.next_epoch()
            await asyncio.sleep(AWAKE_S)
        asks = [node.ask_price for node in self._ledger.open_hosts().values()]
        world.history.note(f"the nodes have filled, and ask {asks}")
        if max(asks) <= lowest:
            raise Violation("no node asks more, although they have filled")
        world.history.counts["rises of asks"] += 1
        second = await self._list(self._home)
        before, after = (listing_of(each, self._owner.promises, world.now_ms()) for each in (first, second))
        before = replace(before, names={name: row for name, row in before.names.items() if name not in self._limited})
        self._note("a rise of prices within the default limit", harms_of_prices(before, after, FULL_MULTIPLE))

    async def _stay_away(self) -> None:
        """What is listed for much longer than the absence must survive it, even if prices go on rising."""
        promises = self._owner.promises
        listing = listing_of(await self._list(self._home), promises, now_ms := self._world.now_ms())
        named: dict[str, Dated] = {**promises.objects, **{site_name(name): each for name, each in promises.sites.items()}}
        for name, row in listing.names.items():
            if name not in self._limited and row.stored_ms > 2 * FULL_MULTIPLE * AWAY_DAYS * DAY_MS:
                named[name].renewed_ms = max(named[name].renewed_ms, now_ms + (AWAY_DAYS + 1) * DAY_MS)
        await self._changes.absence((AWAY_DAYS,))
        await self._reading.check(self._owner, must_succeed=True)
