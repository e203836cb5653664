"""The in-memory state of a put that the origin has taken over."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from pathlib import Path

from dds.primitives.cid import CID
from dds.primitives.errors import DDSError
from dds.storage.node_state.block_file import BlockFile
from dds.storage.node_state.origin_jobs import REMOVED, SavedJob
from dds.wire.origin import FAILED, READING, SENDING, OriginPut


@dataclass(slots=True)
class Job:
    """Only `saved` survives a restart."""

    id: str
    saved: SavedJob
    blocks: BlockFile | None = None
    done_bytes: int = 0
    total_bytes: int = 0
    spent: int = field(default=0, kw_only=True)  # base units spent by earlier attempts since the daemon started
    debited: int = field(default=0, kw_only=True)  # base units that they took from the account
    failure: DDSError | None = None  # of the latest attempt
    saving: asyncio.Lock = field(default_factory=asyncio.Lock)
    sending: asyncio.Lock = field(default_factory=asyncio.Lock)  # held while its pack is published
    again: asyncio.Event = field(default_factory=asyncio.Event)  # set to retry at once
    opened: asyncio.Event = field(default_factory=asyncio.Event)  # set once the copy exists or has failed
    is_urgent: bool = False  # its owner asked to send it now
    tasks: list[asyncio.Task[None]] = field(default_factory=list)

    @property
    def is_pending(self) -> bool:
        return self.saved.state in (READING, SENDING)

    @property
    def is_removed(self) -> bool:
        return self.saved.state == FAILED and self.saved.error_code == REMOVED

    @property
    def content(self) -> CID:
        assert self.blocks is not None, "known once it is read"
        return self.blocks.content

    def is_lost(self, content: CID) -> bool:
        """Whether it was the only copy of `content`, and is damaged."""
        return self.saved.is_lost and self.saved.result is not None and self.saved.result.content == content

    @property
    def copy_bytes(self) -> int:
        return 0 if self.blocks is None else self.blocks.size_bytes


def source_of(put: OriginPut) -> Path:
    return Path(put.path.decode("utf-8", "surrogateescape"))
