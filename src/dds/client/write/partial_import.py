"""Keeps a partial import from losing blocks: a publisher has one manifest per object, and an import replaces it.

Nodes refuse a smaller manifest themselves, but cannot tell that a larger part lacks some blocks of a smaller one.
Source: docs/spec/manifest.md, "Partial manifests".
"""

from __future__ import annotations

import asyncio
from contextlib import closing

from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Resolver, own_manifest
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.content_stat import Usage, used_entries
from dds.client.read.fetcher import Fetcher
from dds.client.results import PutResult
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import InputError, NotEnoughFragments, NotFoundError, UnavailableError
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.trees.car_file import CarDag
from dds.wire.manifest import Manifest


async def stored_already(network: Network, catalog: Catalog, dag: CarDag) -> PutResult | None:
    """Return the import's result if this home already stores these blocks and more, or None if the import can safely proceed.

    Raises:
        InputError: the import would make blocks unreadable that this identity has stored.
        UnavailableError: the stored version cannot be read now, so that cannot be checked.
    """
    note, name = await asyncio.to_thread(catalog.content, dag.content), cid_text(dag.content)
    cids = await asyncio.to_thread(dag.cids)
    with closing(Resolver(network)) as resolver:
        try:
            found = await own_manifest(network, resolver, note or ContentNote(dag.content, "", 0, "", "", 0))
            has_more, has_all = await _compare(ContentBlocks(found, resolver, Fetcher(network)), cids)
        except (NotFoundError, NotEnoughFragments) as error:
            if note is None:
                return None
            raise UnavailableError(
                f"this home already stores {name}, which cannot be read now; a partial import must not replace it: "
                f"{error.message}",
                hint=f"run 'dds repair {name}'; if it is permanently lost, run 'dds rm {name}' and import again",
            ) from error
    if not has_more:
        return None
    if has_all and note is not None:
        return _unchanged(dag, found.manifest)
    raise InputError(
        f"this identity has stored blocks of {name} that {dag.car.name} lacks: importing it would make them unreadable",
        hint=f"save them with 'dds export --partial {name} -o stored.car', then import all the CAR files in one command",
    )


async def _compare(blocks: ContentBlocks, cids: set[CID]) -> tuple[bool, bool]:
    """Return whether the manifest has blocks besides `cids`, and whether it has all of `cids`."""
    usage, unseen, has_more = Usage(), set(cids), False
    async for body in blocks.bodies():
        usage.add(body)
    for segment_id, bits in usage.bits.items():
        stored = {entry.cid for entry in used_entries(await blocks.load_index(usage.rows[segment_id]), bits)}
        blocks.forget(segment_id)
        has_more |= not stored <= cids
        unseen -= stored
        if has_more and not unseen:
            break
    return has_more, not unseen


def _unchanged(dag: CarDag, manifest: Manifest) -> PutResult:
    return PutResult(
        content=manifest.content,
        kind=manifest.kind,
        files=dag.sums.files,
        content_bytes=manifest.content_bytes,
        dag_bytes=manifest.dag_bytes,
        unique_bytes=manifest.unique_bytes,
        stored_bytes=0,
        encoded_bytes=0,
        sent_bytes=0,
        reused_bytes=manifest.unique_bytes,
        segments=0,
        nodes=0,
        regions=0,
        operators=0,
        seconds=0.0,
        notes=["this home already stores these blocks and more of the content: its class and term stay as they are"],
        class_name=manifest.class_name,
        link=cid_text(manifest.content),
    )
