"""Names the labelled values (wire/labels.py) that a node has in its logs, packs and manifests."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from dds.node.keep.service import NodeService
from dds.primitives.cid import CID, digest_of
from dds.primitives.errors import ContentRefused, FormatError
from dds.primitives.hashing import sha256
from dds.storage.fragments.fragment_store import FragmentStore
from dds.storage.fragments.pack_members import highest_between
from dds.storage.fragments.reader import MANIFESTS_READ_MAX
from dds.storage.node_state.log_store import LogStore
from dds.transport.routes import Request, Response, Route, message_response
from dds.wire.labels import (
    IDS_PER_REPLY_MAX,
    LABEL_BYTES,
    LABELS_PATH,
    RANK_BYTES,
    REPLY_BYTES_MAX,
    Label,
    LabelReply,
    id_range,
)

ZERO_BYTES: Final = 2  # with which the sequence of a record begins


def is_record_id(content: CID) -> bool:
    """Whether this is the ID of a name's record with a sequence below 2^48. One ContentID in 65,536 looks like one too."""
    rank = digest_of(content)[LABEL_BYTES : LABEL_BYTES + RANK_BYTES]
    return not any(rank[:ZERO_BYTES]) and any(rank)


def label_route(store: FragmentStore, logs: LogStore, service: NodeService) -> Route:
    def highest(label: Label) -> list[bytes]:
        """Beyond what a reply holds, each node picks a different sample, so that no publisher can hide another."""
        low, high = id_range(label)
        logged = logs.highest_between(low, high, MANIFESTS_READ_MAX) if logs.exists else []
        found = [*highest_between(store, low, high), *(each for each in logged if store.holding([each[0]])[0])]
        ids: dict[bytes, None] = {}
        for _, each in sorted(found, key=lambda each: sha256(service.node_id + each[0])):
            with suppress(ContentRefused):
                service.check_refused(content=each)
                ids[each] = None
        return [*ids][:IDS_PER_REPLY_MAX]

    async def handle(request: Request) -> Response:
        return message_response(LabelReply(await asyncio.to_thread(highest, _label(request.params["label"]))))

    return Route("GET", LABELS_PATH + "/{label}", handle, max_reply_bytes=REPLY_BYTES_MAX)


def _label(text: str) -> Label:
    with suppress(ValueError):
        if len(label := bytes.fromhex(text)) == LABEL_BYTES:
            return Label(label)
    raise FormatError(f"a label has {2 * LABEL_BYTES} hexadecimal digits")
