"""With a planted bug that releases live data, the daily check or a restore on day 13 brings all of it back, on full nodes.

Each such mutant names its story in `undo`. The bug stays planted throughout, and the fault tester's oracle judges.
Options follow the story. shared: the catalog is on the network. restore, erased: it needs `dds restore`, with `--erased`.
renew: the name never reached the catalog, so it is restored as a version of its site, and then renewed.
unlisted: the data is neither a put nor a site. guarded: a second check stops it before anything is lost.

The stories follow the mutants' schedule: `make test-long` plays a few whose files changed lately, `make test-full` all.
"""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from dds.client.payment.executor import Executor
from dds.client.session import open_client
from dds.client.stores.catalog import sync
from dds.protocol.fingerprints import HOOKED_BYTES_MIN
from dds.storage.fragments.fragment_store import FragmentStore
from dds.wire.ledger import KnownPins, PinSegments, ReleaseSegments
from dds.wire.pins import PIN_BYTES, PINS_MAX
from harness.sim.tester import stories as tester_stories
from harness.sim.tester.buckets import Buckets
from harness.sim.tester.history import Violation
from harness.sim.tester.objects import Objects
from harness.sim.tester.payments import Payments
from harness.sim.tester.reading import Reading
from harness.sim.tester.sites import Sites
from harness.sim.tester.uploads import Uploads
from harness.sim.tester.users import LARGE_BYTES, Users, require
from harness.sim.tester.world import DAY_S
from tests.mutants import PACKAGE, Workspace, changed_files, of_files, read_list
from tests.sim.test_old_leftovers import register_without_pins
from tests.support.virtual_time import play

RELEASING = [each for each in read_list() if each.undo not in ("", "none")]
MAY_RELEASE = (  # files below src/dds
    *("client/removing", "client/buckets/upkeep", "client/buckets/packs", "client/maintenance/compaction/"),
    *("client/maintenance/tiering/", "client/objects/removal", "client/objects/settling", "client/payment/executor"),
    *("client/objects/planner", "protocol/keeping_plan"),
    *("client/payment/holds", "client/payment/put_payment", "client/sites/sites", "client/stores/", "client/uploads/"),
    *("client/write/earlier_copy", "ledger/pins", "protocol/catalog", "protocol/listings", "protocol/uploads"),
    "storage/client_state/",
)
ATTEMPTS_MAX = 4  # of a story that draws its timing or its homes
RECENT_COMMITS = 30
DUE_MUTANTS_MAX = 6


class Stories(tester_stories.Stories):
    """The fault tester's, and some that only a planted bug makes interesting."""

    buckets: Buckets

    async def share_with_stranger(self):
        (user, home), files = self._users.pick(), self._new_tree(HOOKED_BYTES_MIN)
        self._world.connect(other := self._world.new_host("stranger"))
        stranger = await self._users.add("stranger", other)
        require(await self._world.pay(stranger.account))
        old = await self._put(user, home, files, "--term", "2y")
        await self._put(stranger, other, files, "--term", "2y")
        await self._drop(user, home, old)

    async def share_with_many(self):
        """More homes pin a segment than the ledger records, and then all but the first release it."""
        user, home = self._users.pick()
        await self._put(user, home, self._new_tree(), "--term", "2y")

        async def as_other_homes():
            async with open_client(home.home) as client:
                (segment,) = client.catalog.segment_ids()
                pins = [bytes([1 + number]) * PIN_BYTES for number in range(PINS_MAX)]
                bodies = [PinSegments(pin, [KnownPins(segment, [])]) for pin in pins]
                await client.ledger().submit_many(client.network.key, [*bodies, ReleaseSegments([KnownPins(segment, pins)])])

        await self._world.embed(home, "script").call(as_other_homes())

    async def share_across_upgrade(self):
        """A second home reuses and removes what the first has stored before there were pins."""
        (user, first, second), files = await self._two_homes(), self._new_tree(HOOKED_BYTES_MIN)
        await self._put(user, first, files, "--term", "2y")

        await self._drop(user, second, await self._put(user, second, self._grown(files), "--term", "2y"))

    async def trim_partly(self):
        """The repacked object also has a segment that stays as it is."""
        (user, home), part = self._users.pick(), self._new_tree()
        old = await self._put(user, home, self._grown(part), "--term", "2y")
        await self._put(user, home, {**part, "own": self._random.randbytes(LARGE_BYTES[-1])}, "--term", "2y")
        await self._drop(user, home, old)
        await self._users.dds(home, "compact", "--purge", "--yes")

    async def pack_posts(self):
        await Objects(self._users).pack_posts()
        require(await self._world.dds(self._users.pick()[1], "renew", "--auto", "1", "--yes"))

    async def publish(self):
        await self._new_site(*self._users.pick())

    async def fill_bucket(self):
        await self.buckets.put(LARGE_BYTES[-2:])
        await self.buckets.put_small()
        await self.buckets.maintain()
        await self.buckets.stop()

    async def fill_catalog(self):
        sync.NOTE_BYTES_MAX = 0  # every change makes a pack
        await self._put(*self._users.pick(), self._new_tree(), "--term", "2y")


