"""Follows authors by their addresses, from any home of the network and without the blog's server: reader.py ADDRESS..."""

import asyncio
import sys
from contextlib import suppress

from dds import Client, UnavailableError

TITLE_BYTES_MAX = 200


async def follow(client: Client, address: str) -> None:
    async for update in client.watch(address):
        for change in (each for each in update.changes if each.path.endswith("/text.txt")):
            title = ""
            if change.change != "removed":
                with suppress(UnavailableError):  # the author may have erased this version already
                    text = await client.read(f"{update.content}/{change.path}", 0, TITLE_BYTES_MAX)
                    title = text.decode("utf-8-sig", "replace").partition("\n")[0].rstrip("\r\ufffd")
            print(f"{address[-8:]} {change.change} {change.path!r} {title!r}", flush=True)  # !r escapes control characters


async def main(addresses: list[str]) -> None:
    async with Client() as client, asyncio.TaskGroup() as authors:
        for address in addresses:
            authors.create_task(follow(client, address))


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        asyncio.run(main(sys.argv[1:]))
