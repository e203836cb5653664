"""Erasures: a day later nobody serves the object, and after the stated date no disk has its bytes.

The erased bytes are new and stay outside the oracle, so that no other step stores them again. Their neighbours are ordinary
promises. `Objects` erases bytes from the common pool too, and the oracle then checks that nothing else is lost.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from dds.client.discovery.annotations import manifests_at
from dds.client.read.opened import open_ref
from dds.client.session import open_client
from dds.client.transfer.manifest import takes_manifest
from dds.gateway.hosting import Hosted
from dds.ledger.params import Params
from dds.primitives.cid import CID, cid_of, cid_text, parse_cid
from dds.primitives.errors import DDSError
from dds.primitives.hashing import sha256
from dds.primitives.ids import NodeID, PublisherID
from dds.protocol.erasure import REWRITE_MS, gone_by_ms
from dds.storage.fragments.manifest_order import named_segments
from dds.storage.homes.home import NodeConfig, private_directory, write_node_config
from dds.storage.homes.keyfile import load_or_create_key
from dds.wire.codec import encode
from dds.wire.retrieval import EDGE_REPLY_BYTES_MAX, EdgeReadRequest
from dds.wire.withdrawals import withdrawal_of
from harness.sim.tester.faults import Faults
from harness.sim.tester.history import Violation
from harness.sim.tester.objects import Objects
from harness.sim.tester.uploads import KEYS, Uploads, _Gateway
from harness.sim.tester.users import LARGE_BYTES, UNSYNCHRONIZED, User, Users
from harness.sim.tester.world import DAY_S, HOUR_S, NETWORK, PORT, Host

ERASURES: Final = {
    "objects": ("erase_file", "erase_and_put"),
    "posts": ("erase_post", "erase_packed"),
    "uploads": ("erase_upload",),
}
SAMPLES: Final = 8  # of an object's bytes, since a fragment has only some of them
SAMPLE_BYTES: Final = 24
POST_BYTES: Final = 2000
WORK_S: Final = 20.0  # for a sweep, a repack or a relay after a leap


@dataclass(frozen=True, slots=True)
class _Erased:
    user: User
    content: CID
    data: bytes
    gone_by_ms: int
    purge: tuple[Host, int] | None = None  # the date holds if a program runs in this home by this time


class Erasures(Objects):
    """Each story runs alone, but during whatever faults there are. Call `check` when those have ended."""

    def __init__(self, users: Users, faults: Faults, uploads: Uploads) -> None:
        super().__init__(users)
        self._faults, self._uploads, self._erased = faults, uploads, list[_Erased]()
        self._caches: list[Host] = []  # an edge and a stranger's gateway
        self._gateway: _Gateway | None = None

    @property
    def has_run(self) -> bool:
        return bool(self._erased)

    async def erase_file(self) -> None:
        (user, home), data = self._users.pick(), self._random.randbytes(self._random.choice(LARGE_BYTES))
        options = self._random.choice(((), ("--index",), ("--sealed",)))
        answer = await self._users.dds(home, "put", self._users.write({"": data}, "secret"), *options, "--term", "1y", "--yes")
        if answer.ok:
            await self.erase(user, home, parse_cid(answer.results[0]["content"]), data)

    async def erase_post(self, *, is_packed: bool = False) -> None:
        (user, home), data = self._users.pick(), self._random.randbytes(POST_BYTES)
        answer = await self._users.dds(home, "put", self._users.write({"": data}, "secret"), "--append-log", "--yes")
        for _ in range(3):
            await self._put(user, home, {"": self._random.randbytes(POST_BYTES)}, "--append-log")
        if is_packed:
            await self._users.dds(home, "compact", "--yes")
        if answer.ok:
            await self.erase(user, home, cid_of(data), data)

    async def erase_packed(self) -> None:
        await self.erase_post(is_packed=True)

    async def erase_and_put(self) -> None:
        """The second put must outlast the first one's withdrawal, another owner's erasure, and a stranger's attempt."""
        (user, home), files = self._users.pick(), {"": self._random.randbytes(LARGE_BYTES[0])}
        if (first := await self._put(user, home, files)).content:
            await self._remove(user, home, first, erases=True)
        await self._put(user, self._random.choice(user.homes), files, "--term", self._users.term())
        for other in self._users.all:
            if other is not user and (same := await self._put(other, other.homes[0], files)).content:
                await self._remove(other, other.homes[0], same, erases=True)
        forger = self._world.embed(self._world.founder, "forger")
        with suppress(DDSError):
            await forger.call(_forge(self._world.founder, cid_of(files[""])))
        forger.process.end()

    async def erase_upload(self) -> None:
        """A user deletes a blob from a pack, or the operator takes it down."""
        user, uploads = self._users.all[0], self._uploads
        blobs = [self._random.randbytes(self._random.choice((POST_BYTES, LARGE_BYTES[0]))) for _ in range(4)]
        await asyncio.gather(*(uploads.upload_blob(KEYS[0], each) for each in blobs))
        digest, promised = sha256(data := blobs[-1]).hex(), user.promises.uploads
        await self._cache(cid_of(data))
        is_deleted = await (
            uploads.take_down(digest) if self._random.random() < 1 / 2 else uploads.delete_blob(KEYS[0], digest)
        )
        del promised.blobs[digest], promised.owners[KEYS[0], digest]
        if is_deleted and await uploads.sweep_fully():
            self._note(_Erased(user, cid_of(data), data, gone_by_ms(self._world.now_ms(), Params().grace_ms)))

    async def erase(self, user: User, home: Host, content: CID, data: bytes) -> None:
        await self._cache(content)
        if self._random.random() < 1 / 3:
            await self._faults.outage()
        if self._random.random() < 1 / 4:
            await self._remove_plainly(home, content)
        answer = await self._users.dds(home, "rm", cid_text(content), "--erase", "--yes")
        if answer.ok and (date_ms := answer.results[0]["gone_by_ms"]):
            by_ms = answer.results[0]["purge_by_ms"]
            self._note(_Erased(user, content, data, date_ms, (home, by_ms) if by_ms else None))
            if UNSYNCHRONIZED in answer.stderr:
                del user.promises.erasures[cid_text(content)]

    async def _remove_plainly(self, home: Host, content: CID) -> None:
        calm = self._users.calm()
        answer = await self._users.dds(home, "rm", cid_text(content), "--yes")
        if not (answer.ok and self._users.stayed(calm)):
            return
        result = answer.results[0]  # Python has none, and only warns
        if not (result["still_readable"] if result else "readable" in answer.stderr):
            if "did not answer" not in answer.stderr and await self._is_served_by_holders(content):
                raise Violation(f"after its removal, {cid_text(content)} is served by the nodes")
            self._world.history.counts["removals checked"] += 1

    async def _is_served_by_holders(self, content: CID) -> bool:
        """An ordinary read may come from an edge's cache, which has a day to notice; `check` holds it to that."""

        async def ask() -> None:
            async with open_client(self._world.founder.home) as client, client.reading(content) as (handle, _):
                await handle.confirm()

        reader = self._world.embed(self._world.founder, "reader")
        try:
            await reader.call(ask())
        except DDSError:
            return False
        finally:
            reader.process.end()
        return True

    def _note(self, erased: _Erased) -> None:
        self._erased.append(erased)
        erased.user.promises.erasures[cid_text(erased.content)] = self._world.now_ms()

    # -- readers ------------------------------------------------------------------------------------------------------------

    async def _cache(self, content: CID) -> None:
        world = self._world
        if not self._caches:
            edge, home = self._caches = [world.new_host("edge"), world.new_host("public-gateway")]
            for host in self._caches:
                world.connect(host)
            load_or_create_key(private_directory(edge.home.node.root) / edge.home.node.key_file.name)
            settings, region = edge.home.client_config(), edge.machine.region
            config = NodeConfig(
                edge.name, NETWORK, host=edge.machine.ip, port=PORT, dht_port=PORT, roles=("ecn",), region=region
            )
            write_node_config(
                edge.home.node.config_file, replace(config, bootstrap=settings.bootstrap, dht_bootstrap=settings.dht_bootstrap)
            )
            await world.start(edge).started()
            self._gateway = await self._uploads.run_gateway(home)
        await self._servers(content)
        await asyncio.sleep(WORK_S / 4)  # the edge fetches in the background
        for server in await self._servers(content):
            world.history.counts[f"served by {server} before an erasure"] += 1

    async def _servers(self, content: CID) -> list[str]:
        """Return who serves it."""
        found, reader = list[str](), self._world.embed(self._world.founder, "reader")
        with suppress(DDSError):
            if self._gateway is not None:
                await self._gateway.program.call(_read_through(self._gateway.hosted, content))
                found.append("a gateway")
        with suppress(DDSError):
            await reader.call(self._ask_nodes(content, found))
        reader.process.end()
        return found

    async def _ask_nodes(self, content: CID, found: list[str]) -> None:
        edge = NodeID(load_or_create_key(self._caches[0].home.node.key_file).public)
        async with open_client(self._world.founder.home) as client:
            with suppress(DDSError):
                asked = encode(EdgeReadRequest(content, [content]))
                reply = await client.network.client.post(
                    edge, "/v1/edge/read", asked, max_bytes=EDGE_REPLY_BYTES_MAX, timeout_s=WORK_S
                )
                found += ["an edge"] * (len(reply) > SAMPLE_BYTES)
            await client.block(content)
            found.append("the nodes")

    async def check(self) -> None:
        """A restored disk or ledger brings back what it had, and after an interruption a segment may stay paid for."""
        world, erased = self._world, [each for each in self._erased if not each.user.has_lost_records]
        erased = [
            each for each in erased if cid_text(each.content) in each.user.promises.erasures or not each.user.root_options
        ]
        if not erased or self._faults.damaged or self._faults.rollbacks:
            return
        world.history.note("a day passes after the erasures")
        for hours in (1, 1, 1, 9, 12):  # readers keep the caches warm
            await world.leap(hours * HOUR_S)
            await asyncio.sleep(WORK_S / 4)
            servers = {each.content: await self._servers(each.content) for each in erased}
        for content, who in servers.items():
            world.history.counts["erasures checked"] += 1
            if who:
                raise Violation(f"a day after its erasure, {cid_text(content)} is served by {' and '.join(who)}")
        is_on_time = not any(len(each) > 24 for each in world.skipped_epochs) and await self._uploads.purge_fully()
        searched = [each for each in erased if is_on_time and each.user.is_tidy]
        await self._purge_at_last(searched)
        for each in searched:
            await self._check_disks(each)

    async def _purge_at_last(self, erased: list[_Erased]) -> None:
        """Do no more than the results ask for: one command in each home, as late as they allow."""
        world, asked = self._world, [each.purge for each in erased if each.purge]
        while asked and (left_s := (min(by_ms for _, by_ms in asked) - world.now_ms()) / 1000) > HOUR_S:
            await world.leap(min(left_s - HOUR_S / 2, DAY_S))
        for home in dict.fromkeys(home for home, _ in asked):
            await world.dds(home, "list")

    async def _check_disks(self, erased: _Erased) -> None:
        world, data = self._world, erased.data
        while (left_s := (erased.gone_by_ms - world.now_ms()) / 1000) > 0:
            await world.leap(left_s - DAY_S if 2 * DAY_S < left_s < REWRITE_MS / 1000 - DAY_S else min(left_s, DAY_S))
        samples = [data[at : at + SAMPLE_BYTES] for at in range(0, len(data) - SAMPLE_BYTES, len(data) // SAMPLES)]
        hosts = [*(each for each in world.nodes if each.is_up), *self._caches, *erased.user.homes]
        for path in (path for host in hosts for path in sorted(host.machine.disk.rglob("*")) if path.is_file()):
            if any(map(path.read_bytes().__contains__, samples)):
                raise Violation(
                    f"after the stated date, {path.relative_to(world.root)} has bytes of {cid_text(erased.content)}"
                )
        world.history.counts["disks searched for erased bytes"] += len(hosts)


async def _read_through(hosted: Hosted, content: CID) -> None:
    assert hosted.contents is not None
    async with hosted.contents.reading(content) as (held, ref):
        await (await open_ref(held, ref, "")).read()


async def _forge(host: Host, content: CID) -> None:
    """Sign a withdrawal of others' manifests."""
    async with open_client(host.home) as client:
        network = client.network
        for manifest in (await manifests_at(network, content, nodes := list(network.storing_nodes()))).values():
            forged = replace(withdrawal_of(manifest, named_segments(manifest)), publisher=PublisherID(network.key.public))
            await asyncio.gather(*(takes_manifest(network, node, forged.sign(network.key, network.name)) for node in nodes))
