"""Every kind of store, in every operation that reads it, through every outage: on the real programs in virtual time.

A story takes all kinds through some operations and one outage. During the outage, an operation either does its work
for a kind or fails and names it. Afterwards a repetition completes, and everything outlasts the notice period.
"""

import asyncio
import json
from contextlib import asynccontextmanager
from typing import NamedTuple

import pytest

from dds.apps.cli.common import exits
from dds.client.discovery.connections import PING_TIMEOUT_S
from dds.client.payment.books import read_books
from dds.client.session import open_client
from dds.client.stores.catalog import sync
from dds.client.undo import daily_check
from dds.ledger.records import SEGMENTS, Course, Segment
from dds.primitives.cid import CID, cid_text
from dds.primitives.hashing import sha256
from dds.wire.codec import decode
from dds.wire.ledger import Unsponsor
from harness.sim.tester.theft.story import with_client
from harness.sim.tester.uploads import KEYS
from tests.integration.client.test_bucket_restore import overwrite_log
from tests.sim.test_bucket_undo import served, write
from tests.sim.test_carrying_over import begin
from tests.sim.test_own_terms import publish
from tests.sim.test_restore import data, now, page_of, wait_days
from tests.sim.test_working_keys import protect
from tests.support.virtual_time import play

NODES = 5  # reading a segment, head or log takes two of them, and writing one takes four
ROUNDS = 2  # of a store's upkeep; after the first, a replaced layer is still paid for


class Outage(NamedTuple):
    nodes: int = 0
    has_ledger: bool = True

    @property
    def is_tolerable(self):
        return self.has_ledger and self.nodes <= 1

    @property
    def hides_everything(self):
        return self.nodes >= NODES - 1


OUTAGES = {
    "none": Outage(),
    "one holder": Outage(1),
    "too few to write": Outage(3),
    "too few to read": Outage(4),
    "ledger": Outage(has_ledger=False),
}


class Kind:
    """`called`: a message about this kind has one of these words."""

    repair = ("repair", "--all")

    def __init__(self, it, me):
        self.it = it
        self.me = me

    def __repr__(self):
        return type(self).__name__

    def is_named(self, text):
        return any(each in text for each in self.called)


class Catalog(Kind):
    """Only the catalog has a private object's name and salt."""

    called = ("catalog",)
    content = data(1)
    restore = ("restore", "photo")

    async def store(self):
        await self.me.put("photo", self.content, "--private", "--term", "1y")

    async def lose(self):
        await self.me.rm("photo")

    async def read(self):
        return await self.me.get("photo")


class Posts(Kind):
    called = ("small objects", "posts.log", "log posts")
    notes = ()

    @property
    def content(self):
        return self.notes[-1]

    async def store(self):
        """Leave a post that only the log has. Removals, revocations and a working key's restore points pack the log."""
        while not await self.it.world.embed(self.it.home, "script").call(self._is_logged()):
            self.notes = (*self.notes, data(100 + len(self.notes), 900))
            self.restore = "restore", f"note-{len(self.notes)}"
            await self.me.put(self.restore[1], self.content, "--append-log")

    async def _is_logged(self):
        async with open_client(self.it.home.home) as client:
            return bool(client.catalog.posts.unpacked(1))

    async def lose(self):
        await self.me.rm(self.restore[1])

    async def read(self):
        found = tuple([await self.me.get(f"note-{number + 1}") for number in range(len(self.notes))])
        assert found[:-1] == self.notes[:-1]
        return found[-1]


class Sites(Kind):
    called = ("blog",)
    content = data(3)

    async def store(self):
        self.site = await publish(self.it, 3, "--term", "1y")

    async def lose(self):
        self.restore = "restore", "blog", "--at", await now(self.it.world)
        await publish(self.it, 4, "--keep", "1")

    async def read(self):
        return await page_of(self.it, self.site)


class Buckets(Kind):
    called = ("bucket", "the store default")
    content = data(5)
    restore = ("restore", "--bucket", "media")
    repair = ("s3 repair",)

    async def store(self):
        async def fill(store):
            await store.create_bucket("media")
            await write(store, {"video": self.content})

        await self._change(fill)

    async def lose(self):
        await self._change(lambda store: store.delete("media", ["video"]))

    async def _change(self, change):
        server = await self.it.buckets.start(self.it.home)
        await server.program.call(change(server.hosted.store))
        for _ in range(ROUNDS):
            await server.program.call(server.hosted.store.maintain())
        await self.it.buckets.stop()

    async def read(self):
        return (await served(self.it))["video"]


