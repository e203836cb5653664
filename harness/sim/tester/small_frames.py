"""Makes an index of a few rows behave like one of millions: its layers have many frames, which servers read on demand."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from dds.client.buckets import layers
from dds.protocol.buckets import frames
from dds.storage.client_state.bucket_index import BucketIndex
from harness.sim.tester.history import History
from harness.sim.virtual.system import patch

FRAME_BYTES: Final = 128  # a row or two


def use_small_frames(history: History) -> None:
    """It cannot be undone."""
    fill = BucketIndex.fill

    def counted(index: BucketIndex, frame: frames.Frame, changes: Mapping[bytes, bytes | None]) -> None:
        history.counts["index frames"] += 1
        fill(index, frame, changes)

    history.note("frames are small")
    patch(frames, FRAME_BYTES=FRAME_BYTES)
    patch(layers, FRAME_ROWS_MAX=2, WHOLE_BYTES_MAX=0)
    patch(BucketIndex, fill=counted)
