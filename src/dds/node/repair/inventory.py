"""Lists all of this node's assignments from its inventory on the ledger, not from its disk.

An inventory dates from the start of the epoch and may change while it is read. Newer assignments appear in the next pass, and
callers check each segment's own entry before acting.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final

from dds.ledger.inventory import InventoryItem, page_id, read_page
from dds.ledger.records import NODES, NUMBERS, PAGES, Node, number_key
from dds.ledger_client.watch import LedgerPort
from dds.primitives.errors import UnavailableError

PAGES_AT_ONCE: Final = 64  # of at most 128 assignments each


async def own_entry(ledger: LedgerPort, node_id: bytes) -> Node:
    """
    Raises:
        UnavailableError: the ledger does not know this node.
        DDSError: it is unreachable.
    """
    (found,) = await ledger.find_many([(NUMBERS, node_id)])
    node: Node | None = None if found is None else (await ledger.find_many([(NODES, number_key(found.number))]))[0]
    if node is None:
        raise UnavailableError("this node is not registered on the ledger")
    return node


async def assigned_here(ledger: LedgerPort, number: int) -> AsyncIterator[list[InventoryItem]]:
    """Yield the assignments page by page. Raises DDSError if the ledger is unreachable."""
    paths = [b""]
    while paths:
        now, paths = paths[:PAGES_AT_ONCE], paths[PAGES_AT_ONCE:]
        found = await ledger.find_many([(PAGES, page_id(number, path)) for path in now])
        for path, page in zip(now, found, strict=True):
            held, below = read_page(page, path)
            paths = [*below, *paths]
            if held:
                yield held