class Uploads(Kind):
    called = ("upload",)
    content = data(6)
    repair = ("gateway repair",)

    @property
    def gateway(self):
        return self.it.reading._uploads

    async def store(self):
        await self.gateway.upload_blob(KEYS[0], self.content)
        for _ in range(ROUNDS):
            assert await self.gateway._request("checkpoint", lambda uploads: uploads.store.maintain())
        await self.gateway.stop()

    async def lose(self):
        self.restore = "restore", "--uploads", "--at", await now(self.it.world)
        assert await self.gateway._request("overwrite", lambda uploads: overwrite_log(uploads.store._client, uploads.store))
        await self.gateway.stop()

    async def read(self):
        gateway = await self.gateway._start(self.it.home)
        uploads = await gateway.program.call(gateway.hosted.keeper.writer())
        found = await gateway.program.call(uploads.find(KEYS[0], sha256(self.content).hex()))
        await self.gateway.stop()
        return await self.me.get(cid_text(CID(found.blob.content)))


KINDS = (Catalog, Posts, Sites, Buckets, Uploads)


class Story:
    def __init__(self, it, me, outage):
        self.it = it
        self.me = me
        self.world = it.world
        self.outage = outage
        self.kinds = [each(it, me) for each in KINDS]
        self.catalog, self.posts = self.kinds[:2]
        self.wrong = []

    async def move_to_a_new_machine(self):
        """It remembers nothing, so only the network can tell it what exists."""
        self.it.home = self.me.home = await self.it.users.restore(self.it.owner)

    @asynccontextmanager
    async def during_the_outage(self):
        world = self.world
        hosts = [*world.nodes[NODES - self.outage.nodes :], *[world.ledger] * (not self.outage.has_ledger)]
        for host in hosts:
            world.power_off(host)
        yield
        for host in hosts:
            assert await world.start(host).started()
        await asyncio.sleep(2 * PING_TIMEOUT_S)

    async def run(self, *words):
        return await self.world.dds(self.it.home, *words)

    def judge(self, answer, *kinds):
        """An outage is reported as one, never as an absence or as the user's mistake. The last reads test each success."""
        text = answer.stderr + str(answer.results)
        for kind in kinds:
            is_named = kind.is_named(text) if self.outage.has_ledger else "ledger" in text
            if answer.ok:
                is_right = not self.outage.hides_everything or kind.is_named(str(answer.results[0].get("notes")))
            else:
                is_right = not self.outage.is_tolerable and answer.status == exits.UNAVAILABLE and is_named
            if not is_right:
                self.wrong.append(f"{kind}: {answer}")

    async def script(self, work):
        await self.world.embed(self.it.home, "script").call(with_client(self.it.home, work))

    def paid(self):
        """Each segment with the contract that pays for it."""
        rows = self.it.ledger._replica.store.entries()
        segments = {key.removeprefix(SEGMENTS.prefix): raw for key, raw in rows if key.startswith(SEGMENTS.prefix)}
        sponsors = ((at, each) for at, raw in segments.items() for each in decode(raw, Segment).sponsors)
        return {(at, each.contract) for at, each in sponsors if each.course == Course.PAID}

    async def releases(self):
        return next(each for each in (await self.run("doctor")).results[0]["checks"] if each["name"] == "releases")


async def check(story):
    async def release_everything(client):
        books = await read_books(client.ledger(), client.network.key.public, [at for at, _ in paid])
        own = {(at, contract) for at, contract in paid if contract in books.contracts}
        await client.ledger().submit_many(client.network.key, [Unsponsor(contract, [at]) for at, contract in sorted(own)])
        released.update(own)

    daily_check.GAPS_NAMED_MAX = 100
    paid = story.paid()
    released = set()
    await story.script(release_everything)
    assert len(released) > len(KINDS) and story.paid() == paid - released
    async with story.during_the_outage():
        said = await story.releases()
        assert said["grade"] == "warn", said
        if "unknown" not in said["found"]:
            assert story.paid() == paid and not story.outage.hides_everything, said
        assert "unknown" not in said["found"] or not story.outage.is_tolerable, said
        for kind in story.kinds if story.outage.hides_everything else ():
            assert kind.is_named(said["found"]), (kind, said)
    await story.releases()
    assert story.paid() >= paid  # the catalog may have gained a pack


