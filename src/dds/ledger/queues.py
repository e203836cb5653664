"""Queues in the state: fixed-length items, many per entry, so that appending does not rewrite them all."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from dds.ledger.records import PAGES, Page
from dds.ledger.state import State

CHUNK_ITEMS: Final = 64  # per entry


def append(state: State, key: bytes, item: bytes) -> int:
    """Append an item and return the new length."""
    count = length(state, key)
    at = key + (count // CHUNK_ITEMS).to_bytes(4, "big")
    found = state.find(PAGES, at)
    write(state, at, (found.data if found and count % CHUNK_ITEMS else b"") + item)
    write(state, key, (count + 1).to_bytes(8, "big"))
    return count + 1


def take(state: State, key: bytes, item_bytes: int) -> Iterator[bytes]:
    """Yield every item in order, and empty the queue."""
    for chunk in range(-(-length(state, key) // CHUNK_ITEMS)):
        at = key + chunk.to_bytes(4, "big")
        page: Any = state.find(PAGES, at)
        yield from (page.data[start : start + item_bytes] for start in range(0, len(page.data), item_bytes))
        state.delete(PAGES, at)
    state.delete(PAGES, key)


def length(state: State, key: bytes) -> int:
    found = state.find(PAGES, key)
    return 0 if found is None else int.from_bytes(found.data, "big")


def write(state: State, key: bytes, data: bytes) -> None:
    if data:
        state.put(PAGES, key, Page(data))
    elif state.find(PAGES, key) is not None:
        state.delete(PAGES, key)
