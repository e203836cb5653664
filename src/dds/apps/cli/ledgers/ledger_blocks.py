"""Fetches a ledger's blocks from its host, formats them as lines, and picks the state that a replay starts from."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

from dds.apps.cli.common.ledger_session import LedgerSession
from dds.apps.cli.common.session import Session
from dds.primitives.errors import NotFoundError

if TYPE_CHECKING:
    from dds.apps.cli.ledgers.ledger_replay import Copy, Watch
    from dds.wire.ledger_api import BlockReply

BLOCKS_AT_ONCE: Final = 8


async def copy_before(desk: LedgerSession, height: int | None, watch: Watch | None = None) -> Copy:
    """Load the ledger from its newest checkpoint at or below `height`, or from its genesis. With `height` None, load the oldest
    state that can still be replayed.

    Raises:
        NotFoundError: the host has pruned the blocks after it.
    """
    from dds.apps.cli.ledgers.ledger_replay import Copy
    from dds.ledger_client.checkpoints import offered

    genesis, kept = await desk.client.genesis(), await desk.client.kept()
    usable = [offer.height for offer in kept.checkpoints if offer.height >= kept.first_height - 1]
    if height is not None:
        usable = [each for each in usable if each <= height]
    if kept.first_height == 1 and (height is None or not usable):
        return Copy(genesis, watch)
    if not usable:
        raise NotFoundError(
            f"the ledger host keeps blocks from {kept.first_height:,} on, and no earlier state",
            hint="read older blocks from an archive with --from FILE",
        )
    found = await offered(desk.client, usable[0] if height is None else usable[-1])
    return Copy.at(genesis, found.head, found.checkpoint, [part async for part in found.buckets()], watch)


async def copy_of_file(desk: LedgerSession, path: Path) -> Copy:
    """Load the ledger from a checkpoint file.

    Raises:
        FormatError, IntegrityError: it is damaged, another ledger's, or not signed by a configured host.
        NotFoundError: the host has pruned the blocks after it.
    """
    from dds.apps.cli.ledgers.ledger_replay import Copy
    from dds.engines.checkpoints import believed, buckets_of
    from dds.ledger.checkpoint import open_index
    from dds.storage.ledger_state.checkpoint_file import CheckpointFile
    from dds.wire.ledger_checkpoint import HEAD_PART, INDEX_PART

    file = CheckpointFile(path)
    genesis, head = believed(file, desk.client.past_signers)
    desk.client.past_head(file.part(HEAD_PART))
    first = (await desk.client.kept()).first_height
    if head.height + 1 < first:
        raise NotFoundError(f"{path} is the state at block {head.height:,}, but the host only keeps blocks from {first:,} on")
    checkpoint = open_index(file.part(INDEX_PART), head.root)
    return Copy.at(genesis, head, checkpoint, buckets_of(checkpoint, file))


def block_line(block: BlockReply, genesis: bytes = b"") -> str:
    """Format a block as JSON, with transactions in hex. The first also has the genesis, so that the file is self-contained."""
    import json

    txs = [{"raw": raw.hex(), "code": code} for raw, code in zip(block.txs, block.codes, strict=True)]
    began = {"genesis": genesis.hex()} if genesis else {}
    return json.dumps({"height": block.height, "time_ms": block.time_ms, "root": block.root.hex(), "txs": txs, **began})


async def blocks_to(desk: LedgerSession, height: int, first_height: int = 1) -> AsyncIterator[BlockReply]:
    """Fetch blocks `first_height` to `height`, a few at a time."""
    import asyncio

    for first in range(first_height, height + 1, BLOCKS_AT_ONCE):
        wanted = range(first, min(first + BLOCKS_AT_ONCE, height + 1))
        for block in await asyncio.gather(*(desk.client.block(at) for at in wanted)):
            yield block


@contextmanager
def block_progress(session: Session, height: int | None) -> Iterator[Callable[[int], None]]:
    """Show the number of blocks done, on one terminal line."""
    if session.json or not sys.stderr.isatty():
        yield lambda _done: None
        return

    def report(done: int) -> None:
        if height is None or done % 50 == 0 or done == height:
            print(f"\r\033[Kblock {done:,}" + (f" of {height:,}" if height else ""), end="", file=sys.stderr, flush=True)

    try:
        yield report
    finally:
        print("\r\033[K", end="", file=sys.stderr, flush=True)
