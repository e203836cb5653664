"""Resumable download of a checkpoint from a ledger host, verifying each part before the next.

An interrupted download leaves FILE.part, from which the same call resumes; an invalid part discards it. At most one part is in
memory.
Source: docs/spec/ledger.md, "Checkpoints".
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from dds.ledger.checkpoint import Buckets, Checkpoint, open_index
from dds.ledger.genesis import genesis_bytes
from dds.ledger_client.client import LedgerClient
from dds.ledger_client.failover import READ_TIMEOUT_S
from dds.primitives.errors import FormatError, NotFoundError, PeerProtocolError
from dds.primitives.ids import NodeID, id_text
from dds.storage.ledger_state.checkpoint_file import CheckpointWriter
from dds.transport.client import PeerClient
from dds.wire.codec import decode
from dds.wire.ledger_api import Head
from dds.wire.ledger_checkpoint import FIRST_PART, HEAD_PART, INDEX_PART, KEPT_BYTES_MAX, KeptReply

GENESIS_PIECE: Final = 0  # its position in the file; the parts follow


@dataclass(frozen=True, slots=True)
class Offered:
    """A host's checkpoint, with its index verified."""

    client: LedgerClient
    head: Head
    head_raw: bytes
    index_raw: bytes
    checkpoint: Checkpoint

    async def buckets(self) -> AsyncIterator[Buckets]:
        """All entries of the state, part by part.

        Raises:
            PeerProtocolError: a part does not fit the root.
        """
        for number in range(self.checkpoint.parts):
            yield self.checked(number, await self.part(number))

    async def part(self, number: int) -> bytes:
        return await self.client.checkpoint_part(self.head.height, FIRST_PART + number)

    def checked(self, number: int, raw: bytes) -> Buckets:
        try:
            return self.checkpoint.buckets(number, raw)
        except FormatError as error:
            raise _broken(self.client, error) from None


async def kept_by(peers: PeerClient, host: NodeID) -> KeptReply:
    """Ask one host, once, what it keeps."""
    raw = await peers.get(host, "/v1/ledger/kept", max_bytes=KEPT_BYTES_MAX, timeout_s=READ_TIMEOUT_S)
    return decode(raw, KeptReply, max_bytes=KEPT_BYTES_MAX)


async def offered(client: LedgerClient, height: int) -> Offered:
    """
    Raises:
        PeerRefused: there is no such checkpoint (404).
        PeerProtocolError: its head is not the pinned host's, or its index does not fit it.
    """
    head_raw = await client.checkpoint_part(height, HEAD_PART)
    head = client.past_head(head_raw)
    index_raw = await client.checkpoint_part(height, INDEX_PART)
    try:
        return Offered(client, head, head_raw, index_raw, open_index(index_raw, head.root))
    except FormatError as error:
        raise _broken(client, error) from None


async def newest(client: LedgerClient) -> Offered:
    """
    Raises:
        NotFoundError: the host has none.
    """
    return await _chosen(client, None)


async def _chosen(client: LedgerClient, height: int | None) -> Offered:
    offers = (await client.kept()).checkpoints
    if height is not None and height in {offer.height for offer in offers}:
        return await offered(client, height)
    if not offers:
        raise NotFoundError(
            "the ledger host has no checkpoint",
            hint="a host takes its first checkpoint at the ledger's first block",
        )
    return await offered(client, offers[-1].height)


async def fetch(
    client: LedgerClient,
    path: Path,
    report: Callable[[int, int], None] = lambda _done, _all: None,
    *,
    height: int | None = None,
) -> Head:
    """Download a checkpoint to `path`: the one that an earlier call started, that of `height`, or the host's newest. `report`
    receives the parts done and their total.

    Raises:
        NotFoundError: the host has none. PeerProtocolError: its data is invalid; the file is discarded.
        RemoteError: the download was interrupted; the same call resumes it.
    """
    writer = CheckpointWriter(path, resume=True)
    goes_on = True
    try:
        found = await _begin(client, writer, height)
        for number in range(found.checkpoint.parts):
            if writer.pieces <= GENESIS_PIECE + 1 + FIRST_PART + number:
                raw = await found.part(number)
                found.checked(number, raw)
                writer.add(raw)
            report(number + 1, found.checkpoint.parts)
        writer.finish()
        return found.head
    except PeerProtocolError, NotFoundError:
        goes_on = False
        raise
    finally:
        writer.close(keep=goes_on)


async def _begin(client: LedgerClient, writer: CheckpointWriter, wanted_height: int | None) -> Offered:
    """Resume the valid part of the checkpoint in the file, or else start the requested one."""
    found = await _chosen(client, wanted_height)
    begun = GENESIS_PIECE + 1 + FIRST_PART
    if writer.pieces >= begun:
        try:
            height = client.past_head(writer.piece(GENESIS_PIECE + 1 + HEAD_PART)).height
            if height in {offer.height for offer in (await client.kept()).checkpoints}:
                found = await offered(client, height)
        except PeerProtocolError:  # from another ledger, or damaged: start again
            pass
        wanted = [found.head_raw, found.index_raw]
        if [writer.piece(GENESIS_PIECE + 1 + number) for number in (HEAD_PART, INDEX_PART)] == wanted:
            writer.forget(begun + _holding(found, writer, begun))
            return found
    writer.forget()
    for piece in (genesis_bytes(await client.genesis()), found.head_raw, found.index_raw):
        writer.add(piece)
    return found


def _holding(found: Offered, writer: CheckpointWriter, begun: int) -> int:
    """Count the valid parts in the file. A power loss may have left invalid ones."""
    for number in range(min(writer.pieces - begun, found.checkpoint.parts)):
        try:
            found.checkpoint.buckets(number, writer.piece(begun + number))
        except FormatError:
            return number
    return min(writer.pieces - begun, found.checkpoint.parts)


def _broken(client: LedgerClient, error: FormatError) -> PeerProtocolError:
    return PeerProtocolError(f"the ledger host sent invalid data: {error.message}", peer=id_text(client.host))
