"""Repeats consents to widening that a put could not give: `consents/SEGMENT.TIME` in a home.

A put saves each one until the ledger has it, because making it again would mean downloading and encoding the segment.
Source: docs/spec/tiering.md, "Widening".
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from dds.client.discovery.network import Network
from dds.client.payment.due_consents import DUE, consents_dir, has_due_consents
from dds.ledger.records import SEGMENTS
from dds.ledger_client.client import LedgerClient
from dds.primitives.errors import DDSError, FormatError, LedgerRefused
from dds.runtime.workers import Wait, Worker, in_background
from dds.storage.client_state.catalog import Catalog
from dds.storage.client_state.term_records import DAY_MS
from dds.storage.disk.fileops import write_atomic
from dds.storage.homes.home import private_directory
from dds.wire.codec import decode, encode
from dds.wire.ledger import AllowWidening

RETRY_MS: Final = DAY_MS // 4
UNREGISTERED_MS_MAX: Final = 7 * DAY_MS  # until then its put may still register the segment
POLL_S: Final = 600.0


def save_consent(catalog: Catalog, consent: AllowWidening, now_ms: int) -> Path | None:
    """None if it cannot be written, which must not fail a put. Blocks."""
    with suppress(DDSError):
        path = private_directory(consents_dir(catalog)) / f"{consent.segment_id.hex()}.{now_ms}"
        write_atomic(path, encode(consent))
        return path
    return None


def forget_consent(path: Path) -> None:
    """Blocks."""
    with suppress(OSError):
        path.unlink()


async def repeat_consents(network: Network, catalog: Catalog) -> None:
    """Does nothing unless one is due. It is free. Raises DDSError."""
    now_ms = network.now_ms()
    if not await asyncio.to_thread(has_due_consents, catalog, now_ms) or (ledger := network.configured_ledger()) is None:
        return
    await asyncio.to_thread(catalog.care.set_due, DUE, now_ms + RETRY_MS)
    for path in await asyncio.to_thread(lambda: sorted(consents_dir(catalog).glob("[0-9a-f]*"))):
        with suppress(LedgerRefused, OSError):
            if await _settle(network, ledger, path):
                await asyncio.to_thread(forget_consent, path)


async def _settle(network: Network, ledger: LedgerClient, path: Path) -> bool:
    """Return whether the file is no longer needed."""
    raw = await asyncio.to_thread(path.read_bytes)
    try:
        consent, saved_ms = decode(raw, AllowWidening), int(path.suffix[1:])
    except FormatError, ValueError:
        return True
    if (entry := await ledger.find(SEGMENTS, consent.segment_id)) is None:
        return network.now_ms() - saved_ms > UNREGISTERED_MS_MAX
    is_own = any(each.contract == consent.contract for each in entry.sponsors)
    if is_own and entry.tiering is None and entry.encoding_hash == consent.present.encoding_hash:
        await ledger.submit(network.key, consent)
    return True


def repeating_consents(network: Network, catalog: Catalog) -> AbstractAsyncContextManager[None]:
    """For a server."""
    worker = Worker(partial(repeat_consents, network, catalog), Wait(POLL_S), tolerate=logging.INFO)
    return in_background({"home-consents": worker})
