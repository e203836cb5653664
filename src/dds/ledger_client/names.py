"""Reads and publishes the names of nodes. primitives/node_names.py says what a name is, and how it is shown."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import Final

from dds.ledger.records import CHAIN, NAMES, NUMBERS, Node, NodeName
from dds.ledger_client.reader import LedgerReader
from dds.ledger_client.watch import EntriesPort, LedgerPort
from dds.primitives.errors import DDSError
from dds.primitives.keys import SigningKey
from dds.primitives.node_names import is_name, is_same_name
from dds.runtime.tasks import within
from dds.storage.homes.known_names import load_names, save_names
from dds.wire.ledger import NameNode
from dds.wire.ledger_api import ENTRIES_PER_QUERY_MAX

ANSWER_TIMEOUT_S: Final = 2.0  # for each request: names must not hold up a command that works without the ledger
REMEMBERED_NODES_MAX: Final = 256


class Naming(Enum):
    PUBLISHED = auto()
    UNREGISTERED = auto()


async def read_names(ledger: LedgerReader, nodes: Iterable[bytes]) -> dict[bytes, str]:
    """The names of those nodes that have one, for showing. If the ledger does not answer, they are the names last seen."""
    wanted = list(dict.fromkeys(nodes))
    read: dict[bytes, str] = {}
    try:
        for start in range(0, len(wanted), ENTRIES_PER_QUERY_MAX):
            read |= await within(_proven_names(ledger, wanted[start : start + ENTRIES_PER_QUERY_MAX]), ANSWER_TIMEOUT_S)
    except DDSError, TimeoutError:
        read = await asyncio.to_thread(load_names, ledger.directory) | read
    else:
        if read and ledger.directory is not None:
            await asyncio.to_thread(save_names, ledger.directory, read)
    return {node: read[node] for node in wanted if is_name(read.get(node, ""))}


async def names_by_number(ledger: LedgerReader, numbers: Iterable[int]) -> dict[int, str]:
    """As `read_names`, but without any if the ledger cannot say which nodes these are."""
    wanted = sorted(set(numbers))
    try:
        nodes = await ledger.node_ids(wanted)
    except DDSError:
        return {}
    names = await read_names(ledger, nodes)
    return {number: names[node] for number, node in zip(wanted, nodes, strict=True) if node in names}


async def remember_names(ledger: LedgerReader) -> None:
    """Refresh the home's saved names, which messages use. A large network's later nodes are left out. It never fails."""
    with suppress(DDSError, TimeoutError):
        chain = await within(ledger.find(CHAIN), ANSWER_TIMEOUT_S)
        await names_by_number(ledger, range(min(chain.nodes, REMEMBERED_NODES_MAX) if chain else 0))


async def nodes_named(ledger: EntriesPort, name: str, nodes: Sequence[Node]) -> list[Node]:
    """Those that have this name now. Raises DDSError."""
    names = await _proven_names(ledger, [each.node_id for each in nodes])
    return [each for each in nodes if names[each.node_id] and is_same_name(names[each.node_id], name)]


async def publish_name(ledger: LedgerPort, key: SigningKey, name: str) -> Naming:
    """Give the node with this key a name, unless it has that one. An empty name removes it.

    Raises:
        DDSError: the ledger is unreachable, or refuses.
    """
    entry, present = await ledger.find_many([(NUMBERS, key.public), (NAMES, key.public)])
    if (present or NodeName("")).name == name:
        return Naming.PUBLISHED
    if entry is None:
        return Naming.UNREGISTERED
    await ledger.submit(key, NameNode(entry.number, name))
    return Naming.PUBLISHED


def shown_name(entry: NodeName | None) -> str:
    """The name in a ledger entry. One that no command would have accepted counts as none."""
    return entry.name if entry is not None and is_name(entry.name) else ""


async def _proven_names(ledger: EntriesPort, nodes: Sequence[bytes]) -> dict[bytes, str]:
    found = await ledger.find_many([(NAMES, node) for node in nodes])
    return {node: shown_name(each) for node, each in zip(nodes, found, strict=True)}
