"""Asks holders for possession proofs, which show without a download whether a segment's parity matches its data.

Source: docs/spec/proofs.md, "Possession".
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Iterable, Mapping
from typing import Final

from dds.erasure.stripes import encode_stripe
from dds.primitives.errors import DDSError, IntegrityError, LinkDown, PeerRefused
from dds.primitives.ids import ID_BYTES, NodeID
from dds.proofs.possession import agreeing
from dds.runtime.tasks import gather_all
from dds.transport.client import PeerClient
from dds.wire.fold import FOLD_MESSAGE_BYTES_MAX, FoldReply, FoldRequest
from dds.wire.segment import EncodingRecord

FOLD_TIMEOUT_S: Final = 60.0
BUSY_PAUSES_S: Final = (1.0, 4.0, 16.0)  # before each retry of a busy holder
TOO_MANY: Final = 429
WRONG_PARITY: Final = "its parity does not match its data"


async def request_proof(client: PeerClient, node: NodeID, request: FoldRequest) -> bytes:
    """Raises RemoteError if the holder is unreachable, refuses, or stays busy."""
    pauses_s = list(BUSY_PAUSES_S)
    while True:
        try:
            reply = await client.call(
                node, "/v1/folds", request, FoldReply, max_bytes=FOLD_MESSAGE_BYTES_MAX, timeout_s=FOLD_TIMEOUT_S
            )
        except PeerRefused as error:
            if error.status != TOO_MANY or not pauses_s:
                raise
            await asyncio.sleep(pauses_s.pop(0))
        else:
            return reply.fold


def by_geometry(record: EncodingRecord, stripes: Iterable[int]) -> dict[tuple[int, int], tuple[int, ...]]:
    """Group stripes by k and m, in ascending order. One proof can cover only stripes of the same code."""
    groups: dict[tuple[int, int], tuple[int, ...]] = {}
    for stripe in sorted(stripes):
        geometry = record.stripes[stripe].k, record.stripes[stripe].m
        groups[geometry] = (*groups.get(geometry, ()), stripe)
    return groups


async def check_parity(
    client: PeerClient, record: EncodingRecord, stripes: Iterable[int], holders: Mapping[int, NodeID], *, timeout_s: float
) -> set[int]:
    """Check that any k fragments of these stripes decode to the same data. Returns the indices that sent no proof in time, and
    of which nothing is known.

    Raises:
        IntegrityError: the proofs disagree. LinkDown: this machine is offline.
    """
    unanswered: set[int] = set()
    nonce = secrets.token_bytes(ID_BYTES)

    async def ask(index: int, group: tuple[int, ...], proofs: dict[int, bytes]) -> None:
        try:
            async with asyncio.timeout(timeout_s):
                request = FoldRequest(record.segment_id, record.root(), index, group, nonce)
                proofs[index] = await request_proof(client, holders[index], request)
        except LinkDown:
            raise
        except DDSError, TimeoutError:
            unanswered.add(index)

    for (k, m), group in by_geometry(record, stripes).items():
        proofs: dict[int, bytes] = {}
        await gather_all([ask(index, group, proofs) for index in holders if index < k + m and index not in unanswered])
        if len(proofs) > k and len(agreeing(k, m, proofs)) < len(proofs):
            raise IntegrityError(WRONG_PARITY)
    return unanswered


def check_encoding(record: EncodingRecord, stripe: int, data: bytes) -> None:
    """Check every fragment of a stripe without its holder, who must keep what the record names. Blocks.

    Raises:
        IntegrityError: the record names other fragments than this data gives.
    """
    if encode_stripe(record.stripes[stripe], data).records != record.records[stripe]:
        raise IntegrityError(WRONG_PARITY)
