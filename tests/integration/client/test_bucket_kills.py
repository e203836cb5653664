"""The writer of a store of buckets is killed before each step of each kind of change. Nothing acknowledged is ever lost.

After each kill a snapshot by the key alone must show the state before the change or after it, with every pack paid for. Then
the killed home takes over again, and is killed one step later. Now and then a whole recovery comes between, with a checkpoint
and a round of upkeep: by the same home, or by a new one with the key. All packs take the same steps in the home's catalog, so
each kind of those is fatal only once. With DDS_THOROUGH=1 all are, and both recoveries follow each, which takes minutes.
"""

from __future__ import annotations

import asyncio
import random
import shutil
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager, closing
from dataclasses import dataclass, field
from itertools import count, cycle
from pathlib import Path

import pytest

from dds.client.buckets import layers
from dds.client.buckets.bodies import Body
from dds.client.buckets.store import Store, open_store
from dds.client.buckets.upkeep import Upkeep
from dds.client.discovery.resolver import Resolver
from dds.client.results import PutOptions
from dds.client.session import ClientSession, open_client
from dds.primitives.cid import CID
from dds.primitives.ids import SegmentID
from dds.primitives.units import KIB
from dds.protocol.buckets.compaction import packs_to_compact
from dds.storage.homes.home import Home
from tests.support.effort import IS_THOROUGH
from tests.support.ledger.ledger_desk import CREATOR
from tests.support.network.killing import Step, Victim
from tests.support.network.node_sites import home_of
from tests.support.network.paid_network import PaidNetwork, paid_network

KILLS_PER_RECOVERY = 1 if IS_THOROUGH else 16
ROOM_BYTES = 256 * KIB
SMALL_BYTES, LARGE_BYTES = 1000, 17 * KIB  # for the log, and for a pack of its own
OPTIONS = PutOptions(class_name="custom", k=1, m=1)
STATEMENTS = ("INSERT", "REPLACE", "UPDATE", "DELETE FROM")
SCRATCH_TABLES = (" rows", " bodies")  # of the index's copy, a file without a name

State = dict[str, bytes]  # objects, and the parts of uploads as KEY#NUMBER


async def state_of(store: Store) -> State:
    found = {key: b"".join([chunk async for chunk in store.read(each)]) for key, each in store.list("media").items}
    for upload in store.uploads("media").items:
        found[f"{upload.key}#0"] = b""
        for part in store.parts("media", upload.key, upload.id).items:
            found[f"{upload.key}#{part.number}"] = b"".join([chunk async for chunk in store.read(part)])
    return found


@dataclass
class Writer:
    paid: PaidNetwork
    checker: ClientSession  # has the key, and never writes
    acknowledged: State = field(default_factory=dict)
    in_doubt: State = field(default_factory=dict)  # with the change that is under way
    victim: Victim | None = None
    is_at_risk: bool = False
    spared: set[str] = field(default_factory=set)  # kinds of steps
    home: Home = field(init=False)
    _segments: dict[bytes, list[SegmentID]] = field(default_factory=dict)  # by pack
    _numbers: count[int] = field(default_factory=count)

    def new_home(self) -> Home:
        return home_of(self._new_path(), self.paid.nodes, CREATOR, self.paid.desk.home.client_config().ledger)

    def _new_path(self) -> Path:
        return self.paid.directory / f"home-{next(self._numbers)}"

    @asynccontextmanager
    async def opened(self) -> AsyncIterator[Store]:
        async with open_client(self.home) as client, open_store(client, options=OPTIONS, room_bytes=ROOM_BYTES) as store:
            yield store

    async def change(self, work: Awaitable[object], new: State, *gone: str) -> None:
        if self._is_alive():
            self.in_doubt = {key: data for key, data in self.acknowledged.items() if key not in gone} | new
        await work
        if self._is_alive():
            self.acknowledged = self.in_doubt

    def _is_alive(self) -> bool:
        return self.victim is None or not self.victim.is_dead

    async def body(self, store: Store, size: int) -> tuple[Body, bytes]:
        data = random.Random(next(self._numbers)).randbytes(size)

        async def chunks() -> AsyncIterator[bytes]:
            yield data

        return await store.receive(chunks()), data

    async def put(self, store: Store, key: str, size: int) -> None:
        body, data = await self.body(store, size)
        await self.change(store.put("media", key, body), {key: data})

    async def live(self, story: Story, killed: set[Step]) -> Step | None:
        """Take over and go through the story, up to its first step that is not among `killed`. Returns that step."""
        counts, fatal = Counter[str](), list[Step]()
        self.is_at_risk = story is take_over

        def is_fatal(step: Step) -> bool:
            if not self.is_at_risk or step.what.endswith(SCRATCH_TABLES) or step.what in self.spared:
                return False
            counts[step.what] += 1
            if (own := Step(step.what, counts[step.what])) not in killed:
                fatal.append(own)
            return bool(fatal)

        async def work() -> None:
            async with self.opened() as store:
                self.settle(await state_of(store) if self.in_doubt != self.acknowledged else self.acknowledged)
                await story(self, store)
                self.is_at_risk = False

        self.victim = Victim(self.home.root, remains := self._new_path(), is_fatal)
        await self.victim.run(work())
        shutil.rmtree(self.home.root)
        self.home, self.victim = Home.open(remains), None
        return fatal[0] if fatal else None

    def settle(self, found: State) -> None:
        """A new writer decides the change that was in doubt, for good."""
        assert found in (self.acknowledged, self.in_doubt)
        self.acknowledged = self.in_doubt = found

    async def check_snapshot(self) -> None:
        async with open_store(self.checker, room_bytes=ROOM_BYTES, read_only=True) as store:
            assert await state_of(store) in (self.acknowledged, self.in_doubt)
            assert await self._paid(store) >= needed_by(store)

    async def recover(self, *, has_disk: bool) -> None:
        """Afterwards no pack that the index or the home knows is paid for in vain."""
        self.home = self.home if has_disk else self.new_home()
        async with self.opened() as store:
            self.settle(await state_of(store))
            await store.maintain()
            assert not store.status().warnings and await state_of(store) == self.acknowledged
            assert await self._paid(store) == needed_by(store) == await store._packs.listed()

    async def _paid(self, store: Store) -> set[bytes]:
        """Of all packs that were ever in the index, those that nodes must keep: here they delete nothing by themselves."""
        for content in needed_by(store) - self._segments.keys():
            with closing(Resolver(self.checker.network)) as resolver:
                async with aclosing(resolver.manifests(CID(content))) as manifests:
                    self._segments[content] = [row.segment_id for row in (await anext(manifests)).manifest.body.segments]
        return {
            content
            for content, segments in self._segments.items()
            if all(
                any(entry.end_epoch > 2 and not entry.has_notice for entry in self.paid.segment(each).sponsors)
                for each in segments
            )
        }


