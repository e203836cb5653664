"""Whole buckets and a gateway's records are deleted or lost, and come back."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any, Final

from dds.client.buckets.journal import ATTEMPTS_MAX, Journal
from dds.client.buckets.store import Store
from dds.client.uploads.store import Uploads
from dds.protocol.buckets.changes import DELETE_KEYS_MAX
from dds.protocol.store_logs import ROOM_BYTES
from dds.s3.core.metadata import ACL
from dds.wire.buckets import Root, seal
from dds.wire.catalog import SALT_BYTES
from harness.sim.tester.buckets import BUCKET, _chunks
from harness.sim.tester.preludes.stage import Stage, expect
from harness.sim.tester.undoing import LATE_DAYS, moment_of
from harness.sim.tester.uploads import KEYS
from harness.sim.tester.users import LARGE_BYTES, SMALL_BYTES
from harness.sim.virtual.system import patch

PUBLIC: Final = "public-read"
META: Final = {"note": "x" * (ROOM_BYTES // DELETE_KEYS_MAX)}  # the history of a deletion keeps it
COPIES_AT_ONCE: Final = 250


class Stores(Stage):
    async def deleted_bucket(self) -> None:
        """Its objects come back public only on request."""
        buckets = self._buckets
        owner = self._users.all[0]
        keys = owner.promises.bucket.keys
        for sizes in SMALL_BYTES, LARGE_BYTES:
            await buckets.put(sizes)

        async def check_acl(wanted: str | None, store: Store) -> None:
            found = await store.loader.lookup(lambda: store.head(BUCKET, "key-0").meta.get(ACL))
            expect(found == wanted, f"a restored object has the ACL {found}")

        for is_public in self._random.sample((True, False), 2):
            await buckets._request("ACL", lambda store: store.set_meta(BUCKET, "key-0", {ACL: PUBLIC}))
            moment = await moment_of(self._world)
            await buckets._request("delete all", lambda store: store.delete(BUCKET, [*keys]))
            await buckets._request("delete bucket", lambda store: store.delete_bucket(BUCKET))
            await buckets.stop()
            if is_public:
                await self._changes.absence((1, LATE_DAYS))
            await self.dds(owner.homes[-1], "restore", "--bucket", BUCKET, "--at", moment, *["--public"] * is_public, "--yes")
            await buckets._request("head", partial(check_acl, PUBLIC if is_public else None))

    async def bulk_delete(self) -> None:
        """One deletion is too large for a commit. It removes copies, whose original must stay."""
        names = [f"copy-{number}" for number in range(DELETE_KEYS_MAX)]

        async def copy_and_delete(store: Store) -> None:
            for at in range(0, len(names), COPIES_AT_ONCE):
                source = store.head(BUCKET, "key-0")
                await store.commit(
                    lambda change: [change.copy(source, BUCKET, each, META, None) for each in names[at : at + COPIES_AT_ONCE]]  # noqa: B023 - awaited at once
                )
            await store.delete(BUCKET, names)
            expect([*dict(store.list(BUCKET).items)] == ["key-0"], "a large deletion leaves other keys than it should")

        await self._buckets.put_small()
        await self._buckets._request("delete copies", copy_and_delete)

    async def contested_checkpoint(self) -> None:
        """Another writer opens the log before each truncation but the last, and never takes over."""
        truncate = Journal._truncate
        rivals = iter(range(1, ATTEMPTS_MAX))

        async def contested(journal: Journal, *arguments: Any) -> None:
            if next(rivals, None):
                await (await journal._client.logs.open(journal.key)).close()
            await truncate(journal, *arguments)

        await self._buckets.start(home := self._users.all[0].homes[0])
        await self._buckets.put_small()
        patch(Journal, _truncate=contested)
        await self._buckets.maintain()
        patch(Journal, _truncate=truncate)
        await self._buckets.put_small()
        # An upload breaks off. The next server may release its pack only after a checkpoint of its own.
        await self._buckets._request("receive", lambda store: store.receive(_chunks(self._random.randbytes(ROOM_BYTES // 4))))
        await self._buckets.stop()
        await self._buckets.start(home)
        await self._buckets._request("upkeep", lambda store: store._upkeep.round())

    async def lost_log(self) -> None:
        """Every holder loses the bucket's log after a checkpoint. A repair finds the index in the catalog."""
        world = self._world
        home = self._users.all[0].homes[0]
        await self._buckets.start(home)
        for step in self._buckets.put, self._buckets.put_small, self._buckets.maintain, self._buckets.stop:
            await step()
        self._note("all nodes lose their logs")
        world.history.counts["logs lost"] += 1
        self._faults.blame_all()
        for host in world.nodes:
            world.power_off(host)
            for file in host.home.node.root.glob("logs.sqlite*"):
                file.unlink()
        await self._start(*world.nodes)
        await self.dds(home, "s3 repair", "--term", self._buckets.term, "--yes")

    async def lost_owners(self) -> None:
        """A faulty program with the key empties a gateway's records. After their restore, one user's blobs are deleted."""
        owner = self._users.all[0]

        async def overwrite(uploads: Uploads) -> None:
            store = uploads.store
            await store.maintain()
            key = store._journal.key
            log = await store._client.logs.open(key)
            await log.truncate(log.end, seal(key.signer.seed, bytes(SALT_BYTES), Root(store.id, store.turn + 1)))
            await log.close()

        for key, sizes in zip(KEYS, (SMALL_BYTES, LARGE_BYTES), strict=True):
            await self._uploads.upload_blob(key, self._users.data(sizes))
        await asyncio.sleep(60)  # until the catalog on the network lists them
        moment = await moment_of(self._world)
        await self._uploads._request("overwrite", overwrite)
        await self._uploads.stop()
        owner.lose_records()
        owner.homes.append(home := await self._users.restore(owner))
        await self.dds(home, "restore", "--uploads", "--at", moment, "--yes")
        await self.dds(home, "gateway block", KEYS[0], "--delete")
        await self.dds(home, "gateway admit", KEYS[0])
        await self._uploads._start(home)
        await self._uploads.sweep()
        next(iter(owner.promises.uploads.owners.values())).begin(False).acknowledge()
        problem = await self._uploads.check(home)
        expect(not problem, problem)
