"""Compresses a batch for its way from the writer to a holder. No I/O.

Posts repeat their publisher's key, their hashes and their field values. Signatures, charges and stored batches are those of the
plain body. Source: docs/spec/log.md, "The request".
"""

from __future__ import annotations

from typing import Final

from dds.erasure.compression import compress, decompress, frame_bytes
from dds.primitives.errors import FormatError
from dds.wire.log import BODY_BYTES_MAX, Batch
from dds.wire.segment import CODEC_ZSTD

ZSTD_MAGIC: Final = b"\x28\xb5\x2f\xfd"  # a plain body begins with a msgpack array
RATIO_MAX: Final = 4  # so that a small request cannot make a holder parse a large body


def compressed(batch: Batch) -> Batch | None:
    """None if the batch must be sent as it is."""
    codec, frame = compress(batch.body)
    return Batch(batch.header, bytes(frame)) if codec == CODEC_ZSTD and len(batch.body) <= RATIO_MAX * len(frame) else None


def expanded(batch: Batch) -> Batch:
    """The batch with its plain body.

    Raises:
        FormatError
    """
    if not batch.body.startswith(ZSTD_MAGIC):
        return batch
    if (size := frame_bytes(batch.body)) > (most := min(BODY_BYTES_MAX, RATIO_MAX * len(batch.body))):
        raise FormatError(f"this compressed batch may have at most {most:,} bytes", actual=size, expected=most)
    return Batch(batch.header, bytes(decompress(CODEC_ZSTD, batch.body, size)))
