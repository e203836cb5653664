"""A process of test_blog_workers.py. It makes its part of the edits, and goes on from its journal after a kill."""

import asyncio
import json
import logging
import os
import random
import sys
from pathlib import Path

from dds import Client, NotFoundError, UnavailableError

WORKERS = 4
LANES = 3  # concurrent edits of one worker
EDITS_PER_AUTHOR = 10
ATTEMPTS_MAX = 3


def author_of(number: int, edits: int) -> str:
    """All workers come to an author at about the same time, the first time too."""
    return f"author-{number // WORKERS % (edits // EDITS_PER_AUTHOR)}"


def files_of(number: int) -> dict[str, bytes]:
    """Every seventh post has a photo, and a few of those are identical."""
    files = {f"posts/{number}/text": random.Random(number).randbytes(4096)}
    return files | ({} if number % 7 else {f"posts/{number}/photo": random.Random(f"photo {number % 5}").randbytes(100_000)})


def read_journal(path: Path) -> list[dict]:
    return [json.loads(line) for line in path.read_text().split("\n")[:-1]]


async def post(client: Client, number: int, edits: int) -> str:
    put = files_of(number)
    for path in (each for each in put if each.endswith("photo")):
        put[path] = await client.put(put[path], name=f"upload-{number}", private=False, max_cost="1")
    return (await client.edit(author_of(number, edits), put=put, private=False, max_cost="1")).address


async def work(home: Path, journal: Path, node_dies: Path, worker: int, edits: int) -> None:
    done = {row["number"] for row in read_journal(journal)}
    left = (number for number in range(worker, edits, WORKERS) if number not in done)

    async def acknowledged(number: int) -> str:
        for _ in range(ATTEMPTS_MAX - 1):
            try:
                return await post(client, number, edits)
            except UnavailableError as error:
                if isinstance(error, NotFoundError) or not node_dies.exists():
                    raise
                logging.warning("repeating edit %d: %r", number, error)
        return await post(client, number, edits)

    async def lane() -> None:
        for number in left:
            row = {"number": number, "address": await acknowledged(number)}
            file.write(f"{json.dumps(row)}\n".encode())
            os.fsync(file.fileno())

    with journal.open("ab", buffering=0) as file:
        async with Client(home) as client, asyncio.TaskGroup() as lanes:
            for _ in range(LANES):
                lanes.create_task(lane())


if __name__ == "__main__":
    logging.basicConfig(format="%(asctime)s %(process)d %(name)s %(message)s")
    asyncio.run(work(*map(Path, sys.argv[1:4]), *map(int, sys.argv[4:])))
