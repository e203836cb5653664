"""Reads a file, directory or chunk of indexed content by its own CID, through pointers (client/discovery/pointers.py).

One pointer opens a segment, whose index has the neighbouring blocks. Anybody can sign a pointer, so one that does not yield
verified blocks is passed over. Source: docs/spec/deduplication.md, "Indexed content".
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, closing, suppress
from typing import Final

from dds.client.discovery.network import Network
from dds.client.discovery.pointers import PointerSearch, pointed_segment
from dds.client.discovery.resolver import Resolver
from dds.client.discovery.segments import Segment
from dds.client.read.fetcher import Fetcher
from dds.content.block import Ref
from dds.content.dag_links import block_links
from dds.content.leaves import wrapped_leaves
from dds.primitives.cid import CID, RAW, cid_text, codec_of
from dds.primitives.errors import DDSError, FormatError, LimitError, LongBlockError, NotFoundError, UnavailableError
from dds.primitives.foreign_cid import kept_cid
from dds.primitives.ids import SegmentID
from dds.wire.annotations import Purpose

SEGMENTS_OPEN_MAX: Final = 8
POINTERS_TRIED_MAX: Final = 8  # per block
BLOCKS_WALKED_MAX: Final = 1 << 20


class IndexedPart:
    """A BlockSource."""

    kind = ""
    content_bytes: int | None = None

    def __init__(self, cid: CID, resolver: Resolver, fetcher: Fetcher) -> None:
        self.root, self._resolver, self._fetcher = Ref(cid), resolver, fetcher
        self._open: list[Segment] = []

    async def fetch(self, refs: Sequence[Ref]) -> list[bytes]:
        """Return the verified blocks, in order.

        Raises:
            NotFoundError, UnavailableError, FormatError: no pointer leads to one of them. LongBlockError: as any source.
        """
        blocks: dict[CID, bytes] = {}
        while missing := [ref for ref in refs if ref.cid not in blocks]:
            blocks |= await self._first_and_neighbours(missing)
        return [blocks[ref.cid] for ref in refs]

    async def segments(self) -> set[SegmentID]:
        """Return the segments that hold the part and everything below it. Reads only blocks that may have links.

        Raises:
            As `fetch`. LimitError: it has more than BLOCKS_WALKED_MAX blocks.
        """
        found, seen, waiting = set[SegmentID](), {self.root.cid}, [self.root.cid]
        leaves: set[CID] = set()
        while waiting:
            cid = waiting.pop()
            async with aclosing(self._listing(cid)) as segments:
                if (segment := await anext(segments, None)) is None:
                    raise _unknown(cid)
            found.add(segment.segment_id)
            if codec_of(cid) != RAW and cid not in leaves:
                (block,) = await self.fetch([Ref(cid)])
                waiting += (new := {each for each in map(kept_cid, block_links(cid, block)) if each is not None} - seen)
                seen |= new
                leaves |= wrapped_leaves(cid, block)
            if len(seen) > BLOCKS_WALKED_MAX:
                raise LimitError(f"{cid_text(self.root.cid)} has more than {BLOCKS_WALKED_MAX:,} blocks")
        return found

    async def _first_and_neighbours(self, refs: Sequence[Ref]) -> dict[CID, bytes]:
        problem: DDSError = _unknown(refs[0].cid)
        async with aclosing(self._listing(refs[0].cid)) as segments:
            async for segment in segments:
                try:
                    return await self._read(segment, refs)
                except LongBlockError:
                    raise
                except (FormatError, UnavailableError) as error:
                    self._open, problem = [each for each in self._open if each is not segment], error
        raise problem

    async def _listing(self, cid: CID) -> AsyncGenerator[Segment]:
        """Yield the segments whose index has the block: open ones first, then those that its pointers lead to."""
        for segment in [each for each in self._open if cid in each.by_cid]:
            yield segment
        network, tried = self._fetcher.network, 0
        async with aclosing(PointerSearch(network, Purpose.BLOCKS, cid).pointers()) as pointers:
            async for pointer in pointers:
                opened = None
                with suppress(FormatError, UnavailableError):
                    opened = await pointed_segment(network, self._resolver, pointer)
                    await self._fetcher.index(opened)
                if opened is not None and cid in opened.by_cid:
                    self._open = [opened, *self._open[: SEGMENTS_OPEN_MAX - 1]]
                    yield opened
                if (tried := tried + 1) == POINTERS_TRIED_MAX:
                    return

    async def _read(self, segment: Segment, refs: Sequence[Ref]) -> dict[CID, bytes]:
        entries = {ref.cid: entry for ref in refs if (entry := segment.entry_of(ref.cid)) is not None}
        if too_long := [ref.cid for ref in refs if ref.cid in entries and entries[ref.cid].raw_bytes > ref.bytes_max]:
            raise LongBlockError(too_long)
        return dict(zip(entries, await self._fetcher.blocks(segment, list(entries.values())), strict=True))


async def segments_of_part(network: Network, cid: CID) -> set[SegmentID]:
    """As `IndexedPart.segments`."""
    with closing(Resolver(network)) as resolver:
        return await IndexedPart(cid, resolver, Fetcher(network)).segments()


def _unknown(cid: CID) -> NotFoundError:
    return NotFoundError(f"no reachable segment has block {cid_text(cid)}", hint="use its directory's CONTENTID/PATH")
