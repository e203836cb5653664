"""What a stream of iroh and a connection of the own server do to each other, without iroh."""

from __future__ import annotations

import asyncio

from dds.transport.iroh_link import splice
from tests.support.patience import HANG_S


class Stream:
    """A stranger's: sends `sends`, then nothing more, and ends it or not."""

    def __init__(self, sends: bytes, *, ends: bool) -> None:
        self.waiting, self.ends, self.got, self.finished = [sends], ends, b"", False

    def send(self) -> Stream:
        return self

    def recv(self) -> Stream:
        return self

    async def read(self, _limit: int) -> bytes:
        if self.waiting:
            return self.waiting.pop()
        if not self.ends:
            await asyncio.Event().wait()
        return b""

    async def write_all(self, piece: bytes) -> None:
        self.got += piece

    async def finish(self) -> None:
        self.finished = True


async def spliced(stream: Stream, answer: bytes) -> bytes:
    """What the local server got; it answers and closes."""
    got = b""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal got
        got = await reader.read(100)
        if stream.ends:
            await reader.read()
        writer.write(answer)
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname()[:2])
    async with asyncio.timeout(HANG_S):
        await splice(stream, reader, writer)  # type: ignore[arg-type]
    assert writer.is_closing()
    server.close()
    return got


async def test_a_stranger_that_never_ends_its_stream_keeps_no_socket_once_the_server_has_closed() -> None:
    stream = Stream(b"question", ends=False)
    assert await spliced(stream, b"answer") == b"question"
    assert (stream.got, stream.finished) == (b"answer", True)


async def test_an_answer_still_comes_when_the_asker_has_ended_its_half() -> None:
    stream = Stream(b"question", ends=True)
    await spliced(stream, b"answer" * 100_000)
    assert (stream.got, stream.finished) == (b"answer" * 100_000, True)
