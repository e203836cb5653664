"""The packs that hold a bucket store's pieces and index layers. stores/packs.py stores and pays for them.

The home's catalog lists each as `bucket/NAME/STORE-TURN`, or a layer as `bucket/NAME/STORE-index/STORE-TURN`, so one that
never got into the index is found and released.
Source: docs/spec/buckets.md, "Pieces and packs".
"""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import AsyncGenerator, Collection, Iterator, Mapping
from contextlib import aclosing, contextmanager
from dataclasses import replace
from enum import Enum, auto
from typing import Final, Self
from weakref import WeakSet

from msgspec.structs import replace as replace_fields

from dds import platforms
from dds.client.maintenance.tiering.upgrade import Upgrader
from dds.client.objects.paid import paid_ends
from dds.client.results import PutOptions
from dds.client.session import ClientSession
from dds.client.stores.packs import InternalPacks
from dds.content.block import Block, Ref
from dds.content.builder import FileBuilder, PostOrder, Sink
from dds.ledger_client.outage import surviving_outages
from dds.primitives.cid import CID, RAW, codec_of
from dds.primitives.errors import (
    InputError,
    InsufficientBalance,
    LedgerRefused,
    NotEnoughFragments,
    NotFoundError,
    UnavailableError,
)
from dds.primitives.units import CHUNK_BYTES, MIB
from dds.protocol.buckets.errors import REPAIR_HINT, OutOfMoney
from dds.protocol.references import INDEX_MARK, Reference, Role
from dds.storage.client_state.catalog import ContentNote
from dds.storage.client_state.sync_state import SyncState
from dds.storage.disk.fileops import disk_errors
from dds.storage.trees.source_types import BuiltTree
from dds.wire.buckets import CATALOG_PREFIX, Pack, Piece, Root
from dds.wire.catalog import Entry

LARGE_PACK_BYTES: Final = 4 * MIB
LARGE_PUTS_MAX: Final = 2  # at once, which bounds memory
SMALL_PUTS_MAX: Final = 16
NO_MONEY: Final = ("insufficient-balance", "insufficient-escrow")  # refusals of the ledger
UNPAID_TERMS: Final = ("ended", "unregistered")


class Health(Enum):
    GOOD = auto()
    UNPAID = auto()  # readable, but it cannot be renewed
    LOST = auto()


class Draft:
    """A new pack, spooled to an unnamed file and then stored. It is not released while this object is referenced."""

    def __init__(self, client: ClientSession) -> None:
        self._doing = f"writing to {client.home.spool_dir}"
        with disk_errors(self._doing):
            self._file = tempfile.TemporaryFile(dir=client.home.spool_dir)  # noqa: SIM115 - closed by __exit__
        self._ends: list[int] = []  # end offsets of the blocks from `add_block`
        self.size, self.content = 0, b""
        self.places: list[tuple[bytes, int]] = []  # CID and position of each block, once it is stored
        self.directory: tuple[int, int] | None = None  # offset and size, if it is a sorted layer

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self._file.close()

    def write(self, data: bytes) -> None:
        with disk_errors(self._doing):
            self._file.write(data)
        self.size += len(data)

    def add_block(self, data: bytes) -> None:
        """Add at least one byte as a block that can be read alone. More than CHUNK_BYTES take several blocks."""
        self.write(data)
        self._ends.append(self.size)

    @property
    def leaves_max(self) -> int:
        return len(self._ends) + self.size // CHUNK_BYTES + 1

    def replay(self, sink: Sink) -> BuiltTree:
        def placing(block: Block, position: int) -> None:
            if codec_of(block.cid) == RAW:
                self.places.append((block.cid, position))
            sink(block, position)

        builder, at, self.places = FileBuilder(PostOrder(placing)), 0, []
        with disk_errors(self._doing):
            self._file.flush()
            for end in [*self._ends, self.size]:
                while at < end:
                    chunk = platforms.pread(self._file.fileno(), min(CHUNK_BYTES, end - at), at)
                    builder.add(chunk)
                    at += len(chunk)
        root = builder.finish()
        self.content = root.cid
        return BuiltTree(root, 1, 0, 0, root.filesize)


