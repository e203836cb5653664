"""The most that the checkpoints of a restore can cost. Source: docs/spec/buckets.md, "Restoring"."""

from __future__ import annotations

from typing import Final

from dds.client.buckets.journal import BATCH_EXTRA_BYTES, CHECKPOINT_BYTES, MOVE_BYTES
from dds.client.buckets.pack_cost import pack_cost_max
from dds.client.buckets.reader import Index
from dds.client.results import PutOptions
from dds.client.session import ClientSession
from dds.client.stores.packs import anchor_ends_ms
from dds.erasure.geometry import class_geometry
from dds.primitives.units import KIB
from dds.protocol.buckets.changes import Overlay, Transaction
from dds.protocol.buckets.listing import rows_under
from dds.protocol.buckets.restoring import Plan
from dds.wire.log import BATCH_OVERHEAD_BYTES

SLACK_BYTES: Final = 64 * KIB  # for the frames of a layer and the blocks of a pack
ROW_BYTES: Final = 16  # of a row's encoding in a layer
KINDS: Final = [bytes([each]) for each in range(ord("a"), ord("z") + 1)]  # a key begins with a letter
RECORD_EXTRA_BYTES: Final = BATCH_OVERHEAD_BYTES + 64  # if each record is a batch of its own


async def checkpoints_cost_max(client: ClientSession, index: Index, plan: Plan, options: PutOptions) -> int:
    """In base units; 0 if the restore certainly fits into the log. Raises as `Logs.read` and `LedgerClient.find`."""
    if client.network.configured_ledger() is None or not (plan.buckets or plan.versions):
        return 0
    seen, rows, room_bytes = await client.logs.read(index.key), index.rows, index.key.room_bytes
    change = Transaction(Overlay(rows), client.network.now_ms())
    for pack in plan.packs.items():
        change.restore_pack(*pack)
    for bucket in plan.buckets.items():
        change.restore_bucket(*bucket)
    for each in plan.versions:
        change.restore(each.bucket, each.key, each.found, each.pieces)
    logged = [len(rows.body(at)) + MOVE_BYTES for at in rows.logged_pieces(rows.stamp)]
    used_bytes = sum(len(each.data) + RECORD_EXTRA_BYTES for each in (seen.records if seen else ())) + MOVE_BYTES * len(logged)
    # Twice, since each commit has its own frame, and repeats the rows of the packs and the totals.
    added_bytes = 2 * change.size_bytes + BATCH_EXTRA_BYTES
    if used_bytes + added_bytes + BATCH_EXTRA_BYTES <= room_bytes - CHECKPOINT_BYTES:
        return 0
    until_ms = (await anchor_ends_ms(client.network, index.key.anchor.segment))[0]
    is_named = options.class_name != PutOptions().class_name
    like = [class_geometry(options.class_name, options.k, options.m)] if is_named else []

    async def cost(size_bytes: int) -> int:
        return await pack_cost_max(client, size_bytes + SLACK_BYTES, until_ms, like)

    # Each layer may merge all earlier ones, with their removals.
    index_bytes = sum(len(key) + len(value) + ROW_BYTES for kind in KINDS for key, value in rows_under(rows.scan, kind))
    index_bytes += sum(each.entry.size_bytes for each in index.root.layers)
    layer = await cost(index_bytes + added_bytes + MOVE_BYTES * len(logged))
    packs = await cost(sum(logged)) + await cost(0) if logged else 0  # of the live and the removed pieces
    return packs + layer * (1 + added_bytes // (room_bytes // 2))
