"""Reads the ledger entries of several nodes in one request."""

from __future__ import annotations

from collections.abc import Sequence

from dds.ledger.facts import Key
from dds.ledger.records import NODES, STANDINGS, number_key
from dds.ledger_client.watch import EntriesPort
from dds.protocol.repair.absence import NodeEntries


async def node_entries(ledger: EntriesPort, numbers: Sequence[int]) -> NodeEntries:
    """Return each node's registration and audit record.

    Raises:
        DDSError: the ledger is unreachable.
    """
    keys: list[Key] = [(table, number_key(number)) for number in numbers for table in (NODES, STANDINGS)]
    found = await ledger.find_many(keys) if keys else []
    return dict(zip(numbers, zip(found[::2], found[1::2], strict=True), strict=True))