def needed_by(store: Store) -> set[bytes]:
    return {piece.pack for _, piece in store.pieces() if piece.pack} | {layer.content for layer in store._journal.root.layers}


Story = Callable[[Writer, Store], Awaitable[None]]  # prepares, and then sets `is_at_risk`


async def take_over(_writer: Writer, _store: Store) -> None:
    pass


async def put_and_overwrite(writer: Writer, store: Store) -> None:
    writer.is_at_risk = True
    await writer.put(store, "photo", SMALL_BYTES)
    await writer.put(store, "photo", LARGE_BYTES)


async def copy_and_delete(writer: Writer, store: Store) -> None:
    if "original" not in writer.acknowledged:
        await writer.put(store, "original", SMALL_BYTES)
    writer.is_at_risk = True
    await writer.change(
        store.copy(store.head("media", "original"), "media", "copy", {}), {"copy": writer.acknowledged["original"]}
    )
    await writer.change(store.delete("media", ["original", "photo"]), {}, "original", "photo")


async def upload_in_parts(writer: Writer, store: Store) -> None:
    """A large part takes the steps of a large put."""
    for upload in store.uploads("media").items:
        await writer.change(store.abort_upload("media", "film", upload.id), {}, "film#0", "film#1")
    writer.is_at_risk = True
    await writer.change(store.create_upload("media", "film"), {"film#0": b""})
    (upload,), (body, data) = store.uploads("media").items, await writer.body(store, SMALL_BYTES)
    await writer.change(store.put_part("media", "film", upload.id, 1, body), {"film#1": data})
    completion = store.complete_upload("media", "film", upload.id, [(1, body.md5.hex())])
    await writer.change(completion, {"film": data}, "film#0", "film#1")


async def checkpoint(writer: Writer, store: Store) -> None:
    await writer.put(store, "post", SMALL_BYTES)
    writer.is_at_risk = True
    await store._checkpoints.make()


async def compact(writer: Writer, store: Store) -> None:
    if not packs_to_compact(store.packs(), 1):
        await writer.put(store, "stays", SMALL_BYTES)
        await writer.put(store, "goes", SMALL_BYTES)
        await store._checkpoints.make()
        await writer.change(store.delete("media", ["goes"]), {}, "goes")
    writer.is_at_risk = True
    await store._upkeep._compact()


async def release(writer: Writer, store: Store) -> None:
    await store._upkeep._release()
    await writer.put(store, "brief", LARGE_BYTES)
    await writer.change(store.delete("media", ["brief"]), {}, "brief")
    writer.is_at_risk = True
    await store._upkeep._release()


STORIES: dict[Story, set[str]] = {  # with some kinds of steps that it must be killed at
    put_and_overwrite: {"log batch", "POST /v1/commit/paid", "POST /v1/ledger/txs"},
    take_over: {"log fence", "log mark"},
    copy_and_delete: {"log batch"},
    upload_in_parts: {"log batch"},
    checkpoint: {"log batch", "log mark", "POST /v1/commit/paid"},
    compact: {"log batch", "POST /v1/commit/paid"},
    release: {"log batch", "POST /v1/ledger/txs"},
}


async def test_no_kill_loses_or_stops_paying_for_what_was_acknowledged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Upkeep, "run", lambda _: asyncio.sleep(0))  # its steps come in stories of their own
    monkeypatch.setattr(layers, "packs_kept", lambda *_: 0)  # each checkpoint takes the same steps
    async with paid_network(tmp_path, 3) as paid:
        key_only = home_of(tmp_path / "checker", paid.nodes, CREATOR, paid.desk.home.client_config().ledger)
        async with open_client(key_only) as checker:
            writer, kills = Writer(paid, checker), count(1)
            writer.home = writer.new_home()
            async with writer.opened() as store:
                await store.create_bucket("media")
            for disks in [cycle([True]), cycle([False])] if IS_THOROUGH else [cycle([True, False])]:
                for story, kinds in STORIES.items():
                    killed = set[Step]()
                    while (step := await writer.live(story, killed)) is not None:
                        print(story.__name__, step)  # shown if the test fails
                        killed.add(step)
                        if not IS_THOROUGH and step.what.startswith(STATEMENTS):
                            writer.spared.add(step.what)
                        await writer.check_snapshot()
                        if not next(kills) % KILLS_PER_RECOVERY:
                            await writer.recover(has_disk=next(disks))
                    assert {step.what for step in killed} >= kinds
            await writer.recover(has_disk=False)
