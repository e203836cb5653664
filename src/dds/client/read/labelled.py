"""Finds and reads labelled values (wire/labels.py). Nodes only name IDs; the caller's check decides which value counts.

Source: docs/spec/uploads.md, "Labels".
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from contextlib import aclosing, closing
from typing import Final, TypeVar

from dds.client.discovery.manifest_search import ASK_TIMEOUT_S
from dds.client.discovery.network import Network
from dds.client.discovery.resolver import Found, Resolver
from dds.client.read.content_blocks import ContentBlocks
from dds.client.read.fetcher import Fetcher
from dds.client.read.unpacking import unpack
from dds.primitives.cid import CID, cid_text
from dds.primitives.errors import DDSError, FormatError, NotFoundError, UnavailableError
from dds.primitives.ids import NodeID
from dds.runtime.tasks import cancel_all
from dds.wire.labels import LABELS_PATH, REPLY_BYTES_MAX, VALUE_BYTES_MAX, Label, LabelReply, id_range
from dds.wire.providers import content_key

T = TypeVar("T")
NODES_ASKED_MAX: Final = 48  # on a large network
LATE_S: Final = 0.3  # for the other nodes, once most have answered and one has named a value
IDS_TRIED_MAX: Final = 24
MANIFESTS_TRIED_MAX: Final = 4  # for one ID

_log: Final = logging.getLogger(__name__)


async def best_value(
    network: Network, label: Label, check: Callable[[CID, bytes], Awaitable[T]], known: tuple[CID, T] | None = None
) -> T | None:
    """Return what `check` makes of the highest value that it accepts, or None if there is none. `check` gets a value with its
    ID, and raises FormatError to reject it. `known` is an earlier result, which is not read again, and which no lower one
    replaces.

    Raises:
        UnavailableError: too few nodes answer, or a value cannot be read and no other counts.
    """
    named, problem = await _named_ids(network, label), None
    higher = sorted((each for each in named if known is None or each > known[0]), reverse=True)
    for each in _fair_choice(higher, named):
        try:
            async with aclosing(_values(network, each, named[each])) as values:
                async for value in values:
                    try:
                        return await check(each, value)
                    except FormatError as error:
                        _log.debug("ignoring a value of %s: %s", cid_text(each), error.message)
        except UnavailableError as error:
            problem = problem if isinstance(error, NotFoundError) else error
    if problem is not None and known is None:
        raise problem
    return known[1] if known is not None and named else None


def _fair_choice(ids: list[CID], named: dict[CID, list[NodeID]]) -> list[CID]:
    """Prefer the IDs that most nodes name, so that a few cannot crowd out the true one with their inventions."""
    return sorted(sorted(ids, key=lambda each: -len(named[each]))[:IDS_TRIED_MAX], reverse=True)


async def _named_ids(network: Network, label: Label) -> dict[CID, list[NodeID]]:
    """Return each ID with the nodes that name it."""
    await network.keep_current()
    (low, high), wait_s = id_range(label), network.connections.wait_s
    named, silent = dict[CID, list[NodeID]](), set(nodes := await _nodes(network, low))

    async def ask(node: NodeID) -> None:
        path = f"{LABELS_PATH}/{label.hex()}"
        try:
            reply = await network.fetch(node, path, LabelReply, max_bytes=REPLY_BYTES_MAX, timeout_s=wait_s(ASK_TIMEOUT_S))
        except DDSError:
            return
        silent.discard(node)
        for each in {CID(each) for each in reply.ids if low <= each <= high}:
            named.setdefault(each, []).append(node)

    asking = {asyncio.create_task(ask(node)) for node in nodes}
    try:
        while asking and not (named and 2 * len(silent) < len(nodes)):
            _, asking = await asyncio.wait(asking, return_when=asyncio.FIRST_COMPLETED)
        if asking:
            await asyncio.wait(asking, timeout=wait_s(LATE_S))
    finally:
        await cancel_all(asking)
    if not named and 2 * len(silent) > len(nodes):
        raise UnavailableError(f"{len(silent)} of {len(nodes)} nodes are unreachable", hint="try again later")
    return named


async def _nodes(network: Network, low: CID) -> list[NodeID]:
    if network.is_small:
        return list(network.storing_nodes())
    search = network.search_providers(content_key(low))
    await search.finish()
    return list(dict.fromkeys(search.manifest_holders()))[:NODES_ASKED_MAX]


async def _values(network: Network, labelled: CID, holders: Iterable[NodeID]) -> AsyncGenerator[bytes]:
    """Yield the value that each manifest with this ID names. Raises UnavailableError at the end if one could not be read."""
    tried, problem = 0, None
    with closing(Resolver(network)) as resolver:
        async with aclosing(resolver.manifests(labelled, list(holders))) as manifests:
            async for found in manifests:
                try:
                    yield await _value(network, resolver, found)
                except FormatError as error:
                    _log.debug("ignoring a manifest of %s: %s", cid_text(labelled), error.message)
                except UnavailableError as error:
                    problem = error
                if (tried := tried + 1) == MANIFESTS_TRIED_MAX:
                    break
    if problem is not None:
        raise problem


async def _value(network: Network, resolver: Resolver, found: Found) -> bytes:
    body = found.manifest.body
    blocks = ContentBlocks(found, resolver, Fetcher(network))  # it tries other encodings if one is false
    if len(body.runs) != 1:
        raise FormatError("it does not name one block")
    segment = await blocks.load_index(body.segments[body.runs[0].segment])
    entries = list(segment.entries or ())[body.runs[0].first :][:1]
    if not entries or entries[0].raw_bytes > VALUE_BYTES_MAX:
        raise FormatError("its block is missing or too large")
    value = unpack(entries[0], (await blocks.stored(segment, entries))[0])
    assert value is not None, "`stored` has verified it"
    return value
