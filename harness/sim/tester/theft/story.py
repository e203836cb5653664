"""A user protects their key and works on. A copy of it then does all that it can, and on day 13 only the backup is left."""

from __future__ import annotations

import shutil
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

from dds.client.objects.home_terms import all_contents
from dds.client.session import ClientSession, open_client
from dds.primitives.errors import DDSError
from dds.primitives.ids import id_text
from dds.storage.client_state.catalog import Catalog
from harness.sim.tester.oracle import SLACK_MS, Site
from harness.sim.tester.preludes.stage import YEAR, Stage, expect
from harness.sim.tester.sites import Sites
from harness.sim.tester.theft import catalog, encodings, ledger, manifests, sites, stores
from harness.sim.tester.undoing import LATE_DAYS, moment_of
from harness.sim.tester.uploads import KEYS
from harness.sim.tester.users import LARGE_BYTES, SMALL_BYTES, User, require
from harness.sim.tester.world import DAY_S, Answer, Host

THEFT: Final = "theft"  # as a story
THEFT_CHANCE: Final = 0.5  # that an unguided run on a small network, without a prelude, ends with it
NAME: Final = "laptop"
KILLS_MAX: Final = 2  # of one succession
KILL_TRIPS_MAX: Final = 400  # one-way trips between regions; a succession takes about as many
FORGED_MAX: Final = 6  # objects whose manifests are flooded; each takes 60 requests
Attack = Callable[[ClientSession], Awaitable[object]]