async def released(world, story, is_shared):
    """Play the story, stop its servers, fill the nodes and wait for 13 days."""
    users = Users(world)
    take_back = Executor.take_back
    payments = Payments(users)
    Executor.take_back = take_back  # here it is no violation
    tester_stories.STALLED = (PinSegments,) if story.endswith("elsewhere") else tester_stories.STALLED
    users.terms = ("2y",)
    if story.startswith("retire"):  # a restored name gets its own date, and not that of a dropped version
        tester_stories.LONG_TERMS = users.terms
    world.network.distance_s = 0.001
    if story.endswith("upgrade"):
        register_without_pins()
    await world.found(3)
    world.connect(home := world.new_host("owner"))
    user = await users.add("owner", home, is_backed_up=is_shared)
    await asyncio.sleep(1)
    require(await world.pay(user.account))
    uploads = Uploads(users, user)
    uploads.is_renewed = True
    stories = Stories(users, Sites(users), uploads)
    stories.buckets = Buckets(users, user, "2y")

    def unpaid():
        return [problem for each in users.all for problem in payments._unpaid(each, payments.books())]

    for _ in range(ATTEMPTS_MAX if story.startswith(("overtake", "retire")) else 1):
        await getattr(stories, story)()
        if unpaid():
            break
    if uploads._gateway is not None:
        await uploads._gateway.program.stop()
    FragmentStore.device_free_bytes = lambda store: store.config.capacity_bytes // 25
    for days in (1, 12):
        await world.leap(days * DAY_S)
    return SimpleNamespace(users=users, unpaid=unpaid, reading=Reading(users, stories.buckets, uploads))


async def read_much_later(world, it):
    await world.leap(120 * DAY_S)
    for user in it.users.all:
        await it.reading.check(user, must_succeed=True)


async def it_comes_back(world, story, *words):
    it = await released(world, story, "shared" in words)
    assert it.unpaid() or {"unlisted", "guarded"} & {*words}, "the story has released nothing that is promised"
    for user in it.users.all:
        for home in user.homes:
            await world.dds(home, "doctor")
        for each in user.promises.objects.values():
            if "restore" in words:
                require(await world.dds(user.homes[0], "restore", each.name, "--yes", *("--erased",) * ("erased" in words)))
            if "renew" in words:
                require(await world.dds(user.homes[0], "restore", each.content, "--yes"))
                require(await world.dds(user.homes[0], "renew", each.content, "--term", "2y", "--yes"))
                require(await world.dds(user.homes[0], "restore", "site-0", "--at", "1d", "--yes"))  # its newest version
    assert not it.unpaid(), it.unpaid()
    if "guarded" in words:  # while the posts' own terms last
        await it.reading.check(it.users.all[0], must_succeed=True)
    await read_much_later(world, it)


async def it_is_lost(world, story, *words):
    it = await released(world, story, "shared" in words)
    with pytest.raises(Violation):
        await read_much_later(world, it)


@pytest.fixture(scope="module")
def workspace(tmp_path_factory):
    return Workspace(tmp_path_factory.mktemp("planted"))


@pytest.fixture
def words(request, workspace, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(workspace.root))
    with workspace.planted(request.param):
        yield request.param.undo.split()


def due():
    """The names of those whose files have changed last. Without a history, every file counts as changed."""
    files = changed_files(PACKAGE, RECENT_COMMITS)
    files = list(dict.fromkeys(each.file for each in RELEASING)) if files is None else files
    alike = [replace(each, tester="") for each in RELEASING]  # here those of the fault tester take no longer
    return {each.name for each in of_files(alike, files)[:DUE_MUTANTS_MAX]}


def pytest_generate_tests(metafunc):
    """Not on import: each story's process imports this module."""
    if "words" in metafunc.fixturenames:
        names = due()
        mutants = [each for each in RELEASING if metafunc.function is not test_it_is_lost_otherwise or "unlisted" in each.undo]
        cases = [pytest.param(each, id=each.name, marks=pytest.mark.full(is_due=each.name in names)) for each in mutants]
        metafunc.parametrize("words", cases, indirect=True)


def test_it_comes_back_on_day_13(words, tmp_path):
    play(it_comes_back, tmp_path, *words)


def test_it_is_lost_otherwise(words, tmp_path):
    """The oracle of payments knows only objects and sites."""
    play(it_is_lost, tmp_path, *words)


def test_every_mutant_that_may_release_says_how_that_is_undone():
    for each in read_list():
        if "pays for 0" in each.found:
            assert each in RELEASING, f"{each.name!r} needs a story in `undo`"
        if any(file.startswith(MAY_RELEASE) for file, _, _ in each.edits):
            assert each.undo, f"{each.name!r} needs `undo`: a story, or 'none' if it releases no live data"
