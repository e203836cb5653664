"""What a gateway's first reads cost in round trips, requests and bytes."""

import asyncio
from contextlib import asynccontextmanager
from random import Random

from aiohttp.test_utils import make_mocked_request

from dds.gateway import hosting
from dds.primitives.cid import RAW, cid_of, cid_text
from dds.protocol import read_ahead_plan
from dds.storage.node_state.denylist import DenylistFile
from harness.sim.virtual import network
from tests.sim.test_small_networks import village
from tests.support.photo_archives import Traffic, write_files
from tests.support.virtual_time import play

ROUND_TRIP_S = 0.04
GOSSIP_S = 90  # until the nodes know each other, so that the gateway connects to all at its start
PAGE = "posts/7/index.html"
ASSETS = [f"{folder}/{number}.bin" for folder in ("assets/css", "assets/js", "images", "posts/7") for number in range(5)]


class Visit:
    """A stranger's gateway. Virtual time has no HTTP listener, so requests go to its handler."""

    async def start(self, world, nodes, delay_s):
        @asynccontextmanager
        async def listening(handle, *_):
            self._handle = handle
            yield 1

        hosting.listening = listening
        self._it = await village(world, nodes, with_content=False)
        await asyncio.sleep(GOSSIP_S)
        self.traffic = Traffic(world)
        self.traffic.reader.machine.delay_s = delay_s
        self._gateway = await self._it.reading._uploads.run_gateway(self.traffic.reader)
        return self

    async def put(self, paths, size_bytes):
        random = Random(len(paths))
        self.files = {path: random.randbytes(size_bytes) for path in paths}
        folder = write_files(self._it.users.write({}, "site"), self.files)
        self._content = (await self._it.dds(self._it.home, "put", folder, "--yes"))["content"]
        await asyncio.sleep(5)
        self.traffic.reset()

    async def get(self, path, content=None):
        request = make_mocked_request("GET", f"/{path}", {"Host": f"{content or self._content}.ipfs.localhost"})
        return await self._gateway.program.call(self._handle(request.clone(remote="127.0.0.1")))

    async def read(self, paths, at_once=1):
        async def connection(waiting):
            for path in waiting:
                assert (await self.get(path)).body == self.files[path]

        await asyncio.gather(*map(connection, [iter(paths)] * at_once))

    @property
    def reads(self):
        return sum(path.startswith("/v1/fragments") for path in self.traffic.requests)


async def cold_pages(world):
    network.JITTER = 0
    network.BYTES_PER_S = 1e12
    visit = await Visit().start(world, 8, ROUND_TRIP_S / 2 - network.REGION_DELAY_S)
    trips = {}
    for posts, at_once in (10, 6), (11, 20), (200, 6), (201, 20):
        await visit.put([*ASSETS, *(f"posts/{number}/index.html" for number in range(posts))], 20_000)
        began_s = world.scheduler.now_s
        await visit.read([PAGE])
        await visit.read(ASSETS, at_once)
        trips[posts] = round((world.scheduler.now_s - began_s) / ROUND_TRIP_S)
    assert 3 <= min(trips.values()) <= max(trips.values()) <= 6, trips


def test_a_cold_page_with_20_assets_loads_within_six_round_trips(tmp_path):
    play(cold_pages, tmp_path)


async def guesses(world):
    read_ahead_plan.UNUSED_BYTES_MAX = 600_000
    visit = await Visit().start(world, 4, 0)
    paths = [f"{number:03}.bin" for number in range(600)]
    await visit.put(paths, 8000)
    await visit.read(paths[:2])
    visit.traffic.reset()

    unasked, refused = (cid_text(cid_of(visit.files[path], RAW)) for path in paths[2:4])
    cached = [each.name for each in visit.traffic.reader.home.cache_dir.rglob("baf*")]
    assert cached and unasked not in cached
    DenylistFile.of_home(visit.traffic.reader.home).add([refused])
    assert [(await visit.get(path)).status for path in paths[2:5]] == [200, 410, 200]
    assert (await visit.get("", refused)).status == 410
    assert visit.reads == 0

    await visit.read(paths[5:100])
    assert visit.reads <= 4

    visit.traffic.reset()
    await visit.read(lone := paths[160::20])
    assert visit.traffic.received_bytes < 1.1 * 8000 * len(lone)

    visit.traffic.reset()
    await visit.read(baits := paths[161::20])
    assert visit.traffic.received_bytes < 1.35 * 8000 * len(baits) + read_ahead_plan.UNUSED_BYTES_MAX


def test_neighbours_save_requests_within_an_allowance_and_obey_the_denylist(tmp_path):
    play(guesses, tmp_path)
