"""What a health check adds to `POST /v1/segments` (api.py): whether the node would serve the fragments that it holds."""

from __future__ import annotations

from typing import Final

from dds.wire.codec import Message

WITH_CAP: Final = "with=cap"  # the query


class HoldingAnswer(Message, frozen=True):
    """A HoldingReply decodes as one."""

    indices: list[list[int]]
    is_capped: bool = False  # its monthly traffic cap makes it refuse reads, even the owner's
