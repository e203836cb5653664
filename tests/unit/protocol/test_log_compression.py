"""What a writer compresses, and what a holder refuses to expand."""

import random

import pytest
import zstandard

from dds.primitives.errors import FormatError
from dds.protocol.log_compression import ZSTD_MAGIC, compressed, expanded
from dds.wire.log import BODY_BYTES_MAX, Batch

NOISE = b"\x91" + random.Random(0).randbytes(BODY_BYTES_MAX // 2)
TWICE = NOISE[:1000] * 2


@pytest.mark.parametrize(("body", "is_compressed"), [(TWICE, True), (NOISE, False), (TWICE * 3, False)], ids=range(3))
def test_a_holder_gets_back_the_batch_that_the_writer_signed(body, is_compressed):
    batch = Batch(b"header", body)
    assert (compressed(batch) is not None) == is_compressed
    assert expanded(compressed(batch) or batch) == batch


@pytest.mark.parametrize(
    "frame",
    [
        pytest.param(zstandard.compress(TWICE * 3), id="expands too much"),
        pytest.param(zstandard.compress(NOISE * 2), id="too large"),
        pytest.param(zstandard.ZstdCompressor(write_content_size=False).compress(TWICE), id="no length"),
        pytest.param(zstandard.compress(TWICE)[:-1], id="cut"),
        pytest.param(zstandard.compress(TWICE) * 2, id="two frames"),
        pytest.param(ZSTD_MAGIC, id="no header"),
    ],
)
def test_a_bad_frame_is_refused(frame):
    with pytest.raises(FormatError):
        expanded(Batch(b"header", frame))