async def repair(story):
    commands = {kind.repair: [each for each in story.kinds if each.repair == kind.repair] for kind in story.kinds}
    paid = story.paid()
    async with story.during_the_outage():
        for words, kinds in commands.items():
            answer = await story.run(*words, "--yes")
            if words == Kind.repair and story.outage == Outage(1):  # the ledger gives a holder time to come back
                assert {row["state"] for row in answer.results[0]["contents"]} - {"whole"} == {"waiting"}, answer
            else:
                story.judge(answer, *kinds)
    assert story.paid() == paid
    for words in commands:
        assert not (await story.it.dds(story.it.home, *words, "--yes")).get("damaged")


async def get_all(story):
    def written():
        files = [each.read_bytes() for each in out.rglob("*") if each.is_file()]
        return [kind for kind in story.kinds if kind.content in files]

    out = story.world.root / "everything"
    paid = story.paid()
    await story.move_to_a_new_machine()
    async with story.during_the_outage():
        answer = await story.run("get --all", out)
    if story.outage.hides_everything:
        assert answer.status == exits.UNAVAILABLE, answer
        index = json.loads((out / "index.json").read_text())
        doubted = str([index["missing"], index["uncertain"]])
        story.wrong += [f"{kind}: {doubted}" for kind in story.kinds if not kind.is_named(doubted)]
    else:
        assert answer.ok and written() == story.kinds, (written(), answer)
    await story.it.dds(story.it.home, "get --all", out)
    assert written() == story.kinds and story.paid() == paid


async def restore(story):
    for kind in story.kinds:
        await kind.lose()
    await story.move_to_a_new_machine()
    async with story.during_the_outage():
        answers = {kind: await story.run(*kind.restore, "--yes") for kind in story.kinds}
    for kind, answer in answers.items():
        story.judge(answer, story.catalog if isinstance(kind, Posts | Sites) else kind)  # it has their tombstones
        if not answer.ok:
            await story.it.dds(story.it.home, *kind.restore, "--yes")
        elif sync.SYNC_HINT in answer.stderr:
            await story.it.dds(story.it.home, "catalog sync")


async def revoke(story):
    words = "key revoke laptop", "--since", await now(story.world), *story.backup, "--yes"
    story.it.home = story.me.home = story.world.new_host("new-laptop")
    async with story.during_the_outage():
        answer = await story.run(*words)
    story.judge(answer, story.catalog)  # the other kinds wait for it
    if not answer.ok:
        await story.it.dds(story.it.home, *words)


OPERATIONS = {each.__name__: each for each in (check, repair, get_all, restore, revoke)}


async def crossing(world, outage, operations):
    it, me = await begin(world, NODES)
    it.buckets.term = "1y"
    sync.NOTE_BYTES_MAX = 0  # every change of the catalog makes a pack
    story = Story(it, me, OUTAGES[outage])
    if "revoke" in operations:
        story.backup = await protect(it)
    for kind in story.kinds:
        await kind.store()
    await it.dds(it.home, "catalog sync")
    for operation in operations:
        await story.posts.store()
        await OPERATIONS[operation](story)
    assert not story.wrong, "\n".join(story.wrong)
    await wait_days(world, 16)
    await story.move_to_a_new_machine()
    for kind in story.kinds:
        assert await kind.read() == kind.content, kind


def table():
    """In a row, the operations share one protected identity. Alone, all but a revocation have an unprotected one."""
    for outage in OUTAGES:
        is_small = outage in ("one holder", "too few to read", "ledger")
        yield pytest.param(outage, [*OPERATIONS], id=f"{outage}-in a row", marks=() if is_small else pytest.mark.full)
        for operation in OPERATIONS:
            yield pytest.param(outage, [operation], id=f"{outage}-{operation}", marks=pytest.mark.full)


@pytest.mark.parametrize(("outage", "operations"), [*table()])
def test_an_outage_loses_nothing_and_is_never_taken_for_an_absence(tmp_path, operations, outage):
    play(crossing, tmp_path, outage, operations)
