"""A user stores things for a few epochs and stays away past their end, then returns while nodes still hold everything.

Its epochs are audited, which is expensive. So this happens once, at the start of a run; what comes back is then
promised like anything else, through all the faults that follow.
"""

from __future__ import annotations

from typing import Any, Final

from dds.client.payment.books import read_books
from dds.client.session import open_client
from dds.ledger.notice import NOTICE_MS
from dds.primitives.ids import SegmentID, id_text, parse_id
from dds.protocol.keeping import running
from harness.sim.tester.buckets import Buckets
from harness.sim.tester.history import Violation
from harness.sim.tester.oracle import Files, Object, Site
from harness.sim.tester.users import LARGE_BYTES, SMALL_BYTES, Users, require
from harness.sim.tester.world import Host

TERM_EPOCHS: Final = 2
AWAY_EPOCHS: Final = 8  # the term, what a server adds to it, and the two epochs that a verdict takes
SITE: Final = "blog"
CANCEL_CHANCE: Final = 1 / 3  # a cancellation also ends the catalog and the posts, which are paid a month ahead


class Expiry:
    def __init__(self, users: Users, buckets: Buckets) -> None:
        self._users, self._buckets, self._world, self._user = users, buckets, users.world, users.all[0]

    async def play(self) -> None:
        users, user, world = self._users, self._user, self._world
        is_cancelled, term = users.random.random() < CANCEL_CHANCE, self._buckets.term
        removed, segments = await self._store(user.homes[0], with_post=is_cancelled)
        await self._stop_paying(user.homes[0], cancel=is_cancelled)
        world.history.note("the owner is away until all terms have ended")
        if is_cancelled:  # what was paid further ahead lasts for the notice period
            await world.leap(NOTICE_MS / 1000)
        await world.pass_epochs(AWAY_EPOCHS)
        home = user.homes[0]
        if users.random.random() >= 1 / 2:
            user.homes.append(home := await users.restore(user))
        if paid := [row["name"] for row in await self._rows(home) if row["term"] != "ended"]:
            raise Violation(f"{paid[0]} is not listed as ended")
        self._buckets.term = term
        if not is_cancelled:
            await self._serve_without_money(home)
        require(await world.pay(user.account))
        await self._revive(home, is_cancelled=is_cancelled)
        rows = {row["content"]: row for row in await self._rows(home)}
        if ended := [row["name"] for row in rows.values() if row["term"] != "paid"]:
            raise Violation(f"{ended[0]} was not revived")
        if removed in rows or await self._is_paid(home, segments) or (await world.dds(home, "stat", removed)).ok:
            raise Violation("a removed object has come back")
        if missing := [each.name for each in user.promises.objects.values() if each.content not in rows]:
            raise Violation(f"{missing[0]} is not listed after its revival")
        user.promises.listed(rows.values())
        user.promises.sites[SITE].until_ms = user.promises.bucket.until_ms = min(row["paid_until_ms"] for row in rows.values())
        world.history.counts["revivals"] += 1

    async def _store(self, home: Host, *, with_post: bool) -> tuple[str, list[SegmentID]]:
        """Returns the ContentID and the segments of an object that was removed."""
        users, world, promises, short = self._users, self._world, self._user.promises, ("--term", TERM_EPOCHS)

        async def put(files: Files, *options: object) -> Object:
            path = users.write(files, "file")
            result = require(await world.dds(home, "put", path, *options, "--yes")).results[0]
            return Object(name=path.name, files=files, content=result["content"], link=result["link"])

        kept = [await put(users.tree(), *short), await put({"": users.data(LARGE_BYTES)}, *short)]
        kept += [await put({"": users.data(SMALL_BYTES[2:4])}, "--append-log")] if with_post else []
        kept[-1].may_be_in_log, kept[-1].put_ms = with_post, world.now_ms()
        for each in kept:
            promises.objects[each.name] = each
            each.is_stored.begin(True).acknowledge()
        removed = await put({"": users.random.randbytes(LARGE_BYTES[0])}, *short)
        rows = require(await world.dds(home, "stat", removed.content)).results[0]["segments"]
        require(await world.dds(home, "rm", removed.content, "--yes"))
        files = users.tree()
        published = require(await world.dds(home, "publish", users.write(files, "site"), "--name", SITE, *short, "--yes"))
        result = published.results[0]
        promises.sites[SITE] = Site(name=SITE, address=result["address"], versions={result["content"]: files}, tried=[files])
        promises.sites[SITE].shows.begin(files).acknowledge()
        self._buckets.term = str(TERM_EPOCHS)
        promises.bucket.until_ms = 1  # nothing is promised until it is revived
        await self._buckets.start(home)
        for write in (self._buckets.put_small, self._buckets.maintain, self._buckets.put_small):
            await write()
        await self._buckets.stop()
        require(await world.dds(home, "catalog sync"))
        return removed.content, [SegmentID(parse_id(row["segment"])) for row in rows]

    async def _is_paid(self, home: Host, segments: list[SegmentID]) -> bool:
        async def ask() -> bool:
            async with open_client(home.home) as client:
                books = await read_books(client.ledger(), client.network.key.public, segments, client.network.now_ms)
                return any(running(books, each) for each in segments)

        reader = self._world.embed(home, "reader")
        try:
            return await reader.call(ask())
        finally:
            reader.process.end()

    async def _stop_paying(self, home: Host, *, cancel: bool) -> None:
        world = self._world
        for contract in require(await world.dds(home, "contract list")).results[0]["contracts"]:
            if cancel:
                require(await world.dds(home, "contract cancel", contract["contract"], "--yes"))
            else:
                require(await world.dds(home, "contract set", contract["contract"], "--no-renew"))
                await world.dds(home, "contract withdraw", contract["contract"], "all")
        balance = require(await world.dds(home, "wallet show")).results[0]["balance"]
        amount = f"{balance // 10**12}.{balance % 10**12:012}"
        require(await world.dds(home, "wallet send", id_text(world.founder.home.identity().public), amount, "--yes"))

    async def _serve_without_money(self, home: Host) -> None:
        if await self._buckets.start(home) is None:
            raise Violation("the S3 server does not serve reads while it cannot pay to be revived")
        await self._buckets.stop()

    async def _revive(self, home: Host, *, is_cancelled: bool) -> None:
        """Revive expired content. What was ended on purpose returns only at the user's request."""
        world, term = self._world, ("--term", self._users.term(), "--yes")
        if is_cancelled:
            require(await world.dds(home, "renew", "--all", *term))
        server = await self._buckets.start(home)
        if server is None or not server.hosted.store.is_writer:
            raise Violation("the S3 server has not revived its buckets")
        await self._buckets.maintain()
        require(await world.dds(home, "site renew", SITE, *term))
        require(await world.dds(home, "renew", *(each.content for each in self._user.promises.objects.values()), *term))

    async def _rows(self, home: Host) -> list[Any]:
        return [*require(await self._world.dds(home, "list")).results[0]["contents"]]
