"""Scan messages: POST /v1/scans, ScanMessage -> ScanReply, from a node to a witness (docs/spec/proofs.md, "Scans").

The node sends its root, learns which leaves to open, and sends the root again with the openings. Its certificate identifies it.
"""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.units import KIB, LEAF_BYTES, STRIPES_PER_SEGMENT_MAX
from dds.wire.audit import FRAGMENT_PATH_MAX, RECORD_PATH_MAX
from dds.wire.codec import Message, decode_versioned
from dds.wire.ledger import ID, Epoch

SCAN_VERSION: Final = 1
OPENED_LEAVES: Final = 16
SCAN_SHARES_MAX: Final = 1024  # a hard limit, whatever the genesis says
TOP_PATH_MAX: Final = (SCAN_SHARES_MAX * STRIPES_PER_SEGMENT_MAX - 1).bit_length()
SCAN_MESSAGE_BYTES_MAX: Final = OPENED_LEAVES * 6 * KIB

FragmentPath = Annotated[list[ID], Meta(max_length=FRAGMENT_PATH_MAX)]


class Opening(Message, frozen=True):
    """One sealed leaf. Its position is omitted: it follows from the witness's random seed."""

    sealed: Annotated[bytes, Meta(min_length=LEAF_BYTES, max_length=LEAF_BYTES)]
    fragment_root: ID  # this and the next two as in a LeafStatement, for the unsealed leaf
    path: FragmentPath
    record_path: Annotated[list[ID], Meta(max_length=RECORD_PATH_MAX)]
    salted_root: ID  # of its fragment
    salted_path: FragmentPath
    top_path: Annotated[list[ID], Meta(max_length=TOP_PATH_MAX)]  # from there to the scan's root


class ScanMessage(Message, frozen=True):
    version: int
    epoch: Epoch
    root: ID
    openings: Annotated[list[Opening], Meta(max_length=OPENED_LEAVES)]


class ScanReply(Message, frozen=True):
    draw: ID | None  # the seed that selects the leaves to open; None: nothing more is needed


def open_scan(raw: bytes) -> ScanMessage:
    """
    Raises:
        FormatError, UnsupportedVersion
    """
    return decode_versioned(raw, ScanMessage, SCAN_VERSION, "this scan", max_bytes=SCAN_MESSAGE_BYTES_MAX)
