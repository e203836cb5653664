"""What a download costs that is killed and resumed, on the real programs in virtual time."""

import asyncio
from collections import Counter

import pytest

from dds.client.payment.channels import ask_terms
from dds.client.session import open_client
from dds.node.reads.meter import PaidMeter
from dds.primitives.ids import id_text
from dds.primitives.units import MIB
from dds.wire.api import READ_PATH, ReadItem, ReadRequest
from dds.wire.codec import decode, encode
from dds.wire.retrieval import RECENT_PATH, RecentReads
from tests.sim.test_node_names import node_id
from tests.sim.test_read_quotes import FILM, archive
from tests.support.virtual_time import play

LOOKUP_BYTES = 20_000  # that each run reads again: the segment's index and the root block
TABLE_BYTES = LOOKUP_BYTES + MIB  # of a private object, also the last chunk, which has its table


async def killed_and_resumed(world, kind, kills):
    charged = Counter()
    served = PaidMeter.served
    reached = asyncio.Event()
    due_bytes = 0

    def counting(meter, request, byte_count):
        charged[request.peer] += byte_count
        served(meter, request, byte_count)
        if due_bytes and charged[request.peer] >= due_bytes:
            reached.set()

    async def download(name, kills):
        nonlocal due_bytes
        world.connect(reader := world.new_host(name))
        key = reader.home.identity().public
        assert (await world.pay(id_text(key))).ok
        out = world.root / f"{name}.out"
        words = link, "-o", out, "--yes"
        for number in range(1, kills + 1):
            due_bytes = max(charged[key] + 1, len(FILM) * number // (kills + 1))
            reached.clear()
            program = world.launch(reader, "get", *words)
            await reached.wait()
            assert (await world.finish(program, 0)).status is None
        due_bytes = 0
        await it.dds(reader, "get", *words)
        assert (b"".join(each.read_bytes() for each in sorted(out.iterdir())) if out.is_dir() else out.read_bytes()) == wanted
        return charged[key]

    PaidMeter.served = counting
    it = await archive(world)
    link = it.film
    wanted = FILM
    if kind == "directory":
        files = {f"{at:09}": FILM[at : at + 500_000] for at in range(0, len(FILM), 500_000)}
        link = (await it.dds(it.home, "put", it.users.write(files, "album"), "--yes"))["content"]
    elif kind == "private":
        link = (await it.dds(it.home, "put", it.users.write({"": FILM}, "diary"), "--private", "--yes"))["link"]
    elif kind == "coded":
        film = it.users.write({"": (wanted := FILM[::-1])}, "coded")
        link = (await it.dds(it.home, "put", film, "--class", "custom", "-k", 2, "-m", 2, "--yes"))["content"]
    once = await download("patient", 0)
    resumed = await download("killed", kills)
    assert len(FILM) <= resumed <= once + kills * (TABLE_BYTES if kind == "private" else LOOKUP_BYTES), (resumed, once)


@pytest.mark.parametrize(("kind", "kills"), [("file", 1), ("file", 3), ("directory", 2), ("private", 2), ("coded", 2)])
def test_a_killed_download_pays_for_each_byte_once(tmp_path, kind, kills):
    play(killed_and_resumed, tmp_path, kind, kills)


async def asking_again(world):
    async def run():
        async with open_client(it.home.home) as session:
            client = session.network.client

            async def cost(query, offset):
                before = (await ask_terms(client, node)).read_bytes
                body = encode(ReadRequest([ReadItem(root, offset, 1000)]))
                reply = await client.post(node, READ_PATH + query, body, max_bytes=MIB, timeout_s=5)
                return (await ask_terms(client, node)).read_bytes - before - (len(reply) - 1000)

            for node in map(node_id, world.nodes):
                if items := decode(await client.get(node, RECENT_PATH, max_bytes=MIB, timeout_s=5), RecentReads).items:
                    root = items[0]  # only its end, the segment's index, was sent
                    break
            return [await cost(*each) for each in (("?resumed", 0), ("", 0), ("?resumed", 0), ("?resumed", 600))]

    it = await archive(world)
    await it.dds(it.home, *it.get, "--range", "0-99999")
    assert await world.embed(it.home, "script").call(run()) == [1000, 1000, 0, 600]


def test_only_marked_requests_for_bytes_that_were_sent_are_free(tmp_path):
    play(asking_again, tmp_path)
