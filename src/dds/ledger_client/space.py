"""Reads a network's space from the ledger, for `dds top`, `dds doctor`, the gateway's page and alerts."""

from __future__ import annotations

import asyncio

from dds.ledger.records import LANES
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.disks import read_disks
from dds.primitives.ids import id_text
from dds.protocol.space_report import Space, space_of
from dds.protocol.verdict import Finding


async def read_spaces(ledger: LedgerClient) -> list[Space]:
    """One for each storage role with enough nodes to store anything. Raises DDSError."""
    found = []
    for role in LANES:
        disks = await read_disks(ledger, role)
        numbers = [each.number for each in disks]
        nodes = dict(zip(numbers, map(id_text, await ledger.node_ids(numbers)), strict=True))
        if space := await asyncio.to_thread(space_of, disks, nodes, role):
            found.append(space)
    return found


async def space_findings(ledger: LedgerClient) -> list[Finding]:
    """Raises DDSError."""
    return [each for space in await read_spaces(ledger) for each in space.findings()]
