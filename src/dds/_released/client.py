"""Released calls for the catalog, anchors and discovery."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from sys import maxsize
from tempfile import TemporaryDirectory
from typing import Protocol, cast

from dds.client.discovery.connections import Connections
from dds.client.discovery.directory import Directory
from dds.client.discovery.network import Network
from dds.client.discovery.providers import IndexClient, ProviderSearch
from dds.client.keys.build_keys import BuildKey
from dds.client.maintenance.compaction.usage import Job, Live
from dds.client.objects.home_terms import all_contents
from dds.client.objects.renewal import RenewalResult
from dds.client.payment.escrowed.puts import PutEscrow
from dds.client.payment.offers import Offer
from dds.client.replicated.heads.anchors import Anchors
from dds.client.replicated.heads.keys import derive_key
from dds.client.replicated.log.holders import Holders
from dds.client.results import PutOptions, PutResult
from dds.client.session import open_client
from dds.client.sites.sites import Site
from dds.client.stores.catalog.packs import ANCHOR_NAME, CatalogPacks
from dds.client.stores.catalog.sync import LABEL
from dds.erasure.geometry import SMALL_CLASS
from dds.ledger.records import Contract
from dds.primitives.cid import CID
from dds.primitives.ids import NodeID
from dds.protocol.compaction import Repack
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.disk.fileops import disk_errors
from dds.storage.homes.build_home import BuildSecret
from dds.storage.homes.catalog_mode import catalog_mode
from dds.storage.homes.home import Home, private_directory
from dds.transport.client import PeerClient
from dds.wire.heads import anchor_block
from dds.wire.log import BatchID, VerifiedBatch
from dds.wire.providers import ProviderKey
from dds.wire.rooms import Room


class FilePayer(Protocol):
    async def put(self, source: Path, options: PutOptions | None = None) -> PutResult: ...
    async def renew(self, contents: Sequence[CID], term: str = "", *, adopt: bool = False) -> RenewalResult: ...


class _Spooling:
    """Hands a head's anchor to a payer as a file."""

    def __init__(self, spool_dir: Path, payer: FilePayer) -> None:
        self._spool_dir, self._payer, self.renew = spool_dir, payer, payer.renew

    async def put_anchor(self, name: str, room: Room, options: PutOptions) -> PutResult:
        with TemporaryDirectory(dir=private_directory(self._spool_dir)) as directory:
            path = Path(directory, name)
            with disk_errors(f"writing {path}"):
                await asyncio.to_thread(path.write_bytes, anchor_block(room.key))
            return await self._payer.put(path, options)


def anchors(self: Anchors, network: Network, catalog: Catalog, spool_dir: Path, payer: FilePayer) -> None:
    Anchors.__init__(self, network, catalog, _Spooling(spool_dir, payer))


async def put_pack(self: CatalogPacks, source: Path, options: PutOptions | None = None) -> PutResult:
    data = await asyncio.to_thread(source.read_bytes)
    self.internal.count(result := await self._storing.put_bytes(ANCHOR_NAME, data, await self._options()))
    return result


async def keep_paid(self: CatalogPacks) -> None:
    await self.keep_paid(derive_key(self._network.key, self._network.name, LABEL).anchor)


def provider_search(
    self: ProviderSearch, key: ProviderKey, client: PeerClient, directory: Directory, connections: Connections
) -> None:
    ProviderSearch.__init__(self, key, IndexClient(client, directory, connections))


def small_contents(catalog: Catalog) -> list[ContentNote]:
    return [note for note in all_contents(catalog) if note.class_name == SMALL_CLASS]


def fetch(self: Holders, listings: Mapping[NodeID, Iterable[BatchID]]) -> AsyncIterator[list[VerifiedBatch]]:
    return self.fetch(listings)


def job(self: Job, repack: Repack, contract: bytes, contents: list[ContentNote]) -> None:
    """Its cost is unknown, so it must not appear to be within any budget."""
    Job.__init__(self, repack, contract, contents, cost_max=maxsize)


def live(self: Live, size_bytes: int, blocks: int, root: bytes) -> None:
    """It may have dead blocks, so a purge must not skip it."""
    Live.__init__(self, size_bytes, blocks, root, has_dead=True)


def agree(self: PutEscrow, contract: Contract | None, offer: Offer, *, earmarked: int) -> None:
    """By keyword only: a positional amount cannot be told from `claimed`."""
    self.agree(contract, offer, offer.quote.total - earmarked)


def build_key(self: BuildKey, site: Site, account: bytes, budget: int) -> None:
    """Such a record has no secret."""
    BuildKey.__init__(self, site, account, budget, cast("BuildSecret", None))


@asynccontextmanager
async def releasing(home: Home) -> AsyncIterator[None]:
    if not catalog_mode(home).is_on:
        yield
        return
    async with open_client(home) as client, client.catalog_sync.releasing():
        yield