class BucketPacks:
    def __init__(self, client: ClientSession, name: str, options: PutOptions) -> None:
        self._client, self._name = client, name
        self.options = replace(options, ack="all", dedup="off", private=False, key_of=None)
        self.writer = Root()  # its store and turn; set before the first pack is stored
        self._internal = InternalPacks(client.network, client.catalog, client.storing)
        self._drafts: WeakSet[Draft] = WeakSet()
        self._large, self._small = asyncio.Semaphore(LARGE_PUTS_MAX), asyncio.Semaphore(SMALL_PUTS_MAX)

    def draft(self) -> Draft:
        draft = Draft(self._client)
        self._drafts.add(draft)
        return draft

    def give_up(self, drafts: Collection[Draft]) -> None:
        self._drafts -= set(drafts)

    def drafted(self) -> set[bytes]:
        return {draft.content for draft in self._drafts}

    async def store(
        self, draft: Draft, until_ms: int = 0, *, is_urgent: bool = False, is_layer: bool = False, is_part: bool = False
    ) -> Pack:
        """Store a draft, paid at least until `until_ms`. With `is_urgent` it does not queue behind large packs.
        `is_part`: of an upload that may yet fail; call `finish` before an object names it.

        Raises:
            OutOfMoney. As `ClientSession.put`.
        """
        name = self._own_name(is_layer=is_layer)
        role = Role.INDEX if is_layer else Role.PACK

        async def put(options: PutOptions) -> bool:
            options = replace(options, until_ms_min=until_ms, role=role, owner=self._name, is_part=is_part)
            await self._internal.store(name, draft, draft.size, options, draft.leaves_max)
            return options.usual is not None

        async with self._small if is_urgent or draft.size < LARGE_PACK_BYTES else self._large:
            with paying():
                is_narrow = await self._client.storing.in_a_hurry(name, draft.size, self.options, put)
        catalog, content = self._client.catalog, CID(draft.content)
        if not is_layer:
            await self._client.allow_moves(content)
        note, tier = await asyncio.to_thread(lambda: (catalog.content(content), catalog.tier(content)))
        assert note is not None
        entry = Entry(name, note.size_bytes, note.class_name, note.kind, note.put_ms, tier=(tier.k, tier.m, *(None,) * 4))
        return Pack(draft.size, draft.size, entry, is_narrow)

    async def finish(self, contents: Collection[bytes]) -> None:
        """See `InternalPacks.finish`."""
        await self._internal.finish([*map(CID, contents)])

    async def end_ms(self, contents: Collection[bytes]) -> int:
        """See `InternalPacks.end_ms`."""
        return await self._internal.end_ms([*map(CID, contents)])

    async def endowed(self, contents: Collection[bytes]) -> set[CID]:
        return await self._internal.endowed([*map(CID, contents)])

    async def can_widen(self) -> bool:
        """Whether a pack would have its full width now."""
        choice = await self._client.storing.choose_in_a_hurry(self._own_name(), LARGE_PACK_BYTES, self.options)
        return choice.options.usual is None and not choice.lacks_nodes

    async def refit_logs(self) -> None:
        """See `Upgrader.refit_logs`."""
        client = self._client
        if (ledger := client.network.configured_ledger()) is not None:
            await Upgrader(client.network, client.catalog, client.home, ledger).refit_logs()

    async def block(self, piece: Piece) -> bytes:
        with _with_repair_hint():
            async with self._client.reading(CID(piece.pack)) as (held, _):
                return (await held.fetch([Ref(CID(piece.block), piece.position, piece.size)]))[0]

    async def read(self, content: bytes, start: int, stop: int | None) -> AsyncGenerator[bytes]:
        with _with_repair_hint():
            opened = await self._client.open(CID(content))
            async with aclosing(opened.read_range(start, stop)) as chunks:
                async for chunk in chunks:
                    yield chunk

    async def check(self, content: bytes) -> tuple[Health, Pack | None, str]:
        """Ask a pack's holders. Returns its health, and either its row (without live bytes) or the reason why it is lost."""
        try:
            stat = await self._client.stat(CID(content))
        except (NotFoundError, NotEnoughFragments) as error:
            return Health.LOST, None, error.message
        if (worst := min(stat.segments, key=lambda each: each.live - each.k)).live < worst.k:
            return Health.LOST, None, f"{worst.live} of its {worst.n} fragments are reachable, and {worst.k} are needed"
        tier = worst.k, worst.n - worst.k, None, None, None, None
        entry = Entry(
            self._own_name(), stat.content_bytes, stat.class_name, stat.kind, self._client.network.now_ms(), tier=tier
        )
        return Health.UNPAID if stat.term in UNPAID_TERMS else Health.GOOD, Pack(stat.content_bytes, 0, entry), ""

    async def adopt(self, packs: Mapping[bytes, Pack]) -> None:
        """List these packs and the writer's layers in this home's catalog, if another home stored them."""
        entries = {CID(content): pack.entry for content, pack in packs.items()}
        entries |= {CID(layer.content): layer.entry for layer in self.writer.layers}
        await asyncio.to_thread(SyncState(self._client.catalog.database).adopt, entries)
        for layer in self.writer.layers:  # an older release named them like other packs
            if (name := layer.entry.name).count("/") == self._prefix().count("/"):
                reference = Reference(Role.INDEX, self._name, _layer_name(name))
                await asyncio.to_thread(self._client.catalog.add_reference, CID(layer.content), reference)

    def as_own(self, pack: Pack) -> Pack:
        """Name a pack after this writer. An earlier writer, or one of another store, then leaves it alone."""
        return replace_fields(pack, entry=replace_fields(pack.entry, name=self._own_name()))

    async def revive(self, contents: Collection[bytes]) -> None:
        """Revive the expired packs. Sends nothing if all are known to be paid.

        Raises:
            OutOfMoney. UnavailableError: a pack cannot be revived. RemoteError: the ledger is unreachable.
        """
        with paying():
            failed = await self._internal.revive([*map(CID, sorted(contents))], self.options.term)
        if failed:
            raise UnavailableError(f"{len(failed)} of the packs cannot be revived: {failed[0].problem}", hint=REPAIR_HINT)

    async def unpaid(self, contents: set[bytes]) -> set[bytes]:
        """Return the packs that the ledger does not keep. Raises RemoteError or UnavailableError if it is unreachable."""
        network = self._client.network
        if not contents or network.configured_ledger() is None:
            return set()
        with surviving_outages():
            return contents.difference(await paid_ends(network, self._client.catalog, [*map(CID, contents)], by_anyone=True))

    async def listed(self) -> set[bytes]:
        """Return this store's packs in the catalog, except a later writer's: this writer cannot know if those are needed."""
        notes = await asyncio.to_thread(self._client.catalog.named, f"{self._prefix()}*")
        return {note.cid for note in notes if writer_of(note).turn <= self.writer.turn}

    async def notes(self) -> list[ContentNote]:
        """Return the catalog's packs of any store with this name, newest first."""
        return await asyncio.to_thread(self._client.catalog.named, f"{CATALOG_PREFIX}{self._name}/*")

    async def release(self, contents: Collection[bytes]) -> None:
        """Remove the packs that the catalog lists. A removal merges the network's catalog, and may find some already gone."""
        left = await self.listed() & set(contents)
        while left:
            try:
                await self._client.remove([CID(content) for content in sorted(left)])
                return
            except InputError:
                if left <= (listed := await self.listed()):
                    raise
                left &= listed

    def is_pack_name(self, name: str) -> bool:
        return name.startswith(f"{CATALOG_PREFIX}{self._name}/")

    def _prefix(self) -> str:
        return f"{CATALOG_PREFIX}{self._name}/{self.writer.store.hex()}-"

    def _own_name(self, *, is_layer: bool = False) -> str:
        name = f"{self._prefix()}{self.writer.turn}"
        return _layer_name(name) if is_layer else name


def _layer_name(name: str) -> str:
    """Return a layer's name. It begins and ends like the pack name `name`."""
    return f"{name.rpartition('-')[0]}{INDEX_MARK}{name.rpartition('/')[2]}"


def writer_of(note: ContentNote) -> Root:
    """Parse the store and the turn from a pack's name."""
    store, _, turn = note.name.rpartition("/")[2].partition("-")
    return Root(bytes.fromhex(store), int(turn))


@contextmanager
def _with_repair_hint() -> Iterator[None]:
    try:
        yield
    except (NotFoundError, NotEnoughFragments) as error:
        error.hint = REPAIR_HINT
        raise


@contextmanager
def paying() -> Iterator[None]:
    try:
        yield
    except (InsufficientBalance, LedgerRefused) as error:
        if isinstance(error, LedgerRefused) and error.refusal not in NO_MONEY:
            raise
        hint = "add tokens to the account ('dds wallet show' prints its ID), or delete objects"
        raise OutOfMoney(f"the buckets cannot be paid for: {error.message}", hint=hint) from None
