"""A program that uses both Python clients, the asynchronous one on the event loop that `asyncio.run` chooses."""

import asyncio
import sys
from pathlib import Path

from dds import Client, SyncClient


async def read(link: str) -> bytes:
    async with Client() as client:
        return await client.read(link)


if __name__ == "__main__":
    with SyncClient() as client:
        stored = client.put(b"a secret\r\n\x1a", private=True, max_cost="1")
        link = client.link(stored.content)
        assert client.get(link, "secret").read_bytes() == b"a secret\r\n\x1a"
    assert asyncio.run(read(link)) == b"a secret\r\n\x1a"
    Path(sys.argv[1]).write_text(link)
