"""Serves a directory of ledger checkpoints: for hosts, former hosts, and the nodes that keep a copy.

Source: docs/spec/ledger.md, "Checkpoints".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from dds.primitives.errors import InputError, NotFoundError
from dds.storage.ledger_state.checkpoint_file import CheckpointDirectory
from dds.storage.ledger_state.ledger_store import Kept
from dds.transport.routes import Request, Response, Route, message_response
from dds.wire.ledger_checkpoint import KEPT_BYTES_MAX, PART_BYTES_MAX, KeptReply


def checkpoint_routes(
    shelf: Callable[[], CheckpointDirectory | None], network: str, kept: Callable[[], Kept] = Kept
) -> list[Route]:
    """`kept` gives the retained history; it runs in a thread."""

    def offered(found: CheckpointDirectory | None) -> KeptReply:
        history = kept()
        return KeptReply(
            history.first_height, history.first_ms, history.pruned_seq, tuple(found.offers(network) if found else ())
        )

    async def get_kept(_request: Request) -> Response:
        return message_response(await asyncio.to_thread(offered, shelf()))

    async def get_part(request: Request) -> Response:
        height, number, found = parse_height(request.params["height"]), parse_height(request.params["part"]), shelf()
        raw = None if found is None else await asyncio.to_thread(found.part, height, number)
        if raw is None:
            raise NotFoundError(f"there is no part {number} of a checkpoint of block {height}")
        return Response(200, raw)

    return [
        Route("GET", "/v1/ledger/kept", get_kept, max_reply_bytes=KEPT_BYTES_MAX),
        Route("GET", "/v1/ledger/checkpoints/{height}/{part}", get_part, max_reply_bytes=PART_BYTES_MAX),
    ]


def parse_height(text: str) -> int:
    if not text.isascii() or not text.isdigit() or len(text) > 18 or str(int(text)) != text:
        raise InputError(f"invalid height: {text[:32]!r}")
    return int(text)
