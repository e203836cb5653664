"""Messages between readers and serving nodes: edge reads, terms, vouchers and popularity.

    POST /v1/edge/read       EdgeReadRequest -> frame list (wire/api.py): one frame per block, absent if it is not cached
    GET  /v1/reading/terms   ReadingTerms: the node's price, and the caller's account
    POST /v1/reading/voucher VoucherRequest -> ReadingTerms
    GET  /v1/reading/recent  RecentReads
    POST /v1/popularity      PopularityRequest -> PopularityReply
    POST /v1/read-rates      ReadRatesRequest -> ReadRatesReply

The first four need an authenticated peer, since the node keeps an account for each NodeID. Money is in base units, as in the
vouchers (wire/vouchers.py). Source: docs/spec/retrieval.md.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.units import CID_BYTES, KIB
from dds.wire.codec import Message
from dds.wire.ledger import ID, Amount, Bytes

EDGE_BLOCKS_MAX: Final = 64  # per edge read
EDGE_REPLY_BYTES_MAX: Final = 4 * 1024 * KIB  # in total; blocks that do not fit are absent and must be requested again
VOUCHER_REQUEST_BYTES_MAX: Final = 4 * KIB
POPULARITY_SEGMENTS_MAX: Final = 256
POPULARITY_CONTENTS_MAX: Final = 256
READ_RATES_PATH: Final = "/v1/read-rates"
READ_RATES_BYTES_MAX: Final = 16 * KIB  # of a request or a reply

BlockID = Annotated[bytes, Meta(min_length=CID_BYTES, max_length=CID_BYTES)]
RECENT_PATH: Final = "/v1/reading/recent"
RECENT_ITEMS_MAX: Final = 1024  # fragments and blocks: as many as a read window requests
RECENT_BYTES_MAX: Final = RECENT_ITEMS_MAX * (CID_BYTES + 2) + KIB


class EdgeReadRequest(Message, frozen=True):
    """`content` is the object that the blocks belong to; on a miss, the edge uses it to warm its cache."""

    content: BlockID
    blocks: Annotated[list[BlockID], Meta(min_length=1, max_length=EDGE_BLOCKS_MAX)]


class ReadingTerms(Message, frozen=True):
    """A node's price, and the caller's account there."""

    price: Amount  # per KiB
    free_bytes: Bytes  # the remaining free allowance
    debt_bytes_max: Bytes  # unpaid bytes beyond the allowance at which the node stops serving
    read_bytes: Bytes  # this reader's total, including free ones
    owed: Amount  # cumulative: the amount that a voucher must promise to clear the debt
    paid: Amount  # cumulative: the amount of the best voucher received


class VoucherRequest(Message, frozen=True):
    voucher: Annotated[bytes, Meta(max_length=KIB)]
    grant: Annotated[bytes, Meta(max_length=KIB)] = b""  # the voucher's grant, if any


class PopularityRequest(Message, frozen=True):
    """Storage nodes count `segments`, and edges count `contents` (ContentIDs); a node without the role answers 0."""

    segments: Annotated[list[ID], Meta(max_length=POPULARITY_SEGMENTS_MAX)]
    contents: Annotated[list[BlockID], Meta(max_length=POPULARITY_CONTENTS_MAX)] = []  # noqa: RUF012 - msgspec copies it


class PopularityReply(Message, frozen=True):
    """Decayed counts (docs/spec/tiering.md), in the order of the request; 0 if nothing was served."""

    reads: Annotated[list[Bytes], Meta(max_length=POPULARITY_SEGMENTS_MAX)]  # of each segment, thousandths of a read
    content_bytes: Annotated[list[Bytes], Meta(max_length=POPULARITY_CONTENTS_MAX)] = []  # noqa: RUF012 - of each content, bytes


class ReadRatesRequest(Message, frozen=True):
    contents: Annotated[list[BlockID], Meta(max_length=POPULARITY_CONTENTS_MAX)]


class ReadRatesReply(Message, frozen=True):
    rates: Annotated[list[Bytes], Meta(max_length=POPULARITY_CONTENTS_MAX)]  # thousandths of a read a day, in the same order


class RecentReads(Message, frozen=True):
    """The fragment roots and CIDs that a node remembers having sent to this reader."""

    items: Annotated[list[bytes], Meta(max_length=RECENT_ITEMS_MAX)]
