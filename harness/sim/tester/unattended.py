"""A user stores things for a few epochs, provides for them in one of the ways that the product offers, and stays away past
their first term. Whatever `list` said to be stored until later must be there, with all that leads to it.

It takes the place of expiry.py's story in half of the runs, and for the same reason happens only at the start.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from dds.primitives.amounts import parse_duration_ms
from dds.primitives.ids import id_text
from harness.sim.tester.expiry import AWAY_EPOCHS, SITE, TERM_EPOCHS, Expiry
from harness.sim.tester.history import Violation
from harness.sim.tester.users import require
from harness.sim.tester.world import DAY_S, Host

PREPAID_DAYS: Final = 365
SHOWN_DAYS_MIN: Final = 300  # every method pays for longer, also for the catalog, whose one-month term outlasts any run
Rows = Sequence[Mapping[str, Any]]


class Unattended(Expiry):
    async def play(self) -> None:
        user, world, term = self._user, self._world, self._buckets.term
        home = user.homes[0]
        await self._store(home, with_post=False)
        require(await world.dds(home, "renew", "--auto", "off"))
        await self._empty_escrows(home)
        provide = self._users.random.choice((self._budget, self._keep, self._prepay, self._endow, self._patron))
        world.history.note(f"the owner provides by {provide.__name__.strip('_')}")
        await provide(home, await self._rows(home))
        await self._empty_escrows(home)
        least_ms = world.now_ms() + int(SHOWN_DAYS_MIN * DAY_S * 1000)
        own = [row for row in await self._rows(home) if provide != self._patron or not _is_of_site(row)]
        if short := [row["name"] for row in own if row["stored_until_ms"] < least_ms]:
            raise Violation(f"{short[0]} is not stored for as long as it was provided for")
        world.history.note("the owner is away until the first terms have ended")
        world.power_off(home)
        await world.pass_epochs(AWAY_EPOCHS)
        rows = {row["content"]: row for row in await self._rows(await self._users.restore(user))}
        if ended := [row["name"] for row in rows.values() if row["term"] != "paid"]:
            raise Violation(f"{ended[0]} has ended before its date")
        if missing := [row["name"] for row in own if row["content"] not in rows]:
            raise Violation(f"{missing[0]} is not listed after the absence")
        user.promises.listed(rows.values())
        for each in (*user.promises.objects.values(), user.promises.sites[SITE]):
            each.extend(world.now_ms())
            each.renewed_ms = least_ms * user.promises.is_funded
        user.promises.bucket.until_ms = (
            min(least_ms, world.now_ms() + parse_duration_ms(term)) if user.promises.is_funded else 1
        )
        for contract in require(await world.dds(home, "contract list")).results[0]["contracts"]:
            require(await world.dds(home, "contract set", contract["contract"], "--term", "30d"))
        self._buckets.term = term
        world.history.counts["absences provided for"] += 1

    async def _empty_escrows(self, home: Host) -> None:
        """Empty the escrows, so that only the method under test renews anything, a short term at a time."""
        world = self._world
        for contract in require(await world.dds(home, "contract list")).results[0]["contracts"]:
            require(await world.dds(home, "contract set", contract["contract"], "--term", TERM_EPOCHS))
            await world.dds(home, "contract withdraw", contract["contract"], "all")

    async def _budget(self, home: Host, rows: Rows) -> None:
        require(await self._world.dds(await self._users.restore(self._user), "renew", "--auto", "1", "--yes"))

    async def _keep(self, home: Host, rows: Rows) -> None:
        require(await self._world.dds(home, "renew", "--all", "--keep"))

    async def _prepay(self, home: Host, rows: Rows) -> None:
        """Prepay only what a user would think of. The bucket is then written again, which rewrites its index."""
        wanted = [row["content"] for row in rows if not _is_dependency(row)]
        require(await self._world.dds(home, "renew", *wanted, "--term", f"{PREPAID_DAYS}d", "--yes"))
        await self._buckets.start(home)
        await self._buckets.put_small()
        await self._buckets.maintain()
        await self._buckets.stop()
        require(await self._world.dds(home, "catalog sync"))

    async def _endow(self, home: Host, rows: Rows) -> None:
        for target in (SITE, *(row["content"] for row in rows if not (_is_dependency(row) or _is_of_site(row)))):
            require(await self._world.dds(home, "endow", target, "0.1", "--yes"))

    async def _patron(self, home: Host, rows: Rows) -> None:
        """Have a stranger, who knows only the address, pay for the site."""
        world, address = self._world, self._user.promises.sites[SITE].address
        await self._prepay(home, [row for row in rows if not _is_of_site(row)])
        world.connect(patron := world.new_host("patron"))
        require(await world.pay(id_text(patron.home.identity().public)))
        if self._users.random.random() < 1 / 2:
            require(await world.dds(patron, "renew", address, "--term", f"{PREPAID_DAYS}d", "--yes"))
        else:
            require(await world.dds(patron, "endow", address, "0.1", "--yes"))


def _is_of_site(row: Mapping[str, Any]) -> bool:
    return row["name"] in (f"site/{SITE}", f"{SITE}.site.head")


def _is_dependency(row: Mapping[str, Any]) -> bool:
    return bool(row["name"].endswith((".head", ".log")) or "-index/" in row["name"])