class Theft(Stage):
    async def play(self, user: User, work: Callable[[], Awaitable[None]]) -> None:
        """`work` does a few of the run's own operations, and checks the payments."""
        world = self._world
        require(await world.pay(user.account))
        await self._store_all_kinds(user, "first")
        await self._protect(user)
        await work()
        await self._store_all_kinds(user, "second")
        await self._stop_servers()
        await world.leap(DAY_S)
        await self._write_points(user)
        await world.pass_epochs(1)
        dates = await self._dates(user.homes[0])
        ended = {content for (_, content), until_ms in dates.items() if until_ms < world.now_ms()}
        expired = [
            each for each in user.promises.objects.values() if each.content in ended and not each.is_promised(world.now_ms())
        ]
        moment = await moment_of(world)
        thief = world.new_host("thief")
        shutil.copytree(user.homes[0].home.root, thief.home.root, symlinks=True)
        for home in user.homes:
            world.power_off(home)
        await self._attack(thief)
        await world.leap(LATE_DAYS * DAY_S)
        await world.pass_epochs(2)
        await self._revoke(user, moment)
        await self._shut_out(user, thief)
        await world.leap((LATE_DAYS + 3) * DAY_S)  # nodes have now deleted all that was not taken back
        await world.pass_epochs(2)
        now = await self._dates(user.homes[0])
        for named, until_ms in dates.items():
            if named not in now and "upload." in named[0]:  # deleted, but not yet swept; the others are read back below
                continue
            expect(until_ms < world.now_ms() or now.get(named, 0) + SLACK_MS >= until_ms, f"{named} has lost prepaid time")
        await self._reading.check(user, must_succeed=True)
        for each in expired:  # as `catalog check` advises, which releases none of the thief's segments until then
            await self._remove(user, user.homes[0], each)
        await work()
        world.history.counts["thefts undone"] += 1

    async def _store_all_kinds(self, user: User, site: str) -> None:
        await self._store(user, self._file(), "--public", "--term", "10y")  # its name may have been a private one
        await self._store(user, self._users.tree(), "--private", *YEAR)
        await self._store(user, self._file(SMALL_BYTES[2]), "--append-log", "--private")
        promised = user.promises.sites.setdefault(site, Site(name=site))
        await Sites(self._users).publish_files(promised, user.homes[0], self._users.tree(), "1y")
        for size in (SMALL_BYTES[2], LARGE_BYTES[-1]):
            await self._buckets.put((size,))
            await self._uploads.upload_blob(KEYS[0], self._random.randbytes(size))
        await self._uploads.publish()

    async def _stop_servers(self) -> None:
        await self._world.drain()
        await self._buckets.stop()
        await self._uploads.stop()

    async def _write_points(self, user: User) -> None:
        await self._buckets.maintain()
        await self._uploads.maintain()
        await self._stop_servers()
        for home in (*user.homes, user.homes[0]):
            expect(await self._users.synchronize(user, home), "a restore point cannot be written")

    async def _protect(self, user: User) -> None:
        world = self._world
        await self._stop_servers()
        user.root_options = self._users.backup_options(user)
        for home in user.homes:
            world.power_off(home)
        for home in user.homes:
            for job in (await self.dds(home, "job list"))["jobs"]:
                await self.dds(home, "job abandon", job["path"], "--yes")

            async def protect(kill_after_s: float | None, home: Host = home) -> Answer:
                return await world.dds(
                    home, "key protect", "--name", NAME, *user.root_options, "--yes", kill_after_s=kill_after_s
                )

            await self._despite_kills(protect)
        user.account = id_text(user.homes[0].home.identity().public)

    async def _revoke(self, user: User, moment: str) -> None:
        async def revoke(kill_after_s: float | None) -> Answer:
            user.homes[:] = [self._world.new_host(f"{NAME}-{len(self._world.network.machines)}")]
            words = NAME, "--since", moment, *user.root_options, "--erased", "--renewal", "--yes"
            return await self._world.dds(user.homes[0], "key revoke", *words, kill_after_s=kill_after_s)

        user.lose_records()
        await self._despite_kills(revoke)
        for site in user.promises.sites.values():  # their build keys are revoked too
            self._users.builders.pop(site, None)
        user.account = id_text(user.homes[0].home.identity().public)
        await self.dds(user.homes[0], "key fund", NAME, "1", *user.root_options)
        require(await self._world.pay(user.account))

    async def _despite_kills(self, run: Callable[[float | None], Awaitable[Answer]]) -> None:
        for _ in range(self._random.randint(0, KILLS_MAX)):
            if (await run(self._random.uniform(0, KILL_TRIPS_MAX * self._world.network.distance_s))).ok:
                return
            self._users.all[0].lose_records()  # of what the killed run had stored
        require(await run(None))

    async def _attack(self, thief: Host, *, is_revoked: bool = False) -> None:
        """The order leaves each attack something to ruin: readable data, unreleased segments and money."""
        with Catalog(thief.home.catalog_file) as listed:
            contents = [each.cid for each in all_contents(listed)]
        contents = self._random.sample(contents, min(len(contents), FORGED_MAX))
        attacks: dict[str, Attack] = {
            "sites": sites.attack,
            "stores": stores.attack,
            "catalog": catalog.attack,
            "encodings": encodings.attack,
            "manifests": lambda client: manifests.attack(client, contents, self._random),
            "ledger": ledger.attack,
        }
        for name, attack in attacks.items():
            self._note(f"the thief attacks the {name}")
            with suppress(*[DDSError] * is_revoked):
                await self._script(thief, with_client(thief, attack))

    async def _shut_out(self, user: User, thief: Host) -> None:
        """The revoked key tries everything again, and neither it nor a sibling opens what is stored from now on."""
        world = self._world
        home = user.homes[0]
        secret = await self._store(user, self._file(), "--private", *YEAR)
        server = world.new_host("server")
        line = (await self.dds(home, "key add", "server", "--budget", 1, *user.root_options))["key"]
        await self.dds(server, "key use", self._users.write({"": line.encode()}, "key"))
        for other in (thief, server):
            expect(not (await world.dds(other, "key link", secret.content)).ok, f"{other.name} opens another key's content")
        before = await self._key_status(home)
        await self._attack(thief, is_revoked=True)
        after = await self._key_status(home)
        expect(after == before, f"a revoked key has changed the ledger: {before} became {after}")

    async def _key_status(self, home: Host) -> Any:
        """With automatic renewals added back to the balances, because an epoch may end at any time."""
        while True:
            renewals = {id_text(account): amount for account, amount in self._ledger.renewals.items()}
            status = await self.dds(home, "key status")
            if sum(renewals.values()) == self._ledger.renewals.total():
                break
        for key in status["keys"]:
            key["balance"] += 0 if key["is_revoked"] else renewals.get(key["account"], 0)
        return status

    async def _dates(self, home: Host) -> dict[tuple[str, str], int]:
        """The prepaid ends by name and ContentID, except of what a succession replaces."""
        rows: list[dict[str, Any]] = (await self.dds(home, "list", "--no-health"))["contents"]
        rows = [row for row in rows if not row["room"] and "-index/" not in row["name"]]
        return {
            (row["name"], row["content"]): row["paid_until_ms"] or 0 for row in rows if not row["name"].startswith("bucket/")
        }


async def with_client(host: Host, attack: Attack) -> None:
    async with open_client(host.home) as client:
        await attack(client)
