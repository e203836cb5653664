"""The base class of transaction bodies, and the field types and limits that they share."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from dds.primitives.money import AMOUNT_MAX
from dds.primitives.units import CID_BYTES, KIB, N_MAX
from dds.wire.codec import Message

CONSENT_TAG: Final = b"dds/node-consent/v1"
EPOCH_MAX: Final = 1 << 40
NODES_MAX: Final = 1 << 20  # the exclusive bound on node numbers
WIDENING_STEPS_MAX: Final = 4  # encodings in one consent
BATCH_MAX: Final = 64  # segments, vouchers or losses in one transaction
RECEIPT_BYTES_MAX: Final = 1 * KIB
LABEL_CHARS_MAX: Final = 64
REGIONS_MAX: Final = 16
ROLES_MAX: Final = 8
CONTENT_SEGMENTS_MAX: Final = 256  # of an object that is endowed, or whose reads are sponsored
READ_EDGES_MAX: Final = 32  # named by one sponsor of reads
RELEASE_EPOCHS_MAX: Final = 8766  # a year: the longest period for releasing a sponsor's money
REFUSING_MAX: Final = 256  # nodes in one report of refusals
SIGHTINGS_MAX: Final = 256  # nodes in one report of locations


ID = Annotated[bytes, Meta(min_length=32, max_length=32)]
Signature = Annotated[bytes, Meta(min_length=64, max_length=64)]
Amount = Annotated[int, Meta(ge=0, le=AMOUNT_MAX)]
Epoch = Annotated[int, Meta(ge=0, le=EPOCH_MAX)]
Bytes = Annotated[int, Meta(ge=0, le=1 << 60)]  # a size
NodeNumber = Annotated[int, Meta(ge=0, lt=NODES_MAX)]
Index = Annotated[int, Meta(ge=0, lt=N_MAX)]
Label = Annotated[
    str,
    Meta(
        min_length=1,
        max_length=LABEL_CHARS_MAX,
        pattern=r"^[\x21-\x7e]+\Z",
        description=f"a label of 1 to {LABEL_CHARS_MAX} ASCII letters, digits and punctuation, without spaces",
    ),
]
Count = Annotated[int, Meta(ge=1, le=BATCH_MAX)]
Bitmap = Annotated[bytes, Meta(max_length=NODES_MAX // 8)]  # bit i of byte i // 8, least significant first
StripeMap = Annotated[bytes, Meta(min_length=8, max_length=8)]  # bit s of the little-endian integer: stripe s
SegmentList = Annotated[list[ID], Meta(min_length=1, max_length=BATCH_MAX)]  # strictly ascending
ContentID = Annotated[bytes, Meta(min_length=CID_BYTES, max_length=CID_BYTES)]
RawReceipt = Annotated[bytes, Meta(max_length=RECEIPT_BYTES_MAX)]


class Body(Message, frozen=True):
    """Base of all transaction bodies, which `tag` distinguishes."""
