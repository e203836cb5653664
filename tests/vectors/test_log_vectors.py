"""Every release must arrive at the same anchor, or it would not find the logs of the others."""

from dds.content.anchors import ROOM_BYTES_MAX, ROOM_UNIT_BYTES, anchor_blocks
from dds.erasure.compression import compress
from dds.protocol.log_anchor import anchor_of
from dds.wire.segment import CODEC_PLAIN


def test_the_anchor_of_a_key_is_fixed() -> None:
    assert (
        anchor_of(bytes(32), ROOM_UNIT_BYTES).segment.hex()
        == "7e5a55b7f85855bc2fbfc2bd425dc0fef0b69a4bbcdac358306b5c878da3a2f3"
    )


def test_not_even_the_root_with_the_most_links_compresses() -> None:
    for block in anchor_blocks(bytes(32), ROOM_BYTES_MAX):
        assert compress(block.data)[0] == CODEC_PLAIN
