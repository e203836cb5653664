"""Reads an upload's fragments from the connection into the buffers from which the store writes them.

Source: docs/spec/wire.md, "Frame lists".
"""

from __future__ import annotations

from collections.abc import Sequence

from dds.primitives.hashing import Buffer
from dds.storage.fragments.image import ImageBuffer
from dds.transport.routes import BodyStream, Request
from dds.wire.api import FRAME_FIELD_BYTES, decode_frames, frame_count, frame_sizes


async def receive_fragment(request: Request) -> Sequence[Buffer | ImageBuffer]:
    """The body as one fragment."""
    return [request.body] if request.stream is None else await _receive(request.stream, [request.stream.left_bytes])


async def receive_frames(request: Request) -> Sequence[Buffer | ImageBuffer]:
    """The frames that are not empty.

    Raises:
        FormatError
    """
    stream = request.stream
    if stream is None:
        return [frame for frame in decode_frames(request.body) if frame]
    total_bytes = stream.left_bytes
    count = frame_count(await _read(stream, min(FRAME_FIELD_BYTES, total_bytes)), total_bytes)
    sizes = frame_sizes(await _read(stream, FRAME_FIELD_BYTES * count), stream.left_bytes)
    return await _receive(stream, [size for size in sizes if size])


async def _read(stream: BodyStream, size_bytes: int) -> memoryview:
    view = memoryview(bytearray(size_bytes))
    await stream.read_into(view)
    return view


async def _receive(stream: BodyStream, sizes: Sequence[int]) -> list[ImageBuffer]:
    buffers = [ImageBuffer(size) for size in sizes]
    await stream.read_into(*(buffer.data for buffer in buffers))
    return buffers
