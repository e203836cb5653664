"""A large catalog on the network: its first upload, its restore in a new home, and the size of further updates.

    python -m benchmarks.catalog [ENTRIES]

On a devnet of 20 nodes with a ledger. The entries are written into the catalog as puts would write them, each with its own
segment and holders; their objects are not stored.
"""

from __future__ import annotations

import os
import shutil
import sys
import time
from collections.abc import Iterator
from typing import Final

import uvloop

from benchmarks.network import Bench, running_devnet
from benchmarks.rows import Row, print_head, print_rows
from dds.client.objects.home_terms import all_contents
from dds.client.session import open_client
from dds.primitives.cid import RAW, cid_of
from dds.primitives.ids import ID_BYTES, NodeID, SegmentID
from dds.primitives.units import KIB, MIB
from dds.storage.client_state.catalog import Catalog, ContentNote
from dds.storage.client_state.sync_state import SyncState
from dds.storage.client_state.term_records import Need
from dds.storage.homes.home import Home

ENTRIES: Final = 100_000
FURTHER: Final = 100
RESTORE_S_MAX: Final = 60
EPOCH_MS: Final = 3_600_000


def add_entries(catalog: Catalog, numbers: range, now_ms: int) -> None:
    for number in numbers:
        cid, holders = cid_of(str(number).encode(), RAW), tuple(NodeID(os.urandom(ID_BYTES)) for _ in range(3))
        catalog.add_content(
            ContentNote(cid, f"post-{number}.html", 4000 + number, "standard", "file", now_ms + number, holders)
        )
        catalog.terms.set_needs(cid, {SegmentID(os.urandom(ID_BYTES)): Need(1, 10, 16)})


def run(entries: int = ENTRIES) -> Iterator[Row]:
    with running_devnet("embedded", epoch_ms=EPOCH_MS) as bench:
        yield from uvloop.run(_measure(bench, entries))


def _stored_bytes(catalog: Catalog) -> int:
    return sum(entry.size_bytes for entry in SyncState(catalog.database).own().values())


async def _measure(bench: Bench, entries: int) -> list[Row]:
    async with open_client(bench.home) as client:
        add_entries(client.catalog, range(entries), client.network.now_ms())
        began = time.perf_counter()
        await client.catalog_sync.sync()
        upload_s, stored = time.perf_counter() - began, _stored_bytes(client.catalog)
        add_entries(client.catalog, range(entries, entries + FURTHER), client.network.now_ms())
        began = time.perf_counter()
        await client.catalog_sync.sync()
        further_s, further = time.perf_counter() - began, _stored_bytes(client.catalog) - stored
    home = Home.open(bench.scratch / "restored")
    for source in (bench.home.config_file, bench.home.identity_file):
        shutil.copy(source, home.root)
    began, cpu_began = time.perf_counter(), time.process_time()
    async with open_client(home) as client:
        await client.catalog_sync.pull()
        restore_s, restore_cpu_s = time.perf_counter() - began, time.process_time() - cpu_began
        assert sum(not note.holds_catalog for note in all_contents(client.catalog)) == entries + FURTHER
    return [
        Row(f"catalog of {entries:,}: stored", stored / MIB, "MiB"),
        Row(f"catalog of {entries:,}: first upload", upload_s, "s"),
        Row(f"catalog of {entries:,}: {FURTHER} more, stored", further / KIB, "KiB"),
        Row(f"catalog of {entries:,}: {FURTHER} more, time", further_s, "s"),
        Row(f"catalog of {entries:,}: restore", restore_s, "s", target=RESTORE_S_MAX),
        Row(f"catalog of {entries:,}: restore, the client's CPU", restore_cpu_s, "s"),
    ]


if __name__ == "__main__":
    print_head()
    print_rows(run(*map(int, sys.argv[1:2])))
